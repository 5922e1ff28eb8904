"""The guard of an error gate, which turns a rejected bitmap write into a path error.

md drops a member that rejects a bitmap write, and acknowledges the writes in flight without it
(md.c, super_written). dm-multipath holds only path errors, and a rejection is none. But dm-mirror
reports every failed write as a plain I/O error. So the writes in front of the data offset pass
through a dm-mirror whose two legs are the same sectors of the member. The others are mapped
linearly. No read or flush may be sent here (`device.py`).

A write succeeds only if both legs have taken it. After an error the guard is tripped: it fails
some writes untried, and holds those that only one leg has failed. A reset ends both.

A tripped table must never be resumed. dm-mirror would copy the failed sectors onto themselves,
which could undo another host's write. So every change swaps in a new table.

A swap must never wait for the disk. The daemon's exit would interrupt it, and dm-mirror does not
undo an interrupted suspend. Every later swap or removal would then hang until the host is rebooted
(dm-region-hash.c, dm_rh_stop_recovery). So the writes in flight are awaited before the swap.
"""

import threading
import time
from typing import Final

from mdcluster.host.blockdev import read_attribute
from mdcluster.md.kernel.error_gates import probes
from mdcluster.md.kernel.error_gates.redirect import Targets, extended
from mdcluster.md.kernel.linux.dm import DmDevice
from mdcluster.md.kernel.linux.sysfs import SYS

_REGION_SECTORS: Final = 8
_SOUND_LEGS: Final = "AA"
_DRAIN_POLL_S: Final = 0.05


class BitmapGuard:
    def __init__(self, device: DmDevice, disk: str) -> None:
        self.device, self._disk = device, disk
        self.path = ""  # MAJOR:MINOR. A gate that an older release has made gets its guard later.
        self._lock = threading.Lock()

    def create(self, uuid: str, data_offset_sectors: int, disk_sectors: int) -> str:
        """Create the device and return its path. It counts as in use once `path` is set."""
        if not self.device.exists():
            self.device.create(uuid)
        log, legs = f"core 2 {_REGION_SECTORS} nosync", f"2 {self._disk} 0 {self._disk} 0"
        mirror = data_offset_sectors, "mirror", f"{log} {legs} 1 handle_errors"
        self._swap_table(extended([mirror], self._disk, disk_sectors))
        return "{}:{}".format(*self.device.status().number)

    @property
    def is_tripped(self) -> bool:
        return bool(self.path) and _SOUND_LEGS not in self.device.status().fields

    def reset(self) -> None:
        """Wait for the writes in flight, and hand the held ones to the gate, which is closed."""
        with self._lock:
            if self.is_tripped:
                self._swap_table(self.device.targets())

    def reload(self, disk_sectors: int) -> None:
        """Pick up the disk's size and cache mode."""
        with self._lock:
            self._swap_table(extended(self.device.targets()[:1], self._disk, disk_sectors))

    def _swap_table(self, targets: Targets) -> None:
        while _has_writes_in_flight(self.path) and not (self.is_tripped and self._is_disk_idle()):
            time.sleep(_DRAIN_POLL_S)
        # A held write that was requeued would reach the disk even if the gate has closed since.
        self.device.set_targets(targets, may_requeue=False)

    def _is_disk_idle(self) -> bool:
        """If so, the guard holds the writes that are left. A disk does not count the requests that
        wait for its path, but a read waits with them."""
        if _has_writes_in_flight(self._disk):
            return False
        major, minor = map(int, self._disk.split(":"))
        probes.can_read(f"/dev/{(SYS / 'dev/block' / self._disk).resolve().name}", (major, minor))
        return not _has_writes_in_flight(self._disk)


def _has_writes_in_flight(number: str) -> bool:
    return read_attribute(SYS / "dev/block" / number, "inflight").split()[1:] not in ([], ["0"])
