"""The kernel driver starts an array with its recorded block size, whichever members are left."""

import os
import time
from dataclasses import replace
from pathlib import Path

import pytest

from mdcluster.core.model.array import MemberState
from tests.unit.md.driver_suite import ARRAY, SLOT_SECTORS, array
from tests.vm.guest.kernel_lab import DISK_SECTORS, Disks, KernelLab, sh


@pytest.fixture(scope="module")
def disks(tmp_path_factory):
    disks = Disks(tmp_path_factory.mktemp("disks"), count=4)
    yield disks
    disks.close()


@pytest.fixture
async def lab(disks):
    lab = KernelLab(disks)
    yield lab
    await lab.close()


@pytest.fixture
def large(tmp_path):
    """A disk with sectors of 4 KiB."""
    image = tmp_path / "large"
    image.touch()
    os.truncate(image, DISK_SECTORS * 512)
    loop = sh("losetup", "--find", "--show", "--sector-size=4096", str(image))
    yield loop
    sh("losetup", "--detach", loop)


def assert_4096(lab):
    status = lab.driver.status(ARRAY)
    assert status.block_bytes == 4096
    assert sh("blockdev", "--getss", lab.driver.device_path(ARRAY)) == "4096"
    assert len([*Path(f"/sys/block/{status.device}/md").glob("dev-*")]) == len(status.members)
    end_s = time.monotonic() + 5
    while "placeholder" in sh("losetup", "--list"):
        assert time.monotonic() < end_s
        time.sleep(0.05)


@pytest.mark.parametrize(("level", "count"), [(1, 2), (10, 4)])
async def test_members_with_small_sectors_get_the_recorded_size(lab, level, count):
    state = replace(array(level=level, disks=count), block_bytes=4096)
    await lab.start(state)
    assert_4096(lab)
    assert all(member.in_sync for member in lab.driver.status(ARRAY).members)
    await lab.write(0, b"x" * 4096)
    await lab.driver.stop(ARRAY)
    paths = {m.device: lab.path(m.device) for m in state.members}
    await lab.driver.assemble(state, paths, -1, read_only=True)
    await lab.driver.run(ARRAY)
    assert_4096(lab)
    assert await lab.read(0, 4096) == b"x" * 4096
    await lab.driver.stop(ARRAY)


@pytest.mark.parametrize(("level", "count"), [(1, 2), (10, 4)])
async def test_the_large_member_can_return_after_a_start_without_it(large, lab, level, count):
    state = replace(array(level=level, disks=count), block_bytes=4096)
    last = state.members[-1]
    await lab.start(state.with_member(replace(last, role=-1, state=MemberState.FAULTY)))
    assert_4096(lab)
    await lab.driver.add(ARRAY, replace(last, state=MemberState.RECOVERING), large)
    await lab.write(0, b"y" * 4096)
    assert_4096(lab)
    assert not any(member.faulty for member in lab.driver.status(ARRAY).members)


async def test_a_large_spare_counts_on_every_kernel(large, lab):
    state = array(level=10, disks=4)
    paths = {m.device: lab.path(m.device) for m in state.members} | {"spare": large}
    spare = replace(state.members[0], device="spare", number=9, role=-1, state=MemberState.SPARE)
    state = replace(state, members=(*state.members, spare))
    await lab.driver.assemble(state, paths, SLOT_SECTORS[0], read_only=False)
    await lab.driver.run(ARRAY)
    assert_4096(lab)
