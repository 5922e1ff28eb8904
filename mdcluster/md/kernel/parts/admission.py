"""Admission of writes to a kernel array while md is in the state write-pending.

Writing "active" to `array_state` unblocks every blocked write, including failed writes. The driver
therefore does so under `activation_lock`, and only while `writes_allowed` is set.
`MemberFailures.fail` clears that flag under the same lock before it fails a member. `activate` sets
it again, or `allow_writes_if_released` for an apply that cannot end without that.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from mdcluster.md.kernel.device.array_device import ArrayDevice
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.device.takeover_state import TakeoverState
from mdcluster.md.kernel.error_gates.state import GatePhase
from mdcluster.md.kernel.linux.sysfs import set_writable
from mdcluster.md.results import DriverError


class WritesBlockedError(DriverError):
    """The operation would make md wait for writes that stay blocked until `activate` is called."""


@dataclass(eq=False)
class WriteAdmission:
    md: ArrayDevice
    table: MemberTable
    takeover: TakeoverState
    writes_allowed: bool = False
    activation_lock: threading.Lock = field(default_factory=threading.Lock)
    brief_block_lock: threading.Lock = field(default_factory=threading.Lock)
    """Held while a failed member is briefly `blocked`, so that no one sees a new failure in it."""
    _postponed_steps: dict[str, Callable[[], None]] = field(default_factory=dict)
    # The members whose failures are the only reason why `writes_allowed` is not set.
    _forbidden_for: tuple[AttachedMember, ...] = ()

    @property
    def why_writes_wait(self) -> str | None:
        """The reason why md blocks all writes although no member has failed, or None."""
        waits = not self.writes_allowed and self.md.dir.exists() and self.md.write_pending
        return "writes wait until the array is activated" if waits else None

    def forbid_writes_for(self, failing: AttachedMember) -> None:
        with self.activation_lock:
            if self.writes_allowed or self._forbidden_for:
                self._forbidden_for += (failing,)
            self.writes_allowed = False

    def allow_writes_if_released(self) -> None:
        """Undo `forbid_writes_for` once no node uses those members, as their gates show.

        The cluster asks for `activate` only after an apply. So an apply that fails a member, and
        then has to drain the writes, would otherwise wait for itself. `ArrayWatcher` unblocks them.
        """
        with self.activation_lock:
            phases = {member.gate_phase for member in self._forbidden_for}
            if phases == {GatePhase.RELEASED} and not self.table.pending_failure():
                self.writes_allowed, self._forbidden_for = True, ()

    def activate(self) -> None:
        """Admit new writes and unblock waiting writes, unless a member failure is pending."""
        with self.activation_lock:
            # If writes already flow, one could fail right after the check, and "active" would
            # acknowledge it. The state is read first, since a failure changes it.
            is_active = self.md.dir.state in ("active", "active-idle")
            if self.md.read_only or self.table.pending_failure():
                return
            self.writes_allowed, self._forbidden_for = True, ()
            # Keep writes blocked if a member has just failed and its mirror is unreachable: a write
            # may exist only on the failed member. `ArrayWatcher` unblocks once the mirror is back.
            if not (self.table.failed_since_unblock and self.table.has_path_outage):
                self._unblock_writes(is_active=is_active)
        for name, step in list(self._postponed_steps.items()):
            self.run_or_postpone(name, step)

    def _unblock_writes(self, *, is_active: bool = False) -> None:
        """Unblock all writes. The members that have just failed are out of date from now on."""
        if self.table.failed_since_unblock:
            self.table.failed_since_unblock = ()
            self.takeover.save()
        for member in self.table.members.values():
            member.copied_from_failed_mirror.clear()
        if not (is_active or self.md.rejects_writes):
            if self.md.dir.state == "readonly":  # md would restart its sync below the window.
                set_writable(self.md.dir.path / "sync_action", True)
                self.md.dir.write("sync_action", "frozen")
            self.md.dir.write("array_state", "active")

    def end_write_pending(self) -> None:
        """End a write-pending state that md entered by itself, if `activate` has allowed writes."""
        with self.activation_lock:
            waits = self.writes_allowed and not self.md.rejects_writes and self.md.write_pending
            if waits and not self.table.pending_failure():
                self._unblock_writes()

    def undo_foreign_read_only(self) -> None:
        """Undo `mdadm --readonly`, as md would refuse the cluster's next change on this host."""
        with self.activation_lock:
            is_foreign = self.md.dir.state == "readonly" and not self.md.rejects_writes
            if is_foreign and self.writes_allowed and not self.table.pending_failure():
                self._unblock_writes()

    def end_write_pending_while_suspended(self) -> None:
        """End write-pending. This is safe, as the caller has suspended and drained all writes."""
        with self.activation_lock:
            if self.md.write_pending and not self.table.pending_failure():
                self.md.dir.write("array_state", "active")

    def run_or_postpone(self, name: str, step: Callable[[], None]) -> None:
        """Run `step` now. If it raises WritesBlockedError, `activate` runs it again later, unless a
        newer call with the same `name` has replaced it."""
        try:
            step()
        except WritesBlockedError:
            self._postponed_steps[name] = step
        else:
            self._postponed_steps.pop(name, None)

    def is_postponed(self, name: str) -> bool:
        return name in self._postponed_steps

    def raise_if_writes_blocked(self) -> None:
        with self.brief_block_lock:
            why = self.table.pending_failure() or self.why_writes_wait
        if why:
            raise WritesBlockedError(f"array {self.md.name}: failure pending: {why}")
