"""Verdicts on which members hold an array's current data, for all `mdcinspect` subcommands.

The rules match the daemon's. For a cluster array, the newest commit on any member says which
members are in sync, regardless of the superblocks. A member that lacks that commit is refused as
outdated (`members/area.py`, `core/writer/commit/round_planner.py`). For a plain array, the event
counts decide, as in mdadm and `--adopt` (`metadata/scan.py`). While a resync is unfinished, only
its source is read: the first copy of each block, unless that is distrusted.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from mdcluster.core.model.array import Member, MemberState
from mdcluster.core.rules.copies.reads import sync_sources
from mdcluster.core.rules.geometry import ordered_mirror_sets
from mdcluster.metadata import errors
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.scan import EVENT_MARGIN, ArrayMembers, ScannedDevice, ScanResult
from mdcluster.tools.inspection import commits
from mdcluster.tools.inspection.forks import forks_in_array

TRUNCATED_TEXT: Final = "truncated: part of its data is missing"
_IN_SYNC_VERDICTS: Final = frozenset({"wins", "resyncing", "damaged"})
_MIRROR_LEVELS: Final = frozenset({1, 10})


class MemberVerdict(NamedTuple):
    wins: bool  # md would read from this member.
    word: str  # the verdict in one word, such as "behind" or "faulty"
    why: str

    @property
    def in_sync(self) -> bool:
        """Whether the member is in sync or being resynced, so that its bitmaps are valid."""
        return self.word in _IN_SYNC_VERDICTS


class AbsentMember(NamedTuple):
    """A member that the metadata lists but the command line did not name."""

    device: str | None  # its UUID, or None if only its role is known
    role: int
    state: str


@dataclass(frozen=True, slots=True)
class ArrayVerdicts:
    rule: str  # a sentence that explains how the verdicts were reached
    newest: commits.RingCommit | None  # the deciding commit; None if event counts decided
    verdicts: dict[str, MemberVerdict]  # by member path
    absent: tuple[AbsentMember, ...]  # These members may hold newer metadata.
    problems: tuple[errors.MetadataError, ...]


def judge_members(array: ArrayMembers) -> ArrayVerdicts:
    """Decide which members have current data. The scan must have read their commit rings."""
    newest = _deciding_commit(array)
    if newest is None:
        return _judge_by_events(array)
    at = newest.record.version
    rule = (
        f"judged by the newest commit {at}, on {newest.where}; a quorum of voters may have stored "
        "a newer one, which the cluster would use"
    )
    read_roles = _source_roles_by_commit(newest)
    verdicts = {
        one.path: _judge_by_commit(one, newest, read_roles, array.required_version)
        for one in array.all_members
    }
    forks = forks_in_array(array.all_members)
    verdicts |= {path: MemberVerdict(False, "forked", fork.what) for path, fork in forks.items()}
    absent = [
        AbsentMember(m.device, m.role, m.state) for m in commits.missing_members(array, newest)
    ]
    problems = (*forks.values(), *_outdated_errors(array.all_members, verdicts))
    return ArrayVerdicts(rule, newest, verdicts, tuple(absent), problems)


def problems_of(found: ScanResult) -> list[errors.MetadataError]:
    """Return the scan's problems, plus an error for each split-brain or outdated member."""
    outdated = [problem for array in found.arrays for problem in judge_members(array).problems]
    return [*found.problems, *outdated]


def _deciding_commit(array: ArrayMembers) -> commits.RingCommit | None:
    """Return the newest commit, or None if it is unreadable or a superblock is even newer."""
    newest, top = commits.newest_commit(array), array.freshest.superblock
    if newest is None or newest.array is None or top is None or not top.has_guard_bit:
        return None
    return newest if newest.record.version == array.newest_version else None


def _source_roles_by_commit(newest: commits.RingCommit) -> frozenset[int] | None:
    """Return the roles that md reads from during a resync, or None if no resync is needed."""
    state = newest.array
    assert state is not None
    if state.resync_sectors is None and not any(slot.dirty for slot in state.slots):
        return None
    sources = sync_sources(state)
    return frozenset(member.role for member in state.in_sync if member.device in sources)


def _first_role_per_mirror_set(
    level: int, layout: int, raid_disks: int, roles: frozenset[int]
) -> frozenset[int]:
    """Return the first role in `roles` from each group of roles that mirror the same data."""
    if level not in _MIRROR_LEVELS or not 0 < raid_disks <= sb.MAX_DEVS:
        return roles
    orders = ordered_mirror_sets(level, layout, raid_disks)
    found = ([role for role in order if role in roles] for order in orders)
    return frozenset(one[0] for one in found if one)


def _judge_by_commit(
    device: ScannedDevice,
    newest: commits.RingCommit,
    read_roles: frozenset[int] | None,
    min_version: tuple[int, int],
) -> MemberVerdict:
    known, at = commits.committed_member(device, newest), newest.record.version
    if known is None:
        return MemberVerdict(
            False, "removed", f"commit {at} does not list this device: it was removed"
        )
    if known.state is MemberState.FAULTY:
        return MemberVerdict(
            False, "faulty", f"commit {at} lists it as failed; its data is not used"
        )
    if device.newest_version < min_version:
        return MemberVerdict(
            False,
            "behind",
            f"its newest commit is {device.newest_version}: it will be updated if {at} had not "
            "reached every member; otherwise it is an old copy, refused without --force",
        )
    if known.state is MemberState.SPARE:
        return MemberVerdict(False, "spare", f"commit {at} gives it no role; it has no data")
    if known.state is MemberState.RECOVERING:
        text = (
            f"commit {at} lists it as recovered up to sector {known.recovery_sectors}; not used "
            "for reads"
        )
        return MemberVerdict(False, "recovering", text)
    return _judge_in_sync_member(device, known, newest, read_roles)


def _judge_in_sync_member(
    device: ScannedDevice,
    known: Member,
    newest: commits.RingCommit,
    read_roles: frozenset[int] | None,
) -> MemberVerdict:
    one, at, state = device.superblock, newest.record.version, newest.array
    assert state is not None
    text = f"in sync by commit {at}"
    if one is None:
        unread = "so it has the data; its superblock cannot be read; do not modify it"
        why = (
            f"{text}, {unread if device.truncated_superblock is None else f'but {TRUNCATED_TEXT}'}"
        )
        return MemberVerdict(False, "damaged", why)
    if read_roles is not None and known.role not in read_roles:
        done = state.resync_sectors
        upto = "except for dirty bitmap chunks" if done is None else f"up to sector {done}"
        why = f"{text}, but a resync is unfinished: equal {upto}; the rest will be copied to it"
        return MemberVerdict(False, "resyncing", why)
    if (one.term, one.seq) < device.newest_version:
        text += "; its superblock is older than its rings and will be rewritten"
    return MemberVerdict(True, "wins", text)


def _outdated_errors(
    members: Iterable[ScannedDevice], verdicts: dict[str, MemberVerdict]
) -> Iterator[errors.MetadataError]:
    """Yield an error per outdated member. Advise a re-add unless an in-sync member is damaged."""
    damaged = any(verdict.word == "damaged" for verdict in verdicts.values())
    advice = (
        "keep it until the damaged member is repaired" if damaged else "re-add it to recover it"
    )
    for device in members:
        verdict = verdicts[device.path]
        location = errors.DeviceLocation(device.path, sb.SUPER_OFFSET_BYTES)
        if verdict.word == "faulty":
            yield errors.StaleError(location, verdict.why, advice)
        elif verdict.word == "behind":
            yield errors.StaleError(location, verdict.why)
        elif verdict.word == "removed":
            yield errors.ForeignError(location, verdict.why, "it may be wiped, or added again")


def _judge_by_events(array: ArrayMembers) -> ArrayVerdicts:
    top = array.freshest.superblock
    assert top is not None
    rule = (
        f"judged by the highest event count, {top.events} on {array.freshest.path}, whose "
        "superblock defines the roles; a member one behind is also current"
    )
    verdicts = {one.path: _judge_by_superblock(array, one, top) for one in array.members}
    for one in array.damaged:
        verdicts[one.path] = _judge_without_superblock(one, top)
    return ArrayVerdicts(
        rule, None, verdicts, tuple(_absent_roles(array, top)), array.outdated_errors
    )


def _absent_roles(array: ArrayMembers, top: sb.Superblock) -> Iterator[AbsentMember]:
    """Yield the active roles in superblock `top` whose disks the command line did not name."""
    superblocks = (one.display_superblock for one in array.all_members)
    here = {one.dev_number for one in superblocks if one is not None}
    for number, role in enumerate(top.dev_roles):
        if role <= sb.ROLE_MAX and number not in here:
            yield AbsentMember(None, role, "active")


def _judge_without_superblock(device: ScannedDevice, top: sb.Superblock) -> MemberVerdict:
    if device.truncated_superblock is None:
        return MemberVerdict(False, "unknown", "its superblock cannot be read")
    newer = device.truncated_superblock.events > top.events + EVENT_MARGIN
    return MemberVerdict(
        False, "damaged", TRUNCATED_TEXT + ("; the remaining data is the newest" if newer else "")
    )


def _judge_by_superblock(
    array: ArrayMembers, device: ScannedDevice, top: sb.Superblock
) -> MemberVerdict:
    one = device.superblock
    assert one is not None
    forks = [
        problem for problem in array.outdated_errors if isinstance(problem, errors.ForkedError)
    ]
    mine = [problem for problem in array.outdated_errors if problem.location.path == device.path]
    if forks and (device is array.freshest or (mine and mine[0] in forks)):
        other = forks[0].location.path if device is array.freshest else array.freshest.path
        text = f"this member and {other} mark each other as failed"
        return MemberVerdict(False, "forked", f"{text}; {forks[0].advice}")
    if mine:
        word = "behind" if one.events + EVENT_MARGIN < top.events else "out"
        return MemberVerdict(False, word, mine[0].what)
    if one.role == sb.ROLE_JOURNAL:
        return MemberVerdict(
            False, "spare", "a write journal: it may hold writes that no member has yet"
        )
    if one.role > sb.ROLE_MAX:
        return MemberVerdict(False, "spare", "it has no role, so no data")
    if one.feature_map & sb.FEATURE_RECOVERY:
        text = f"it is recovered up to sector {one.recovery_offset_sectors} of {one.size_sectors}"
        return MemberVerdict(False, "recovering", f"{text}; not used for reads")
    if not top.in_sync and one.role not in _source_roles_by_superblock(array, top):
        text = (
            f"a resync is unfinished: equal up to sector {top.resync_offset_sectors}, the rest is"
        )
        if top.unclean:
            text = "equal if the array is in use; if its host crashed, blocks that may differ are"
        return MemberVerdict(False, "resyncing", f"{text} copied to it")
    return MemberVerdict(True, "wins", f"events {one.events} are the highest, or one behind")


def _source_roles_by_superblock(array: ArrayMembers, top: sb.Superblock) -> frozenset[int]:
    """Return the roles, among the given members, that md would read during a resync."""
    found = [device.superblock for device in array.usable]
    ready = [one for one in found if one is not None and not one.feature_map & sb.FEATURE_RECOVERY]
    roles = frozenset(one.role for one in ready if one.role <= sb.ROLE_MAX)
    return _first_role_per_mirror_set(top.level, top.layout, top.raid_disks, roles)
