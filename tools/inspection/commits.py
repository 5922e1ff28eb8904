"""Decoding of the commits on members, and consistency checks against them.

A superblock is derived from a commit (docs/adr/0005) and carries that commit's (term, seq). It is
checked by deriving it again with `project`, the same function that the writer uses.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, fields
from typing import Final

from mdcluster.core.model import ArrayState, DeviceId, Entry, Member, MemberState, Stamp
from mdcluster.core.rules.statecheck import validate
from mdcluster.errors import MdclusterError
from mdcluster.members.projection import project
from mdcluster.members.records import ENTRY_CODEC
from mdcluster.metadata import scan
from mdcluster.metadata.errors import (
    DamagedError,
    ForkedError,
    MetadataError,
    StaleError,
    UnfinishedError,
    UnsupportedError,
    Where,
)
from mdcluster.metadata.rings import Record, record_offset_bytes
from mdcluster.metadata.scan import ArrayMembers
from mdcluster.metadata.superblock import SUPER_OFFSET_BYTES, Superblock

_OWN: Final = frozenset({"utime"})
"""Superblock fields that do not derive from the commit and are left out of comparisons."""


@dataclass(frozen=True, slots=True)
class Commit:
    """A ring record and its location. `entry` is None if this version cannot decode the record.
    `problem` says why the decoded array state is invalid, or is "" if it is valid."""

    where: Where
    record: Record
    entry: Entry | None
    problem: str = ""

    @property
    def array(self) -> ArrayState | None:
        """The array state, or None if it is invalid, which is possible despite a good checksum."""
        state = self.entry.state if self.entry is not None and not self.problem else None
        return state if isinstance(state, ArrayState) else None


def commits_of(member: scan.Member) -> list[Commit]:
    """Return all intact records in the member's rings."""
    if member.header is None:
        return []
    return [_commit(member, record) for ring in member.rings for record in ring.records]


def _commit(member: scan.Member, record: Record) -> Commit:
    entry = _entry(record)
    state = entry.state if entry is not None else None
    problems = validate(state) if isinstance(state, ArrayState) else []
    return Commit(_where(member, record), record, entry, "".join(problems[:1]))


def _where(member: scan.Member, record: Record) -> Where:
    assert member.header is not None
    area = member.header.area
    at = record_offset_bytes(area, record.voter_index, record.lane, record.index)
    return Where(member.path, at)


def _entry(record: Record) -> Entry | None:
    try:
        return ENTRY_CODEC.decode_as(Entry, record.payload)
    except MdclusterError:
        return None


def newest_commit(array: ArrayMembers) -> Commit | None:
    """Return the array's newest commit on any member, preferring a copy that can be decoded."""
    found = [commit for member in array.all_members for commit in commits_of(member)]
    found = [commit for commit in found if commit.record.lane == "array"]
    return max(found, key=lambda one: (one.record.at, one.array is not None), default=None)


# --- consistency checks ---------------------------------------------------------------


def unreadable(commits: Sequence[Commit]) -> Iterator[MetadataError]:
    """Report commits whose state is undecodable, invalid, or at odds with its ring record."""
    for commit in commits:
        record, entry = commit.record, commit.entry
        if entry is None:
            text = f"the state of commit {record.at} cannot be read by this version"
            yield UnsupportedError(
                commit.where, text, "use the mdcinspect version that matches the daemons"
            )
        elif (entry.key, entry.stamp) != (record.key, Stamp(*record.at)):
            text = (
                f"commit {record.at} of {record.key} holds the state of {entry.key} at "
                f"{(entry.stamp.term, entry.stamp.seq)}"
            )
            yield DamagedError(commit.where, text, "do not trust this voter's ring")
        elif commit.problem:
            text = f"commit {record.at} holds an invalid state: {commit.problem}"
            yield DamagedError(commit.where, text, "do not trust this voter's ring")


def forks(commits: Sequence[Commit]) -> Iterator[MetadataError]:
    """Report commits that have the same (term, seq) but different states."""
    first: dict[tuple[str, tuple[int, int]], Commit] = {}
    for commit in commits:
        other = first.setdefault((commit.record.key, commit.record.at), commit)
        if _state(commit) != _state(other):
            yield ForkedError(
                commit.where,
                f"commit {commit.record.at} of {commit.record.key} differs from the copy at "
                f"{other.where}",
                "two writers in one term, or another program wrote to the disk; do not modify "
                "any member",
            )


def _state(commit: Commit) -> object:
    """Return the state to compare, ignoring entry fields that may be trimmed to fit a record."""
    return commit.record.payload if commit.entry is None else commit.entry.state


def without_commit(member: scan.Member) -> Iterator[MetadataError]:
    """Report a superblock that is newer than the member's rings. The rings are written first."""
    one, header = member.superblock, member.header
    if one is None or header is None or not one.guarded:
        return
    newest = max((r.at for ring in member.rings for r in ring.records_of("array")), default=(0, 0))
    if newest < (one.term, one.seq):
        yield StaleError(
            Where(member.path, SUPER_OFFSET_BYTES),
            f"superblock of commit {(one.term, one.seq)}, the newest in the rings is {newest}",
            "a ring was damaged or restored from an old copy; the next commit updates it",
        )


def behind_rings(member: scan.Member) -> Iterator[MetadataError]:
    """Report a superblock that is older than a commit in the same member's rings."""
    one = member.superblock
    if one is None or not one.guarded or member.newest_at <= (one.term, one.seq):
        return
    yield UnfinishedError(
        Where(member.path, SUPER_OFFSET_BYTES),
        f"superblock of commit {(one.term, one.seq)}, a ring has {member.newest_at}",
        "a write was interrupted or delayed; the next writer rewrites it",
    )


def unlike_commit(array: ArrayMembers) -> Iterator[MetadataError]:
    """Report superblocks that differ from the superblock derived from their commit."""
    known: dict[tuple[int, int], ArrayState] = {}
    for member in array.all_members:
        for commit in commits_of(member):
            if commit.record.lane == "array" and commit.array is not None:
                known.setdefault(commit.record.at, commit.array)
    for member in array.members:
        one = member.superblock
        if one is None or not one.guarded or (one.term, one.seq) not in known:
            continue
        state = known[one.term, one.seq]
        if not state.released:
            yield from _unlike(member.path, one, state)


def _unlike(path: str, one: Superblock, state: ArrayState) -> Iterator[MetadataError]:
    where, at = Where(path, SUPER_OFFSET_BYTES), Stamp(one.term, one.seq)
    member = state.member(DeviceId(str(one.device_uuid)))
    if member is None or member.state is MemberState.FAULTY:
        what = "does not list this device" if member is None else "lists this device as faulty"
        text = f"superblock of commit {(one.term, one.seq)}, which {what}"
        yield DamagedError(where, text, "it was copied from elsewhere")
        return
    try:
        made = project(state, at, member, one.utime)
    except MdclusterError as error:
        text = f"cannot derive a superblock from commit {(one.term, one.seq)}: {error}"
        yield DamagedError(where, text, "do not trust the ring that contains it")
        return
    if differing := differing_fields(one, made):
        text = f"superblock does not match its commit {(one.term, one.seq)}: {', '.join(differing)}"
        yield DamagedError(where, text, "something else wrote it; the next commit replaces it")


def differing_fields(one: Superblock, other: Superblock) -> list[str]:
    """Return the names of the fields that differ, ignoring the update time."""
    names = [field.name for field in fields(Superblock) if field.name not in _OWN]
    return [name for name in names if getattr(one, name) != getattr(other, name)]


def state_of(member: scan.Member, newest: Commit | None) -> Member | None:
    """Return the member's state in `newest`, or None if no commit lists the member."""
    state = newest.array if newest is not None else None
    return None if state is None else state.member(DeviceId(str(member.device_uuid)))


def missing_members(array: ArrayMembers, newest: Commit | None) -> list[Member]:
    """Return the members that the newest commit uses but the command line did not name."""
    state = newest.array if newest is not None else None
    here = {str(member.device_uuid) for member in array.all_members}
    return [m for m in (state.writable if state is not None else ()) if m.device not in here]
