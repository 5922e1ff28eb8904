"""The guests that `--failover` names, and the records with which the candidates check them."""

import re
from collections.abc import Iterable
from typing import NamedTuple

from mdcluster.core.model.failover import Services
from mdcluster.core.model.ids import NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.errors import RequestError
from mdcluster.formatting import excerpt


class Draft(NamedTuple):
    """The settings that `--failover` is about to propose, for the candidates' check of guests."""

    services: Services
    source: NodeId  # the node on which new guests are defined
    candidates: tuple[NodeId, ...]
    definitions: str  # '' asks the source to pack the guests
    force: bool


class PreparedGuests(NamedTuple):
    definitions: str
    problems: tuple[tuple[str, ...], ...]  # for each of the draft's candidates


def is_guest_name(text: str) -> bool:
    """Return whether the text is safe as a guest's name, which is also used as a file name.

    A number is refused, because virsh would take it for the ID of another guest.
    """
    is_plain = re.fullmatch(r"\w[\w.+:@ -]{0,99}(?<! )", text, re.ASCII)
    return is_plain is not None and not text.isdecimal()


def guest_names(words: Iterable[str]) -> tuple[str, ...]:
    names = tuple(dict.fromkeys(words))
    if invalid := [name for name in names if not is_guest_name(name)]:
        hint = "give a name from virsh list --all, not its number; it may have . _ + - : @"
        raise RequestError(Refusal(Code.INVALID, f"invalid guest '{excerpt(invalid[0])}'", hint))
    return names
