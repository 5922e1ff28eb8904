"""Keeping a kernel array frozen, except during a sync that the cluster has requested.

Another program, such as Debian's checkarray, may write to `sync_action`. md then copies nothing, as
`sync_max` is 0. During a sync `sync_action` is read-only, since md would restart below the window.
"""

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

from mdcluster.md.kernel.device.array_device import (
    DISK_TIMEOUT_S,
    MD_TIMEOUT_S,
    ArrayDevice,
    run_in_thread,
)
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.linux.sysfs import set_writable
from mdcluster.md.kernel.parts.blocked_writes import BlockedWrites
from mdcluster.md.results import DriverError

log = logging.getLogger(__name__)


@dataclass(eq=False)
class Freezer:
    md: ArrayDevice
    table: MemberTable
    blocked_writes: BlockedWrites
    syncing: bool = False
    _frozen: bool = False  # This driver froze the array. Any program can undo that in sysfs.
    _refreeze_lock: threading.Lock = field(default_factory=threading.Lock)

    def freeze(self) -> None:
        """Stop any sync, and keep md from starting another. md's sync thread may be waiting for a
        failed write (raid10.c, raise_barrier). This method unblocks writes that failed on an only
        copy, and `KernelDriver.hasten` unblocks other failed writes."""
        if not self.md.was_stopped_by_others:
            run_in_thread(self._freeze, self.blocked_writes.unblock_last_copy)

    def _freeze(self) -> None:
        """Write "frozen" until no sync runs. Linux 6.1 misses a sync thread that is just starting
        (md.c, action_store), and that thread would copy as soon as `sync_max` is raised again."""
        with self.blocked_writes.md_may_wait_for_writes():
            set_writable(self.md.dir.path / "sync_action", True)
            self.md.dir.write("sync_action", "frozen")
            timeout_s = DISK_TIMEOUT_S if self.table.waits_for_disk_or_failure else MD_TIMEOUT_S
            self.md.wait_until(self._is_sync_stopped, "md did not stop copying", timeout_s)
            self.table.retry_while_busy(partial(self.md.dir.write, "sync_min", 0))
            self.table.retry_while_busy(partial(self.md.dir.write, "sync_max", 0))
        self._frozen = True

    def adopt_frozen(self) -> None:
        """Take charge of an array that an earlier daemon has left frozen, with `sync_max` at 0."""
        self._frozen = True

    @property
    def md_is_syncing(self) -> bool:
        """Whether md itself runs the sync. The array stays frozen during a user-space copy."""
        return self.syncing and not self._frozen

    @property
    def was_unfrozen(self) -> bool:
        should_be_frozen = self._frozen and not (self.md.read_only or self.md.rejects_writes)
        return should_be_frozen and self.md.dir.read("sync_action") != "frozen"

    def refreeze(self) -> None:
        with self._refreeze_lock:
            if self.was_unfrozen:
                log.warning(
                    "array %s: another program wrote to sync_action or array_state; that is "
                    "undone, and nothing was copied. Use mdcadm for cluster arrays",
                    self.md.name,
                )
                self.freeze()

    @contextmanager
    def expecting_unfreeze(self) -> Iterator[None]:
        """Disable `refreeze` around a stop or a switch to read-only, as md unfreezes the array."""
        frozen, self._frozen = self._frozen, False
        try:
            yield
        except DriverError:
            self._frozen = frozen
            raise

    def disable_refreeze(self) -> None:
        """Keep `refreeze` from stopping the sync that the driver is about to start."""
        self.refreeze()
        with self._refreeze_lock:
            self._frozen = False

    def start_sync_action(self, action: str) -> None:
        """Write `action` to `sync_action`, then make that file read-only until `freeze`."""
        self.md.dir.write("sync_action", action)
        set_writable(self.md.dir.path / "sync_action", False)

    def _is_sync_stopped(self) -> bool:
        if self.md.dir.read("sync_completed") == "none":
            return True
        self.md.dir.write("sync_action", "frozen")
        return False
