"""Test bench for the kernel driver: small in-memory disks with fault injection.

Each member is a dm device on a loop device in a tmpfs. The dm table decides which requests fail.
"""

import asyncio
import mmap
import os
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

from mdcluster.core.model.changes import FailureKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.md.kernel.driver.driver import KernelDriver
from mdcluster.md.kernel.error_gates.gates import ErrorGates
from mdcluster.md.kernel.error_gates.state import GatePolicy
from mdcluster.md.results import DriverError
from mdcluster.metadata.bitmap_slot import strip_header
from tests.support.md_builders import make_kernel_driver
from tests.unit.md.driver_lab import DriverLab
from tests.unit.md.driver_suite import (
    ARRAY,
    DATA_OFFSET_SECTORS,
    SECTOR,
    SIZE_SECTORS,
    SLOT_SECTORS,
    TIMEOUT_S,
)

OBSERVE_S = 1.0
"""How long a test waits to confirm that something does not happen."""
DISKS = 9
ERROR_DEVICE = "/dev/mapper/bad"
SLOT_BYTES = 4096
DISK_SECTORS = DATA_OFFSET_SECTORS + SIZE_SECTORS
DEFAULT_GATE_POLICY = (
    None if os.environ.get("ERROR_GATE") == "off" else GatePolicy(0, queue_if_no_path=False)
)
"""The shared driver tests expect failures at once, and I/O errors from a failing last copy."""


def sh(*words: str, stdin: str | None = None) -> str:
    """Run a command with `stdin` as its stdin, assert that it succeeds, and return its stdout."""
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(words)}: {done.stderr}"
    return done.stdout.strip()


async def assert_blocks(call, wait_s=OBSERVE_S):
    task = asyncio.create_task(call)
    await asyncio.wait([task], timeout=wait_s)
    assert not task.done()
    return task


class Disks:
    """A set of `count` initially empty disks, which exist until `close`."""

    def __init__(self, folder: Path, count: int = DISKS, sectors: int = DISK_SECTORS) -> None:
        self._folder, self._sectors = folder, sectors
        self.notes = folder / "notes"
        self._broken: set[int] = set()
        self._loops: dict[int, str] = {}
        self.substitutes: dict[int, str] = {}
        """Paths of substitute disks by disk number. `clear` removes the substitutions."""
        sh("modprobe", "-a", "loop", "dm-delay")
        sh("dmsetup", "create", "bad", stdin=f"0 {sectors} error")
        for number in range(count):
            image = folder / f"disk{number}"
            with image.open("wb") as file:
                file.truncate(sectors * SECTOR)
            self._loops[number] = sh("losetup", "--find", "--show", str(image))
            sh("dmsetup", "create", self.name(number), stdin=self._table(number, "linear"))
        sh("dmsetup", "mknodes")

    def name(self, number: int) -> str:
        return f"d{number}"

    def path(self, number: int) -> str:
        return self.substitutes.get(number) or f"/dev/mapper/{self.name(number)}"

    def image(self, number: int) -> Path:
        return self._folder / f"disk{number}"

    def _table(self, number: int, kind: str) -> str:
        """Return the dm table for `kind`, which is "linear" for a healthy disk.

        bad_writes, bad_data and bad_reads affect only the data area. dm-delay with a delay of 0
        serves to route reads, writes and flushes to different devices.
        """
        data, loop = DATA_OFFSET_SECTORS, self._loops[number]
        rest = self._sectors - data
        lines = [f"0 {data} linear {loop} 0"]
        if kind == "dead":
            lines = [f"0 {self._sectors} delay {ERROR_DEVICE} 0 0"]
        elif kind == "no_reads":
            lines = [f"0 {self._sectors} delay {ERROR_DEVICE} 0 0 {loop} 0 0"]
        elif kind == "bad_writes":
            lines.append(f"{data} {rest} delay {loop} {data} 0 {ERROR_DEVICE} 0 0")
        elif kind == "bad_data":  # Flushes still work, because each bitmap write includes a flush.
            well = f"{loop} {data} 0"
            lines.append(f"{data} {rest} delay {well} {ERROR_DEVICE} 0 0 {well}")
        elif kind == "bad_reads":
            lines.append(f"{data} {rest} delay {ERROR_DEVICE} 0 0 {loop} {data} 0")
        elif kind == "bad_slot":
            lo, hi = SLOT_SECTORS[1:]
            lines = [
                f"0 {lo} linear {loop} 0",
                f"{lo} {hi - lo} delay {ERROR_DEVICE} 0 0 {loop} {lo} 0",
            ]
            lines.append(f"{hi} {self._sectors - hi} linear {loop} {hi}")
        else:
            lines.append(f"{data} {rest} linear {loop} {data}")
        return "\n".join(lines)

    def set(self, number: int, kind: str) -> None:
        """Switch the disk to the table for `kind`, even while I/O is in flight."""
        name = self.name(number)
        self._broken.add(number)
        sh("dmsetup", "suspend", "--noflush", "--nolockfs", name)
        sh("dmsetup", "load", name, stdin=self._table(number, kind))
        sh("dmsetup", "resume", name)

    def hang(self, number: int) -> None:
        """Make writes to the disk's data area hang until `fail_hung_writes`, and then fail."""
        sh("dmsetup", "suspend", "--noflush", "--nolockfs", "bad")
        self.set(number, "bad_data")

    def fail_hung_writes(self) -> None:
        """Fail the hung writes, as the kernel does when a disk times out."""
        sh("dmsetup", "resume", "bad")

    def heal(self) -> None:
        self.fail_hung_writes()
        for number in sorted(self._broken):
            self.set(number, "linear")
        self._broken.clear()

    def clear(self) -> None:
        """Zero all images. The disks must be closed, so that no page cache keeps old data."""
        self.substitutes.clear()
        for number in self._loops:
            with self.image(number).open("r+b") as file:
                file.write(bytes(self._sectors * SECTOR))

    def close(self) -> None:
        self.heal()
        for number, loop in self._loops.items():
            sh("dmsetup", "remove", "--retry", self.name(number))
            sh("losetup", "--detach", loop)
        sh("dmsetup", "remove", "bad")


class ScsiDisk:
    """An in-memory scsi_debug disk, which can be removed while it is in use."""

    def __init__(self, sectors: int = DISK_SECTORS) -> None:
        sh("modprobe", "sd_mod")
        sh("modprobe", "scsi_debug", f"dev_size_mb={sectors * SECTOR // 2**20 + 1}")
        found, end_s = list[Path](), time.monotonic() + TIMEOUT_S
        while not found:
            assert time.monotonic() < end_s
            found = [*Path("/sys/bus/pseudo/drivers/scsi_debug").glob("adapter*/host*/*/*/block/*")]
        (self._disk,) = found
        self.path = f"/dev/{self._disk.name}"

    def fail_reads(self, sector):
        """Make reads of the 4 KiB at `sector` fail with a medium error."""
        parameters = Path("/sys/module/scsi_debug/parameters")
        (parameters / "medium_error_start").write_text(str(sector))
        (parameters / "medium_error_count").write_text("8")
        Path("/sys/bus/pseudo/drivers/scsi_debug/opts").write_text("2")

    def protect(self, on):
        """Make the disk reject all writes as write-protected."""
        Path("/sys/module/scsi_debug/parameters/wp").write_text(f"{on:d}")

    def slow_down(self, delay_ms=999):
        """Delay every read and write."""
        Path("/sys/bus/pseudo/drivers/scsi_debug/ndelay").write_text(f"{delay_ms}000000")

    def read(self, offset_bytes, length_bytes):
        span = (f"skip={offset_bytes}", f"bs={length_bytes}", "count=1")
        return sh("dd", f"if={self.path}", "iflag=direct,skip_bytes", *span).encode()

    def pull(self) -> None:
        (self._disk / "device/delete").write_text("1")

    def close(self) -> None:
        """Unload scsi_debug. The disk must no longer be in use."""
        sh("modprobe", "--remove", "scsi_debug")


class NvmeDisk:
    """The device `below`, reached over NVMe/TCP on loopback. It can be removed while in use."""

    _EXPORT = """
    modprobe -a configfs nvmet-tcp nvme-tcp
    mountpoint -q /sys/kernel/config || mount -t configfs none /sys/kernel/config
    cd /sys/kernel/config/nvmet
    mkdir -p ports/1 subsystems/disk/namespaces/1
    (cd ports/1; echo ipv4 >addr_adrfam; echo tcp >addr_trtype
     echo 127.0.0.1 >addr_traddr; echo 4420 >addr_trsvcid)
    (cd subsystems/disk; echo 1 >attr_allow_any_host
     printf $0 >namespaces/1/device_path; echo 1 >namespaces/1/enable)
    ln -s $PWD/subsystems/disk ports/1/subsystems/
    echo transport=tcp,traddr=127.0.0.1,trsvcid=4420,nqn=disk >/dev/nvme-fabrics
    until test -b /dev/nvme0n1; do sleep 0.1; done
    """
    _UNEXPORT = """
    cd /sys/kernel/config/nvmet
    rm ports/1/subsystems/disk
    rmdir ports/1 subsystems/disk/namespaces/1 subsystems/disk
    """
    path = "/dev/nvme0n1"

    def __init__(self, below: str) -> None:
        sh("sh", "-ec", self._EXPORT, below)

    def pull(self) -> None:
        Path("/sys/class/nvme/nvme0/delete_controller").write_text("1")

    def close(self) -> None:
        with suppress(FileNotFoundError):
            self.pull()
        sh("sh", "-ec", self._UNEXPORT)


class KernelLab(DriverLab[KernelDriver]):
    """The lab of the shared driver tests, with a `KernelDriver` on `disks`."""

    suspend_waits_for_failures = True

    def __init__(self, disks: Disks, policy: GatePolicy | None = DEFAULT_GATE_POLICY) -> None:
        """A `policy` of None disables error gates."""
        super().__init__()
        self.policy, self.has_error_gates = policy, policy is not None
        self.disks = disks
        self._unblocking = set()
        self.driver = self.new_driver()
        self.driver.listen(self)
        self._io_threads = ThreadPoolExecutor(64)  # Each blocked write occupies a thread.

    def new_driver(self, hold_deadline_ms: int = 60_000) -> KernelDriver:
        """Return a driver as a new daemon would create it, before it has inherited any array."""
        return make_kernel_driver(
            self.check_gate,
            write_deadline_ms=60_000,
            suspend_deadline_ms=hold_deadline_ms,
            takeover_dir=self.disks.notes,
            gates=self.policy and ErrorGates(self.policy),
        )

    def member_failed(self, array, device, why, kind=FailureKind.NONE):
        """Behind an error gate, a last copy's errors arrive one by one. The test unblocks the first
        error, and this method unblocks the later errors as the core would."""
        running = self.driver._arrays.running.get(ARRAY)
        member = running and running.array.table.members.get(device)
        if self.has_error_gates and member and member.unblock_count and not member.failed:
            self._unblocking.add(asyncio.create_task(self._unblock_again(device)))
        super().member_failed(array, device, why, kind)

    async def _unblock_again(self, device):
        with suppress(DriverError):
            await self.driver.unblock(ARRAY, device)
            await self.driver.activate(ARRAY)

    async def write(self, offset_bytes: int, data: bytes) -> None:
        """Write with O_DIRECT in a thread, because the write may block."""
        await self._in_thread(self._write, offset_bytes, data)

    async def _in_thread[T](self, call: Callable[..., T], *args: Any) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._io_threads, call, *args)

    def _write(self, offset_bytes: int, data: bytes) -> None:
        with mmap.mmap(-1, len(data)) as buffer:
            buffer[:] = data
            fd = os.open(self.driver.device_path(ARRAY), os.O_WRONLY | os.O_DIRECT)
            try:
                done = os.pwrite(fd, buffer, offset_bytes)
            finally:
                os.close(fd)
        assert done == len(data)

    async def read(self, offset_bytes: int, length_bytes: int) -> bytes:
        return await self._in_thread(self._read, offset_bytes, length_bytes)

    def _read(self, offset_bytes: int, length_bytes: int) -> bytes:
        with mmap.mmap(-1, length_bytes) as buffer:
            fd = os.open(self.driver.device_path(ARRAY), os.O_RDONLY | os.O_DIRECT)
            try:
                done = os.preadv(fd, [buffer], offset_bytes)
            finally:
                os.close(fd)
            return bytes(buffer[:done])

    def path(self, device: DeviceId) -> str:
        return self.disks.path(_number(device))

    def image(self, device: DeviceId) -> Path:
        return self.disks.image(_number(device))

    def slot_of(self, device: DeviceId, slot: int = 0) -> bytes:
        found = self._get(device, SLOT_SECTORS[slot] * SECTOR, SLOT_BYTES)
        return strip_header(found).ljust(SLOT_BYTES, b"\0")

    def break_writes(self, device: DeviceId) -> None:
        self.disks.set(_number(device), "bad_writes")

    def break_slot(self, device: DeviceId) -> None:
        self.disks.set(_number(device), "bad_slot")

    def break_reads(self, device: DeviceId) -> None:
        """A gate takes the failed reads of a disk that answers its probes for bad sectors."""
        self.disks.set(_number(device), "no_reads" if self.has_error_gates else "bad_reads")

    def heal(self, device: DeviceId) -> None:
        self.disks.set(_number(device), "linear")

    async def close(self) -> None:
        """Unblock any writes that the test left blocked, stop the array, and zero the disks."""
        self.disks.heal()
        await asyncio.gather(*self._unblocking)
        if ARRAY in self.driver.arrays():
            await self._unblock_all()
            await asyncio.wait_for(self.driver.stop(ARRAY, force=True), TIMEOUT_S)
        await self.driver.close()
        self._io_threads.shutdown()
        self.disks.clear()

    async def _unblock_all(self) -> None:
        await self.driver.stop_sync(ARRAY)
        for member in self.driver.status(ARRAY).members:
            if member.blocked or member.unacknowledged_errors:
                with suppress(DriverError):  # The driver refuses to fail the last good member.
                    await self.driver.fail(ARRAY, member.device)
                await self.driver.unblock(ARRAY, member.device)
        await self.driver.suspend_range(ARRAY, 0, 0)
        await self.driver.suspend_all(ARRAY, False)
        await self.driver.activate(ARRAY)


def _number(device: DeviceId) -> int:
    return int(device.rpartition("-")[2])
