"""Admission of writes to a kernel array: the answer to md's write-pending. Blocking.

``active`` unblocks every write that md holds. So it is written under `answering`, and only while
`activated`, which whoever fails a member clears first.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from mdcluster.md.driver import DriverError
from mdcluster.md.kernel.record import Record
from mdcluster.md.kernel.state import ArrayDevice
from mdcluster.md.kernel.table import MemberTable


class PendingError(DriverError):
    """md would wait for writes that are held by a failure, or until the array is activated."""


@dataclass(eq=False)
class Admission:
    md: ArrayDevice
    table: MemberTable
    record: Record
    activated: bool = False
    answering: threading.Lock = field(default_factory=threading.Lock)
    releasing: threading.Lock = field(default_factory=threading.Lock)
    """Held while a gate is released ahead of `fail`, which blocks the member for a moment."""
    _postponed: dict[str, Callable[[], None]] = field(default_factory=dict)

    @property
    def why_writes_wait(self) -> str:
        """Why md lets nobody write although nothing has failed, in words ('' if it does)."""
        waits = not self.activated and self.md.dir.exists() and self.md.write_pending
        return "writes wait until the array is activated" if waits else ""

    def activate(self) -> None:
        """Admit writes, and release the held ones, unless a failure is (again) pending."""
        with self.answering:
            if self.md.read_only or self.table.held_by_failure():
                return
            self.activated = True
            # A write at a gate may be one that only a failed mirror has; the responder goes on.
            if not (self.table.just_failed and self.table.in_outage):
                self._admit()
        for name, step in list(self._postponed.items()):
            self.run_or_postpone(name, step)

    def _admit(self) -> None:
        """From now on the members that have just failed are out of date."""
        if self.table.just_failed:
            self.table.just_failed = ()
            self.record.save()
        for member in self.table.members.values():
            member.rescued.clear()
        if not self.md.shut:
            self.md.dir.write("array_state", "active")

    def answer_write_pending(self) -> None:
        """The same for a write-pending that came by itself: if it was activated before."""
        with self.answering:
            waits = self.activated and not self.md.shut and self.md.write_pending
            if waits and not self.table.held_by_failure():
                self._admit()

    def answer_while_suspended(self) -> None:
        """While all writes are held outside of md, and none is within: this lets none go."""
        with self.answering:
            if self.md.write_pending and not self.table.held_by_failure():
                self.md.dir.write("array_state", "active")

    def run_or_postpone(self, name: str, step: Callable[[], None]) -> None:
        """Now, or by `activate` if it raises PendingError. Of each name only the last one."""
        try:
            step()
        except PendingError:
            self._postponed[name] = step
        else:
            self._postponed.pop(name, None)

    def refuse_if_pending(self) -> None:
        with self.releasing:
            why = self.table.held_by_failure() or self.why_writes_wait
        if why:
            raise PendingError(f"array {self.md.name}: failure pending: {why}")
