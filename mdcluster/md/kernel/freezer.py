"""Keeps a kernel array frozen, except during a sync that the cluster has asked for. Blocking.

Another program's write to `sync_action` (Debian's checkarray) copies nothing: `sync_max` rests at
0. While it is raised, `sync_action` is read-only, because md would restart below the window.
"""

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

from mdcluster.md.driver import DriverError
from mdcluster.md.kernel.blocked import BlockedWrites
from mdcluster.md.kernel.state import DEVICES_S, GIVE_UP_S, ArrayDevice, run_in_thread
from mdcluster.md.kernel.sysfs import set_writable
from mdcluster.md.kernel.table import MemberTable

log = logging.getLogger(__name__)


@dataclass(eq=False)
class Freezer:
    md: ArrayDevice
    table: MemberTable
    blocked: BlockedWrites
    syncing: bool = False
    _frozen: bool = False  # by this driver; anybody can undo it in sysfs
    _thawing: threading.Lock = field(default_factory=threading.Lock)

    def freeze(self) -> None:
        """Nothing is copied any more when it returns, and nothing begins.

        md's thread may wait for a write that has failed (raid10.c, raise_barrier): `hasten` lets
        it go, but for what is decided here.
        """
        run_in_thread(self._freeze, self.blocked.release_last_copy)

    def _freeze(self) -> None:
        """It is told again while anything runs: by Linux 6.1 a sync whose thread is just being
        started is overlooked (md.c, action_store: del_work is not pending while it is carried out),
        and would go on as soon as sync_max is raised for the next one."""
        with self.blocked.md_waiting():
            set_writable(self.md.dir.path / "sync_action", True)
            self.md.dir.write("sync_action", "frozen")
            patience_s = DEVICES_S if self.table.has_reason_to_wait else GIVE_UP_S
            self.md.until(self._is_still, "md did not stop copying", patience_s)
            self.table.retry(partial(self.md.dir.write, "sync_min", 0))
            self.table.retry(partial(self.md.dir.write, "sync_max", 0))
        self._frozen = True

    @property
    def was_unfrozen(self) -> bool:
        """By another program."""
        at_rest = self._frozen and not (self.md.read_only or self.md.shut)
        return at_rest and self.md.dir.read("sync_action") != "frozen"

    def refreeze(self) -> None:
        with self._thawing:
            if self.was_unfrozen:
                log.warning(
                    "array %s: another program wrote to sync_action; nothing was copied, and it is "
                    "frozen again. Use mdcadm --action for cluster arrays",
                    self.md.name,
                )
                self.freeze()

    @contextmanager
    def thawed_by_md(self) -> Iterator[None]:
        """md unfreezes an array that it stops or makes read-only: that is no foreign write."""
        frozen, self._frozen = self._frozen, False
        try:
            yield
        except DriverError:
            self._frozen = frozen
            raise

    def claim_sync(self) -> None:
        """Before md is set up for a sync of ours, which `freeze` ends."""
        self.refreeze()
        with self._thawing:
            self._frozen = False

    def start_action(self, action: str) -> None:
        """Unfreeze md, and lock other programs out of `sync_action` until `freeze`."""
        self.md.dir.write("sync_action", action)
        set_writable(self.md.dir.path / "sync_action", False)

    def _is_still(self) -> bool:
        if self.md.dir.read("sync_completed") == "none":
            return True
        self.md.dir.write("sync_action", "frozen")
        return False
