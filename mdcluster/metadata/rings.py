"""Commit rings, in which every member keeps the latest commits of each voter.

Each voter writes only to its own ring, although surplus voters share the last ring. A ring has two
*lanes* of four records, for cluster commits and for array commits, so that neither kind overwrites
the other. Record number n is stored at position n % 4 of its lane. Rings are read at a cold start
and for inspection, and never count towards a quorum. docs/internals/FORMAT.md has the byte layout.
"""

import struct
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, Literal
from uuid import UUID

from mdcluster.metadata import errors, layout
from mdcluster.metadata.cluster_area import DIGEST_BYTES, VERSION, AreaHeader, digest
from mdcluster.metadata.layout import RECORD_BYTES, RECORDS_PER_LANE

RECORD_MAGIC: Final = b"MDCLCMIT"
Lane = Literal["cluster", "array"]
LANE_NAMES: Final[tuple[Lane, ...]] = ("cluster", "array")

# The fields: magic, version, `Lane`, voter index, payload length, three UUIDs, term, seq, index.
_RECORD_HEADER: Final = struct.Struct("<8sHHH2xI4x16s16s16sQQQ")
_RECORD_DIGEST_AT: Final = 96
_PAYLOAD_AT: Final = 128
_RECORD_TAIL_AT: Final = RECORD_BYTES - 8  # `RingRecord.index` again, to reveal a torn write
PAYLOAD_BYTES_MAX: Final = _RECORD_TAIL_AT - _PAYLOAD_AT
_BAD_RECORD_ADVICE: Final = (
    "earlier commits are valid; if this one was committed, other voters have it"
)


@dataclass(frozen=True, slots=True)
class RingRecord:
    cluster_uuid: UUID
    array_uuid: UUID
    node_uuid: UUID
    voter_index: int
    lane: Lane  # whether this is a cluster commit or an array commit
    index: int  # counts the voter's records of this kind, from 0
    term: int
    seq: int
    payload: bytes  # the whole new state of the array or the cluster

    @property
    def entry_key(self) -> str:
        """The key of the entry that this commit changed: "cluster", or an array's UUID."""
        return "cluster" if self.lane == "cluster" else str(self.array_uuid)

    @property
    def version(self) -> tuple[int, int]:
        return self.term, self.seq


@dataclass(frozen=True, slots=True)
class Ring:
    """One voter's commit ring: its valid records, sorted by `lane` and `index`, and its errors."""

    voter_index: int
    records: tuple[RingRecord, ...]
    problems: tuple[errors.MetadataError, ...]

    def records_of(self, lane: Lane) -> tuple[RingRecord, ...]:
        return tuple(record for record in self.records if record.lane == lane)

    def newest(self, lane: Lane) -> RingRecord | None:
        return max(self.records_of(lane), key=lambda record: record.index, default=None)

    def next_index(self, lane: Lane) -> int:
        """Return the index for the next record. A torn record's index may be used again."""
        last = self.newest(lane)
        return 0 if last is None else last.index + 1


def encode_record(record: RingRecord) -> bytes:
    """Encode a record. Raise `TooLargeError` for an oversized payload or a number out of range."""
    if len(record.payload) > PAYLOAD_BYTES_MAX:
        raise errors.TooLargeError(
            errors.DeviceLocation("ring"),
            f"the state of {record.entry_key} is {len(record.payload)} bytes",
            f"a commit in a ring holds at most {PAYLOAD_BYTES_MAX}",
        )
    try:
        head = _RECORD_HEADER.pack(
            RECORD_MAGIC,
            VERSION,
            LANE_NAMES.index(record.lane),
            record.voter_index,
            len(record.payload),
            record.cluster_uuid.bytes,
            record.array_uuid.bytes,
            record.node_uuid.bytes,
            record.term,
            record.seq,
            record.index,
        )
        tail = struct.pack("<Q", record.index)
    except struct.error as exc:
        raise errors.TooLargeError(
            errors.DeviceLocation("ring"), f"commit record field out of range: {exc}"
        ) from exc
    body = record.payload.ljust(PAYLOAD_BYTES_MAX, b"\0") + tail
    gap = bytes(_PAYLOAD_AT - _RECORD_DIGEST_AT - DIGEST_BYTES)
    return head + digest(head, gap, body) + gap + body


def decode_record(raw: bytes, location: errors.DeviceLocation) -> RingRecord:
    """Decode one record of a commit ring. `location` is for error messages.

    Raise `NotFoundError` if `raw` is all zeros, and `TornError`, `BadChecksumError`,
    `DamagedError`, `UnsupportedError` or `TooSmallError` for an unusable record.
    """
    if len(raw) < RECORD_BYTES:
        raise errors.TooSmallError(
            location,
            f"{len(raw)} bytes are too few for a commit record",
            f"{RECORD_BYTES} bytes are needed",
        )
    raw = raw[:RECORD_BYTES]
    if raw == bytes(len(raw)):  # Most records are unused, and `any()` is slow on 16 KiB.
        raise errors.NotFoundError(location, "no commit was written here")
    if raw[:8] != RECORD_MAGIC:
        raise errors.DamagedError(location, "neither a commit record nor empty", _BAD_RECORD_ADVICE)
    _verify_record_checksum(raw, location)
    _magic, version, lane, voter, length, cluster, array, node, term, seq, index = (
        _RECORD_HEADER.unpack_from(raw)
    )
    if version != VERSION:
        raise errors.NewerFormatError(
            location,
            f"commit record of version {version}",
            f"this program knows version {VERSION}; upgrade mdcluster on this node",
        )
    if lane >= layout.LANES_PER_RING or length > PAYLOAD_BYTES_MAX:
        raise errors.UnsupportedError(location, f"commit record of lane {lane} with {length} bytes")
    return RingRecord(
        UUID(bytes=cluster),
        UUID(bytes=array),
        UUID(bytes=node),
        voter,
        LANE_NAMES[lane],
        index,
        term,
        seq,
        raw[_PAYLOAD_AT : _PAYLOAD_AT + length],
    )


def _verify_record_checksum(raw: bytes, location: errors.DeviceLocation) -> None:
    digest_end = _RECORD_DIGEST_AT + DIGEST_BYTES
    if raw[_RECORD_DIGEST_AT:digest_end] == digest(raw[:_RECORD_DIGEST_AT], raw[digest_end:]):
        return
    head_index = _RECORD_HEADER.unpack_from(raw)[-1]
    (tail_index,) = struct.unpack_from("<Q", raw, _RECORD_TAIL_AT)
    if head_index != tail_index:
        raise errors.TornError(
            location,
            f"commit record is torn (begins as number {head_index}, ends as {tail_index})",
            _BAD_RECORD_ADVICE,
        )
    raise errors.BadChecksumError(
        location, "commit record has a wrong checksum", _BAD_RECORD_ADVICE
    )


def record_offset_bytes(area: layout.AreaLayout, voter_index: int, lane: Lane, index: int) -> int:
    position = LANE_NAMES.index(lane) * RECORDS_PER_LANE + index % RECORDS_PER_LANE
    return area.ring_offset_bytes(voter_index) + position * RECORD_BYTES


def decode_ring(raw: bytes, voter_index: int, header: AreaHeader, path: str) -> Ring:
    """Decode one voter's commit ring. `raw` may be truncated. `header` is the cluster area's.

    Torn, damaged, misplaced and foreign records are left out and reported in `Ring.problems`.
    Records whose commit versions decrease are reported too, but are kept.
    """
    start = header.area.ring_offset_bytes(voter_index)
    found: list[tuple[errors.DeviceLocation, RingRecord]] = []
    problems: list[errors.MetadataError] = []
    for position in range(layout.LANES_PER_RING * RECORDS_PER_LANE):
        location = errors.DeviceLocation(path, start + position * RECORD_BYTES)
        piece = raw[position * RECORD_BYTES : (position + 1) * RECORD_BYTES]
        try:
            record = decode_record(piece, location)
            _check_record_position(record, position, voter_index, header, location)
        except errors.NotFoundError:
            continue
        except errors.MetadataError as exc:
            problems.append(exc)
        else:
            found.append((location, record))
    found.sort(key=lambda pair: (LANE_NAMES.index(pair[1].lane), pair[1].index))
    problems.extend(_out_of_order_errors(found))
    return Ring(voter_index, tuple(record for _, record in found), tuple(problems))


def _check_record_position(
    record: RingRecord,
    position: int,
    voter_index: int,
    header: AreaHeader,
    location: errors.DeviceLocation,
) -> None:
    if record.cluster_uuid != header.cluster_uuid:
        raise errors.ForeignError(
            location,
            f"commit of cluster {record.cluster_uuid}, expected {header.cluster_uuid}",
            "it is ignored; the voter's next commits replace it",
        )
    if record.array_uuid != header.array_uuid:
        raise errors.ForeignError(
            location,
            f"commit of array {record.array_uuid}, expected {header.array_uuid}",
            "it is ignored; the voter's next commits replace it",
        )
    expected = LANE_NAMES.index(record.lane) * RECORDS_PER_LANE + record.index % RECORDS_PER_LANE
    if (record.voter_index, expected) != (voter_index, position):
        raise errors.MisplacedError(
            location,
            f"record {record.index} of voter {record.voter_index}, lane {record.lane}, "
            f"at place {position} of voter {voter_index}'s ring",
            "blocks are misplaced; do not trust this member",
        )


def _out_of_order_errors(
    found: Sequence[tuple[errors.DeviceLocation, RingRecord]],
) -> list[errors.MetadataError]:
    """Return an error wherever the commit versions of one entry decrease along a commit ring."""
    return [
        errors.StaleError(
            location,
            f"record {later.index} of {later.entry_key} has (term, seq) {later.version}, "
            f"record {earlier.index} before it has {earlier.version}",
            "the voter's commits went backwards; its state directory may have been restored from "
            "a backup",
        )
        for (_, earlier), (location, later) in pairwise(found)
        if earlier.lane == later.lane and later.version < earlier.version
    ]
