"""The guest area on real images: its format, and crashes, damage and hangs of its members."""

import asyncio
import errno
import gzip
import os
import random
import threading
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from mdcluster.host import disk_io, syscalls
from mdcluster.members.adoption import plan_adoption, read_plain_member
from mdcluster.members.disks import guest_areas
from mdcluster.members.disks.guest_areas import AreaLostError, GuestAreaError
from mdcluster.members.guest_area import read_copies, region_of
from mdcluster.members.slots import area_layout
from mdcluster.metadata import guest_area, layout
from mdcluster.metadata.guest_area import Directory, digest_of, plan_changes
from mdcluster.tools import mdcinspect
from tests.support.guest_areas import overwrite
from tests.unit.members import kit
from tests.unit.members.kit import ARRAY, Host, create_request, image

A, B, C, D = GUESTS = [str(UUID(int=number)) for number in range(1, 5)]
KIB = 1024
FIXTURE = Path(__file__).parents[2] / "fixtures/guest-area-1.gz"


class Mirror(Host):
    """The writer of an array with the smallest guest area that --create makes."""

    async def build(self, folder, count=2, level=1):
        self.paths = [image(folder, f"{n}.img") for n in range(count)]
        self.state = await self.create(
            create_request(*self.paths, level=level, raid_disks=count, clean=True)
        )
        self.region, self.areas = region_of(self.state), self.members.guest_areas
        return self

    async def write(self, changes):
        return (await self.areas.write(ARRAY, changes, lambda: None))[1]

    async def contents(self):
        """Return each guest's blob, or None if it is outdated."""
        digests = (await self.areas.index(ARRAY)).digests
        return {g: await self.areas.read(ARRAY, g, x) if x else None for g, x in digests.items()}

    async def contents_of(self, number):
        only = replace(self.state, members=self.state.members[number : number + 1])
        self.set_entry(kit.entry(only))
        try:
            return await self.contents()
        finally:
            self.set_entry(kit.entry(self.state))

    def raw(self, number):
        with open(self.paths[number], "rb") as file:
            file.seek(self.region.start_bytes)
            return file.read(self.region.end_bytes - self.region.start_bytes)

    def damage_directory(self, number, copy):
        overwrite(self.paths[number], self.region.directory_offset_bytes(copy) + 16, b"rot")

    def damage_blob(self, number, guest):
        blocks = read_copies(self.paths[number], self.region, None).newest.guests[guest].blocks
        overwrite(self.paths[number], self.region.block_offset_bytes(min(blocks)), b"rot")


@pytest.fixture
async def mirror(tmp_path):
    return await Mirror(tmp_path).build(tmp_path)


async def test_format_1_is_read_and_written_as_in_the_fixture(mirror, capsys):
    """A's second blob fills the hole that B has left, and continues behind C."""
    blobs = {A: b"a" * 300 * KIB, C: b"c" * 5000, D: None}
    await mirror.write({A: b"first", B: b"b" * 200 * KIB})
    await mirror.write({C: blobs[C]})
    await mirror.write({B: None})
    assert await mirror.write({A: blobs[A], D: bytes(600 * KIB)}) == (D,)
    assert len(read_copies(mirror.paths[0], mirror.region, None).newest.guests[A].extents) == 2
    stored = gzip.decompress(FIXTURE.read_bytes())
    assert mirror.raw(0) == mirror.raw(1) == stored
    await mirror.write({A: None, C: None})
    for path in mirror.paths:
        overwrite(path, mirror.region.start_bytes, stored)
    assert await mirror.contents() == blobs
    assert mdcinspect.main(["superblock", mirror.paths[0]]) == 0
    rows = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert [C, digest_of(blobs[C]), "5000"] in rows and [D, "outdated", "0"] in rows


class PowerCut:
    """Tears the write after so many, in any of its sectors. No later write arrives."""

    def __init__(self, rng):
        self.rng, self.writes_left, self.has_struck = rng, None, False

    def pwrite(self, fd, data, offset_bytes):
        if self.writes_left is None or self.writes_left > 0:
            self.writes_left = self.writes_left and self.writes_left - 1
            return syscalls.pwrite(fd, data, offset_bytes)
        for at in () if self.has_struck else range(0, len(data), 512):
            if self.rng.random() < 0.5:
                syscalls.pwrite(fd, data[at : at + 512], offset_bytes + at)
        self.has_struck = True
        raise OSError(errno.EIO, "the power is off")


@pytest.mark.parametrize(
    "seed", [*range(2), *(pytest.param(x, marks=pytest.mark.soak) for x in range(2, 40))]
)
@pytest.mark.extended
async def test_a_torn_write_leaves_each_guest_old_or_new(mirror, monkeypatch, seed):
    rng = random.Random(seed)
    cut, room_bytes = PowerCut(rng), (await mirror.areas.index(ARRAY)).room_bytes
    monkeypatch.setattr(disk_io, "pwrite_unaligned", cut.pwrite)
    sizes = (1, 4096, 9000, 90 * KIB, 170 * KIB, 260 * KIB)
    stored, cuts = {}, 0
    for _ in range(25):
        changes = {
            guest: rng.randbytes(rng.choice(sizes)) if rng.random() < 0.8 else None
            for guest in rng.sample(GUESTS, rng.randint(1, 3))
        }
        blobs = [*stored.values(), *changes.values()]
        is_tight = sum(len(blob) + 4096 for blob in blobs if blob) > room_bytes
        for _ in range(rng.randrange(3)):
            cut.writes_left, cut.has_struck = rng.randrange(14), False
            try:
                await mirror.write(changes)
            except GuestAreaError:
                cuts += 1
            for found in await mirror.contents(), *[await mirror.contents_of(n) for n in (0, 1)]:
                for guest in GUESTS:
                    allowed = [stored.get(guest, "absent")]
                    if guest in changes:
                        allowed += [changes[guest] or "absent", *[None] * is_tight]
                    assert found.get(guest, "absent") in allowed
        cut.writes_left = None
        without_room = await mirror.write(changes)
        stored = {g: blob for g, blob in (stored | changes).items() if changes.get(g, "kept")}
        stored |= dict.fromkeys(without_room)
        used_bytes = sum(-(-len(blob) // 4096) * 4096 for blob in stored.values() if blob)
        assert all(used_bytes + len(changes[guest]) > room_bytes for guest in without_room)
        assert (await mirror.areas.index(ARRAY)).is_mirrored
        mirror.damage_directory(number := rng.randrange(2), copy=rng.randrange(2))
        assert await mirror.contents_of(number) == stored
    assert cuts > 5
    await mirror.write(dict.fromkeys(GUESTS))
    await mirror.write({})
    assert not mirror.raw(0)[2 * guest_area.DIRECTORY_BYTES :].strip(b"\0")


def test_the_directory_holds_the_most_guests_and_refuses_one_more():
    changes = {str(UUID(int=n)): b"x" for n in range(guest_area.GUESTS_MAX + 1)}
    (step,), without_room = plan_changes(Directory(), changes, 1000, 1)
    assert len(without_room) == 1 and step.guests.keys() == changes.keys() - {*without_room}
    owner = guest_area.Owner(UUID(int=1), UUID(int=2))
    raw = guest_area.encode_directory(step, owner)
    assert guest_area.decode_directory(raw, None) == (step, owner)


async def test_every_member_of_a_raid10_has_all_guests(tmp_path):
    array = await Mirror(tmp_path).build(tmp_path, count=4, level=10)
    await array.write({A: b"blob"})
    assert [await array.contents_of(n) for n in range(4)] == 4 * [{A: b"blob"}]


async def test_an_array_without_room_is_not_written(mirror):
    end_sectors = mirror.region.start_bytes // 512 + 64
    members = tuple(replace(one, data_offset_sectors=end_sectors) for one in mirror.state.members)
    mirror.set_entry(kit.entry(replace(mirror.state, members=members)))
    assert await mirror.write({A: b"blob"}) == (A,)
    assert await mirror.areas.index(ARRAY) == ({}, True, 0, True)
    assert not mirror.raw(0).strip(b"\0")


async def test_a_pool_without_guests_is_no_blank_area(mirror):
    assert (await mirror.areas.index(ARRAY)).is_blank
    await mirror.write({})
    index = await mirror.areas.index(ARRAY)
    assert (index.digests, index.is_mirrored, index.is_blank) == ({}, True, False)


async def test_an_empty_write_repairs_blobs_and_outdates_those_that_no_member_has(mirror):
    await mirror.write({A: b"first", B: b"second", C: b"third"})
    for number, guest in (0, A), (1, B), (0, C), (1, C):
        mirror.damage_blob(number, guest)
    assert await mirror.areas.read(ARRAY, A, digest_of(b"first")) == b"first"
    with pytest.raises(GuestAreaError, match="intact copy"):
        await mirror.areas.read(ARRAY, C, digest_of(b"third"))
    await mirror.write({})
    assert [await mirror.contents_of(n) for n in (0, 1)] == 2 * [
        {A: b"first", B: b"second", C: None}
    ]


async def test_damaged_directories_are_no_empty_pool(mirror):
    await mirror.write({A: b"blob"})
    for copy in 0, 1:
        mirror.damage_directory(0, copy)
    with pytest.raises(AreaLostError):
        await mirror.contents_of(0)
    assert not (await mirror.areas.index(ARRAY)).is_mirrored
    await mirror.write({})
    assert await mirror.contents_of(0) == {A: b"blob"}


async def test_a_directory_on_bad_sectors_is_rewritten_from_the_mirror(mirror, monkeypatch):
    await mirror.write({A: b"old"})
    with monkeypatch.context() as patch:
        break_sector = kit.bad_sectors(mirror.paths[0], patch)
        for copy in 0, 1:
            break_sector(mirror.region.directory_offset_bytes(copy))
        await mirror.write({B: b"new"})
    assert await mirror.contents_of(0) == {A: b"old", B: b"new"}


async def test_another_disk_at_a_members_path_is_neither_read_nor_written(mirror, tmp_path):
    await mirror.write({A: b"blob"})
    image(tmp_path, "0.img")
    with pytest.raises(GuestAreaError):
        await mirror.contents_of(0)
    with pytest.raises(GuestAreaError):
        await mirror.write({A: b"newer"})
    assert not Path(mirror.paths[0]).read_bytes().strip(b"\0")


async def test_nothing_is_written_after_the_lease_has_ended(mirror):
    mirror.now_ms = 1000
    with pytest.raises(GuestAreaError, match="lease"):
        await mirror.write({A: b"blob"})
    assert not (mirror.raw(0) + mirror.raw(1)).strip(b"\0")


async def test_a_hung_member_keeps_nobody_from_reading_the_other(mirror, monkeypatch):
    await mirror.write({A: b"blob"})
    returned, read = threading.Event(), disk_io.pread

    def hanging_read(fd, *arguments):
        if os.readlink(f"/proc/self/fd/{fd}") == mirror.paths[0]:
            returned.wait()
        return read(fd, *arguments)

    monkeypatch.setattr(disk_io, "pread", hanging_read)
    monkeypatch.setattr(guest_areas, "SLOW_MEMBER_WAIT_S", 0.01)
    try:
        async with asyncio.timeout(kit.TIMING.probe_deadline_ms / 2000):
            assert [await mirror.contents() for _ in range(2)] == 2 * [{A: b"blob"}]
    finally:
        returned.set()
        await mirror.members.workers.wait_idle()


async def test_an_adoption_finds_the_area_although_one_member_has_no_header(mirror):
    headers = bytes(layout.HEADER_COPIES * layout.HEADER_BYTES)
    state = replace(mirror.state, slot_pages=mirror.state.slot_pages + 1)  # as after a shrink
    overwrite(mirror.paths[0], layout.AREA_OFFSET_BYTES, headers)
    first, second = (read_plain_member(path, force=True) for path in mirror.paths)
    second = replace(second, header=replace(second.header, area=area_layout(state)))
    adopted = plan_adoption([first, second], None).state
    assert region_of(adopted) == region_of(state) != mirror.region


async def test_a_new_array_on_the_same_disks_has_none_of_the_old_blobs(mirror, tmp_path):
    await mirror.write({A: b"a secret"})
    host, other = Host(tmp_path), str(UUID(int=0xAB))
    old = create_request(*mirror.paths, clean=True)
    members = tuple(replace(one, device=kit.device(5 + one.role)) for one in old.members)
    assert len(await host.members.claims.write_nonces(1, other, members, True)) == 2
    state = kit.state_after(None, replace(old, array=other, members=members))
    host.set_entry(kit.entry(state))
    assert (await host.write_superblocks(kit.entry(state)))[1] == ()
    assert not (mirror.raw(0) + mirror.raw(1)).strip(b"\0")
