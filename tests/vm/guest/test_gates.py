"""The kernel driver's error gates, tested on the guest's kernel."""

import asyncio
import mmap
import os
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from mdcluster.core.model.array import MemberState, SyncKind
from mdcluster.host import linux_calls
from mdcluster.host.blockdev import read_attribute
from mdcluster.md.kernel.bad_sectors.rewrite_log import logged_rewrites
from mdcluster.md.kernel.device import deletion
from mdcluster.md.kernel.error_gates.device import GateDevice
from mdcluster.md.kernel.error_gates.state import GatePolicy
from mdcluster.md.kernel.linux.dm import DmDevice
from mdcluster.md.kernel.linux.sysfs import SYS
from mdcluster.md.kernel.parts.read_errors import kernel_log
from mdcluster.md.kernel.selftest.fixtures import BLOCK, write
from mdcluster.md.raid import geometry_of
from mdcluster.md.results import DriverError
from mdcluster.members.discovery.device_scan import candidate_paths
from tests.unit.md.driver_suite import (
    ARRAY,
    DATA_OFFSET_SECTORS,
    SIZE_SECTORS,
    TIMEOUT_S,
    array,
    fail_and_remove,
    member,
    wait_until,
)
from tests.vm.guest.gate_steps import (
    DATA,
    OLD,
    daemon_down,
    fail_inherited_member,
    faulty_in_md,
    gate_names,
    gated_members,
    resume_writes,
    started,
    unblock_member,
    with_member_failed,
)
from tests.vm.guest.kernel_lab import (
    OBSERVE_S,
    Disks,
    KernelLab,
    NvmeDisk,
    ScsiDisk,
    assert_blocks,
    sh,
)

RETRY_S = 2
LONG_RETRY_S = 8
LONG_RETRY = pytest.mark.parametrize("lab", [LONG_RETRY_S], indirect=True, ids=["patient"])
"""A longer retry time, for outages that must end within that time even on a slow guest."""
LEVELS = pytest.mark.parametrize("level", [1, 10])


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    disks = Disks(tmp_path_factory.mktemp("disks"), count=4)
    yield disks
    disks.close()


@pytest.fixture
async def lab(bench, request):
    lab = KernelLab(bench, GatePolicy(1000 * getattr(request, "param", RETRY_S)))
    yield lab
    await lab.close()
    assert not gate_names(), "a stopped array leaves no gate behind"
    await wait_until(lambda: all(thread.name != "probe" for thread in threading.enumerate()))


@pytest.fixture
def scsi():
    """List this fixture before `lab`, so that the array stops before the disk is removed."""
    disk = ScsiDisk()
    yield disk
    disk.close()


@pytest.fixture(params=["scsi", "nvme"])
def removable(bench, request):
    """Like `scsi`, for each kind of disk that the kernel deletes when its connection is lost."""
    disk = ScsiDisk() if request.param == "scsi" else NvmeDisk(bench.path(0))
    yield disk
    disk.close()


async def buffered_read():
    """Read the first block through the page cache, which marks its requests as read-ahead."""

    def read():
        with open("/dev/md_data", "rb", buffering=0) as device:
            os.posix_fadvise(device.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            return device.read(BLOCK)

    # The limit is below the park device's delay, whose end would hide a read that was forgotten.
    return await asyncio.wait_for(asyncio.to_thread(read), 50)


async def until_cpu_idles():
    def idle_ticks():
        return sum(map(int, Path("/proc/stat").read_text().split()[4:6]))

    before = idle_ticks()
    async with asyncio.timeout(TIMEOUT_S):
        while idle_ticks() < before + 10:  # noqa: ASYNC110
            await asyncio.sleep(0.2)


@LONG_RETRY
@LEVELS
async def test_a_short_outage_fails_nothing(lab, level):
    await started(lab, array(level))
    lab.disks.set(1, "dead")
    writing = await assert_blocks(lab.write(0, DATA), 0.3)
    lab.disks.heal()
    await writing
    await wait_until(lambda: not lab.driver.unreachable())
    assert not lab.failures() and not faulty_in_md()
    assert lab.data_of(member(1).device)[:BLOCK] == DATA


@LONG_RETRY
async def test_an_outage_of_all_members_fails_none_and_parks_its_io(lab):
    """Even the member that returns last must not be failed."""
    await started(lab, array())
    for number in (0, 1):
        lab.disks.set(number, "dead")
    writing = await assert_blocks(lab.write(0, DATA), LONG_RETRY_S + OBSERVE_S)
    assert sh("dmsetup", "info", "-c", "--noheadings", "-o", "suspended").count("Suspended") == 2
    assert len(lab.driver.unreachable()) == 2
    lab.disks.set(0, "linear")
    await asyncio.sleep(OBSERVE_S)
    lab.disks.set(1, "linear")
    await writing
    await wait_until(lambda: not lab.driver.unreachable())
    assert not lab.failures() and not faulty_in_md()


@pytest.mark.parametrize(("level", "disks", "number"), [(1, 2, 1), (10, 4, 3)])
async def test_md_sees_no_failure_until_writes_are_unblocked(lab, level, disks, number):
    state = await started(lab, array(level, disks=disks))
    offset = 65536 * (level == 10)
    lab.disks.set(number, "dead")
    writing = await assert_blocks(lab.write(offset, DATA))
    await lab.wait_for_failure(member(number).device)
    lab.driver.committed(with_member_failed(state, number))
    await lab.driver.fail(ARRAY, member(number).device)
    lab.disks.heal()
    await asyncio.sleep(OBSERVE_S)
    assert not writing.done() and not faulty_in_md()
    await unblock_member(lab, number)
    await writing
    assert await lab.read(offset, BLOCK) == DATA
    assert DATA not in lab.data_of(member(number).device)


async def test_a_commit_ends_reads_of_a_healthy_member_before_it_is_applied(lab):
    state = await started(lab, array())
    lab.driver.committed(with_member_failed(state, 0))
    lab.put(member(1).device, 0, DATA)  # Another host writes after it has dropped member 0.
    reading = asyncio.create_task(lab.read(0, BLOCK))
    await asyncio.sleep(OBSERVE_S)
    await lab.driver.fail(ARRAY, member(0).device)
    await unblock_member(lab, 0)
    assert await reading == DATA


async def test_a_queued_read_does_not_fail_the_spare(lab):
    """raid1 would repair the failed read by writing to the spare, which would cost the spare."""
    await started(lab, array())
    failing, spare = member(1).device, member(2, MemberState.RECOVERING, role=1)
    lab.driver.avoid_reads(ARRAY, [member(0).device])
    await lab.driver.pin_reads(ARRAY, False)
    await lab.driver.add(ARRAY, member(2, MemberState.SPARE, role=-1), lab.path(spare.device))
    await lab.driver.fail(ARRAY, failing)
    await lab.driver.add(ARRAY, spare, lab.path(spare.device))
    reading = await assert_blocks(lab.read(0, BLOCK))
    await unblock_member(lab, 1)
    assert await reading == OLD
    assert lab.data_of(spare.device)[:BLOCK] != OLD
    await lab.write(0, DATA)
    assert not lab.failures()


@LEVELS
async def test_the_last_copy_is_waited_for(lab, level):
    await started(lab, array(level))
    await fail_and_remove(lab, member(0).device)
    lab.disks.set(1, "dead")
    writing = await assert_blocks(lab.write(1 << 19, DATA), 2 * RETRY_S)
    lab.disks.heal()
    await writing
    assert not lab.failures()


async def test_a_member_that_became_the_last_copy_is_waited_for(lab):
    """Two hosts have each lost a different member, and the other host's proposal has won."""
    state = await started(lab, array())
    lab.disks.set(1, "dead")
    writing = asyncio.create_task(lab.write(0, DATA))
    await lab.wait_for_failure(member(1).device)
    lab.driver.committed(with_member_failed(state, 0))
    await lab.driver.fail(ARRAY, member(0).device)
    await unblock_member(lab, 0)
    await unblock_member(lab, 1)
    await asyncio.sleep(RETRY_S)
    assert not writing.done(), "only the failed member has it"
    lab.disks.heal()
    await writing
    assert lab.data_of(member(1).device)[:BLOCK] == DATA


async def test_a_last_copy_that_answers_passes_its_errors_on(lab):
    await started(lab, array())
    await fail_and_remove(lab, member(0).device)
    lab.disks.set(1, "bad_reads")
    with pytest.raises(OSError):
        await lab.read(0, BLOCK)
    await lab.write(0, DATA)
    assert "queue_if_no_path" in sh("dmsetup", "table")
    lab.disks.heal()
    assert await lab.read(0, BLOCK) == DATA


@LEVELS
async def test_read_ahead_waits_out_an_outage_without_using_the_cpu(lab, level):
    await started(lab, array(level))
    for number in (0, 1):
        lab.disks.set(number, "dead")
    reading = await assert_blocks(buffered_read())
    writing = await assert_blocks(lab.write(1 << 19, DATA))
    await until_cpu_idles()
    lab.disks.heal()
    assert await reading == OLD
    await writing
    await wait_until(lambda: not lab.driver.unreachable())
    assert not lab.failures() and not faulty_in_md()
    assert all(DATA in lab.data_of(member(n).device) for n in (0, 1))


async def test_read_ahead_is_held_and_retried_if_it_cannot_be_delayed(lab, monkeypatch):
    def set_table(device, sectors, target, arguments="", real=DmDevice.set_table):
        real(device, sectors, target.replace("delay", "missing"), arguments)

    monkeypatch.setattr(DmDevice, "set_table", set_table)
    await started(lab, array())
    await fail_and_remove(lab, member(0).device)
    (gate,) = lab.driver._gates._gates.values()
    lab.disks.set(1, "dead")
    reading = await assert_blocks(buffered_read())
    lab.disks.heal()
    assert await reading == OLD
    await wait_until(lambda: not lab.driver.unreachable())
    assert gate.path_errors == 1 and len(gate_names()) == 4


async def test_read_ahead_that_the_last_copy_rejects_fails_no_write(lab):
    await started(lab, array())
    await fail_and_remove(lab, member(0).device)
    lab.disks.set(1, "bad_reads")
    reading = await assert_blocks(buffered_read())
    while not reading.done():
        await lab.write(1 << 19, DATA)
    assert isinstance(reading.exception(), OSError)
    assert DATA in lab.data_of(member(1).device)


@pytest.mark.parametrize("outcome", ["returns", "failed"])
async def test_the_next_daemon_takes_over_parked_read_ahead(lab, outcome):
    state = await started(lab, array())
    await lab.driver.pin_reads(ARRAY, True)
    lab.driver.committed(with_member_failed(state, 0))  # This closes the gate of a healthy disk.
    reading = await assert_blocks(buffered_read())
    writing = await assert_blocks(asyncio.to_thread(write, "/dev/md_data", 1 << 19, DATA))
    async with daemon_down(lab, state):
        await until_cpu_idles()
        lab.new_driver = lambda: KernelLab.new_driver(lab, hold_deadline_ms=1000)
    await until_cpu_idles()
    assert not reading.done() and not writing.done()
    if outcome == "failed":
        lab.put(member(0).device, 0, b"stale".ljust(BLOCK))
        await fail_inherited_member(lab, state, 0)
    else:
        lab.driver.committed(state)
    await resume_writes(lab)
    assert await reading == OLD
    await writing
    assert (DATA in lab.data_of(member(0).device)) == (outcome == "returns")


@LONG_RETRY
async def test_a_gate_that_has_delayed_reads_works_without_a_daemon(lab):
    state = await started(lab, array())
    devices = [gate.device for gate in lab.driver._gates._gates.values()]
    for device in devices:  # An outage with read-ahead leaves a gate like this.
        device.suspend_park_device()
        device.delay_parked_reads()
        device.resume_parked_io()
    async with daemon_down(lab, state):
        assert all(one.delays_reads() for one in devices) and await buffered_read() == OLD
        for number in (0, 1):
            lab.disks.set(number, "dead")
        reading = await assert_blocks(buffered_read())
        writing = await assert_blocks(asyncio.to_thread(write, "/dev/md_data", 1 << 19, DATA))
        await until_cpu_idles()
        lab.disks.heal()
        lab.new_driver = lambda: KernelLab.new_driver(lab, hold_deadline_ms=1000)
    lab.driver.committed(state)
    await resume_writes(lab)
    assert await reading == OLD
    await writing
    assert all(DATA in lab.data_of(member(n).device) for n in (0, 1))


@pytest.mark.parametrize("offline", ["before", "after"])
async def test_read_ahead_outlasts_a_disk_that_cannot_be_opened(scsi, lab, offline):
    lab.disks.substitutes[1] = scsi.path
    await started(lab, array())
    await fail_and_remove(lab, member(0).device)
    state = Path(f"/sys/block/{Path(scsi.path).name}/device/state")
    await lab.driver.suspend_all(ARRAY, True)
    state.write_text("offline\n" if offline == "before" else "running\n")
    reading = await assert_blocks(buffered_read())
    state.write_text("offline\n")
    resuming = asyncio.create_task(lab.driver.suspend_all(ARRAY, False))
    await wait_until(lab.driver.unreachable)
    await until_cpu_idles()
    state.write_text("running\n")
    await resuming
    assert await reading == OLD


async def test_read_ahead_for_a_deleted_disk_waits_without_using_the_cpu(removable, lab):
    lab.disks.substitutes[0] = removable.path
    state = await started(lab, array())
    await lab.driver.pin_reads(ARRAY, True)
    removable.pull()
    reading = await assert_blocks(buffered_read())
    await lab.wait_for_failure(member(0).device)
    try:
        await until_cpu_idles()
    finally:
        await fail_inherited_member(lab, state, 0)
    assert await reading == OLD


async def test_a_table_that_a_killed_daemon_has_loaded_never_becomes_active(lab):
    """An error table would let parked flushes succeed without reaching the disk."""
    state = await started(lab, array())
    park = next(name for name in gate_names() if name.endswith("-park"))
    async with daemon_down(lab, state):
        sh("dmsetup", "load", park, stdin=f"0 {DATA_OFFSET_SECTORS + SIZE_SECTORS} error")
    assert DmDevice(park).status().target == "linear"


async def test_nonblocking_writes_do_not_reach_the_members(lab):
    """md ignores a member's refusal of such a write, so the mirrors could differ."""
    await started(lab, array())
    fd = os.open("/dev/md_data", os.O_WRONLY | os.O_DIRECT)
    try:
        with mmap.mmap(-1, BLOCK) as zeros, pytest.raises(OSError):
            linux_calls.pwrite_with_flags(fd, zeros, 0, flags=8)  # RWF_NOWAIT
    finally:
        os.close(fd)
    assert all(lab.data_of(member(n).device).startswith(OLD) for n in (0, 1))


async def test_an_unreachable_last_copy_can_give_errors_instead(bench):
    lab = KernelLab(bench, GatePolicy(500, queue_if_no_path=False))
    await started(lab, array())
    await fail_and_remove(lab, member(0).device)
    lab.disks.set(1, "dead")
    with pytest.raises(OSError):
        await lab.read(BLOCK, BLOCK)
    lab.disks.heal()
    await wait_until(lambda: "queue_if_no_path" in sh("dmsetup", "table"))
    assert await lab.read(0, BLOCK) == OLD
    await lab.close()


async def test_a_node_without_a_lease_neither_reads_nor_writes(lab):
    await started(lab, array())
    await lab.driver.suspend_all(ARRAY, True)
    reading, writing = (
        await assert_blocks(lab.read(0, BLOCK)),
        await assert_blocks(lab.write(BLOCK, DATA)),
    )
    await lab.driver.suspend_all(ARRAY, False)
    assert await reading == OLD
    await writing
    await lab.driver.suspend_all(ARRAY, True)
    assert await lab.driver.stop(ARRAY)


@pytest.mark.parametrize("outcome", ["returns", "failed"])
async def test_a_gate_closes_without_a_daemon_and_the_next_daemon_takes_over(lab, outcome):
    state = await started(lab, array())
    async with daemon_down(lab, state):
        lab.disks.set(1, "dead")
        writing = await assert_blocks(asyncio.to_thread(write, "/dev/md_data", 1 << 19, DATA))
        lab.disks.heal()
        lab.new_driver = lambda: KernelLab.new_driver(lab, hold_deadline_ms=1000)
    await asyncio.sleep(OBSERVE_S)
    assert not writing.done(), "only a commit tells whether the member may be used"
    if outcome == "failed":
        await fail_inherited_member(lab, state, 1)
    else:
        lab.driver.committed(state)
    await resume_writes(lab)
    await writing
    assert (DATA in lab.data_of(member(1).device)) == (outcome == "returns")


@pytest.mark.parametrize(("level", "disks"), [(1, 2), (10, 4)])
async def test_a_running_array_gets_its_gates_without_a_resync(lab, level, disks):
    policy, lab.policy = lab.policy, None
    lab.driver = lab.new_driver()
    state = await started(lab, array(level, disks=disks))
    lab.put(member(1).device, 1024, DATA)  # A resync would remove this difference.
    assert not gated_members()
    async with daemon_down(lab, state):
        lab.policy = policy
    writing = asyncio.create_task(lab.write(0, DATA))
    lab.driver.committed(state)
    await resume_writes(lab)
    await writing
    assert gated_members() == disks
    assert all(m.in_sync for m in lab.driver.status(ARRAY).members) and not lab.failures()
    assert [lab.data_of(member(n).device).count(DATA) for n in (0, 1)] == [1, 2]


async def test_no_write_misses_a_member_that_is_slow_to_get_its_gate(lab, monkeypatch):
    policy, lab.policy = lab.policy, None
    lab.driver = lab.new_driver()
    state = await started(lab, array())
    async with daemon_down(lab, state):
        lab.policy = policy
    await lab.driver.suspend_range(ARRAY, 0, 0)
    with monkeypatch.context() as broken:
        broken.setattr(GateDevice, "load_table", Mock(side_effect=DriverError("no memory")))
        activating = asyncio.create_task(lab.driver.activate(ARRAY))
        await wait_until(lambda: GateDevice.load_table.call_count > 1)
        writing = await assert_blocks(lab.write(0, DATA))
    await asyncio.gather(activating, writing)
    assert gated_members() == 2
    assert all(lab.data_of(member(n).device).startswith(DATA) for n in (0, 1))


@LEVELS
async def test_an_array_that_is_left_in_an_outage_needs_no_reboot(lab, level):
    await started(lab, array(level))
    user = os.open("/dev/md_data", os.O_RDONLY)
    lab.disks.set(1, "dead")
    half_done = asyncio.create_task(lab.write(0, DATA))
    await lab.wait_for_failure(member(1).device)
    stopping = await assert_blocks(lab.driver.stop(ARRAY, force=True))
    assert not half_done.done()
    lab.disks.heal()
    await half_done
    with pytest.raises(OSError):
        while True:  # Writes that succeed before I/O is cut off must reach both members.
            await asyncio.to_thread(write, "/dev/md_data", BLOCK, DATA)
    os.close(user)
    await stopping
    first, second = (lab.data_of(member(n).device) for n in (0, 1))
    assert first == second and first.startswith(DATA)
    await started(lab, array(level))
    assert await lab.read(0, BLOCK) == OLD
    assert read_attribute(SYS / deletion.PARAMETERS, deletion.LEGACY) != "N"


async def test_the_next_daemon_restores_the_parameter_that_a_stop_has_changed(lab, monkeypatch):
    await started(lab, array())
    await fail_and_remove(lab, member(0).device)
    parameter = partial(read_attribute, SYS / deletion.PARAMETERS, deletion.LEGACY)
    before = parameter()  # Older kernels have none.
    with monkeypatch.context() as killed:
        killed.setattr(deletion, "restore_parameter", Mock())
        await lab.driver.stop(ARRAY)
    assert parameter() == before.replace("Y", "N")
    await lab.driver.inherit([])
    assert parameter() == before
    await started(lab, array())


async def test_an_unused_array_stops_over_a_dead_member(lab):
    await started(lab, array())
    lab.disks.set(1, "dead")
    await lab.driver.stop(ARRAY)


@LONG_RETRY
@LEVELS
async def test_a_resync_waits_out_an_outage(lab, level):
    await started(lab, array(level))
    lab.put(member(1).device, 1024, DATA)
    await lab.driver.set_bits(ARRAY, 0, SIZE_SECTORS)
    await lab.start_sync(SyncKind.RESYNC, 0)
    lab.disks.set(1, "dead")
    copying = await assert_blocks(lab.driver.limit_sync(ARRAY, SIZE_SECTORS), 0.3)
    lab.disks.heal()
    await copying
    assert lab.data_of(member(0).device) == lab.data_of(member(1).device)


@pytest.mark.parametrize(("level", "disks", "number"), [(1, 2, 0), (10, 4, 2)])
async def test_a_medium_error_on_a_read_passes_the_gate(scsi, lab, level, disks, number):
    """The member stays in use, and gets the writes that queue behind md's repair."""
    lab.disks.substitutes[number] = scsi.path
    await started(lab, array(level, disks=disks))
    await lab.driver.pin_reads(ARRAY, True)
    await lab.driver.set_bits(ARRAY, 0, SIZE_SECTORS)
    first = 65536 * (level == 10)
    scsi.fail_reads(DATA_OFFSET_SECTORS)
    scsi.slow_down()
    pending = [asyncio.create_task(lab.read(first, BLOCK))]
    await asyncio.sleep(0.75)
    pending.append(asyncio.create_task(lab.write(first + BLOCK, OLD)))
    await asyncio.sleep(0.45)
    writes = {n: asyncio.create_task(lab.write(first + n * BLOCK, DATA)) for n in range(2, 10)}
    await asyncio.gather(*pending, *writes.values())
    assert scsi.read(DATA_OFFSET_SECTORS * 512 + 2 * BLOCK, 8 * BLOCK) == 8 * DATA
    assert all(one.in_sync for one in lab.driver.status(ARRAY).members)


async def test_a_disk_with_a_device_handler_gets_a_gate(scsi, lab):
    sh("modprobe", "scsi_dh_hp_sw")
    Path(f"/sys/block/{Path(scsi.path).name}/device/dh_state").write_text("hp_sw")
    lab.disks.substitutes[1] = scsi.path
    await started(lab, array())
    assert gated_members() == 2 and len(gate_names()) == 8


def test_a_reload_passes_a_new_cache_mode_to_every_layer(scsi):
    (cache,) = Path("/sys/block", Path(scsi.path).name).glob("device/scsi_disk/*/cache_type")
    number = os.stat(scsi.path).st_rdev
    gate = GateDevice((os.major(number), os.minor(number)))
    cache.write_text("temporary write through\n")
    gate.create(scsi.path, DATA_OFFSET_SECTORS)
    try:
        cache.write_text("temporary write back\n")
        assert gate.drops_flushes
        gate.reload()
        layers = [one for one in Path("/sys/block").glob("dm-*") if gate_names(one.name)]
        assert [(one / "queue/write_cache").read_text() for one in layers] == ["write back\n"] * 4
    finally:
        gate.remove()


async def test_scans_find_the_members_and_not_their_gates(lab):
    sh("mkswap", lab.disks.path(0))
    await started(lab, array())
    found = {os.path.realpath(path) for path in candidate_paths(["partitions", "/dev/dm-*"])}
    gate_paths = {f"/dev/{p.name}" for p in Path("/sys/block").glob("dm-*") if gate_names(p.name)}
    assert len(gate_paths) == 8 and not found & gate_paths
    assert {os.stat(lab.disks.path(n)).st_rdev for n in (0, 1)} <= {
        os.stat(path).st_rdev for path in found
    }
    probed = sh("blkid", "--cache-file", "/dev/null", "--output", "device").split()
    assert not gate_paths & set(map(os.path.realpath, probed)) and not any(
        "gate" in p for p in probed
    )
    assert probed


@pytest.mark.parametrize("lost", [(1,), (1, 3)], ids=["one", "two"])
@pytest.mark.parametrize("verb", ["--stop", "--readonly"])
async def test_stock_mdadm_ends_although_its_bitmap_write_waits_at_a_gate(lab, verb, lost):
    """mdadm holds md's lock meanwhile, and the array cannot be opened."""
    state, devices = await started(lab, array(10, 4)), [member(n).device for n in lost]
    Path("/sys/block/md_data/md/bitmap/time_base").write_text("600")  # The next bit stays set.
    await lab.write(0, DATA)
    for number in lost:
        lab.disks.set(number, "dead")
    running = asyncio.create_task(asyncio.to_thread(sh, "mdadm", verb, "/dev/md_data"))
    for number, device in zip(lost, devices, strict=True):
        await lab.wait_for_failure(device)
        lab.driver.committed(state := with_member_failed(state, number))
        await lab.driver.fail(ARRAY, device)
    assert not running.done()
    with suppress(DriverError):  # The array may be gone before md is told of the failure.
        await lab.driver.release_gates(ARRAY, devices)
    await asyncio.wait_for(running, TIMEOUT_S)
    if verb == "--stop":
        assert not await lab.driver.stop(ARRAY, force=True)
        return
    for number in lost:
        await unblock_member(lab, number)
    await lab.write(0, OLD)
    assert faulty_in_md() == len(lost)


@pytest.fixture
def checksummed(bench):
    """Disks 0 and 1 fail reads of sectors that changed behind their back, until a rewrite."""
    sh("modprobe", "brd", "rd_size=4096")
    sh("modprobe", "dm-integrity")
    for n in 0, 1:
        options = f"2 meta_device:/dev/ram{n} internal_hash:crc32c"
        table = f"0 {DATA_OFFSET_SECTORS + SIZE_SECTORS} integrity {bench.path(n)} 0 4 D {options}"
        sh("dmsetup", "create", f"checked{n}", stdin=table)
        sh("dmsetup", "mknodes")
        bench.substitutes[n] = path = f"/dev/mapper/checked{n}"
        sh("dd", "if=/dev/zero", f"of={path}", "bs=1M", "count=3", "oflag=direct")
    yield
    sh("dmsetup", "remove", "--retry", "checked0", "checked1")


@LEVELS
async def test_the_kernel_log_locates_a_rewrite(checksummed, lab, level):
    geometry = geometry_of(await started(lab, array(level, 3)))
    lo = 6 * 128 + 16
    lab.put(member(0).device, next(geometry.pieces(lo, lo + 8)).copies[0].offset_sectors, DATA)
    assert await lab.read(lo * 512 - BLOCK, 2 * BLOCK) == bytes(2 * BLOCK)
    first = lab.driver._arrays[ARRAY].array.table.members[member(0).device]
    assert logged_rewrites(kernel_log(), "md_data", geometry, first, -1).spans == ((lo, lo + 8),)
    await wait_until(lambda: not first.dir.errors)
    assert not lab.failures()


@pytest.mark.parametrize("kind", [SyncKind.CHECK, SyncKind.REPAIR, SyncKind.RESYNC])
async def test_a_raid10_syncs_a_block_with_a_bad_sector_on_every_copy(checksummed, lab, kind):
    """The block lies in the lead of the first window. Only its third page has no good copy."""
    await started(lab, array(10))
    lo = 1024
    for number, at in (0, lo), (1, lo + 8), (0, lo + 16), (1, lo + 16):
        lab.put(member(number).device, at, DATA)
    if kind is SyncKind.RESYNC:
        await lab.driver.set_bits(ARRAY, 0, SIZE_SECTORS)
    await lab.start_sync(kind, 0)
    assert not (await lab.driver.slide_sync(ARRAY, lo, 2 * lo)).unreadable
    assert (await lab.driver.limit_sync(ARRAY, 2 * lo)).unreadable == ((lo + 16, lo + 24),)
    for number in 0, 1:
        assert not any(lab.data_of(member(number).device)[lo * 512 : (lo + 16) * 512])
    assert not lab.failures()
