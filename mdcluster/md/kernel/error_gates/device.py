"""The device-mapper devices of one member's error gate. `state.py` makes the decisions.

    md -> gate (multipath) -> shim                      the main path
                           -> park (linear) -> shim     failed, except in an outage

    shim (delay) -> member                              reads and flushes
                 -> guard -> member                     writes (`guard.py`)

A path error fails the main path, and the gate queues the I/O instead of failing it. That needs no
daemon. But queueing keeps a CPU busy, so the daemon moves the I/O into the suspended park device.

A suspended device rejects read-ahead, which fails the park path and leaves all I/O queued again.
Once that has happened, a hold device is suspended instead, and the park device keeps reads away
from it. Safety never depends on that delay.

    gate -> park (delay) -> hold (linear) -> shim

The shim delays nothing. Besides routing, it keeps the disk open: an offline or deleted disk cannot
be opened, so no device can be put on it in an outage. It also hides the disk's SCSI device handler,
which dm-multipath would apply to both paths. It can redirect reads to a mirror (`redirect.py`).

The gate itself is controlled only by messages, which are atomic and wait for no I/O. It is
suspended only to pass errors to md. dm-multipath stops queueing when a suspend is interrupted,
so killing the daemon would let the errors through.
"""

import errno
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.host import disk_io
from mdcluster.host.blockdev import ERROR_GATE_PREFIX, read_attribute, write_cache_mode
from mdcluster.md.kernel.error_gates.guard import BitmapGuard
from mdcluster.md.kernel.error_gates.redirect import (
    Redirect,
    extended,
    guarded_target,
    is_held_only_by_redirects,
)
from mdcluster.md.kernel.error_gates.state import GatePosition
from mdcluster.md.kernel.linux.dm import DmDevice, DmError
from mdcluster.md.kernel.linux.sysfs import SYS
from mdcluster.md.results import DriverError
from mdcluster.scheduling.threads import StartedCall, start_call

REMOVE_WAIT_S: Final = 3.0
"""How long to wait for programs to close an error gate's device before it is removed."""
DM_SUSPEND_START_WAIT_S: Final = 0.01
"""The time that a starting dm suspend needs to block new I/O after it clears `queue_if_no_path`."""
_WRITE_TRIAL_S: Final = 0.05
_READ_DELAY_MS: Final = 60_000
"""A table reload ends the delay early. This limit frees a read that has just missed the reload."""


class GateDevice:
    """The dm devices are named after the disk's number, since a disk is in at most one array."""

    def __init__(self, disk_major_minor: tuple[int, int]) -> None:
        self.disk_major_minor = disk_major_minor
        name = f"{ERROR_GATE_PREFIX}{disk_major_minor[0]}_{disk_major_minor[1]}"
        self._gate = DmDevice(name)
        self._park = DmDevice(f"{name}-park")  # where I/O waits during an outage
        self._hold = DmDevice(f"{name}-hold")  # exists only while the park device delays reads
        self._read_release: StartedCall[None] | None = None
        self._shim = DmDevice(f"{name}-path")
        self.guard = BitmapGuard(DmDevice(f"{name}-guard"), _major_minor(disk_major_minor))
        self._main_path = self._park_device_path = ""  # dm-multipath's two paths, as MAJOR:MINOR
        self._sectors = 0
        self.major_minor = (0, 0)
        self.redirects_reads = False
        self._shim_lock = threading.Lock()  # A reload must not bring back a redirect that ends.

    @property
    def name(self) -> str:
        return self._gate.name

    @property
    def path(self) -> str:
        return f"/dev/dm-{self.major_minor[1]}"

    @property
    def member_is_gone(self) -> bool:
        return not _sysfs_dir(_major_minor(self.disk_major_minor)).exists()

    def create(self, member_path: str, data_offset_sectors: int) -> None:
        """Create an open error gate, replacing any that an earlier array has left on this disk."""
        self.remove(deferred=False)
        try:  # Check that the disk is unused, since device-mapper would share it with LVM.
            disk_io.close(disk_io.open_disk(member_path, os.O_RDONLY | os.O_EXCL))
        except OSError as error:
            if error.errno != errno.EBUSY or not is_held_only_by_redirects(self.disk_major_minor):
                raise DriverError(f"{member_path} cannot be used: {error.strerror}") from None
        self._sectors = self.member_sectors
        try:
            self._shim.create(self._uuid(self._shim))
            self._main_path = _major_minor(self._shim.status().number)
            self._insert_guard(data_offset_sectors)
            self._park_device_path = self._create_linear(self._park, self._main_path)
            self._gate.create(self._uuid(self._gate))
            self.major_minor = self._gate.status().number
            self.load_table()
        except DriverError:
            self.remove()
            raise

    def add_guard(self, data_offset_sectors: int) -> None:
        """Give an older release's gate its guard. The gate must be open, with no writes. Only the
        last step marks it as guarded, so the next daemon repeats an interrupted call."""
        if not self._has_shim:  # The member is a device-mapper device.
            _try_remove(self._shim)  # A failed attempt may have left it without a table.
            main_path = self._create_linear(self._shim, self._main_path)
            self._load_multipath_table(main_path)
        self._reset_park_device()
        self._insert_guard(data_offset_sectors)

    def _insert_guard(self, data_offset_sectors: int) -> None:
        guard = self.guard.create(self._uuid(self.guard.device), data_offset_sectors, self._sectors)
        self._load_plain_shim_table(guard)
        self.guard.path = guard

    def _load_plain_shim_table(self, guard: str) -> None:
        disk = _major_minor(self.disk_major_minor)
        self._shim.set_targets([guarded_target(disk, guard or disk, self._sectors)])

    def load_device_numbers(self) -> None:
        self.major_minor = self._gate.status().number
        self._sectors = int(read_attribute(_sysfs_dir(_major_minor(self.major_minor)), "size") or 0)
        self._park_device_path = _major_minor(self._park.status().number)
        self._main_path = _major_minor(self.disk_major_minor)
        if self._shim.exists() and self._main_path not in self._gate.status().fields:
            self._main_path = _major_minor(self._shim.status().number)
            if self.guard.device.exists():
                guard = _major_minor(self.guard.device.status().number)
                self.guard.path = guard if guard in self._shim.status(table=True).fields else ""

    def take_over(self, *, faulty: bool) -> GatePosition:
        """Take over an earlier daemon's error gate, and return whether it is open, closed or
        failing I/O. `faulty` means that md has already failed the member."""
        self.load_device_numbers()
        for device in (self._gate, self._park, self.blocking_device()):
            device.clear_inactive_table()
        if self._has_shim:
            self._shim.clear_inactive_table()
            self.redirects_reads = not self._shim.only_target()
        else:
            _try_remove(self._shim)  # The earlier daemon may have left it half built.
        table = self._gate.status(table=True)
        queues = "queue_if_no_path" in table.fields
        if table.suspended:  # The earlier daemon was killed in `retry_and_pass_errors`.
            self.load_table()
        elif faulty and not queues:
            self.fail_parked_io()
            return GatePosition.FAIL_IO
        elif not queues or self.failed_paths()[0]:
            self.close()
            self._gate.message("queue_if_no_path")
            if self.blocking_device().status().target == "error":
                self._reset_park_device()
            return GatePosition.CLOSED
        self.open(retry=False)  # The earlier daemon may have died halfway through `open`.
        self.resume_parked_io()
        return GatePosition.OPEN

    def remove(self, *, deferred: bool = True) -> None:
        """Remove the devices. A busy one raises DmError, or with `deferred` is removed on close."""
        if self._park.exists():
            self.fail_parked_io()
        self._join_read_release(REMOVE_WAIT_S)
        end_s = time.monotonic() + REMOVE_WAIT_S
        for device in (self._gate, self._park, self._hold, self._shim, self.guard.device):
            while not _try_remove(device):
                if time.monotonic() >= end_s:
                    device.remove(deferred=deferred)
                    break
                time.sleep(0.02)

    def _create_linear(self, device: DmDevice, below: str) -> str:
        if not device.exists():
            device.create(self._uuid(device))
            device.set_table(self._sectors, "linear", f"{below} 0")
        return _major_minor(device.status().number)

    def _uuid(self, device: DmDevice) -> str:
        """Return a UUID like those of LVM's internal volumes, which LVM, blkid and fdisk skip."""
        major, minor = self.disk_major_minor
        kind = "gate" if device is self._gate else device.name.rpartition("-")[2]
        return f"LVM-{f'mdcluster{major:04}{minor:07}':0<64}-{kind}"

    def failed_paths(self) -> tuple[bool, bool]:
        """Return whether each dm-multipath path has failed: (direct, through the park device)."""
        words = self._gate.status().fields
        if self._main_path not in words or self._park_device_path not in words:
            raise DriverError(f"{self._gate.name} has been replaced")
        main, park = (
            words[words.index(path) + 1] == "F"
            for path in (self._main_path, self._park_device_path)
        )
        return main, park

    def close(self) -> None:
        """Fail both dm-multipath paths, so that new requests queue instead of reaching the disk."""
        self._gate.message(f"fail_path {self._park_device_path}")
        self._gate.message(f"fail_path {self._main_path}")

    def open(self, *, retry: bool) -> None:
        """Let I/O reach the member again. `retry` also keeps the park device's path active, so that
        an error of a request that was parked there shows up as a failure of that path."""
        self._gate.message(f"reinstate_path {self._main_path}")
        self._gate.message("switch_group 1")
        if not retry:
            self._gate.message(f"fail_path {self._park_device_path}")

    def fail_io(self) -> None:
        """Make all I/O fail, except for requests that already wait in a suspended device below."""
        self.close()
        self._gate.message("fail_if_no_path")

    def park_queued_io(self) -> None:
        """Park queued I/O in the dm-linear device `_park`. Call `suspend_park_device` first."""
        self._gate.message(f"reinstate_path {self._park_device_path}")

    @property
    def retry_in_flight(self) -> bool:
        return _has_io_in_flight(_major_minor(self.blocking_device().status().number))

    @property
    def is_idle(self) -> bool:
        """Whether every request has completed, including those that were queued or parked."""
        return not _has_io_in_flight(_major_minor(self.major_minor))

    @property
    def is_spinning(self) -> bool:
        """Whether the gate queues I/O without a path, which keeps a CPU busy."""
        table = self._gate.status(table=True)
        queues = "queue_if_no_path" in table.fields and not table.suspended
        return queues and all(self.failed_paths()) and not self.is_idle

    def park_unattended(self) -> None:
        """Park a closed gate's queued I/O. The caller must keep a daemon from starting. An open
        gate has no standing park device, since every program that scans all disks would hang."""
        # Suspending would wait for a retry in flight, and an error table would let flushes succeed.
        if self.is_spinning and not self.retry_in_flight:
            if self.blocking_device().status().target == "error":
                return
            self.suspend_park_device()
            self.park_queued_io()
            self.delay_parked_reads()
            self.park_queued_io()  # Read-ahead may have failed the path in between.

    def suspend_park_device(self) -> None:
        self.blocking_device().suspend()

    def delay_parked_reads(self) -> None:
        """Make the park device accept read-ahead. Call `suspend_park_device` first. This raises
        DmError if the member has no shim yet and cannot be opened."""
        if self.delays_reads():
            return
        self._hold.remove()  # An earlier daemon may have left it half built.
        try:
            self._create_linear(self._hold, self._main_path)
            self._hold.suspend()
            self._load_delay_table()
        except DmError:
            self._park.clear_inactive_table()
            _try_remove(self._hold)
            raise

    def _load_delay_table(self) -> None:
        hold = _major_minor(self._hold.status().number)
        self._park.set_table(self._sectors, "delay", f"{hold} 0 {_READ_DELAY_MS} {hold} 0 0")

    def delays_reads(self) -> bool:
        return self._park.status().target == "delay"

    def blocking_device(self) -> DmDevice:
        """Return the device whose suspension keeps parked I/O from the member."""
        return self._hold if self.delays_reads() else self._park

    def _release_delayed_reads(self) -> None:
        """End the reads' delay. A thread reloads the table, since that waits for the member."""
        if not self.delays_reads() or self._park.status().fields[0] == "0":
            return
        earlier = self._read_release

        def reload() -> None:
            if earlier:
                earlier.wait()
            with suppress(DmError):  # The reads then wait until their delay ends.
                self._load_delay_table()

        self._read_release = start_call(reload, name="gate reads")

    def _join_read_release(self, timeout_s: float | None = None) -> None:
        if self._read_release:
            self._read_release.wait(timeout_s)

    def prepare_for_no_daemon(self) -> None:
        """Prepare to run without a daemon: after a path error, I/O is parked and uses no CPU."""
        self.suspend_park_device()
        self.park_queued_io()

    def disable_auto_park(self) -> None:
        self._gate.message(f"fail_path {self._park_device_path}")
        self.resume_parked_io()

    def resume_parked_io(self) -> None:
        self.blocking_device().resume()
        self._release_delayed_reads()

    def fail_parked_io(self) -> None:
        """Fail the requests that wait in the park device. Empty flushes succeed."""
        if (device := self.blocking_device()).status().suspended:
            device.set_table(self._sectors or 1, "error")
        self._release_delayed_reads()

    def retry_and_pass_errors(self) -> None:
        """Retry the delayed requests once, give md their results, and open the error gate. The gate
        is suspended meanwhile, because new requests would fail while it has no working path."""
        self._suspend_and_retry()
        self.load_table()

    @property
    def holds_reads(self) -> bool:
        counts = read_attribute(_sysfs_dir(_major_minor(self.major_minor)), "inflight").split()
        return bool(counts) and counts[0] != "0"

    def retry_writes(self, may_go_on: Callable[[], bool]) -> bool:
        """Let the parked writes reach the member while the reads stay delayed, and return whether
        all succeeded. Later writes are parked again."""
        self._hold.resume()
        end_s = time.monotonic() + _WRITE_TRIAL_S
        while may_go_on() and time.monotonic() < end_s:
            time.sleep(0.01)
        self._hold.suspend()
        return may_go_on() and not self.failed_paths()[1]

    def pass_errors_and_close(self) -> None:
        """Like `retry_and_pass_errors`, but no later request reaches the member."""
        try:
            self._suspend_and_retry()
        finally:
            self._join_read_release()
            self._hold.suspend()
            self._gate.resume()  # This turns queueing on again (dm-mpath.c, multipath_resume).
            self._gate.message("queue_if_no_path")
            self.close()

    def _suspend_and_retry(self) -> None:
        with ThreadPoolExecutor(1) as pool:
            suspending = pool.submit(self._gate.suspend)
            while not suspending.done() and self._has_queue_if_no_path():
                time.sleep(0.002)
            wait([suspending], timeout=DM_SUSPEND_START_WAIT_S)
            self.resume_parked_io()
            while wait([suspending], timeout=0.1).not_done:  # The kernel may resubmit reads late.
                self._release_delayed_reads()
            suspending.result()

    @property
    def member_sectors(self) -> int:
        return int(read_attribute(_sysfs_dir(_major_minor(self.disk_major_minor)), "size") or 0)

    @property
    def is_smaller_than_disk(self) -> bool:
        return self.member_sectors > int(
            read_attribute(_sysfs_dir(_major_minor(self.major_minor)), "size") or 0
        )

    @property
    def drops_flushes(self) -> bool:
        """Whether the error gate drops flushes that the disk needs. A device-mapper device keeps
        the cache mode that its disk had when the table was loaded. A guard may have been reset
        while its disk was write-protected and showed no cache. It then drops the writes' FUA."""
        layers = _major_minor(self.major_minor), self.guard.path
        modes = (read_attribute(_sysfs_dir(one), "queue/write_cache") for one in layers if one)
        if "write through" not in modes:
            return False
        return write_cache_mode(_sysfs_dir(_major_minor(self.disk_major_minor))) == "write back"

    def reload(self) -> None:
        """Pick up the disk's size and cache mode. The error gate must be open, with no writes."""
        disk = _major_minor(self.disk_major_minor)
        with self._shim_lock:
            self._sectors = self.member_sectors
            if self.guard.path:
                self.guard.reload(self._sectors)
            if self.redirects_reads:
                targets = extended(self._shim.targets(), disk, self._sectors)
                self._shim.set_targets(targets)
            elif self._has_shim:
                self._load_plain_shim_table(self.guard.path)
        self._reset_park_device()
        self.load_table()

    def redirect_reads(self, redirect: Redirect) -> None:
        """Read the member's data from another disk. The gate must be open, with no writes."""
        if not self.guard.path:
            self.add_guard(redirect.data_offset_sectors)
        self.redirects_reads = True
        disk = _major_minor(self.disk_major_minor)
        self._shim.set_targets(redirect.targets(disk, self.guard.path, self._sectors))

    def end_redirect(self) -> None:
        with self._shim_lock:
            self._load_plain_shim_table(self.guard.path)
            self.redirects_reads = False

    def redirect_source(self) -> tuple[str, tuple[int, int]] | None:
        """Return the path and number of the other disk that reads come from, if any."""
        own = "", _major_minor(self.disk_major_minor), self.guard.path
        for disk in _sysfs_dir(self._main_path).glob("slaves/*") if self.redirects_reads else ():
            if (number := read_attribute(disk, "dev")) not in own:
                major, minor = map(int, number.split(":"))
                return f"/dev/{disk.name}", (major, minor)
        return None

    @property
    def _has_shim(self) -> bool:
        return self._main_path != _major_minor(self.disk_major_minor)

    def _has_queue_if_no_path(self) -> bool:
        return "queue_if_no_path" in self._gate.status(table=True).fields

    def _reset_park_device(self) -> None:
        self._join_read_release()
        self._park.set_table(self._sectors, "linear", f"{self._main_path} 0")
        _try_remove(self._hold)

    def load_table(self) -> None:
        if self.blocking_device().status().target == "error":
            self._reset_park_device()
        self._load_multipath_table(self._main_path)

    def _load_multipath_table(self, main_path: str) -> None:
        groups = " ".join(
            f"round-robin 0 1 1 {path} 1" for path in (main_path, self._park_device_path)
        )
        features = "3 queue_if_no_path queue_mode bio"
        self._gate.set_table(self._sectors, "multipath", f"{features} 0 2 1 {groups}")
        self._main_path = main_path
        self._gate.message(f"fail_path {self._park_device_path}")


def remove_unused_gates() -> None:
    """Remove the error gates of arrays that were stopped without a daemon. They lock the disks."""
    names = {read_attribute(device, "dm/name"): device for device in SYS.glob("block/dm-*")}
    for name in names:
        gate_name, _, kind = name.rpartition("-")
        major, _, minor = gate_name.removeprefix(ERROR_GATE_PREFIX).partition("_")
        if name.startswith(ERROR_GATE_PREFIX) and kind in ("park", "hold", "path", "guard"):
            gate = names.get(gate_name)
            if gate is None or not any(gate.glob("holders/*")):
                with suppress(DriverError):
                    GateDevice((int(major), int(minor))).remove()


def _try_remove(device: DmDevice) -> bool:
    try:
        device.remove()
    except DmError as error:
        if error.errno != errno.EBUSY:
            raise
        return False
    return True


def _has_io_in_flight(number: str) -> bool:
    return read_attribute(_sysfs_dir(number), "inflight").split() != ["0", "0"]


def _major_minor(number: tuple[int, int]) -> str:
    return f"{number[0]}:{number[1]}"


def _sysfs_dir(number: str) -> Path:
    return Path(f"{SYS}/dev/block/{number}")
