"""The journal, which durably stores a node's term, vote, entries and lease duration.

It is the append-only file `journal` in the state directory:

    head    "mdcjrnl", format number, space, version of the program that wrote it, newline
    frame   magic "MDCF", length u32, number u64, crc u32 (little endian), then the payload

Each frame is a batch of records, and is synced before the next is written. Frames are numbered
without gaps. An incomplete last frame was therefore torn by a crash and never acknowledged, so it
is discarded. A bad frame is corruption if an intact frame follows it, or if it is complete but
fails its checksum. A corrupt journal is refused, since a node that forgot a vote could vote twice.

Terms and commit versions never decrease. A batch counts only once it is written and synced.
After a failed sync the contents of the disk are unknown, so the whole journal is rewritten.

Blocks beyond the end of the file are preallocated, so that a full file system does not stop the
node. A compaction that finds no other space frees them temporarily.
"""

import contextlib
import errno
import os
import re
import struct
import zlib
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import ClassVar

from mdcluster.core.model.array import LeaveRecord
from mdcluster.core.model.cluster import ClusterState, Entry, HardState
from mdcluster.core.model.features import (
    FIRST_FEATURE_LEVEL,
    FLOOR_FEATURE_LEVEL,
    MAX_FEATURE_LEVEL,
    added,
)
from mdcluster.core.model.ids import ZERO_VERSION, CommitVersion
from mdcluster.core.quorum.stable_state import without_released
from mdcluster.errors import MdclusterError
from mdcluster.host.files import read_bounded, sync_dir
from mdcluster.runtime.journal.space import RESERVE_BYTES, preallocate
from mdcluster.version import VERSION
from mdcluster.wire.codec import Codec
from mdcluster.wire.errors import FeatureLevelError, WireError

JOURNAL = "journal"
NEWEST_FORMAT = MAX_FEATURE_LEVEL
"""The newest journal format. The previous release can read a journal until the cluster's feature
level rises above the floor. An older release can read it until this one stores an entry."""


def _file_header(format_: int) -> bytes:
    return f"mdcjrnl{format_} {VERSION}\n".encode()


NEW_JOURNAL_HEADER = _file_header(FLOOR_FEATURE_LEVEL)
MAGIC = b"MDCF"
COMPACT_AFTER_BYTES = 1024 * 1024
COMPACT_AFTER_RECORDS = 4096
PAYLOAD_MAX_BYTES = 4 * 1024 * 1024
FILE_MAX_BYTES = 64 * 1024 * 1024
BATCH_MAX = 32
"""The most records in one journal write. An entry takes a few KiB, or 64 KiB with long texts."""
SECTOR = 512
"""The smallest unit that a disk writes atomically, in bytes."""
VALID_JOURNAL_FRAMES_MIN = 2
"""The fewest frames (checksummed writes) in a journal: one `StartRecord` and one for the vote."""
_FILE_HEADER_PATTERN = re.compile(
    rb"mdcjrnl([0-9]{1,9})(?: ([!-~]{1,64})\n)?"
)  # Headers of format 1 lack the program's version.
_FRAME_HEADER = struct.Struct("<4sIQI")


class StoreError(MdclusterError):
    """The journal cannot be read or written, or its contents are invalid."""


@dataclass(frozen=True, slots=True)
class HardStateRecord:
    TAG: ClassVar[str] = "PromiseRecord"
    hard_state: HardState


@dataclass(frozen=True, slots=True)
class EntryRecord:
    """A stored entry. `on_members` is a commit version that all writable members have reached."""

    entry: Entry
    on_members: CommitVersion


@dataclass(frozen=True, slots=True)
class StartRecord:
    """How often the daemon has started, and the longest writer lease it may have acknowledged."""

    start_count: int
    lease_ms: int
    # The array stops that a daemon on this host could not commit before it exited.
    leave_records: tuple[LeaveRecord, ...] = added((), since=5)


Record = HardStateRecord | EntryRecord | StartRecord


@dataclass(frozen=True, slots=True)
class Batch:
    records: tuple[HardStateRecord | EntryRecord | StartRecord, ...]


@cache
def _codec(format_: int) -> Codec:
    return Codec([Batch], size_max_bytes=PAYLOAD_MAX_BYTES, level=format_)


@dataclass(slots=True)
class JournalState:
    """The journal's contents in memory: the latest vote, `StartRecord` and state of each entry."""

    hard_state: HardState = field(default_factory=lambda: HardState(0, None))
    entries: dict[str, EntryRecord] = field(default_factory=dict)
    start_record: StartRecord = field(default_factory=lambda: StartRecord(0, 0))

    @property
    def versions_on_members(self) -> dict[str, CommitVersion]:
        return {
            key: r.on_members for key, r in self.entries.items() if r.on_members != ZERO_VERSION
        }

    def records(self) -> list[Record]:
        return [self.start_record, HardStateRecord(self.hard_state), *self.entries.values()]

    def copy(self) -> JournalState:
        return JournalState(self.hard_state, dict(self.entries), self.start_record)

    def apply(self, record: Record) -> None:
        """Apply a record. Raise `StoreError` if it would roll back the stored state."""
        match record:
            case HardStateRecord(hard_state):
                self._apply_vote(hard_state)
            case EntryRecord():
                self._apply_entry(record)
            case StartRecord(starts):
                if starts < self.start_record.start_count:
                    raise StoreError(
                        f"start {starts} comes after start {self.start_record.start_count}"
                    )
                self.start_record = record

    def _apply_vote(self, new: HardState) -> None:
        old = self.hard_state
        changed = old.voted_for is not None and new.voted_for != old.voted_for
        if new.term < old.term or (new.term == old.term and changed):
            raise StoreError(
                f"the vote in term {new.term} for {new.voted_for} comes after the vote in term "
                f"{old.term} for {old.voted_for}"
            )
        self.hard_state = new

    def _apply_entry(self, new: EntryRecord) -> None:
        key, version = new.entry.key, new.entry.version
        old = self.entries.get(key)
        if old is not None:
            if version < old.entry.version:
                raise StoreError(
                    f"entry {key} at term {version.term} seq {version.seq} comes after "
                    f"term {old.entry.version.term} seq {old.entry.version.seq}"
                )
            if version == old.entry.version and new.entry != old.entry:
                raise StoreError(
                    f"entry {key} has two states at term {version.term} seq {version.seq}"
                )
            new = replace(new, on_members=max(new.on_members, old.on_members))
        self.entries[key] = new
        if isinstance(new.entry.state, ClusterState):
            kept = without_released({k: r.entry for k, r in self.entries.items()}, new.entry.state)
            self.entries = {k: r for k, r in self.entries.items() if k in kept}


class Store:
    """The journal of a state directory that the caller has locked. It is not thread-safe.
    `torn_write_warning` describes an incomplete last write that `open` has discarded, or is ''."""

    def __init__(self, state_dir: Path, contents: JournalState, torn_write_warning: str) -> None:
        self.path = state_dir / JOURNAL
        self.contents = contents
        self.torn_write_warning = torn_write_warning
        self.compactions = 0
        self._format = FLOOR_FEATURE_LEVEL
        self._fd = -1
        self._end_offset = 0
        self._frame_number = 0
        self._appended_records = 0
        self._compact_at_bytes = COMPACT_AFTER_BYTES
        self._rewrite_due = True

    @classmethod
    def open(cls, state_dir: Path, *, fresh: bool) -> Store:
        """Load the journal. The file may be missing only if the node is `fresh` (has never run).
        Raise `StoreError`, and change nothing, if the journal is unreadable, corrupt or missing."""
        path = state_dir / JOURNAL
        try:
            data = _read(path)
        except FileNotFoundError:
            if not fresh:
                raise StoreError(
                    f"{path} is missing, though this node has run before: its votes and commits "
                    f"are lost. {_recovery_advice(state_dir)}"
                ) from None
            store = cls(state_dir, JournalState(), "")
        else:
            state, number, end, torn = _load(path, data)
            store = cls(state_dir, state, torn)
            store._frame_number = number
            store._format = _parse_head(path, data)[0]
            try:
                (state_dir / f".{JOURNAL}.new").unlink(missing_ok=True)
                if not torn:
                    store._fd = os.open(path, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
                    store._end_offset = end
                    store._rewrite_due = False
                    store._preallocate()
            except OSError as error:
                raise StoreError(
                    f"{error.filename} cannot be written: {error.strerror}; check its owner, its "
                    "mode and its attributes (lsattr)"
                ) from error
        return store

    @property
    def previous_lease_ms(self) -> int:
        """The longest writer lease that an earlier daemon here may have acknowledged, or 0."""
        return self.contents.start_record.lease_ms

    def append(self, records: Sequence[Record]) -> None:
        """Make all of the records durable, or none, with one fdatasync.

        `StoreError` means that the write failed and may be retried. `AssertionError` and
        `WireError` mean a bug in the core, and must not be retried.
        """
        assert 0 < len(records) <= BATCH_MAX
        state, number = self.contents.copy(), self._frame_number
        try:
            for record in records:
                state.apply(record)
        except StoreError as bad:  # The core has violated an invariant, so the node must stop.
            raise AssertionError(f"refusing to roll back stored state: {bad}") from None
        try:
            self._append(records, state)
        except OSError as error:
            self._frame_number = number
            raise StoreError(
                f"{self.path} cannot be written: {error.strerror}; this node neither votes nor "
                "acknowledges until it can: check the free space and the disk"
            ) from error

    def _append(self, records: Sequence[Record], state: JournalState) -> None:
        self._upgrade_format(records)
        if self._rewrite_due:
            self._rewrite(state)
        else:
            self._write(self._encode_frame(records))
            self._appended_records += len(records)
        self.contents = state
        if (
            self._end_offset > self._compact_at_bytes
            or self._appended_records > COMPACT_AFTER_RECORDS
        ):
            self._compact()

    def _upgrade_format(self, records: Sequence[Record]) -> None:
        """Raise the file's format if the records or the cluster's feature level need a newer one.
        The header is rewritten with these records, so an older program refuses the journal."""
        for state in (record.entry.state for record in records if isinstance(record, EntryRecord)):
            # Any entry may use the floor's fields, and an older format would drop optional ones.
            level = state.usable_level if isinstance(state, ClusterState) else FLOOR_FEATURE_LEVEL
            if level > self._format:
                self._format, self._rewrite_due = level, True
        while self._format < NEWEST_FORMAT:
            try:
                _codec(self._format).encode(Batch(tuple(records)))
                return
            except FeatureLevelError:
                self._format += 1
                self._rewrite_due = True

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def _encode_frame(self, records: Sequence[Record]) -> bytes:
        payload = _codec(self._format).encode(Batch(tuple(records)))
        self._frame_number += 1
        return _frame(self._frame_number, payload)

    def _write(self, data: bytes) -> None:
        """Append the data and sync it. After a failed write, cut off the partly written data."""
        try:
            _write_all(self._fd, data, self._end_offset)
        except OSError:
            self._truncate()
            raise
        try:
            os.fdatasync(self._fd)
        except OSError:
            self._rewrite_due = True
            raise
        self._end_offset += len(data)

    def _truncate(self) -> None:
        try:
            os.ftruncate(self._fd, self._end_offset)
        except OSError:
            self._rewrite_due = True
        self._preallocate()

    def _preallocate(self) -> None:
        preallocate(self._fd, self._compact_at_bytes + RESERVE_BYTES)

    def _compact(self) -> None:
        """Rewrite the journal without superseded records. A failure loses no data."""
        number = self._frame_number
        try:
            self._rewrite(self.contents)
        except OSError:
            self._frame_number = number
            # The old journal has every record, and stays in use unless it was already replaced.
            self._compact_at_bytes = max(self._compact_at_bytes, 2 * self._end_offset)
            self._appended_records = 0
            # Force a rewrite long before the journal is too large to be loaded at the next start.
            self._rewrite_due |= self._end_offset > FILE_MAX_BYTES // 4

    def _rewrite(self, state: JournalState) -> None:
        data = _file_header(self._format) + b"".join(
            self._encode_frame([record]) for record in state.records()
        )
        try:
            self._replace_file(data)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT) or not self.path.exists():
                raise
            os.truncate(self.path, os.stat(self.path).st_size)  # frees the preallocated blocks
            self._replace_file(data)
        finally:
            self._preallocate()

    def _replace_file(self, data: bytes) -> None:
        temp = self.path.with_name(f".{JOURNAL}.new")
        flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC | os.O_NOFOLLOW
        fd = os.open(temp, flags, 0o600)
        try:
            _write_all(fd, data, 0)
            os.fsync(fd)
            os.rename(temp, self.path)
        except OSError:
            os.close(fd)
            with contextlib.suppress(OSError):
                temp.unlink()
            raise
        self.close()
        self._fd, self._end_offset, self._appended_records = fd, len(data), 0
        self._compact_at_bytes = max(COMPACT_AFTER_BYTES, 2 * len(data))
        self._rewrite_due = True  # If `sync_dir` fails, the next append rewrites the journal.
        sync_dir(self.path.parent)
        self._rewrite_due = False
        self.compactions += 1


def read_entries(state_dir: Path) -> list[Entry]:
    """Return the stored entries, or none if there is no journal. This changes nothing and needs
    no lock: an append in progress looks like a torn write, and a compaction replaces the file."""
    path = state_dir / JOURNAL
    try:
        state = _load(path, _read(path))[0]
    except FileNotFoundError:
        return []
    return [record.entry for record in state.entries.values()]


def _frame(number: int, payload: bytes) -> bytes:
    head = _FRAME_HEADER.pack(MAGIC, len(payload), number, 0)
    return (
        _FRAME_HEADER.pack(MAGIC, len(payload), number, zlib.crc32(payload, zlib.crc32(head)))
        + payload
    )


def _write_all(fd: int, data: bytes, offset: int) -> None:
    view = memoryview(data)
    while view:
        written = os.pwrite(fd, view, offset)
        offset += written
        view = view[written:]


def _read(path: Path) -> bytes:
    try:
        data = read_bounded(path, FILE_MAX_BYTES, follow=False)
    except FileNotFoundError:
        raise
    except OSError as error:
        raise StoreError(
            f"{path} cannot be read: {error.strerror}. {_recovery_advice(path.parent)}"
        ) from None
    if len(data) > FILE_MAX_BYTES:
        raise StoreError(
            f"{path} is longer than {FILE_MAX_BYTES} bytes. {_recovery_advice(path.parent)}"
        )
    return data


def _load(path: Path, data: bytes) -> tuple[JournalState, int, int, str]:
    """Parse a journal. Return its state, last frame number, valid length and torn-write warning."""
    state, number, offset, frames, torn = JournalState(), 0, _parse_head(path, data)[1], 0, ""
    while offset < len(data):
        found = _frame_at(data, offset)
        if found is None or (number and found[0] != number + 1):
            _refuse_corrupt_middle(path, data, offset, number)
            _refuse_corrupt_tail(path, data, offset)
            torn = (
                f"{path}: discarding an incomplete last write of {len(data) - offset} bytes at "
                f"byte {offset}; it was never acknowledged"
            )
            break
        number, payload = found
        _apply_batch(path, state, payload, offset)
        offset += _FRAME_HEADER.size + len(payload)
        frames += 1
    if frames < VALID_JOURNAL_FRAMES_MIN:
        raise StoreError(
            f"{path} is damaged: it is truncated at byte {offset}, before this node's term and "
            f"vote. {_recovery_advice(path.parent)}"
        )
    return state, number, offset, torn


def _parse_head(path: Path, data: bytes) -> tuple[int, int]:
    """Return the journal's format number and the length of its header."""
    head = _FILE_HEADER_PATTERN.match(data)
    if head is None:
        raise StoreError(
            f"{path} is damaged: it is not an mdcluster journal. {_recovery_advice(path.parent)}"
        )
    if not FIRST_FEATURE_LEVEL <= int(head[1]) <= NEWEST_FORMAT:
        written_by = head[2].decode() if head[2] else "0.1.0"
        raise StoreError(
            f"{path} has format {int(head[1])} (mdcluster {written_by}); "
            f"this is mdcluster {VERSION}, which reads formats {FIRST_FEATURE_LEVEL} to "
            f"{NEWEST_FORMAT}. Nothing was changed: install the version that wrote it"
        )
    return int(head[1]), head.end()


def _apply_batch(path: Path, state: JournalState, payload: bytes, offset: int) -> None:
    try:
        for record in _codec(NEWEST_FORMAT).decode_as(Batch, payload).records:
            state.apply(record)
    except (WireError, StoreError) as bad:
        raise StoreError(
            f"{path}: the record at byte {offset} cannot be used: {bad}. "
            f"{_recovery_advice(path.parent)}"
        ) from None


def _frame_at(data: bytes, offset: int) -> tuple[int, bytes] | None:
    """Return the number and payload of the frame at `offset`, or None unless it is intact."""
    if offset + _FRAME_HEADER.size > len(data):
        return None
    magic, length, number, crc = _FRAME_HEADER.unpack_from(data, offset)
    start = offset + _FRAME_HEADER.size
    payload = data[start : start + length]
    if magic != MAGIC or length > PAYLOAD_MAX_BYTES or len(payload) != length:
        return None
    head = _FRAME_HEADER.pack(MAGIC, length, number, 0)
    return (number, payload) if zlib.crc32(payload, zlib.crc32(head)) == crc else None


def _refuse_corrupt_middle(path: Path, data: bytes, offset: int, number: int) -> None:
    """Raise `StoreError` if an intact frame follows the bad one, which a crash cannot cause."""
    position = data.find(MAGIC, offset)
    while position >= 0:
        found = _frame_at(data, position)
        if found is not None and found[0] > number:
            raise StoreError(
                f"{path} is damaged at byte {offset}, before the intact record {found[0]} at byte "
                f"{position}. {_recovery_advice(path.parent)}"
            )
        position = data.find(MAGIC, position + 1)


def _refuse_corrupt_tail(path: Path, data: bytes, offset: int) -> None:
    """Raise `StoreError` if the bad last frame was written completely, and so was corrupted later.
    A write that a crash interrupted leaves either a short file or sectors of zeros."""
    if offset + _FRAME_HEADER.size > len(data):
        return
    magic, length, _, _ = _FRAME_HEADER.unpack_from(data, offset)
    if magic == MAGIC and offset + _FRAME_HEADER.size + length > len(data):
        return
    ends = [*range((offset // SECTOR + 1) * SECTOR, len(data), SECTOR), len(data)]
    if all(any(data[start:end]) for start, end in pairwise([offset, *ends])):
        raise StoreError(
            f"{path} is damaged: its last record, at byte {offset}, is corrupt. "
            f"{_recovery_advice(path.parent)}"
        )


def _recovery_advice(state_dir: Path) -> str:
    return (
        "It records this node's votes and cannot be regenerated safely. Restore it from a backup "
        f"of {state_dir} taken after this node last ran, or move all of {state_dir} away and "
        "admit the node again (mdcadm --admit)"
    )
