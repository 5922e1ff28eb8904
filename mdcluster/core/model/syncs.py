"""The record of a check or repair that a command has requested."""

from dataclasses import dataclass
from enum import StrEnum
from typing import ClassVar

from mdcluster.core.model.features import added


class ScrubPhase(StrEnum):
    DUE = "due"  # It runs whenever the array allows that.
    POSTPONED = "postponed"  # Its time window has closed.
    CANCELLED = "cancelled"
    # In the remaining phases it is abandoned, because it could keep the wrong data.
    TRUSTED_LEFT = "left"
    MEMBERS_CHANGED = "members"
    OVERRULED = "overruled"  # After a crash, the first member is copied over the others.


@dataclass(frozen=True, slots=True)
class Scrub:
    """The latest check or repair by command, unless it is complete. It outlasts its syncs."""

    SINCE: ClassVar[int] = 7
    repairs: bool
    position_sectors: int
    started_s: int
    member_count: int  # the number of in-sync members that it compares
    trusted_number: int | None = None  # a member's number, which takes less room than its UUID
    listed_only: bool = False
    until_s: int = 0  # the Unix time at which it is to be postponed; 0 for never
    phase: ScrubPhase = ScrubPhase.DUE
    resumed: bool = False
    original_size_sectors: int = added(0, since=8)  # the size before a resize; 0 if there was none

    @property
    def is_open(self) -> bool:
        return self.phase in (ScrubPhase.DUE, ScrubPhase.POSTPONED)

    def trusts(self, number: int) -> bool:
        """A trusted member that has left is still the best copy when it returns."""
        lasts = self.is_open or self.phase is ScrubPhase.TRUSTED_LEFT
        return lasts and self.trusted_number == number


@dataclass(frozen=True, slots=True)
class LastingTrust:
    """The trust of a repair that has ended while copies may still differ (`sync/trust.py`)."""

    SINCE: ClassVar[int] = 8
    number: int  # the trusted member's
    size_sectors: int  # Space that a later growth adds has no disputed data.
    is_withdrawn: bool = False  # It ends with the syncs that follow a crash.
