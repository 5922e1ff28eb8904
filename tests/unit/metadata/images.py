"""Sample metadata and member images for the tests of the on-disk formats."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from uuid import UUID

import msgpack  # type: ignore[import-untyped]

from mdcluster.core.model.ids import CommitVersion
from mdcluster.metadata import bitmap, cluster_area, layout, rings
from mdcluster.metadata import superblock as sb
from mdcluster.metadata.device import DeviceWriter
from tests.plain_images import patch

MIB = 1 << 20
SIZE_BYTES = 16 * MIB
CLUSTER = UUID(int=0xC1)
ARRAY = UUID("aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee")
NODES = tuple(UUID(int=0x100 + number) for number in range(3))


def device_uuid(number: int) -> UUID:
    return UUID(int=0xD0 + number)


def superblock(
    level: int = 1, raid_disks: int = 2, number: int = 0, size_bytes: int = SIZE_BYTES
) -> sb.Superblock:
    """Return the superblock of member `number` of a new array, after the first commit."""
    plan = layout.plan_layout(size_bytes, level, raid_disks)
    return sb.Superblock(
        set_uuid=ARRAY,
        set_name="alpha:data",
        ctime=1_700_000_000,
        utime=1_700_000_000,
        level=level,
        layout=layout.RAID10_NEAR2 if level == 10 else 0,
        size_sectors=plan.component_size_sectors,
        chunksize_sectors=layout.DEFAULT_CHUNK_SECTORS if level == 10 else 0,
        raid_disks=raid_disks,
        data_offset_sectors=plan.data_offset_sectors,
        data_size_sectors=size_bytes // 512 - plan.data_offset_sectors,
        dev_number=number,
        device_uuid=device_uuid(number),
        events=CommitVersion(1, 2).events,
        resync_offset_sectors=0,
        dev_roles=(*range(raid_disks), *[sb.ROLE_SPARE] * (128 - raid_disks)),
        feature_map=sb.GUARD_BIT,
    )


def header(of: sb.Superblock | None = None, generation: int = 1) -> cluster_area.AreaHeader:
    of = of or superblock()
    plan = layout.plan_layout(SIZE_BYTES, of.level, of.raid_disks)
    nodes = tuple(
        cluster_area.NodeEntry(node, f"node{number}", number, number, UUID(int=7 + number), 1)
        for number, node in enumerate(NODES)
    )
    return cluster_area.AreaHeader(
        CLUSTER,
        "lab",
        of.set_uuid,
        of.device_uuid,
        generation,
        plan.area,
        plan.bitmap_chunk_sectors,
        layout.bitmap_covered_sectors(of),
        nodes,
    )


def record(
    index: int,
    lane: rings.Lane = "array",
    voter_index: int = 0,
    term: int = 1,
    cluster: UUID = CLUSTER,
    array: UUID = ARRAY,
    payload: bytes | None = None,
) -> rings.RingRecord:
    state = {"members": [{"uuid": b"\x01", "role": 0}], "number": index}
    return rings.RingRecord(
        cluster,
        array,
        NODES[voter_index],
        voter_index,
        lane,
        index,
        term,
        2 * index + 2,
        msgpack.packb(state) if payload is None else payload,
    )


def open_gate() -> None:
    """Allow every write. This function stands in for the write gate's check."""


@dataclass(frozen=True)
class Images:
    """The image files of one array's members, with the metadata that was first written to them."""

    paths: list[str]
    superblocks: list[sb.Superblock]
    headers: list[cluster_area.AreaHeader]

    def write(self, number: int, offset_bytes: int, data: bytes) -> None:
        with DeviceWriter(self.paths[number], open_gate) as device:
            device.write(offset_bytes, data)

    def patch(self, number: int, offset_bytes: int, data: bytes) -> None:
        """Overwrite bytes at any offset. Unlike `write`, this method needs no alignment."""
        patch(self.paths[number], offset_bytes, data)

    def change(
        self, number: int, change: Callable[[sb.Superblock], sb.Superblock]
    ) -> sb.Superblock:
        """Write `change(original superblock)` to member `number`, and return the new superblock."""
        made = change(self.superblocks[number])
        self.write(number, sb.SUPER_OFFSET_BYTES, sb.encode(made))
        return made


def write_images(folder: Path, level: int = 1, raid_disks: int = 2) -> Images:
    """Create an array's images, each with six commits by voters 0 and 1 and dirty bitmap slot 1."""
    made = [superblock(level, raid_disks, number) for number in range(raid_disks)]
    images = Images([], made, [header(one) for one in made])
    for number, (one, area) in enumerate(zip(made, images.headers, strict=True)):
        path = folder / f"member{number}.img"
        with path.open("wb") as file:
            file.truncate(SIZE_BYTES)
        images.paths.append(str(path))
        with DeviceWriter(str(path), open_gate) as device:
            for offset, data in cluster_area.new_area_writes(area):
                device.write(offset, data)
            for voter in (0, 1):
                for index in range(6):
                    commit = record(index, voter_index=voter)
                    offset = rings.record_offset_bytes(area.area, voter, "array", index)
                    device.write(offset, rings.encode_record(commit))
            bits = bytearray(area.area.slot_bytes)
            bitmap.set_range(bits, 3, 9)
            device.write(area.area.slot_offset_bytes(1), bytes(bits))
            device.write(sb.SUPER_OFFSET_BYTES, sb.encode(one))
    return images
