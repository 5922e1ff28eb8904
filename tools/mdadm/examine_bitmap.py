"""`mdcadm --examine-bitmap`: the write-intent bitmaps on a member.

A cluster member has one bitmap slot per node (FORMAT.md). The slots are printed like md-cluster's
bitmaps, with node names added. A plain member or a bitmap file has md's native bitmap instead.
Labels and their order follow mdadm 4.2, bitmap.c (ExamineBitmap).
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final
from uuid import UUID

from mdcluster.errors import MdclusterError
from mdcluster.formatting import human_size, printable
from mdcluster.members.records import last_commit
from mdcluster.metadata import bitmap, plain_md, scan
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.bitmap import BITMAP_HEADER_BYTES
from mdcluster.metadata.bitmap_slot import strip_header
from mdcluster.metadata.device import READ_BYTES_MAX, DeviceReader
from mdcluster.metadata.errors import MetadataError
from mdcluster.metadata.superblock import SECTOR, Superblock, md_uuid
from mdcluster.tools.cli.command import Command
from mdcluster.tools.output import Output

_STATE_LABELS: Final = {0: "OK", 2: "Out of date"}
_CHUNK_UNITS: Final = ("B", "KB", "MB", "GB", "TB")
MD_CLUSTER_NODES_MAX: Final = 64


class NoBitmapError(MdclusterError):
    """A device can be read, but has no valid bitmap."""


@dataclass(frozen=True, slots=True)
class BitmapSummary:
    slot: int
    node: str
    events: int | None  # None for mdcluster's slots, which have no event count
    events_cleared: int | None
    state: int  # md's bitmap state flags; 0 means OK
    bits: int  # the total number of bits
    dirty: int  # the number of set bits


@dataclass(frozen=True, slots=True)
class DeviceBitmaps:
    device: str
    md_header: plain_md.BitmapHeader | None  # None on a cluster member
    uuid: UUID
    cluster_name: str | None
    chunk_bytes: int
    sync_size_sectors: int
    slots: tuple[BitmapSummary, ...]


def run(command: Command, output: Output) -> int:
    """Print each device's bitmaps. Return 1 if a device has no bitmap."""
    found, code = [], 0
    for path in command.devices:
        try:
            found.append(_read_bitmaps(path))
        except (MetadataError, NoBitmapError) as error:
            output.error(str(error))
            code = 1
    if command.has("json"):
        output.print_json({"bitmaps": [_as_json(one) for one in found]})
        return code
    for one in found:
        output.print("".join(f"{line}\n" for line in _report_lines(one, command.brief)))
    return code


def _read_bitmaps(path: str) -> DeviceBitmaps:
    scanned_device = scan.read_member(path)
    one = scanned_device.superblock
    if one is not None and one.has_guard_bit and scanned_device.header is not None:
        commit = last_commit(scanned_device)  # Only the commit tells whether bitmaps are in use.
        if commit and not commit.state.writes_bitmap:
            raise NoBitmapError(f"{path} doesn't have bitmap")
        return _read_cluster_slots(scanned_device)
    with DeviceReader(path) as device:
        if one is None:
            return _read_native_bitmap(device, 0, None)
        if not one.feature_map & sb.FEATURE_BITMAP:
            raise NoBitmapError(f"{path} doesn't have bitmap")
        return _read_native_bitmap(device, sb.SUPER_OFFSET_BYTES + one.bitmap_offset * SECTOR, one)


def _read_cluster_slots(scanned_device: scan.ScannedDevice) -> DeviceBitmaps:
    header, one = scanned_device.header, scanned_device.superblock
    assert header is not None and one is not None
    area = header.area
    chunks = bitmap.chunk_count(header.bitmap_covered_sectors, header.bitmap_chunk_sectors)
    names = {node.bitmap_slot: node.name for node in header.nodes}
    found = []
    with DeviceReader(scanned_device.path) as device:
        for slot in range(area.slot_count):
            bits = strip_header(device.read(area.slot_offset_bytes(slot), area.slot_bytes))
            if slot in names or any(bits):
                dirty = bitmap.count_set_bits(bits, chunks)
                found.append(BitmapSummary(slot, names.get(slot, ""), None, None, 0, chunks, dirty))
    return DeviceBitmaps(
        scanned_device.path,
        None,
        one.set_uuid,
        header.cluster_name,
        header.bitmap_chunk_sectors * SECTOR,
        header.bitmap_covered_sectors,
        tuple(found),
    )


def _read_native_bitmap(device: DeviceReader, offset: int, one: Superblock | None) -> DeviceBitmaps:
    """Read md's own bitmap at byte `offset`. `one` is the superblock, or None for a bitmap file."""
    length = BITMAP_HEADER_BYTES
    if offset < 0 or offset + length > device.size_bytes:
        raise NoBitmapError(f"{device.path} doesn't have bitmap")
    head = plain_md.decode_bitmap_header(device.read(offset, length))
    if not head.looks_valid:
        if one is None:
            raise NoBitmapError(f"{device.path}: neither a member with a bitmap nor a bitmap file")
        raise NoBitmapError(
            f"{device.path}: invalid bitmap at byte {offset}, it is damaged or missing"
        )
    name = None
    if head.nodes:
        name = head.cluster_name.split(b"\0")[0].decode("utf-8", "replace")
    slots = tuple(_md_bitmap_summaries(device, offset, head))
    uuid = UUID(bytes=head.uuid)
    return DeviceBitmaps(
        device.path, head, uuid, name, head.chunk_bytes, head.sync_size_sectors, slots
    )


def _md_bitmap_summaries(
    device: DeviceReader, at: int, first: plain_md.BitmapHeader
) -> Iterator[BitmapSummary]:
    """Yield md's only bitmap, or one bitmap per md-cluster node. md-cluster stores its bitmaps
    consecutively, each padded to whole blocks (super1.c, locate_bitmap1)."""
    length = BITMAP_HEADER_BYTES
    stride = -(-(length + -(-first.chunks // 8)) // sb.BLOCK) * sb.BLOCK
    for slot in range(min(max(first.nodes, 1), MD_CLUSTER_NODES_MAX)):
        start = at + slot * stride
        if start < 0 or start + length > device.size_bytes:
            return
        head = plain_md.decode_bitmap_header(device.read(start, length))
        room = min(device.size_bytes - start - length, READ_BYTES_MAX - 8192)
        body = device.read(start + length, min(-(-head.chunks // 8), room))
        bits = min(head.chunks, 8 * len(body))
        dirty = bitmap.count_set_bits(body, bits)
        yield BitmapSummary(slot, "", head.events, head.events_cleared, head.state, bits, dirty)


def _labelled_line(label: str, value: object) -> str:
    return f"{label:>16} : {value}"


def _report_lines(bitmaps: DeviceBitmaps, brief: bool) -> Iterator[str]:
    head = bitmaps.md_header
    yield _labelled_line("Filename", printable(bitmaps.device))
    if head is not None:
        yield _labelled_line("Magic", f"{head.magic:08x}")
        yield _labelled_line("Version", head.version)
    yield _labelled_line("UUID", md_uuid(bitmaps.uuid))
    if bitmaps.cluster_name is None:
        yield from _state_lines(bitmaps.slots[0])
    yield _labelled_line("Chunksize", _chunk_size_text(bitmaps.chunk_bytes))
    if head is not None:
        yield _labelled_line("Daemon", f"{head.daemon_sleep_s}s flush period")
    behind = head.write_behind if head is not None else 0
    yield _labelled_line("Write Mode", f"Allow write behind, max {behind}" if behind else "Normal")
    size = bitmaps.sync_size_sectors
    yield _labelled_line("Sync Size", f"{size // 2}{human_size(size * SECTOR)}")
    if bitmaps.cluster_name is None:
        if not brief:
            yield _dirty_bits_line(bitmaps.slots[0])
        return
    yield _labelled_line("Cluster nodes", head.nodes if head is not None else len(bitmaps.slots))
    yield _labelled_line("Cluster name", f"{printable(bitmaps.cluster_name):<64}")
    for one in bitmaps.slots:
        yield _labelled_line("Node Slot", one.slot)
        if one.node:
            yield _labelled_line("Node Name", printable(one.node))
        yield from _state_lines(one)
        if not brief:
            yield _dirty_bits_line(one)


def _state_lines(one: BitmapSummary) -> Iterator[str]:
    if one.events is not None:
        yield _labelled_line("Events", one.events)
        yield _labelled_line("Events Cleared", one.events_cleared)
    yield _labelled_line("State", _STATE_LABELS.get(one.state, "Unknown"))


def _dirty_bits_line(one: BitmapSummary) -> str:
    share = 100.0 * one.dirty / (one.bits or 1)
    return _labelled_line("Bitmap", f"{one.bits} bits (chunks), {one.dirty} dirty ({share:2.1f}%)")


def _chunk_size_text(size_bytes: int) -> str:
    unit = 0
    while size_bytes >> 10 and unit < len(_CHUNK_UNITS) - 1:
        size_bytes >>= 10
        unit += 1
    return f"{size_bytes} {_CHUNK_UNITS[unit]}"


def _as_json(bitmaps: DeviceBitmaps) -> dict[str, object]:
    return {
        "device": printable(bitmaps.device),
        "kind": "cluster" if bitmaps.md_header is None else "md",
        "array_uuid": md_uuid(bitmaps.uuid),
        "cluster_name": None if bitmaps.cluster_name is None else printable(bitmaps.cluster_name),
        "chunk_bytes": bitmaps.chunk_bytes,
        "sync_size_sectors": bitmaps.sync_size_sectors,
        "slots": [
            {
                "slot": one.slot,
                "node": printable(one.node) or None,
                "events": one.events,
                "events_cleared": one.events_cleared,
                "state": _STATE_LABELS.get(one.state, "Unknown"),
                "bits": one.bits,
                "dirty": one.dirty,
            }
            for one in bitmaps.slots
        ],
    }
