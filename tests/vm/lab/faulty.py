"""Fault injection for a shared disk in one guest, while the other guests keep using the disk.

>>> node1.disks["d1"].fail_writes()
>>> node1.disks["d1"].heal()

Each guest accesses a shared disk through a device-mapper device. Its table can be replaced while
I/O is in flight. The replacement issues all delayed requests immediately.
"""

import threading
from dataclasses import replace
from typing import TYPE_CHECKING

from tests.vm.lab.disks import MIB, Disk
from tests.vm.lab.dm_tables import BadRange, Faults, table
from tests.vm.lab.errors import LabError

if TYPE_CHECKING:
    from tests.vm.lab.guest import Guest

SECTOR_BYTES = 512
TABLE_SWAP_TIMEOUT_S = 60.0
_RESUME_WITH_FLUSHES = """
disk=$(basename $(readlink {device}))
mode=/sys/block/$disk/queue/write_cache
if test -e /sys/block/ubda -a ! -e /run/lab/keeps-cache-mode-$disk; then
    echo write back >$mode
    trap 'echo write through >$mode' EXIT
fi
dmsetup resume {name}
"""
"""A table takes the cache mode of the disk below, which `init.sh` overrides in User-Mode Linux."""


class FaultyDisk:
    """One guest's view of a shared disk. A reboot of the guest clears all faults."""

    def __init__(self, guest: Guest, disk: Disk, name: str) -> None:
        self._guest = guest
        self._lock = threading.Lock()
        self._faults = Faults()
        self.disk = disk
        self.name = name
        self.sectors = disk.size_mib * MIB // SECTOR_BYTES

    @property
    def path(self) -> str:
        """The device path that all programs in the guest should use."""
        return f"/dev/mapper/{self.name}"

    @property
    def faults(self) -> Faults:
        return self._faults

    def forget_faults(self) -> None:
        """Forget the injected faults, because the guest is booting with fresh devices."""
        self._faults = Faults()

    # --- fault injection ---------------------------------------------------------------------

    def fail(self) -> None:
        """Make all I/O fail."""
        self._add_bad(BadRange(0, self.sectors))

    def fail_reads(self) -> None:
        self._add_bad(BadRange(0, self.sectors, writes=False))

    def fail_writes(self, start: int = 0) -> None:
        """Make writes fail from sector `start` on. Reads and empty flushes still succeed."""
        self._add_bad(BadRange(start, self.sectors, reads=False))

    def fail_range(self, start: int, end: int, *, reads: bool = True, writes: bool = True) -> None:
        """Make I/O on sectors [start, end) fail. Earlier faults stay in force."""
        self._add_bad(BadRange(start, end, reads, writes))

    def delay(self, *, reads_ms: int = 0, writes_ms: int = 0) -> None:
        """Add this latency to each read and write. Earlier faults stay in force."""
        with self._lock:
            self._apply(replace(self._faults, read_delay_ms=reads_ms, write_delay_ms=writes_ms))

    def stall_writes(self, start: int) -> None:
        """Delay writes from sector `start` on until `heal`, when they reach the disk."""
        with self._lock:
            self._apply(replace(self._faults, stalls_from=start))

    def stalled_writes(self) -> int:
        """Return the number of stalled writes (drivers/md/dm-delay.c, `delay_status`)."""
        return int(self._guest.run(f"dmsetup status {self.name}").out.split()[-2])

    def hang_writes(self, start: int = 0) -> None:
        """Keep writes from sector `start` on in flight until `fail_hung_writes` fails them."""
        self._sh(
            f"dmsetup info {self._error_device} >/dev/null 2>&1 "
            f"|| echo 0 {self.sectors} error | dmsetup create {self._error_device}; "
            f"dmsetup suspend --noflush --nolockfs {self._error_device}"
        )
        self.fail_writes(start)

    def hang_reads(self) -> None:
        """Keep reads in flight until `heal` fails them. They fail for a moment first, so that
        udev's probe of the new table can end."""
        self.fail_reads()
        self._sh(f"dmsetup suspend --noflush --nolockfs {self._error_device}")

    def fail_hung_writes(self) -> None:
        """Fail the writes that `hang_writes` keeps in flight, as a kernel's disk timeout would."""
        self._sh(f"dmsetup resume {self._error_device}")

    def lose_writes(self) -> None:
        """Acknowledge writes and drop them. This replaces all other faults."""
        with self._lock:
            self._apply(Faults(loses_writes=True))

    def vanish(self) -> None:
        """Remove the device node. Programs that have the device open get only I/O errors."""
        self.fail()
        self._sh(f"rm {self.path}; dmsetup remove --deferred {self.name}")

    def heal(self) -> None:
        """Clear all faults, and restore the device node after `vanish`."""
        with self._lock:
            self._sh(
                f"dmsetup resume {self._error_device} 2>/dev/null || true; "
                f"dmsetup info {self.name} >/dev/null 2>&1 "
                f"|| echo 0 {self.sectors} error | dmsetup create {self.name}; "
                f"dmsetup message {self.name} 0 @cancel_deferred_remove || true; "
                f"dmsetup mknodes {self.name}"
            )
            self._apply(Faults())

    def _add_bad(self, stretch: BadRange) -> None:
        with self._lock:
            self._apply(replace(self._faults, bad=(*self._faults.bad, stretch)))

    def _apply(self, faults: Faults) -> None:
        """Load the device-mapper table for these faults and activate it."""
        device, broken = f"/dev/disk/lab/{self.disk.name}", f"/dev/mapper/{self._error_device}"
        lines = table(device, broken, self.sectors, faults)
        self._sh(
            f"dmsetup info {self._error_device} >/dev/null 2>&1 "
            f"|| echo 0 {self.sectors} error | dmsetup create {self._error_device}; "
            f"dmsetup load {self.name}; "
            f"dmsetup suspend --noflush --nolockfs {self.name}; "
            + _RESUME_WITH_FLUSHES.format(device=device, name=self.name),
            lines,
        )
        self._faults = faults

    @property
    def _error_device(self) -> str:
        return f"broken-{self.name}"

    def _sh(self, script: str, lines: str = "") -> None:
        self._guest.run(["sh", "-ec", script], stdin=lines.encode(), timeout_s=TABLE_SWAP_TIMEOUT_S)

    # --- reading and writing the disk --------------------------------------------------------

    def read(self, offset: int, size: int) -> bytes:
        """Read with O_DIRECT. Offset and size are multiples of 4096; the limit is 1 MiB."""
        return self._guest.read_direct(self.path, offset, size)

    def write(self, offset: int, data: bytes) -> None:
        """Write with O_DIRECT and flush. Offset and size are as for `read`."""
        self._guest.write_direct(self.path, offset, data)


class FaultyDisks(dict[str, FaultyDisk]):
    """A guest's disks, keyed by their names in the lab. The guest may use other names."""

    def __missing__(self, name: str) -> FaultyDisk:
        raise LabError(f"no disk {name} here; there are {', '.join(self) or 'none'}")
