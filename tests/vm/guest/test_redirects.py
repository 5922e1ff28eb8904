"""An error gate whose reads come from another disk, tested on the guest's kernel."""

import asyncio
import mmap
import os
from contextlib import contextmanager
from unittest.mock import Mock

import pytest

from mdcluster.md.kernel.error_gates.gates import Disk, ErrorGates
from mdcluster.md.kernel.error_gates.redirect import Redirect
from mdcluster.md.kernel.error_gates.state import GatePolicy
from mdcluster.md.kernel.linux.dm import DmDevice
from mdcluster.md.kernel.selftest.fixtures import BLOCK
from tests.vm.guest.kernel_lab import Disks, ScsiDisk, assert_blocks

RETRY_S = 1
OUTAGE_S = 5 * RETRY_S
START_SECTORS, SIZE_SECTORS = 64, 128
START_BYTES = START_SECTORS * 512
OWN, MIRRORED = b"o" * BLOCK, b"m" * BLOCK


@pytest.fixture
def disks(tmp_path):
    disks = Disks(tmp_path, count=3)
    yield disks
    disks.close()


@pytest.fixture
def scsi():
    disk = ScsiDisk()
    yield disk
    disk.close()


def disk_at(path):
    number = os.stat(path).st_rdev
    return Disk(path, (os.major(number), os.minor(number)))


def transfer(path, data=None, offset_bytes=START_BYTES):
    fd = os.open(path, os.O_RDWR | os.O_DIRECT)
    try:
        with mmap.mmap(-1, BLOCK) as buffer:
            buffer.write(data or b"")
            (os.pwritev if data else os.preadv)(fd, [buffer], offset_bytes)
            return bytes(buffer)
    finally:
        os.close(fd)


@contextmanager
def redirected(path, source, *, queue=True):
    transfer(path, OWN)
    transfer(source, MIRRORED)
    gates = ErrorGates(GatePolicy(1000 * RETRY_S, queue))
    gate = gates.create(disk_at(path), START_SECTORS)
    try:
        gate.on_member_failing = Mock()
        number = disk_at(source).number
        gate.redirect_reads(Redirect(START_SECTORS, SIZE_SECTORS, number, START_SECTORS))
        assert transfer(gate.device.path) == MIRRORED
        yield gate
    finally:
        gate.fail_io_for_good()
        gates.remove(gate)
        gates.close()


async def test_a_write_waits_for_its_own_disk_although_the_source_answers(disks):
    with redirected(disks.path(0), disks.path(1)) as gate:
        gate.is_last_copy = lambda: True
        disks.set(0, "dead")
        write = asyncio.to_thread(transfer, gate.device.path, b"n" * BLOCK)
        writing = await assert_blocks(write, OUTAGE_S)
        disks.heal()
        assert await writing == transfer(disks.path(0))


@pytest.mark.parametrize("queue", [True, False], ids=["queue", "fail"])
@pytest.mark.parametrize("loss", ["dead", "deleted"])
async def test_a_member_is_not_blamed_for_its_source(disks, scsi, loss, queue):
    source = scsi.path if loss == "deleted" else disks.path(1)
    with redirected(disks.path(0), source, queue=queue) as gate:
        gate.list_mirrors = lambda: [[disk_at(disks.path(2))]]
        scsi.pull() if loss == "deleted" else disks.set(1, "dead")
        reading = await assert_blocks(asyncio.to_thread(transfer, gate.device.path), OUTAGE_S)
        gate.device.end_redirect()
        assert await reading == OWN
        gate.on_member_failing.assert_not_called()


def test_a_gate_grows_with_its_disk_and_keeps_the_redirect(disks):
    disk, below = DmDevice("growing"), "{}:{} 0".format(*disk_at(disks.path(0)).number)
    disk.create("growing")
    try:
        disk.set_table(1024, "linear", below)
        with redirected(f"/dev/dm-{disk.status().number[1]}", disks.path(1)) as gate:
            disk.set_table(2048, "linear", below)
            gate.reload()
            assert transfer(gate.device.path) == MIRRORED
            transfer(gate.device.path, OWN, offset_bytes=2040 * 512)
            assert transfer(disks.path(0), offset_bytes=2040 * 512) == OWN
    finally:
        disk.remove(deferred=True)
