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
"""

import threading
from typing import Final

from mdcluster.md.kernel.error_gates.redirect import Targets, extended
from mdcluster.md.kernel.linux.dm import DmDevice

_REGION_SECTORS: Final = 8
_SOUND_LEGS: Final = "AA"


class Guard:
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
        """Hand the held writes to the gate, and wait for the writes in flight."""
        with self._lock:
            if self.is_tripped:
                self._swap_table(self.device.targets())

    def reload(self, disk_sectors: int) -> None:
        """Pick up the disk's size and cache mode."""
        with self._lock:
            self._swap_table(extended(self.device.targets()[:1], self._disk, disk_sectors))

    def _swap_table(self, targets: Targets) -> None:
        # A held write that was requeued would reach the disk even if the gate has closed since.
        self.device.set_targets(targets, may_requeue=False)
