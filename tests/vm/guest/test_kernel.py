"""The shared driver tests and kernel-only tests, run against the guest's kernel."""

import asyncio
import glob
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from mdcluster.core.model.array import ArrayState, BitmapMode, MemberState, RepairPolicy, SyncKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.md.kernel.device.array_device import kernel_version
from mdcluster.md.kernel.parts.local_slot import LocalBitmapSlot
from mdcluster.md.kernel.selftest.fixtures import BLOCK, write
from mdcluster.md.raid import geometry_of
from mdcluster.md.results import ArrayBusyError, DriverError
from mdcluster.scheduling.workers import IoTimeoutError
from tests.unit.md.absent_member_suite import AbsentMemberSuite
from tests.unit.md.driver_suite import (
    ARRAY,
    SECTOR,
    SIZE_SECTORS,
    SLOT_SECTORS,
    TIMEOUT_S,
    DriverSuite,
    array,
    device,
    fail_and_remove,
    member,
    wait_until,
)
from tests.unit.md.no_bitmap_suite import (
    NoBitmapSuite,
    assert_failed_write_ends_recovery,
    no_bitmap,
    start_failing_write,
)
from tests.unit.md.walk_suite import WalkSuite
from tests.vm.guest.kernel_lab import Disks, KernelLab, ScsiDisk, sh

ARRAY_NAMED_0 = replace(array(), name="0")
CHUNK_BYTES = array(level=10).chunk_sectors * SECTOR
DATA = b"x" * BLOCK
MULTIPATH = "/dev/mapper/mp"
HOST_DISK = "/dev/mapper/d8"
"""A disk for the host's own array. No cluster array in these tests uses it."""


async def inherit_with_new_driver(lab: KernelLab, state: ArrayState, device: str) -> None:
    """Let a new daemon's driver inherit the array, and check that its kernel name is `device`."""
    await lab.driver.close()
    lab.driver = lab.new_driver()
    assert await lab.driver.inherit([state]) == (ARRAY,)
    lab.driver.listen(lab)
    assert lab.driver.status(ARRAY).device == device


async def start_hanging_writes(lab: KernelLab, offset_bytes: int) -> list[asyncio.Task[None]]:
    """Start 8 writes to a disk that hangs, and wait until all are in flight."""
    writes = [asyncio.create_task(lab.write(offset_bytes + BLOCK * n, DATA)) for n in range(8)]
    await wait_until(lambda: lab.driver.status(ARRAY).writes_in_flight >= len(writes))
    return writes


async def fail_writes_during_suspend(
    lab: KernelLab, offset_bytes: int = 0
) -> tuple[asyncio.Task[None], list[asyncio.Task[None]]]:
    """Fail 8 writes on member 1 while a move of the suspended range waits. Return their tasks."""
    lab.disks.hang(1)
    writes = await start_hanging_writes(lab, offset_bytes)
    hold = asyncio.create_task(lab.driver.suspend_range(ARRAY, 1024, 2048))
    await wait_until(lambda: is_in_kernel_function("mddev_suspend"))
    lab.disks.fail_hung_writes()
    return hold, writes


async def run_with_failure_applied(
    lab: KernelLab, broken: DeviceId, step: Coroutine[None, None, None]
) -> None:
    """Run `step` as if all other nodes had applied the failure of `broken`. The core then calls
    `hasten` repeatedly, even after a call has missed its deadline."""
    done = asyncio.create_task(step)
    while not done.done():
        with suppress(IoTimeoutError):
            await lab.driver.hasten(ARRAY, [broken], free=True)
        await asyncio.wait([done], timeout=0.01)
    done.result()


async def fail_writes_during_sync(lab: KernelLab, number: int) -> list[asyncio.Task[None]]:
    """Start 8 writes, and fail them on member `number` once the sync is waiting for them."""
    lab.disks.hang(number)
    # In a 4-disk raid10, chunk 1 is on disks 2 and 3.
    writes = await start_hanging_writes(lab, CHUNK_BYTES)
    step = asyncio.create_task(lab.driver.limit_sync(ARRAY, SIZE_SECTORS // 2))
    await wait_until(lambda: is_in_kernel_function("_sync_request", "/proc/[0-9]*/stack"))
    lab.disks.fail_hung_writes()
    with pytest.raises(DriverError, match="pending"):
        await step
    return writes


def attach(path: str) -> None:
    """Attach a disk without the driver's knowledge, as `mdadm -I` or a killed daemon can."""
    number = os.stat(path).st_rdev
    name = f"{os.major(number)}:{os.minor(number)}"
    Path("/sys/block/md_data/md/new_dev").write_text(name)


def is_in_kernel_function(function: str, stacks: str = "/proc/self/task/*/stack") -> bool:
    """Whether any kernel stack that matches the glob `stacks` contains `function`."""
    for stack in glob.iglob(stacks):
        with suppress(OSError):  # The thread has exited.
            if function in Path(stack).read_text():
                return True
    return False


@pytest.fixture(scope="module")
def bench(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Disks]:
    disks = Disks(tmp_path_factory.mktemp("disks"))
    yield disks
    disks.close()


@pytest.fixture
async def lab(bench: Disks) -> AsyncIterator[KernelLab]:
    lab = KernelLab(bench)
    yield lab
    await lab.close()


@pytest.fixture
def scsi() -> Iterator[ScsiDisk]:
    """List this fixture before `lab`, so that the array stops before the disk is removed."""
    disk = ScsiDisk()
    yield disk
    disk.close()


@pytest.fixture
def multipath(scsi: ScsiDisk) -> Iterator[ScsiDisk]:
    """The only path of `MULTIPATH`, which queues I/O without a path. List it before `lab`."""
    sh("modprobe", "-a", "dm-multipath", "dm-round-robin")
    path = f"round-robin 0 1 1 {scsi.path} 1"
    sectors = sh("blockdev", "--getsz", scsi.path)
    table = f"0 {sectors} multipath 1 queue_if_no_path 0 1 1 {path}"
    sh("dmsetup", "create", Path(MULTIPATH).name, stdin=table)
    sh("dmsetup", "mknodes")
    yield scsi
    sh("dmsetup", "remove", "--retry", Path(MULTIPATH).name)


class TestKernel(DriverSuite, WalkSuite, NoBitmapSuite, AbsentMemberSuite):
    """All shared driver tests, plus the tests that need a real block device."""

    @pytest.mark.parametrize("level", [1, 10])
    async def test_a_repeated_write_failure_ends_a_recovery(self, lab, level):
        """md already lists the block as bad, so it adds no entry for the second failure."""
        await lab.start(no_bitmap(level))
        await fail_and_remove(lab, device(1))
        write = await start_failing_write(lab, device(0))
        await lab.driver.unblock(ARRAY, device(0))
        await lab.driver.activate(ARRAY)
        with pytest.raises(OSError):
            await write
        lab.heal(device(0))
        await assert_failed_write_ends_recovery(lab)

    async def test_a_brief_open_does_not_prevent_a_stop(self, lab: KernelLab) -> None:
        """udev briefly opens an array after a program that wrote to it closes it, as in umount."""
        await lab.start(array())
        path = lab.driver.device_path(ARRAY)
        claim = os.open(path, os.O_RDONLY | os.O_EXCL)
        with pytest.raises(ArrayBusyError, match="in use on this node"):
            await lab.driver.stop(ARRAY)
        os.close(claim)
        asyncio.get_running_loop().call_later(0.5, os.close, os.open(path, os.O_RDONLY))
        await lab.driver.stop(ARRAY)

    @pytest.mark.parametrize("level", [1, 10])
    async def test_a_disk_is_pulled(self, scsi: ScsiDisk, lab: KernelLab, level: int) -> None:
        """md keeps the vanished member until it is removed, and a daemon may start meanwhile."""
        lab.disks.substitutes[1] = scsi.path
        state = array(level=level)
        await lab.start(state)
        await lab.write(0, DATA)
        scsi.pull()
        write = asyncio.create_task(lab.write(0, DATA))
        broken = state.members[1].device
        assert await lab.wait_for_failure(broken)
        await run_with_failure_applied(lab, broken, lab.driver.fail(ARRAY, broken))
        await lab.driver.unblock(ARRAY, broken)
        await lab.driver.activate(ARRAY)
        await write
        await inherit_with_new_driver(lab, state, "md_data")
        await lab.driver.activate(ARRAY)
        await lab.driver.suspend_range(ARRAY, 0, 0)
        await lab.write(0, DATA)
        await lab.driver.remove(ARRAY, broken)
        assert len(lab.driver.status(ARRAY).members) == 1

    async def test_a_suspend_waits_for_a_disk_without_a_path(
        self, multipath: ScsiDisk, lab: KernelLab
    ) -> None:
        """Requests that multipath queues do not count as in flight, yet md is not hung."""
        lab.disks.substitutes[1] = MULTIPATH
        await lab.driver.close()
        driver = lab.driver = lab.new_driver(hold_deadline_ms=1_000)
        driver.listen(lab)
        await lab.start(array())
        sh("dmsetup", "message", MULTIPATH, "0", f"fail_path {multipath.path}")
        write = asyncio.create_task(lab.write(0, DATA))
        await wait_until(lambda: driver._arrays[ARRAY].array.md.dir.has_io_in_flight)
        hold = asyncio.create_task(driver.suspend_range(ARRAY, 1024, 2048))
        await asyncio.sleep(5)
        assert not hold.done()
        sh("dmsetup", "message", MULTIPATH, "0", f"reinstate_path {multipath.path}")
        await asyncio.gather(write, hold)
        assert not lab.failures()

    async def test_a_disk_whose_accesses_are_not_counted_is_resynced(
        self, scsi: ScsiDisk, lab: KernelLab
    ) -> None:
        lab.disks.substitutes[1] = scsi.path
        Path(f"/sys/block/{Path(scsi.path).name}/queue/iostats").write_text("0")
        await lab.start(array())
        await lab.start_sync(SyncKind.REPAIR, 0)
        step = await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        assert step.copied_sectors == step.planned_sectors > 0

    async def test_a_spare_is_pulled(self, scsi: ScsiDisk, lab: KernelLab) -> None:
        """md never accesses a spare, so the driver itself must notice the removal."""
        lab.disks.substitutes[2] = scsi.path
        await lab.start(array())
        spare = member(2, MemberState.SPARE, role=-1)
        await lab.driver.add(ARRAY, spare, scsi.path)
        scsi.pull()
        assert await lab.wait_for_failure(spare.device) == "the device is gone"
        await lab.write(0, DATA)
        await fail_and_remove(lab, spare.device)
        assert len(lab.driver.status(ARRAY).members) == 2

    async def test_a_spare_that_mdadm_has_added_by_itself_is_taken_over(
        self, lab: KernelLab
    ) -> None:
        """Without mdcluster's rule, udev runs `mdadm -I` on each member that was written. mdadm
        then finds the array by its UUID and attaches the member."""
        await lab.start(array())
        spare = member(2, MemberState.SPARE, role=-1)
        attach(lab.path(spare.device))
        await lab.driver.add(ARRAY, spare, lab.path(spare.device))
        await lab.driver.remove(ARRAY, spare.device)
        assert len(lab.driver.status(ARRAY).members) == 2

    async def test_a_new_daemon_ignores_an_unrecorded_spare(self, lab: KernelLab) -> None:
        """The previous daemon was killed while attaching the spare, or mdadm attached it."""
        await lab.start(array())
        spare = member(2, MemberState.SPARE, role=-1)
        attach(lab.path(spare.device))
        await inherit_with_new_driver(lab, array(), "md_data")
        assert len(lab.driver.status(ARRAY).members) == 2
        await lab.driver.suspend_all(ARRAY, False)
        await lab.driver.suspend_range(ARRAY, 0, 0)
        await lab.driver.activate(ARRAY)
        await lab.driver.add(ARRAY, spare, lab.path(spare.device))

    @pytest.mark.parametrize("kind", [SyncKind.RESYNC, SyncKind.CHECK])
    async def test_a_disk_attached_by_mdadm_gets_no_role(
        self, lab: KernelLab, kind: SyncKind
    ) -> None:
        """At the next sync, md would give a vacant role to the foreign spare. The spare has no data
        offset, so the recovery would overwrite its superblock."""
        await lab.start(array(disks=3))
        await fail_and_remove(lab, member(1).device)
        stranger = member(5).device
        attach(lab.path(stranger))
        await lab.start_sync(kind, 0)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        await lab.write(0, DATA)
        assert not any(lab.image(stranger).read_bytes())
        assert len(list(Path("/sys/block/md_data/md").glob("dev-*"))) == 2

    @pytest.mark.parametrize("then", ["end", "failure", "takeover", "copy"])
    async def test_a_raid10_pins_reads_below_its_last_sync_position(self, lab, then):
        state, spare = array(level=10, disks=4), member(5, MemberState.SPARE, -1)
        await lab.start(state)
        await lab.driver.add(ARRAY, spare, lab.path(spare.device))
        await lab.driver.pin_reads(ARRAY, False)
        await lab.start_sync(SyncKind.CHECK, 0)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS if then == "end" else SIZE_SECTORS // 2)
        lab.put(device(1), 0, damage := b"x" * SIZE_SECTORS * SECTOR)
        if then == "takeover":
            await inherit_with_new_driver(lab, state, "md_data")
        if then == "failure":
            await lab.driver.fail(ARRAY, device(3))
        await lab.driver.stop_sync(ARRAY)
        if then in ("takeover", "failure"):
            await lab.driver.unblock(ARRAY, device(3))
            await lab.driver.activate(ARRAY)
        if then == "copy":
            await lab.start_sync(SyncKind.REPAIR, 0, RepairPolicy(trusted=device(0)))
        await lab.driver.pin_reads(ARRAY, True)
        for _ in range(5):
            assert (await lab.read(0, len(damage))).count(b"x") == 0
        assert lab.data_of(device(1)) == damage
        slots = Path("/sys/block/md_data/md").glob("rd*/state")
        assert not any("spare" in one.read_text() for one in slots)

    async def test_a_half_assembled_array_does_not_block_a_new_daemon(self, lab: KernelLab) -> None:
        await lab.assemble(array())
        await lab.driver.close()
        lab.driver = lab.new_driver()
        assert await lab.driver.inherit([array()]) == ()
        await lab.start(array())
        assert lab.driver.status(ARRAY).device == "md_data"

    @pytest.mark.skipif(kernel_version() < (6, 18), reason="the bitmap is there before it runs")
    async def test_an_array_left_running_before_its_bitmap_is_restarted(
        self, lab: KernelLab
    ) -> None:
        await lab.assemble(array())
        Path("/sys/block/md_data/md/array_state").write_text("active")
        await lab.driver.close()
        lab.driver = lab.new_driver()
        assert await lab.driver.inherit([array()]) == ()
        await lab.start(array())
        await lab.write(0, b"a" * BLOCK)

    async def test_writes_during_the_start_wait_for_activation(self, lab: KernelLab) -> None:
        """udev can trigger a mount this early. The driver must still finish setting md up."""

        def write_soon() -> None:
            while True:
                with suppress(OSError):  # The device does not exist yet, or is still read-only.
                    write("/dev/md_data", 0, bytes(BLOCK))
                    return
                time.sleep(0.001)

        writing = asyncio.create_task(asyncio.to_thread(write_soon))
        await lab.assemble(array())
        await lab.driver.run(ARRAY)
        await asyncio.sleep(0.5)
        assert not writing.done()
        await lab.driver.activate(ARRAY)
        await writing

    @pytest.mark.parametrize("level", [1, 10])
    async def test_md_copies_its_lead_and_no_more(self, lab: KernelLab, level: int) -> None:
        first, second = member(0).device, member(1).device
        await lab.start(array(level=level))
        lab.put(second, 0, os.urandom(SIZE_SECTORS * SECTOR))
        before, wanted = lab.data_of(second), lab.data_of(first)
        await lab.driver.set_bits(ARRAY, 0, SIZE_SECTORS)
        await lab.start_sync(SyncKind.RESYNC, 0)
        for hi in (1024, 2048):
            step = await lab.driver.slide_sync(ARRAY, hi, hi + 1024)
            assert step.position_sectors == step.next_dirty_sectors == hi
            assert step.planned_sectors == step.copied_sectors > 0
            end = (hi + 1024) * SECTOR
            await wait_until(lambda end=end: lab.data_of(second) == wanted[:end] + before[end:])

        # The driver ignores a lead that reaches the end, where md would finish unobserved.
        step = await lab.driver.slide_sync(ARRAY, 3072, SIZE_SECTORS)
        assert step.planned_sectors == step.copied_sectors > 0
        await asyncio.sleep(0.5)
        assert lab.data_of(second)[3072 * SECTOR :] == before[3072 * SECTOR :]
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        assert lab.data_of(second) == wanted

    @pytest.mark.parametrize("level", [1, 10])
    async def test_a_foreign_sync_action_copies_nothing(self, lab: KernelLab, level: int) -> None:
        """`checkarray --cancel --all` writes "idle" to the `sync_action` of every array."""
        action = Path("/sys/block/md_data/md/sync_action")
        first, second = member(0).device, member(1).device
        await lab.start(array(level=level))
        lab.put(second, 0, os.urandom(SIZE_SECTORS * SECTOR))
        before = lab.data_of(second)
        await lab.driver.set_bits(ARRAY, 0, SIZE_SECTORS)
        for word in ("idle", "repair"):
            action.write_text(word)
            await wait_until(lambda: action.read_text() == "frozen\n")
            await asyncio.sleep(0.5)
        assert lab.data_of(second) == before

        await lab.start_sync(SyncKind.RESYNC, 0)
        await lab.driver.limit_sync(ARRAY, 1024)
        with pytest.raises(PermissionError):
            action.write_text("idle")
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        await lab.driver.stop_sync(ARRAY)
        assert lab.data_of(second) == lab.data_of(first)
        assert action.with_name("sync_max").read_text() == "0\n"

    @pytest.mark.parametrize("level", [1, 10])
    async def test_a_new_daemon_takes_over_an_array_whose_writes_wait(
        self, lab: KernelLab, level: int
    ) -> None:
        """A finished sync leaves the array write-pending, and the daemon dies before activating it.
        Suspending a range would then wait for the blocked writes."""
        await lab.start(array(level=level))
        await lab.write(0, b"a" * BLOCK)
        await lab.start_sync(SyncKind.RESYNC, 0)
        await lab.driver.limit_sync(ARRAY, 1024)
        await lab.driver.pin_reads(ARRAY, False)
        await lab.driver.close()
        md = Path("/sys/block/md_data/md")
        (md / "sync_action").chmod(0o644)
        (md / "sync_action").write_text("frozen")
        await wait_until(lambda: (md / "array_state").read_text() == "write-pending\n")
        writing = asyncio.create_task(asyncio.to_thread(write, "/dev/md_data", 0, b"b" * BLOCK))
        await wait_until(lambda: is_in_kernel_function("md_write_start"))
        await inherit_with_new_driver(lab, array(level=level), "md_data")
        with pytest.raises(DriverError, match="wait until the array is activated"):
            await lab.driver.suspend_range(ARRAY, 1024, 2048)
        assert not writing.done()
        await lab.driver.activate(ARRAY)
        await writing
        await wait_until(lambda: lab.driver.status(ARRAY).suspend_hi_sectors == 2048)
        assert lab.driver.status(ARRAY).suspend_lo_sectors == 1024

    @pytest.mark.parametrize("level", [1, 10])
    async def test_a_new_daemon_attaches_a_device_to_an_array_that_was_copying(
        self, lab: KernelLab, level: int
    ) -> None:
        """The new daemon stops the sync, which blocks writes. They must stay blocked until all
        nodes have applied the commit that adds the device."""
        await lab.start(array(level=level))
        await lab.write(0, DATA)
        await lab.start_sync(SyncKind.REPAIR, 0)
        await lab.driver.limit_sync(ARRAY, 1024)
        await inherit_with_new_driver(lab, array(level=level), "md_data")
        writing = asyncio.create_task(asyncio.to_thread(write, "/dev/md_data", 0, b"b" * BLOCK))
        await wait_until(lambda: is_in_kernel_function("md_handle_request"))
        spare = member(2, MemberState.SPARE, role=-1)
        await lab.driver.add(ARRAY, spare, lab.path(spare.device))
        assert not writing.done()
        await lab.driver.activate(ARRAY)
        await lab.driver.suspend_range(ARRAY, 0, 0)
        await writing

    async def test_a_new_daemon_changes_the_shape_of_an_array_that_nobody_has_written_to(
        self, lab: KernelLab
    ) -> None:
        """md first goes write-pending, and holds its lock until the driver activates the array."""
        await lab.start(array())
        await inherit_with_new_driver(lab, array(), "md_data")
        async with asyncio.timeout(TIMEOUT_S):
            await lab.driver.set_raid_disks(ARRAY, 3)
        assert lab.driver.status(ARRAY).raid_disks == 3

    async def test_a_new_daemon_reads_the_geometry_from_md(self, lab: KernelLab) -> None:
        """The previous daemon may have stored the latest commit without applying it."""
        await lab.start(array())
        await lab.driver.close()
        lab.driver = lab.new_driver()
        stored = replace(array(), raid_disks=3, size_sectors=SIZE_SECTORS // 2)
        assert await lab.driver.inherit([stored]) == (ARRAY,)
        lab.driver.listen(lab)
        status = lab.driver.status(ARRAY)
        assert status.raid_disks == 2
        assert (status.size_sectors, status.visible_sectors) == (SIZE_SECTORS, SIZE_SECTORS)

    async def test_a_new_daemon_detects_whether_a_pending_bitmap_exists(self, lab):
        """The daemon may die before or after it has added the bitmap."""
        pending = replace(array(), bitmap=BitmapMode.PENDING)
        await lab.start(no_bitmap())
        await inherit_with_new_driver(lab, pending, "md_data")
        assert not lab.driver.status(ARRAY).has_bitmap
        await lab.driver.set_bitmap(ARRAY, SLOT_SECTORS[0])
        await inherit_with_new_driver(lab, pending, "md_data")
        await lab.driver.set_bits(ARRAY, 0, 8)
        assert lab.slot_of(member(0).device)[0] & 1

    async def test_openers_are_found_without_a_stop(self, lab):
        await lab.start(array())
        path = lab.driver.device_path(ARRAY)
        assert await lab.driver.why_in_use(ARRAY) is None
        claim = os.open(path, os.O_RDONLY | os.O_EXCL)
        why = str(await lab.driver.why_in_use(ARRAY))
        os.close(claim)
        assert "claimed" in why
        loop = sh("losetup", "--find", "--show", path)
        why = str(await lab.driver.why_in_use(ARRAY))
        sh("losetup", "--detach", loop)
        assert Path(loop).name in why

    @pytest.mark.parametrize("by_md", [False, True])
    async def test_a_sync_stops_between_fail_and_unblock(self, lab, by_md):
        """The writer stops its sync between these two calls, and no further `hasten` follows."""
        driver, broken = lab.driver, member(3).device
        await lab.start(array(level=10, disks=4))
        await lab.start_sync(SyncKind.CHECK, 0)
        writes = await fail_writes_during_sync(lab, 3)
        await lab.wait_for_failure(broken)
        if by_md:
            sh("sh", "-c", "echo faulty > /sys/block/md_data/md/rd3/state")
        await run_with_failure_applied(lab, broken, driver.fail(ARRAY, broken))
        await driver.stop_sync(ARRAY)
        await driver.unblock(ARRAY, broken)
        await driver.activate(ARRAY)
        await asyncio.gather(*writes)
        assert await lab.read(CHUNK_BYTES, 8 * BLOCK) == 8 * DATA

    async def test_an_array_called_0_is_md0(self, lab: KernelLab) -> None:
        await lab.start(ARRAY_NAMED_0)
        assert lab.driver.status(ARRAY).device == "md0"
        assert lab.driver.device_path(ARRAY) == os.path.realpath("/dev/md/0") == "/dev/md0"
        await lab.write(0, DATA)
        await inherit_with_new_driver(lab, ARRAY_NAMED_0, "md0")
        await lab.driver.stop(ARRAY)
        assert not os.path.lexists("/dev/md/0") and not any(lab.disks.notes.iterdir())
        await wait_until(lambda: not os.path.exists("/sys/block/md0"))
        await lab.start(ARRAY_NAMED_0)
        assert lab.driver.status(ARRAY).device == "md0"
        assert await lab.read(0, BLOCK) == DATA

    async def test_the_hosts_own_md0_is_left_alone(self, lab: KernelLab) -> None:
        sh("mdadm", "--build", "/dev/md0", "--level=1", "--raid-devices=2", HOST_DISK, "missing")
        before = sh("mdadm", "--detail", "/dev/md0")
        await lab.start(ARRAY_NAMED_0)
        assert lab.driver.device_path(ARRAY) == os.path.realpath("/dev/md/0") == "/dev/md_0"
        assert sh("mdadm", "--detail", "/dev/md0") == before
        sh("mdadm", "--stop", "/dev/md0")
        await inherit_with_new_driver(lab, ARRAY_NAMED_0, "md_0")
        await lab.driver.stop(ARRAY)
        assert not os.path.lexists("/dev/md/0")

    @pytest.mark.parametrize("level", [1, 10])
    async def test_an_interrupted_growth_gets_its_bits(self, lab, monkeypatch, level):
        half, large = SIZE_SECTORS // 2, array(level=level)
        await lab.start(replace(large, size_sectors=half))
        await lab.driver.suspend_range(ARRAY, 0, geometry_of(large).array_sectors_of(half))
        with monkeypatch.context() as killed:
            killed.setattr(LocalBitmapSlot, "restore_resync_bits", lambda _: None)
            await lab.driver.set_size(ARRAY, SIZE_SECTORS, half)
        await inherit_with_new_driver(lab, replace(large, old_size_sectors=half), "md_data")
        assert lab.driver.status(ARRAY).size_sectors == half
        await lab.driver.set_size(ARRAY, SIZE_SECTORS, half)
        await lab.driver.set_size(ARRAY, SIZE_SECTORS, SIZE_SECTORS)
        await lab.driver.activate(ARRAY)
        await lab.driver.suspend_range(ARRAY, 0, 0)
        end, slot = geometry_of(large).array_sectors, lab.driver._arrays[ARRAY].array.bitmap.slot
        await lab.write(end * SECTOR - BLOCK, DATA)
        assert list(slot.dirty_ranges(0, end)) == [(end // 2, end)]

    async def test_a_spectator_shrinks_at_once_but_cannot_grow_while_running(
        self, lab: KernelLab
    ) -> None:
        """md keeps the component size with which a read-only array was started."""
        await lab.start(array(), -1, read_only=True)
        for size, shown in (
            (SIZE_SECTORS // 2, SIZE_SECTORS // 2),
            (2 * SIZE_SECTORS, SIZE_SECTORS),
        ):
            await lab.driver.set_size(ARRAY, size, size)
            status = lab.driver.status(ARRAY)
            assert (status.size_sectors, status.visible_sectors) == (SIZE_SECTORS, shown)
            assert len(await lab.read(0, 2 * SIZE_SECTORS * 512)) == shown * 512

    @pytest.mark.parametrize("level", [1, 10])
    async def test_a_write_fails_during_a_suspend(self, lab: KernelLab, level: int) -> None:
        """Before Linux 6.7, raid10 waits for the write under the lock needed to unblock it."""
        await lab.start(array(level=level))
        broken = member(1).device
        hold, writes = await fail_writes_during_suspend(lab)
        await lab.wait_for_failure(broken)
        fail = asyncio.create_task(lab.driver.fail(ARRAY, broken))
        await lab.driver.hasten(ARRAY, [broken], free=True)
        await fail
        await lab.driver.unblock(ARRAY, broken)
        await lab.driver.activate(ARRAY)
        await hold
        await asyncio.gather(*writes)
        status = lab.driver.status(ARRAY)
        assert (status.suspend_lo_sectors, status.suspend_hi_sectors) == (1024, 2048)
        assert await lab.read(0, 8 * BLOCK) == 8 * DATA

    async def test_a_suspend_under_mds_lock_keeps_its_turn_past_the_deadline(self, lab):
        """Since Linux 6.7, moving a suspended range holds no lock, so nodes need not take turns."""
        await lab.driver.close()
        driver = lab.driver = lab.new_driver(hold_deadline_ms=1_000)
        driver.listen(lab)
        await lab.start(array(level=10))
        broken = member(1).device
        hold, writes = await fail_writes_during_suspend(lab)
        await lab.wait_for_failure(broken)
        await asyncio.wait([hold], timeout=4)
        kept_turn = not hold.done()
        await run_with_failure_applied(lab, broken, driver.fail(ARRAY, broken))
        await driver.unblock(ARRAY, broken)
        await driver.activate(ARRAY)
        await asyncio.gather(*writes)
        await asyncio.gather(hold, return_exceptions=True)
        assert kept_turn == (driver.serial_suspend or lab.has_error_gates)
        assert await lab.read(0, 8 * BLOCK) == 8 * DATA

    @pytest.mark.parametrize("level", [1, 10])
    async def test_the_last_good_member_fails_writes_during_a_suspend(
        self, lab: KernelLab, level: int
    ) -> None:
        """No commit fails the last member, so `unblock` alone must let the waiting move finish."""
        await lab.start(array(level=level))
        await fail_and_remove(lab, member(0).device)
        last = member(1).device
        hold, writes = await fail_writes_during_suspend(lab)
        await lab.wait_for_failure(last)
        await lab.driver.unblock(ARRAY, last)
        await lab.driver.activate(ARRAY)
        await hold
        assert all(
            isinstance(one, OSError)
            for one in await asyncio.gather(*writes, return_exceptions=True)
        )

    @pytest.mark.parametrize("level", [1, 10])
    async def test_a_write_that_only_a_failed_mirror_took(self, lab, level):
        """md will report success, so the write must wait until the remaining member has it."""
        mirror, last = member(0).device, member(1).device
        await lab.start(array(level))
        await lab.write(0, b"a" * BLOCK)
        lab.break_writes(last)
        write = asyncio.create_task(lab.write(0, DATA))
        await lab.wait_for_failure(last)
        await lab.driver.fail(ARRAY, mirror)
        await lab.driver.unblock(ARRAY, mirror)
        with suppress(DriverError):
            await lab.driver.unblock(ARRAY, last)
        await lab.driver.activate(ARRAY)
        lab.heal(last)
        await lab.driver.unblock(ARRAY, last)
        await lab.driver.activate(ARRAY)
        await asyncio.wait_for(write, TIMEOUT_S)
        assert lab.data_of(last)[:BLOCK] == DATA

    @pytest.mark.parametrize("level", [1, 10])
    async def test_a_write_that_the_failed_mirror_refused_too(self, lab, level):
        mirror, last = member(0).device, member(1).device
        await lab.start(array(level))
        await lab.write(0, b"a" * BLOCK)
        lab.break_writes(mirror)
        lab.break_writes(last)
        write = asyncio.create_task(lab.write(0, b"b" * BLOCK))
        await lab.wait_for_failure(mirror)
        await lab.wait_for_failure(last)
        await wait_until(lambda: lab.driver.status(ARRAY).thread_idle)
        await lab.driver.fail(ARRAY, mirror)
        await lab.driver.unblock(ARRAY, mirror)
        async with asyncio.timeout(TIMEOUT_S):
            while not write.done():  # An error gate delays the last copy's error.
                await lab.driver.unblock(ARRAY, last)
                await lab.driver.activate(ARRAY)
                await asyncio.wait([write], timeout=0.5)
        assert isinstance(write.exception(), OSError)

    async def test_a_needed_member_gets_the_writes_it_failed_during_a_suspend(
        self, lab: KernelLab
    ) -> None:
        """In a degraded 3-disk raid10, neither remaining member can be failed. md counts a write to
        both as successful if only one of them has it."""
        await lab.start(array(level=10, disks=3))
        await fail_and_remove(lab, member(0).device)
        last, behind = member(1).device, 2 * CHUNK_BYTES  # Chunk 2 is on members 1 and 2.
        hold, writes = await fail_writes_during_suspend(lab, behind)
        await lab.wait_for_failure(last)
        lab.disks.heal()
        await lab.driver.unblock(ARRAY, last)
        await lab.driver.activate(ARRAY)
        await asyncio.gather(hold, *writes)
        for number in (1, 2):
            assert 8 * DATA in lab.data_of(member(number).device)

    @pytest.mark.parametrize("level", [1, 10])
    async def test_failing_a_hung_member_does_not_wait_for_its_io(
        self, lab: KernelLab, level: int
    ) -> None:
        """Only the writes that were already in flight to the hung member wait for it."""
        await lab.start(array(level=level))
        hung = member(1).device
        lab.disks.hang(1)
        write = asyncio.create_task(lab.write(0, DATA))
        await wait_until(lambda: lab.driver.status(ARRAY).writes_in_flight > 0)
        fail = asyncio.create_task(lab.driver.fail(ARRAY, hung))
        await wait_until(lambda: lab.driver.status(ARRAY).members[1].blocked)
        assert lab.has_error_gates or not fail.done()
        await lab.driver.hasten(ARRAY, [hung], free=False)
        await fail
        await lab.driver.unblock(ARRAY, hung)
        await lab.driver.activate(ARRAY)
        await lab.write(SIZE_SECTORS * SECTOR // 2, b"y" * 4096)
        assert not write.done()
        lab.disks.fail_hung_writes()
        await write
        assert await lab.read(0, BLOCK) == DATA

    @pytest.mark.parametrize("level", [1, 10])
    async def test_the_last_good_member_refuses_writes_when_another_has_just_recovered(
        self, lab: KernelLab, level: int
    ) -> None:
        """md trusts the recovered member at once, but other nodes do so only after a commit."""
        last, fresh = member(1).device, member(2, MemberState.RECOVERING, role=0)
        await lab.start(array(level=level))
        await fail_and_remove(lab, member(0).device)
        await lab.driver.add(ARRAY, fresh, lab.path(fresh.device))
        await lab.start_sync(SyncKind.RECOVER, 0)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        lab.break_writes(last)
        write = asyncio.create_task(lab.write(0, DATA))
        await lab.wait_for_failure(last)
        lab.heal(last)
        await lab.driver.unblock(ARRAY, last)
        await lab.driver.activate(ARRAY)
        await write
        assert lab.data_of(last)[:BLOCK] == DATA

    @pytest.mark.parametrize("level", [1, 10])
    @pytest.mark.parametrize("what", ["start_sync", "mark_in_sync", "remove", "pin_reads"])
    async def test_a_write_that_fails_while_md_is_changed(
        self, lab: KernelLab, level: int, what: str
    ) -> None:
        """Since Linux 6.7, most reconfigurations wait for all writes in flight. A driver call that
        waits in md must not prevent failed writes from being unblocked."""
        driver, old, broken = lab.driver, member(0).device, member(3).device
        fresh = member(4, MemberState.RECOVERING, role=0)
        changes: dict[str, Callable[[], Awaitable[None]]] = {
            "start_sync": lambda: lab.start_sync(SyncKind.RECOVER, 0),
            "mark_in_sync": lambda: driver.mark_in_sync(ARRAY, [fresh.device]),
            "remove": lambda: driver.remove(ARRAY, old),
            "pin_reads": lambda: driver.pin_reads(ARRAY, False),
        }
        await lab.start(array(level=level, disks=4))
        if what == "remove":
            await driver.fail(ARRAY, old)
            await driver.unblock(ARRAY, old)
            await driver.activate(ARRAY)
        elif what != "pin_reads":
            await fail_and_remove(lab, old)
            await driver.add(ARRAY, fresh, lab.path(fresh.device))
        lab.disks.hang(3)
        # In the raid10, chunk 1 is on disks 2 and 3.
        writes = await start_hanging_writes(lab, CHUNK_BYTES)
        change = asyncio.ensure_future(changes[what]())
        await wait_until(lambda: change.done() or is_in_kernel_function("mddev_suspend"))
        lab.disks.fail_hung_writes()
        await lab.wait_for_failure(broken)
        stop = asyncio.create_task(driver.stop_sync(ARRAY))  # The core does this on any failure.
        await asyncio.sleep(0)
        await run_with_failure_applied(lab, broken, driver.fail(ARRAY, broken))
        await driver.unblock(ARRAY, broken)
        await driver.activate(ARRAY)
        await asyncio.gather(stop, *writes)
        if what == "start_sync":  # This call may fail. The driver only delays the other changes.
            with suppress(DriverError):
                await change
            await driver.stop_sync(ARRAY)
            await lab.start_sync(SyncKind.RECOVER, 0)
            return
        await change
        found = {m.device: m.in_sync for m in driver.status(ARRAY).members}
        assert found.pop(broken) is False
        gone = {"mark_in_sync": {old}, "remove": {old}}.get(what, set())
        new = {fresh.device} if what == "mark_in_sync" else set()
        rest = {member(number).device for number in range(3)} - gone | new
        assert found == dict.fromkeys(rest, True)

    @pytest.mark.parametrize("level", [1, 10])
    async def test_a_write_that_fails_while_md_copies(self, lab: KernelLab, level: int) -> None:
        """raid10's sync thread waits for the failed write, and stopping the sync waits for that
        thread. By then, all other nodes have stopped using the member."""
        driver, broken = lab.driver, member(3).device
        await lab.start(array(level=level, disks=4))
        await lab.start_sync(SyncKind.CHECK, 0)
        writes = await fail_writes_during_sync(lab, 3)
        await lab.wait_for_failure(broken)
        await run_with_failure_applied(lab, broken, driver.stop_sync(ARRAY))
        await driver.fail(ARRAY, broken)
        await driver.unblock(ARRAY, broken)
        await driver.activate(ARRAY)
        await asyncio.gather(*writes)
        assert await lab.read(CHUNK_BYTES, 8 * BLOCK) == 8 * DATA

    @pytest.mark.parametrize("level", [1, 10])
    @pytest.mark.parametrize("copies", [True, False])
    async def test_a_new_daemon_inherits_writes_that_hang_on_a_dying_disk(
        self, lab: KernelLab, level: int, *, copies: bool
    ) -> None:
        """The new daemon must report the failure early, so that other nodes drop the disk."""
        state, broken = array(level=level, disks=4), member(3).device
        await lab.start(state)
        if copies:
            await lab.start_sync(SyncKind.CHECK, 0)
            writes = await fail_writes_during_sync(lab, 3)
        else:
            lab.disks.hang(3)
            writes = await start_hanging_writes(lab, CHUNK_BYTES)
        await lab.driver.close()
        driver = lab.driver = lab.new_driver(hold_deadline_ms=2_000)
        assert await driver.inherit([state]) == (ARRAY,)
        driver.listen(lab)
        driver.committed(state)
        lab.disks.fail_hung_writes()
        await lab.wait_for_failure(broken)
        await run_with_failure_applied(lab, broken, driver.stop_sync(ARRAY))
        await driver.fail(ARRAY, broken)
        await driver.unblock(ARRAY, broken)
        await driver.activate(ARRAY)
        await asyncio.gather(*writes)
        assert await lab.read(CHUNK_BYTES, 8 * BLOCK) == 8 * DATA

    async def test_a_close_drops_the_page_cache(self, lab):
        await lab.start(array())

        def cached_read():
            with open(lab.driver.device_path(ARRAY), "rb", buffering=0) as device_:
                return device_.read(BLOCK)

        assert cached_read() != DATA
        for number in (0, 1):
            lab.put(member(number).device, 0, DATA)
        for _ in range(100):
            await asyncio.sleep(0.1)
            if cached_read() == DATA:
                break
        assert cached_read() == DATA

    async def test_the_last_good_member_refuses_writes_while_md_copies(
        self, lab: KernelLab
    ) -> None:
        """No commit fails the last member, so this node must unblock the writes by itself."""
        driver, last, fresh = lab.driver, member(1).device, member(2, MemberState.RECOVERING, 0)
        await lab.start(array(level=10))
        await fail_and_remove(lab, member(0).device)
        await driver.add(ARRAY, fresh, lab.path(fresh.device))
        await lab.start_sync(SyncKind.RECOVER, 0)
        writes = await fail_writes_during_sync(lab, 1)
        await lab.wait_for_failure(last)
        await driver.stop_sync(ARRAY)
        await driver.unblock(ARRAY, last)
        await driver.activate(ARRAY)
        ended = await asyncio.gather(*writes, return_exceptions=True)
        assert all(isinstance(one, OSError) for one in ended)

    async def test_a_bad_sector_in_a_dead_nodes_slot_costs_no_member(self, lab: KernelLab) -> None:
        first, second = member(0).device, member(1).device
        await lab.start(array())
        data = os.urandom(SIZE_SECTORS * SECTOR)
        lab.put(first, 0, data)
        lab.break_slot(second)
        await lab.driver.merge_bits(ARRAY, (SLOT_SECTORS[1],))
        await lab.start_sync(SyncKind.BITMAP, 0)
        await lab.driver.limit_sync(ARRAY, SIZE_SECTORS)
        assert (lab.data_of(second), lab.failures()) == (data, [])

    async def test_an_unreadable_data_area_is_reported_and_read_from_the_mirror(self, lab):
        """The member counts as having bad sectors, or as failed if its probes are slow."""
        suspects = []
        lab.bad_sectors = lambda _array, found, _device=None: suspects.extend(found)
        await lab.start(array())
        await lab.write(0, DATA)
        lab.disks.set(0, "bad_reads")
        read = asyncio.create_task(lab.read(0, BLOCK))
        await wait_until(lambda: lab.failures() or (read.done() and suspects))
        if lab.failures():
            await self._fail_and_unblock(lab, 0)
        assert await read == DATA
