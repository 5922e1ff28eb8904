"""Driver tests for the bitmap bits that an absent member needs, which every member must keep."""

import os
from dataclasses import replace

import pytest

from mdcluster.core.model.array import MemberState, SyncKind
from tests.unit.md.driver_suite import (
    ARRAY,
    BLOCK,
    CHUNK_SECTORS,
    SECTOR,
    SIZE_SECTORS,
    SLOT_SECTORS,
    array,
    device,
    fail_and_remove,
    member,
)

CHUNK_BYTES = CHUNK_SECTORS * SECTOR
REPLACEMENT = replace(member(3, MemberState.RECOVERING, role=0), replacement=True)
SPARE_IN_ROLE = member(3, MemberState.RECOVERING, role=1)


async def recover(lab, entry):
    await lab.start_sync(SyncKind.RECOVER, 0)
    steps = [await lab.driver.limit_sync(ARRAY, hi) for hi in (SIZE_SECTORS // 2, SIZE_SECTORS)]
    await lab.driver.stop_sync(ARRAY)
    await lab.driver.mark_in_sync(ARRAY, [entry.device])
    return sum(step.copied_sectors for step in steps)


class AbsentMemberSuite:
    @pytest.mark.parametrize("holder", [0, 1])
    async def test_a_start_writes_the_own_bits_to_every_member(self, lab, holder):
        """Only one member has the bits if the other was added while this node's array was down."""
        lab.put_slot(device(holder), 0, b"\x05")
        await lab.start(array(disks=3))
        await fail_and_remove(lab, device(2))
        await lab.write(0, b"a" * BLOCK)
        assert [lab.slot_of(device(number))[0] for number in (0, 1)] == [5, 5]

    @pytest.mark.parametrize("new", [REPLACEMENT, SPARE_IN_ROLE], ids=["replacement", "spare"])
    @pytest.mark.parametrize("idle_spare", [False, True], ids=["", "idle_spare"])
    async def test_merged_bits_outlive_the_member_that_had_them(self, lab, new, idle_spare):
        """After `--split`, the split member's role stays vacant even if the array has a spare."""
        await lab.start(array(disks=3))
        lab.put(device(0), 0, os.urandom(SIZE_SECTORS * SECTOR))
        lab.put(device(2), 0, lab.data_of(device(0)))
        for number in (1, 2):
            await fail_and_remove(lab, device(number))
        await lab.write(CHUNK_BYTES, b"own" + bytes(BLOCK - 3))
        lab.put(device(0), 4 * CHUNK_SECTORS, b"of a stopped node")
        lab.put_slot(device(0), 1, bytes([1 << 4]))
        data = lab.data_of(device(0))
        spare = member(4, MemberState.SPARE, role=-1)
        for entry in (spare, new) if idle_spare else (new,):
            await lab.driver.add(ARRAY, entry, lab.path(entry.device))

        await lab.driver.merge_bits(ARRAY, (SLOT_SECTORS[1],))
        merged = lab.slot_of(new.device)[0]
        assert await recover(lab, new) == SIZE_SECTORS
        assert not any(lab.data_of(spare.device))
        roles = {m.device: m.role for m in lab.driver.status(ARRAY).members}
        assert roles.get(spare.device) == (-1 if idle_spare else None)
        assert merged == 0b10010

        await fail_and_remove(lab, device(0))
        await lab.driver.stop(ARRAY)  # This clears every bit that md considers unneeded.
        left = replace(new, state=MemberState.IN_SYNC, replacement=False)
        await lab.start(replace(array(disks=3), members=(left,)))
        back = replace(member(2, MemberState.RECOVERING), bitmap_covered=True)
        await lab.driver.add(ARRAY, back, lab.path(back.device))
        await lab.driver.merge_bits(ARRAY, (SLOT_SECTORS[1],))
        assert await recover(lab, back) == 2 * CHUNK_SECTORS
        assert lab.data_of(new.device) == lab.data_of(back.device) == data
        assert lab.failures() == []
