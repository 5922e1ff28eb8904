"""Encoding and decoding of the cluster area's header: its owner, layout and table of nodes.

The cluster area lies between the superblock and the data (see `layout.AreaLayout`). It holds two
copies of the header, the commit rings and the bitmap slots. The copies are written alternately, so
a torn write leaves the other copy intact. docs/internals/FORMAT.md has the byte layout.

Only the commits decide which incarnation owns a bitmap slot. The node table is a copy of that
assignment at the time of writing, for inspection and for a start of the whole cluster.
"""

import hashlib
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final
from uuid import UUID

from mdcluster.metadata import bitmap, errors, layout
from mdcluster.metadata.layout import HEADER_BYTES, MAX_NODES, RECORD_BYTES, RECORDS_PER_LANE
from mdcluster.metadata.superblock import BLOCK

VERSION: Final = 1
HEADER_MAGIC: Final = b"MDCLAREA"
NAME_BYTES: Final = 64
UNASSIGNED_INDEX: Final = 0xFFFF
DIGEST_BYTES: Final = 16

_HEADER_FIELD_NAMES: Final = (
    *("magic", "version", "nodes", "generation", "cluster", "array", "device", "cluster_name"),
    *("rings", "slots", "record_bytes", "lane_records", "lanes", "slot_bytes", "area_bytes"),
    *("chunk_sectors", "covered_sectors"),
)
_HEADER: Final = struct.Struct("<8sHH4xQ16s16s16s64sHHIHHIQIQ")
# One `NodeEntry`: node UUID, boot ID, boot counter, voter index, bitmap slot and name.
_NODE_ENTRY: Final = struct.Struct("<16s16sIHH64s")
_NODE_TABLE_AT: Final = 256
_HEADER_TAIL: Final = struct.Struct("<Q16s")  # `AreaHeader.generation` again, then the checksum
_HEADER_TAIL_AT: Final = HEADER_BYTES - _HEADER_TAIL.size

_NO_BOOT_ID: Final = UUID(int=0)
_ZERO_WRITE_BYTES: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class NodeEntry:
    node_uuid: UUID
    name: str
    voter_index: int | None = None  # None for a spectator
    bitmap_slot: int | None = None  # None for a node without a bitmap slot
    boot_id: UUID = _NO_BOOT_ID  # identifies the incarnation that owns the bitmap slot
    boot_counter: int = 0  # The writer leaves this field at 0.


@dataclass(frozen=True, slots=True)
class AreaHeader:
    cluster_uuid: UUID
    cluster_name: str
    array_uuid: UUID
    device_uuid: UUID
    generation: int  # increases with each header write
    area: layout.AreaLayout
    bitmap_chunk_sectors: int
    bitmap_covered_sectors: int
    nodes: tuple[NodeEntry, ...] = ()

    @property
    def copy_index(self) -> int:
        """Which of the two alternately written on-disk copies (0 or 1) holds this header."""
        return self.generation % layout.HEADER_COPIES


def digest(*parts: bytes) -> bytes:
    """Return the checksum used in the cluster area: the first 16 bytes of the parts' SHA-256."""
    total = hashlib.sha256()
    for part in parts:
        total.update(part)
    return total.digest()[:DIGEST_BYTES]


def _encode_name(text: str, what: str) -> bytes:
    raw = text.encode("utf-8", "surrogateescape")
    if len(raw) > NAME_BYTES:
        raise errors.TooLargeError(
            errors.DeviceLocation("cluster area"),
            f"{what} {text!r}",
            f"at most {NAME_BYTES} bytes fit",
        )
    return raw


def _decode_name(raw: bytes) -> str:
    return raw.rstrip(b"\0").decode("utf-8", "surrogateescape")


def encode_header(header: AreaHeader) -> bytes:
    """Return the header's 4096 bytes. Raise `TooLargeError` if a count or value does not fit."""
    if len(header.nodes) > MAX_NODES:
        raise errors.TooLargeError(
            errors.DeviceLocation("cluster area"),
            f"{len(header.nodes)} nodes",
            f"at most {MAX_NODES} fit",
        )
    area = header.area
    try:
        head = _HEADER.pack(
            HEADER_MAGIC,
            VERSION,
            len(header.nodes),
            header.generation,
            header.cluster_uuid.bytes,
            header.array_uuid.bytes,
            header.device_uuid.bytes,
            _encode_name(header.cluster_name, "cluster name"),
            area.ring_count,
            area.slot_count,
            RECORD_BYTES,
            RECORDS_PER_LANE,
            layout.LANES_PER_RING,
            area.slot_bytes,
            area.size_bytes,
            header.bitmap_chunk_sectors,
            header.bitmap_covered_sectors,
        )
        table = b"".join(_encode_node(node) for node in header.nodes)
        generation = struct.pack("<Q", header.generation)
    except struct.error as exc:
        raise errors.TooLargeError(
            errors.DeviceLocation("cluster area"), f"header field out of range: {exc}"
        ) from exc
    body = (head.ljust(_NODE_TABLE_AT, b"\0") + table).ljust(_HEADER_TAIL_AT, b"\0") + generation
    return body + digest(body)


def _encode_node(node: NodeEntry) -> bytes:
    return _NODE_ENTRY.pack(
        node.node_uuid.bytes,
        node.boot_id.bytes,
        node.boot_counter,
        UNASSIGNED_INDEX if node.voter_index is None else node.voter_index,
        UNASSIGNED_INDEX if node.bitmap_slot is None else node.bitmap_slot,
        _encode_name(node.name, "node name"),
    )


def new_area_writes(header: AreaHeader) -> Iterator[tuple[int, bytes]]:
    """Yield the writes (byte offset, data) that create a cluster area: zeros, then the header.

    The header comes last, so an interrupted creation never makes old contents look like metadata.
    """
    area = header.area
    for offset in range(area.offset_bytes, area.end_bytes, _ZERO_WRITE_BYTES):
        yield offset, bytes(min(_ZERO_WRITE_BYTES, area.end_bytes - offset))
    yield area.header_offset_bytes(header.copy_index), encode_header(header)


def decode_header(raw: bytes, location: errors.DeviceLocation) -> AreaHeader:
    """Decode one copy of the cluster area's header. `location` is for error messages.

    Raise `NoAreaError`, `UnsupportedError`, `TornError`, `BadChecksumError` or `TooSmallError`.
    """
    if len(raw) < HEADER_BYTES:
        raise errors.TooSmallError(
            location,
            f"{len(raw)} bytes are too few for a header",
            f"{HEADER_BYTES} bytes are needed",
        )
    raw = raw[:HEADER_BYTES]
    if raw[:8] != HEADER_MAGIC:
        raise errors.NoAreaError(
            location, "no cluster area header", "the array was not created or adopted by a cluster"
        )
    _verify_checksum(raw, location, "header of the cluster area")
    fields = dict(zip(_HEADER_FIELD_NAMES, _HEADER.unpack_from(raw), strict=True))
    if fields["version"] != VERSION:
        raise errors.NewerFormatError(
            location,
            f"cluster area of version {fields['version']}",
            f"this program knows version {VERSION}; upgrade mdcluster on this node",
        )
    return _build_header(fields, raw, location)


def _build_header(
    fields: dict[str, Any], raw: bytes, location: errors.DeviceLocation
) -> AreaHeader:
    area = layout.AreaLayout(
        layout.AREA_OFFSET_BYTES, fields["rings"], fields["slots"], fields["slot_bytes"]
    )
    shape = tuple(fields[name] for name in ("record_bytes", "lane_records", "lanes", "area_bytes"))
    known = (RECORD_BYTES, RECORDS_PER_LANE, layout.LANES_PER_RING, area.size_bytes)
    nodes, chunk_sectors = fields["nodes"], fields["chunk_sectors"]
    if shape != known or not _is_valid_layout(area) or nodes > MAX_NODES:
        raise errors.UnsupportedError(
            location, f"cluster area with an unknown layout {shape}, {area}"
        )
    covered = fields["covered_sectors"]
    if not chunk_sectors or bitmap.chunk_count(covered, chunk_sectors) > 8 * area.slot_bytes:
        raise errors.UnsupportedError(
            location,
            f"bitmap slots of {area.slot_bytes} bytes for {covered} sectors in chunks of "
            f"{chunk_sectors}",
        )
    return AreaHeader(
        UUID(bytes=fields["cluster"]),
        _decode_name(fields["cluster_name"]),
        UUID(bytes=fields["array"]),
        UUID(bytes=fields["device"]),
        fields["generation"],
        area,
        chunk_sectors,
        covered,
        tuple(_decode_node(raw, number) for number in range(nodes)),
    )


def _is_valid_layout(area: layout.AreaLayout) -> bool:
    largest_rings, largest_slots = layout.RING_AND_SLOT_COUNTS[0]
    return (
        0 < area.ring_count <= largest_rings
        and 0 < area.slot_count <= largest_slots
        and 0 < area.slot_bytes <= bitmap.SLOT_BYTES_MAX
        and area.slot_bytes % BLOCK == 0
    )


def _verify_checksum(raw: bytes, location: errors.DeviceLocation, what: str) -> None:
    """For a bad checksum, raise `TornError` if the write was partial, else `BadChecksumError`."""
    (head_generation,) = struct.unpack_from("<Q", raw, 16)
    tail_generation, stored = _HEADER_TAIL.unpack_from(raw, _HEADER_TAIL_AT)
    if stored == digest(raw[:-DIGEST_BYTES]):
        return
    if head_generation != tail_generation:
        raise errors.TornError(
            location,
            f"{what} is torn (begins as generation {head_generation}, ends as {tail_generation})",
            "the other copy is used; the next writer repairs it",
        )
    raise errors.BadChecksumError(
        location,
        f"{what} has a wrong checksum",
        "the other copy is used; the next writer repairs it",
    )


def _decode_node(raw: bytes, number: int) -> NodeEntry:
    node, boot, counter, voter, slot, name = _NODE_ENTRY.unpack_from(
        raw, _NODE_TABLE_AT + number * _NODE_ENTRY.size
    )
    return NodeEntry(
        UUID(bytes=node),
        _decode_name(name),
        None if voter == UNASSIGNED_INDEX else voter,
        None if slot == UNASSIGNED_INDEX else slot,
        UUID(bytes=boot),
        counter,
    )


def may_belong_to_member(copies: Sequence[bytes], array: UUID, device: UUID) -> bool:
    """Return whether a cluster area header names `array` and `device`, or is unreadable (b"")."""
    ids = array.bytes, device.bytes
    own = (raw.startswith(HEADER_MAGIC) and all(one in raw[:512] for one in ids) for raw in copies)
    return any(own) or not all(copies)


def newest_header(
    copies: Sequence[bytes], path: str
) -> tuple[AreaHeader | None, tuple[errors.MetadataError, ...]]:
    """Return the newest valid one of a cluster area's headers, and the errors of the other copies.

    An empty item of `copies` is skipped, because the caller has reported its read error. If no
    copy was ever written, the result is None and one `NoAreaError`. Both copies exist after the
    second header write, so a blank copy then counts as damage.
    """
    good: list[AreaHeader] = []
    bad: list[errors.MetadataError] = []
    for number, raw in enumerate(copies):
        location = errors.DeviceLocation(path, layout.AREA_OFFSET_BYTES + number * HEADER_BYTES)
        if not raw:
            continue
        try:
            good.append(decode_header(raw, location))
        except errors.MetadataError as exc:
            bad.append(exc)
    newest = max(good, key=lambda header: header.generation, default=None)
    blank = [exc for exc in bad if isinstance(exc, errors.NoAreaError)]
    if newest is None:
        return None, tuple(blank[:1] if len(blank) == len(bad) else bad)
    bad = [exc for exc in bad if exc not in blank]
    if newest.generation > 1:
        bad += [_missing_copy_error(exc.location) for exc in blank]
    return newest, tuple(bad)


def _missing_copy_error(location: errors.DeviceLocation) -> errors.DamagedError:
    return errors.DamagedError(
        location,
        "one of the two cluster area headers is missing",
        "the other, possibly older, copy is used; the next change of the node table restores it",
    )
