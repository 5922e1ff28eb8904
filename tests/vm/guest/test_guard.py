"""Writes that a member rejects, tested on the guest's kernel. md must never drop that member."""

import asyncio
import mmap
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from mdcluster.md.kernel.abandon import ForcedIoFailure, blocks_io
from mdcluster.md.kernel.error_gates.state import GatePhase, GatePolicy
from mdcluster.md.kernel.linux.dm import DmDevice
from mdcluster.md.kernel.parts.member_failures import BAD_BLOCKS_MAX
from mdcluster.md.kernel.selftest.fixtures import BLOCK, write
from tests.unit.md.driver_suite import (
    ARRAY,
    DATA_OFFSET_SECTORS,
    SIZE_SECTORS,
    array,
    fail_and_remove,
    member,
    wait_until,
)
from tests.vm.guest.gate_steps import (
    DATA,
    daemon_down,
    fail_inherited_member,
    faulty_in_md,
    gate_names,
    resume_writes,
    started,
    unblock_member,
    with_member_failed,
)
from tests.vm.guest.kernel_lab import (
    DISK_SECTORS,
    ERROR_DEVICE,
    OBSERVE_S,
    Disks,
    KernelLab,
    ScsiDisk,
    assert_blocks,
    sh,
)

RETRY_S = 2
CLEAN_CHUNK_BYTES = 1 << 19
LEVELS = pytest.mark.parametrize("level", [1, 10])
TARGETS = {"multipath": "multipath 0 0 1 1 round-robin 0 1 1 {} 1", "linear": "linear {} 0"}
BOTH_KINDS = pytest.mark.parametrize("scsi", ["plain", "multipath"], indirect=True)


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    disks = Disks(tmp_path_factory.mktemp("disks"), count=2)
    yield disks
    disks.close()


@pytest.fixture
def scsi(request):
    """Member 0, which can be write-protected. It is a SCSI disk, or a map of one."""
    disk = ScsiDisk()
    disk.member = disk.path
    if target := TARGETS.get(getattr(request, "param", "plain")):
        table = f"0 {DISK_SECTORS} {target.format(disk.path)}"
        sh("modprobe", "-a", "dm_multipath", "dm_round_robin")
        sh("dmsetup", "create", "map", stdin=table)
        sh("dmsetup", "mknodes")
        disk.member = "/dev/mapper/map"
    yield disk
    if disk.member != disk.path:
        sh("dmsetup", "remove", "--retry", "map")
    disk.close()


@pytest.fixture
async def lab(bench, scsi):
    bench.substitutes[0] = scsi.member
    lab = KernelLab(bench, GatePolicy(1000 * RETRY_S))
    yield lab
    scsi.protect(False)
    await lab.close()
    assert not gate_names(), "a stopped array leaves no gate behind"


def gate_of(lab, number=0):
    return lab.driver._arrays[ARRAY].array.table.members[member(number).device].gate


def writing_a_clean_chunk():
    return asyncio.to_thread(write, "/dev/md_data", CLEAN_CHUNK_BYTES, DATA)


def has_data(scsi):
    return scsi.read(DATA_OFFSET_SECTORS * 512 + CLEAN_CHUNK_BYTES, BLOCK) == DATA


async def fail_first_member(lab, state):
    await lab.wait_for_failure(member(0).device)
    assert not faulty_in_md()
    lab.driver.committed(with_member_failed(state, 0))
    await lab.driver.fail(ARRAY, member(0).device)
    await unblock_member(lab, 0)


@asynccontextmanager
async def write_held_without_a_daemon(lab, scsi, state):
    """The body runs once the next daemon has taken over, and must let the write complete."""
    async with daemon_down(lab, state):
        scsi.protect(True)
        writing = await assert_blocks(writing_a_clean_chunk())
        assert not faulty_in_md()
        scsi.protect(False)
        lab.new_driver = lambda: KernelLab.new_driver(lab, hold_deadline_ms=1000)
    yield
    await resume_writes(lab)
    await writing


@BOTH_KINDS
@LEVELS
async def test_a_rejected_bitmap_write_waits_for_the_members_failure(scsi, lab, level):
    state = await started(lab, array(level))
    scsi.protect(True)
    writes = [asyncio.create_task(lab.write(n << 16, DATA)) for n in range(1, 17)]
    await lab.wait_for_failure(member(0).device)
    assert not any(one.done() for one in writes)
    await fail_first_member(lab, state)
    await asyncio.gather(*writes)


@LEVELS
async def test_a_brief_rejection_fails_nothing(scsi, lab, level):
    await started(lab, array(level))
    scsi.protect(True)
    writing = await assert_blocks(writing_a_clean_chunk(), 0.3)
    scsi.protect(False)
    await writing
    assert has_data(scsi) and not lab.failures() and not faulty_in_md()


@BOTH_KINDS
@pytest.mark.parametrize("outcome", ["returns", "failed"])
async def test_the_guard_works_without_a_daemon(scsi, lab, outcome):
    state = await started(lab, array())
    async with write_held_without_a_daemon(lab, scsi, state):
        if outcome == "failed":
            await fail_inherited_member(lab, state, 0)
        else:
            lab.driver.committed(state)
    assert has_data(scsi) == (outcome == "returns")


async def test_a_last_copy_gets_its_bitmap_write_after_an_outage(scsi, lab):
    """A guard that stayed tripped would fail the retry, and md would give up on the array."""
    await started(lab, array())
    await fail_and_remove(lab, member(0).device)
    lab.disks.set(1, "dead")
    writing = await assert_blocks(writing_a_clean_chunk(), 2 * RETRY_S)
    lab.disks.heal()
    await writing
    await lab.write(2 * CLEAN_CHUNK_BYTES, DATA)
    assert not lab.failures()


def break_one_leg(guard, monkeypatch):
    """Make the guard hold the next bitmap write, as when the disk takes only one of its copies."""
    sound = guard.device.targets()
    (sectors, kind, arguments), rest = sound
    words = arguments.split()
    words[7] = ERROR_DEVICE
    guard.device.set_targets([(sectors, kind, " ".join(words)), rest])
    monkeypatch.setattr(DmDevice, "targets", lambda _: sound)


async def test_a_write_that_one_leg_has_failed_is_retried(scsi, lab, monkeypatch):
    await started(lab, array())
    break_one_leg(gate_of(lab).device.guard, monkeypatch)
    await writing_a_clean_chunk()
    assert gate_of(lab).path_errors == 1 and has_data(scsi) and not lab.failures()


async def test_a_shutdown_fails_the_write_that_a_guard_holds(scsi, lab, monkeypatch):
    state = await started(lab, array())
    guard, folder = gate_of(lab).device.guard, lab.driver._arrays[ARRAY].array.md.dir
    async with daemon_down(lab, state):
        break_one_leg(guard, monkeypatch)
        writing = await assert_blocks(writing_a_clean_chunk())
        assert blocks_io(folder)
        failure = ForcedIoFailure((folder,))
        failure.fail_gates()
        await wait_until(lambda: failure.advance() and writing.done())
    assert isinstance(writing.exception(), OSError)


@pytest.mark.parametrize("scsi", ["linear"], indirect=True)
async def test_a_signal_does_not_spoil_a_reset_that_waits_for_the_disk(scsi, lab):
    """The daemon's exit is such a signal. No later reset could finish after a spoilt one."""
    state = await started(lab, array())
    guard = gate_of(lab).device.guard
    path = f"/dev/dm-{guard.device.status().number[1]}"
    async with daemon_down(lab, state):
        scsi.protect(True)
        with pytest.raises(OSError, match="Input/output error"):
            write(path, 0, DATA)
        scsi.protect(False)
        sh("dmsetup", "suspend", "--nolockfs", "map")
        writing = await assert_blocks(
            asyncio.to_thread(write, path, DATA_OFFSET_SECTORS * 512, DATA)
        )
        resetting = threading.Thread(target=guard.reset)
        resetting.start()
        await asyncio.sleep(OBSERVE_S)
        before = signal.signal(signal.SIGUSR1, lambda *_: None)
        signal.pthread_kill(resetting.ident, signal.SIGUSR1)
        await asyncio.sleep(OBSERVE_S)
        sh("dmsetup", "resume", "map")
        await writing
        resetting.join()
        signal.signal(signal.SIGUSR1, before)
        assert not guard.is_tripped


@pytest.mark.parametrize("scsi", ["linear"], indirect=True)
@LEVELS
async def test_more_rejected_writes_than_md_can_list_stay_blocked(scsi, lab, level):
    def write_sector(sector):
        with mmap.mmap(-1, 512) as zeros:
            os.pwritev(fd, [zeros], sector * 512)

    state, count = await started(lab, array(level)), BAD_BLOCKS_MAX + 100
    Path("/sys/block/md_data/md/bitmap/time_base").write_text("600")  # The next bits stay set.
    await lab.write(0, bytes(SIZE_SECTORS * 512))
    fd, loop = os.open("/dev/md_data", os.O_WRONLY | os.O_DIRECT), asyncio.get_running_loop()
    sh("dmsetup", "suspend", "--nolockfs", "map")
    pool = ThreadPoolExecutor(count)
    writes = [loop.run_in_executor(pool, write_sector, 3 * n) for n in range(count)]
    await wait_until(lambda: lab.driver._arrays[ARRAY].array.table.writes_in_flight >= count)
    scsi.protect(True)
    scsi.slow_down(1)  # With no delay at all, md would have the guest's only CPU to itself.
    sh("dmsetup", "resume", "map")
    await lab.wait_for_failure(member(0).device)
    await asyncio.sleep(3 * OBSERVE_S)
    assert gate_of(lab).phase is GatePhase.REJECTING and not any(one.done() for one in writes)
    await fail_first_member(lab, state)
    await asyncio.gather(*writes)
    os.close(fd)
    pool.shutdown()


async def test_a_rejecting_member_that_becomes_the_last_copy_gets_its_writes(scsi, lab):
    state, blocks = await started(lab, array()), range(0, 16, 2)
    Path("/sys/block/md_data/md/bitmap/time_base").write_text("600")
    await lab.write(0, DATA)
    scsi.protect(True)
    scsi.slow_down(200)  # All writes are in flight when the first one fails.
    writes = [asyncio.create_task(lab.write(n * BLOCK, DATA)) for n in blocks]
    await wait_until(lambda: gate_of(lab).phase is GatePhase.REJECTING)
    scsi.protect(False)
    lab.driver.committed(with_member_failed(state, 1))
    await lab.driver.fail(ARRAY, member(1).device)
    await wait_until(lambda: gate_of(lab).phase is not GatePhase.REJECTING)
    for number in (1, 0):
        await unblock_member(lab, number)
    await asyncio.gather(*writes)
    assert all(scsi.read(DATA_OFFSET_SECTORS * 512 + n * BLOCK, BLOCK) == DATA for n in blocks)


def remove_guard(gate, *, keep_shim):
    """Rebuild the gate as release 0.9 made it."""
    name, disk = gate.name, "{}:{}".format(*gate.disk_major_minor)
    for kind in ("park", "path"):
        DmDevice(f"{name}-{kind}").set_table(gate.member_sectors, "linear", f"{disk} 0")
    gate.guard.device.remove()
    if not keep_shim:
        gate._load_multipath_table(disk)
        DmDevice(f"{name}-path").remove()


@BOTH_KINDS
async def test_the_gates_of_the_previous_release_get_guards_in_place(scsi, lab):
    state = await started(lab, array())
    old = gate_of(lab).device
    async with daemon_down(lab, state):
        remove_guard(old, keep_shim=scsi.member == scsi.path)
    assert lab.driver.ungated() == [(ARRAY, member(0).device)]
    lab.driver.committed(state)
    await resume_writes(lab)
    assert not lab.driver.ungated() and gate_of(lab).device.major_minor == old.major_minor
    async with write_held_without_a_daemon(lab, scsi, state):
        lab.driver.committed(state)
    assert has_data(scsi) and not lab.failures()


async def test_a_gate_sends_each_flush_once_and_passes_discards(scsi, lab):
    def flushes():
        return int(Path("/sys/block", Path(scsi.path).name, "stat").read_text().split()[15])

    await started(lab, array())
    lab.driver._arrays._flush_monitor.stop()
    with open(gate_of(lab).device.path, "rb") as gate:
        before = flushes()
        os.fsync(gate.fileno())
    assert flushes() == before + 1
    queue = Path("/sys/block", Path(gate_of(lab, 1).device.path).name, "queue")
    assert int((queue / "discard_max_bytes").read_text()) > 0
