"""The guest area follows an array's members through their lives, with the real core."""

import itertools
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from mdcluster.core.model import changes
from mdcluster.core.model.array import MemberState
from mdcluster.members.disks import guest_areas
from mdcluster.members.disks.guest_areas import AreaLostError, GuestAreaError
from mdcluster.members.errors import MembersError
from mdcluster.members.guest_area import read_copies, region_of
from mdcluster.metadata.guest_area import Directory, digest_of, encode_directory
from tests.support.guest_areas import overwrite, owner_of
from tests.support.single_node import SingleNode
from tests.unit.md.driver_suite import wait_until
from tests.unit.members.kit import ARRAY, bad_sectors, device, new_member

pytestmark = pytest.mark.extended

GUEST = str(UUID(int=1))
OLD, NEW = b"old secret " * 900, b"new secret " * 900


class Rig(SingleNode):
    async def do(self, change):
        state, text = await self.propose(change)
        assert state == "done", text

    async def put(self, blob):
        await self.members.guest_areas.write(ARRAY, {GUEST: blob}, lambda: None)

    async def stored(self):
        areas = self.members.guest_areas
        return await areas.read(ARRAY, GUEST, (await areas.index(ARRAY)).digests[GUEST])

    async def fail(self, number):
        await self.do(changes.FailMember(ARRAY, device(number), "asked for"))

    async def until_in_sync(self, number):
        await wait_until(lambda: self.state_of(number) is MemberState.IN_SYNC)

    async def re_add(self, number):
        await self.do(changes.ReAddMember(ARRAY, device(number), self.images[number]))
        await self.until_in_sync(number)

    async def add(self, number):
        await self.do(changes.AddMember(ARRAY, new_member(self.images[number], number, -1)))

    def holds(self, number, blob):
        return blob[:100] in Path(self.images[number]).read_bytes()


@asynccontextmanager
async def mirror_with_a_guest(folder):
    (folder / "state").mkdir()
    async with Rig(folder) as rig:
        await rig.create()
        await rig.put(OLD)
        yield rig


@pytest.mark.parametrize("has_bitmap", [True, False])
async def test_a_spare_has_the_guests_before_it_is_in_sync(tmp_path, has_bitmap):
    async with mirror_with_a_guest(tmp_path) as rig:
        if not has_bitmap:
            await rig.do(changes.SetBitmap(ARRAY, on=False))
        await rig.add(2)
        await rig.put(NEW)
        assert not rig.holds(2, NEW)
        await rig.do(changes.ReplaceMember(ARRAY, device(0)))
        await rig.until_in_sync(2)
        await rig.fail(1)
        assert await rig.stored() == NEW


async def test_a_re_add_with_no_data_to_copy_replaces_even_a_higher_generation(tmp_path):
    async with mirror_with_a_guest(tmp_path) as rig:
        await rig.fail(1)
        await rig.put(NEW)
        region, owner = region_of(rig.state), owner_of(rig.members)
        forked = replace(read_copies(rig.images[1], region, owner).newest, generation=1 << 60)
        overwrite(rig.images[1], region.start_bytes, 2 * encode_directory(forked, owner))
        assert await rig.stored() == NEW
        await rig.re_add(1)
        assert (await rig.members.guest_areas.index(ARRAY)).is_mirrored
        await rig.fail(0)
        assert await rig.stored() == NEW
        assert not rig.holds(1, OLD)


async def test_an_unreadable_directory_lets_the_data_recover_and_leaves_no_false_pool(
    tmp_path, monkeypatch
):
    async with mirror_with_a_guest(tmp_path) as rig:
        await rig.fail(1)
        await rig.put(NEW)
        break_sector = bad_sectors(rig.images[0], monkeypatch)
        for copy in range(2):
            break_sector(region_of(rig.state).directory_offset_bytes(copy))
        await rig.re_add(1)
        with pytest.raises(GuestAreaError, match="cannot read"):
            await rig.stored()
        await rig.fail(0)
        with pytest.raises(AreaLostError):
            await rig.stored()
        assert not rig.holds(1, OLD)
        await rig.put(NEW)
        assert await rig.stored() == NEW


async def test_a_re_added_member_keeps_its_guests_while_the_source_is_out_of_reach(
    tmp_path, monkeypatch
):
    """If the source never returns, the member's old data and guests are all that is left."""
    judge, failed_reads = guest_areas.judge_metadata, []

    def judge_without_source(path, expected):
        if path == rig.images[0]:
            failed_reads.append(path)
            raise MembersError(f"{path} does not answer")
        return judge(path, expected)

    async with mirror_with_a_guest(tmp_path) as rig:
        await rig.fail(1)
        await rig.put(NEW)
        with monkeypatch.context() as patch:
            patch.setattr(guest_areas, "judge_metadata", judge_without_source)
            await rig.do(changes.ReAddMember(ARRAY, device(1), rig.images[1]))
            await wait_until(lambda: len(failed_reads) > 1 or not rig.holds(1, OLD))
            assert rig.holds(1, OLD) and rig.state_of(1) is MemberState.RECOVERING
        await rig.until_in_sync(1)
        await rig.fail(0)
        assert await rig.stored() == NEW


async def test_the_guests_follow_a_grow_a_split_and_a_rejoin(tmp_path):
    snapshot = str(UUID(int=0x5A))
    async with mirror_with_a_guest(tmp_path) as rig:
        size_sectors = rig.state.size_sectors
        for wanted_sectors in size_sectors // 2, size_sectors:
            await rig.do(changes.SetSize(ARRAY, wanted_sectors))
            await wait_until(lambda: rig.state.old_size_sectors is rig.state.resync_sectors is None)
        await rig.add(2)
        await rig.do(changes.SetRaidDisks(ARRAY, 3))
        await rig.until_in_sync(2)
        await rig.do(changes.SplitMember(ARRAY, device(2), snapshot, "backup", 1))
        await wait_until(lambda: rig.state.snapshot.ready)
        await rig.put(NEW)
        assert rig.holds(2, OLD) and not rig.holds(2, NEW)
        await rig.do(changes.ReAddMember(ARRAY, device(2), rig.images[2], snapshot=snapshot))
        await rig.until_in_sync(2)
        for number in 0, 1:
            await rig.fail(number)
        assert await rig.stored() == NEW
        await rig.do(changes.SetReadonly(ARRAY, on=True))
        await rig.put(OLD)
        assert await rig.stored() == OLD


@pytest.mark.parametrize("writes_before", [0, 1, 3])
async def test_a_member_that_fails_during_a_store_returns_with_the_new_blob(
    tmp_path, monkeypatch, writes_before
):
    async with mirror_with_a_guest(tmp_path) as rig:
        write, numbers = rig.members.access.run_metadata_write, itertools.count()

        async def write_after_failure(*arguments):
            if next(numbers) == writes_before:
                await rig.fail(0)
            return await write(*arguments)

        with monkeypatch.context() as patch, suppress(GuestAreaError):
            patch.setattr(rig.members.access, "run_metadata_write", write_after_failure)
            await rig.put(NEW)
        assert await rig.stored() == NEW
        await rig.re_add(0)
        await rig.fail(1)
        assert await rig.stored() == NEW and not rig.holds(0, OLD)


async def test_an_unreadable_blob_is_outdated_on_the_member_that_joins(tmp_path, monkeypatch):
    async with mirror_with_a_guest(tmp_path) as rig:
        await rig.fail(1)
        await rig.put(NEW)
        region = region_of(rig.state)
        placement = read_copies(rig.images[0], region, None).newest.guests[GUEST]
        bad_sectors(rig.images[0], monkeypatch)(region.block_offset_bytes(min(placement.blocks)))
        await rig.re_add(1)
        index = await rig.members.guest_areas.index(ARRAY)
        assert (index.digests, index.is_mirrored) == ({GUEST: digest_of(NEW)}, False)
        await rig.fail(0)
        assert (await rig.members.guest_areas.index(ARRAY)).digests == {GUEST: ""}


async def test_a_recovery_writes_no_directory_if_there_never_was_one(tmp_path):
    (tmp_path / "state").mkdir()
    async with Rig(tmp_path) as rig:
        await rig.create()
        await rig.fail(1)
        await rig.re_add(1)
        assert (await rig.members.guest_areas.index(ARRAY))[:2] == ({}, True)
        copies = read_copies(rig.images[1], region_of(rig.state), None)
        assert not any(copies) and copies.newest == Directory()


async def test_zero_superblock_and_release_erase_the_blobs(tmp_path):
    async with mirror_with_a_guest(tmp_path) as rig:
        await rig.fail(1)
        await rig.do(changes.RemoveMember(ARRAY, device(1)))
        assert rig.holds(1, OLD)
        await rig.do(changes.EraseDevice(ARRAY, device(1), rig.images[1]))
        assert not rig.holds(1, OLD) and rig.holds(0, OLD)
        await rig.add(2)
        await rig.until_in_sync(2)
        await rig.do(changes.ReleaseArray(ARRAY))
        assert not rig.holds(0, OLD) and not rig.holds(0, b"MDCLGSTS")
