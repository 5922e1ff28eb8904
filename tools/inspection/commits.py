"""Decoding of the commits on members, and consistency checks against them.

A superblock is derived from a commit and carries that commit's (term, seq). It is
checked by deriving it again with `build_superblock`, the same function that the writer uses.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, fields
from typing import Final

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import CommitVersion, DeviceId
from mdcluster.core.rules.statecheck import validate
from mdcluster.errors import MdclusterError
from mdcluster.members.records import ENTRY_CODEC
from mdcluster.members.superblocks import build_superblock
from mdcluster.metadata import errors, scan
from mdcluster.metadata.rings import RingRecord, record_offset_bytes
from mdcluster.metadata.scan import ArrayMembers
from mdcluster.metadata.superblock import SUPER_OFFSET_BYTES, Superblock

_IGNORED_FIELDS: Final = frozenset({"utime"})
"""Superblock fields that do not derive from the commit and are left out of comparisons."""


@dataclass(frozen=True, slots=True)
class RingCommit:
    where: errors.DeviceLocation
    record: RingRecord
    entry: Entry | None  # None if this program cannot decode the record
    problem: str = ""  # why the decoded array state is invalid, or ""

    @property
    def array(self) -> ArrayState | None:
        """The array state, or None if it is invalid, which is possible despite a good checksum."""
        state = self.entry.state if self.entry is not None and not self.problem else None
        return state if isinstance(state, ArrayState) else None


def commits_of(device: scan.ScannedDevice) -> list[RingCommit]:
    if device.header is None:
        return []
    return [_decode_commit(device, record) for ring in device.rings for record in ring.records]


def _decode_commit(device: scan.ScannedDevice, record: RingRecord) -> RingCommit:
    entry = _decode_entry(record)
    state = entry.state if entry is not None else None
    problems = validate(state) if isinstance(state, ArrayState) else []
    return RingCommit(_record_location(device, record), record, entry, "".join(problems[:1]))


def _record_location(device: scan.ScannedDevice, record: RingRecord) -> errors.DeviceLocation:
    assert device.header is not None
    area = device.header.area
    at = record_offset_bytes(area, record.voter_index, record.lane, record.index)
    return errors.DeviceLocation(device.path, at)


def _decode_entry(record: RingRecord) -> Entry | None:
    try:
        return ENTRY_CODEC.decode_as(Entry, record.payload)
    except MdclusterError:
        return None


def newest_commit(array: ArrayMembers) -> RingCommit | None:
    """Return the array's newest commit on any member, preferring a copy that can be decoded."""
    found = [commit for device in array.all_members for commit in commits_of(device)]
    found = [commit for commit in found if commit.record.lane == "array"]
    return max(found, key=lambda one: (one.record.version, one.array is not None), default=None)


def check_commit_states(commits: Sequence[RingCommit]) -> Iterator[errors.MetadataError]:
    """Report commits that are undecodable, invalid, or stored under the wrong key or version."""
    for commit in commits:
        record, entry = commit.record, commit.entry
        if entry is None:
            text = f"the state of commit {record.version} cannot be read by this version"
            yield errors.UnsupportedError(
                commit.where, text, "use the mdcinspect version that matches the daemons"
            )
        elif (entry.key, entry.version) != (record.entry_key, CommitVersion(*record.version)):
            text = (
                f"commit {record.version} of {record.entry_key} holds the state of {entry.key} at "
                f"{(entry.version.term, entry.version.seq)}"
            )
            yield errors.DamagedError(commit.where, text, "do not trust this voter's ring")
        elif commit.problem:
            text = f"commit {record.version} holds an invalid state: {commit.problem}"
            yield errors.DamagedError(commit.where, text, "do not trust this voter's ring")


def check_conflicts(commits: Sequence[RingCommit]) -> Iterator[errors.MetadataError]:
    """Report commits that have the same (term, seq) but different states."""
    first: dict[tuple[str, tuple[int, int]], RingCommit] = {}
    for commit in commits:
        other = first.setdefault((commit.record.entry_key, commit.record.version), commit)
        if _comparable_state(commit) != _comparable_state(other):
            yield errors.ForkedError(
                commit.where,
                f"commit {commit.record.version} of {commit.record.entry_key} differs from the "
                f"copy at {other.where}",
                "two writers in one term, or another program wrote to the disk; do not modify "
                "any member",
            )


def _comparable_state(commit: RingCommit) -> object:
    """Return only the entry's state, as its other fields may be trimmed to fit in the ring."""
    return commit.record.payload if commit.entry is None else commit.entry.state


def check_superblock_ahead(device: scan.ScannedDevice) -> Iterator[errors.MetadataError]:
    """Report a superblock newer than the member's commit rings, which are always written first."""
    one, header = device.superblock, device.header
    if one is None or header is None or not one.has_guard_bit:
        return
    newest = max(
        (r.version for ring in device.rings for r in ring.records_of("array")), default=(0, 0)
    )
    if newest < (one.term, one.seq):
        yield errors.StaleError(
            errors.DeviceLocation(device.path, SUPER_OFFSET_BYTES),
            f"superblock of commit {(one.term, one.seq)}, the newest in the rings is {newest}",
            "a ring was damaged or restored from an old copy; the next commit updates it",
        )


def check_superblock_behind(device: scan.ScannedDevice) -> Iterator[errors.MetadataError]:
    one = device.superblock
    if one is None or not one.has_guard_bit or device.newest_version <= (one.term, one.seq):
        return
    yield errors.UnfinishedError(
        errors.DeviceLocation(device.path, SUPER_OFFSET_BYTES),
        f"superblock of commit {(one.term, one.seq)}, a ring has {device.newest_version}",
        "a write was interrupted or delayed; the next writer rewrites it",
    )


def check_superblocks_match(array: ArrayMembers) -> Iterator[errors.MetadataError]:
    """Report each superblock that differs from what the writer would build from its commit."""
    known: dict[tuple[int, int], ArrayState] = {}
    for device in array.all_members:
        for commit in commits_of(device):
            if commit.record.lane == "array" and commit.array is not None:
                known.setdefault(commit.record.version, commit.array)
    for device in array.members:
        one = device.superblock
        if one is None or not one.has_guard_bit or (one.term, one.seq) not in known:
            continue
        state = known[one.term, one.seq]
        if not state.released:
            yield from _check_superblock(device.path, one, state)


def _check_superblock(
    path: str, one: Superblock, state: ArrayState
) -> Iterator[errors.MetadataError]:
    location, at = errors.DeviceLocation(path, SUPER_OFFSET_BYTES), CommitVersion(one.term, one.seq)
    member = state.member(DeviceId(str(one.device_uuid)))
    if member is None or member.state is MemberState.FAULTY:
        what = "does not list this device" if member is None else "lists this device as faulty"
        text = f"superblock of commit {(one.term, one.seq)}, which {what}"
        yield errors.DamagedError(location, text, "it was copied from elsewhere")
        return
    try:
        made = build_superblock(state, at, member, one.utime)
    except MdclusterError as error:
        text = f"cannot derive a superblock from commit {(one.term, one.seq)}: {error}"
        yield errors.DamagedError(location, text, "do not trust the ring that contains it")
        return
    if differing := differing_fields(one, made):
        text = f"superblock does not match its commit {(one.term, one.seq)}: {', '.join(differing)}"
        yield errors.DamagedError(
            location, text, "something else wrote it; the next commit replaces it"
        )


def differing_fields(one: Superblock, other: Superblock) -> list[str]:
    names = [field.name for field in fields(Superblock) if field.name not in _IGNORED_FIELDS]
    return [name for name in names if getattr(one, name) != getattr(other, name)]


def committed_member(device: scan.ScannedDevice, newest: RingCommit | None) -> Member | None:
    state = newest.array if newest is not None else None
    return None if state is None else state.member(DeviceId(str(device.device_uuid)))


def missing_members(array: ArrayMembers, newest: RingCommit | None) -> list[Member]:
    """Return the members that the newest commit uses but the command line did not name."""
    state = newest.array if newest is not None else None
    here = {str(device.device_uuid) for device in array.all_members}
    return [m for m in (state.writable if state is not None else ()) if m.device not in here]
