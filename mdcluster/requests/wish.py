"""A change that a request proposes, and the devices that were read for it."""

from collections.abc import Mapping
from dataclasses import dataclass

from mdcluster.control.verbs import MemberStep
from mdcluster.core.model import Change
from mdcluster.members.look import Look

Looks = Mapping[str, Look]


@dataclass(frozen=True, slots=True)
class Wish:
    """One change to be proposed, and whether doubts are overruled.

    step: what it does of a request for several, to be told when it is done.
    warning: the data that it loses, for the reply.
    """

    change: Change
    force: bool = False
    step: MemberStep | None = None
    warning: str = ""
