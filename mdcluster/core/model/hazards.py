"""The properties of a host that keep a fencing method from proving that it has stopped.

Only the host itself can find them, and the writer needs them when that host is silent. So each node
reports its own, and `rules/cluster/hazards.py` says which reports count and what follows from them.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import ClassVar

from mdcluster.core.model.ids import NodeId


class FenceHazard(StrEnum):
    VIRTUAL = "virtual"  # a pause stops its watchdog, and can look like a power-off to an agent
    SLEEPS = "sleeps"  # systemd may suspend the host, which stops its watchdog
    FEEDS_IN_REBOOT = "feeds_in_reboot"  # systemd feeds its watchdog during a reboot


Hazards = tuple[FenceHazard, ...]
"""Sorted, and without duplicates."""


@dataclass(frozen=True, slots=True)
class VoterHazards:
    SINCE: ClassVar[int] = 10

    node: NodeId
    hazards: Hazards
