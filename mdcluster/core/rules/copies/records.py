"""What each disk of an array is and holds.

A record is derived from the committed state and from this node's latest look at the disk. It is
never stored. The other modules of this package are pure functions of these records.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple, assert_never

from mdcluster.core.model import ranges
from mdcluster.core.model.array import ArrayState, Member, MemberState, Mismatch
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.model.syncs import ScrubPhase
from mdcluster.core.rules.geometry import mirror_sets, range_to_suspend


class DiskFinding(Enum):
    """The result of one look at a disk."""

    INTACT = auto()
    UNREACHABLE = auto()
    OVERWRITTEN = auto()  # by another program, or by an older image of the disk


class Evidence(NamedTuple):
    finding: DiskFinding
    at_ms: int


class Content(Enum):
    CURRENT = auto()  # every acknowledged write
    OLD = auto()  # the array's data, without the writes that the bitmaps record
    SNAPSHOT = auto()  # the array's data as of a split
    UNKNOWN = auto()  # nothing that the cluster can rely on, as on a spare
    OVERWRITTEN = auto()


@dataclass(frozen=True, slots=True)
class Copy:
    """One disk. The ranges are array sectors, whether or not a raid10 puts them on this disk."""

    member: Member
    content: Content
    evidence: Evidence | None  # None if this node has not looked at the disk
    unreadable: Ranges
    disputed: Ranges  # a check has found that the copies differ here
    outvoted: Ranges  # the disputed sectors in which more members agree on other data
    is_trusted: bool  # `--trust` has chosen this copy's data

    @property
    def device(self) -> DeviceId:
        return self.member.device

    @property
    def is_usable(self) -> bool:
        """Whether the copy is current, and was intact at the last look, if there was one."""
        is_intact = self.evidence is None or self.evidence.finding is DiskFinding.INTACT
        return self.content is Content.CURRENT and is_intact

    def was_intact_since(self, since_ms: int) -> bool:
        seen = self.evidence
        return seen is not None and seen.finding is DiskFinding.INTACT and seen.at_ms >= since_ms


class Copies:
    """The records of all members of an array, including spares, snapshots and removed members."""

    def __init__(
        self, state: ArrayState, evidence: Mapping[DeviceId, Evidence] | None = None
    ) -> None:
        self.state = state
        self.disputed = ranges.union((x.lo_sectors, x.hi_sectors) for x in state.mismatches)
        self._by_device = {
            member.device: self._record(member, (evidence or {}).get(member.device))
            for member in (*state.members, *state.removed)
        }

    def _record(self, member: Member, evidence: Evidence | None) -> Copy:
        state = self.state
        is_overwritten = evidence is not None and evidence.finding is DiskFinding.OVERWRITTEN
        lost_votes = (one for one in state.mismatches if _is_outvoted(member, one))
        stays_trusted = member.number == trusted_number(state)
        return Copy(
            member,
            Content.OVERWRITTEN if is_overwritten else _committed_content(state, member),
            evidence,
            unreadable=state.unreadable if member.role >= 0 else member.bad_sectors,
            disputed=self.disputed,
            outvoted=ranges.union((one.lo_sectors, one.hi_sectors) for one in lost_votes),
            is_trusted=stays_trusted or bool(state.sync and state.sync.trusted == member.device),
        )

    @property
    def unrepaired(self) -> Ranges:
        """The sectors that a repair by command has yet to compare, even if it was abandoned."""
        state, scrub = self.state, self.state.scrub
        if state.lasting_trust:
            return self._array_sectors(0, state.lasting_trust.size_sectors)
        if scrub is None or not scrub.repairs or scrub.phase is ScrubPhase.CANCELLED:
            return ()
        if scrub.listed_only:
            return self.disputed
        end_sectors = scrub.original_size_sectors or state.size_sectors
        compares_all = scrub.member_count >= state.raid_disks  # An absent member may bring damage.
        return self._array_sectors(scrub.position_sectors if compares_all else 0, end_sectors)

    def _array_sectors(self, lo_sectors: int, hi_sectors: int) -> Ranges:
        hi_sectors = min(hi_sectors, self.state.size_sectors)
        return ranges.union([range_to_suspend(self.state, lo_sectors, hi_sectors)])

    def may_be_trusted(self, member: Member) -> bool:
        """Return whether the member is trusted, or may be the trusted disk under a new identity."""
        number = trusted_number(self.state)
        if number is None or any(one.number == number for one in self.state.members):
            return member.number == number
        return not member.bitmap_covered

    def __iter__(self) -> Iterator[Copy]:
        return iter(self._by_device.values())

    def get(self, device: DeviceId) -> Copy | None:
        return self._by_device.get(device)

    def can_spare(self, device: DeviceId) -> bool:
        """Return whether other usable copies have all the current data of this member."""
        state = self.state
        own = {m.role for m in state.in_sync if m.device == device}
        others = {one.member.role for one in self if one.is_usable and one.device != device}
        sets = mirror_sets(state.level, state.layout, state.raid_disks)
        return all(others & roles for roles in sets if own & roles)


def trusted_number(state: ArrayState) -> int | None:
    """Return the number of the member that `--trust` has named, even if that member has left."""
    if state.lasting_trust:
        return state.lasting_trust.number
    scrub = state.scrub
    number = scrub.trusted_number if scrub else None
    return number if scrub and number is not None and scrub.trusts(number) else None


def _committed_content(state: ArrayState, member: Member) -> Content:
    match member.state:
        case MemberState.IN_SYNC:
            return Content.CURRENT
        case MemberState.SPARE:
            return Content.UNKNOWN
        case MemberState.FAULTY | MemberState.RECOVERING:
            if state.is_snapshot_member(member.device):
                return Content.SNAPSHOT
            is_whole = member.bitmap_covered and not member.full_recovery
            return Content.OLD if is_whole else Content.UNKNOWN
    assert_never(member.state)


def _is_outvoted(member: Member, mismatch: Mismatch) -> bool:
    groups = mismatch.groups
    return any(member.number in one and len(one) < len(groups[0]) for one in groups)
