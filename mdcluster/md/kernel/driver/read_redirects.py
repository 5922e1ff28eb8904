"""Keeps reads away from distrusted members while a good member, the source, is attached again.

md cannot hold reads back, and sends them to any copy meanwhile. Each distrusted member's error gate
therefore reads from the source's disk. Writes still reach the member itself.

A redirect outlives the daemon, and lasts until md prefers the source again. It bypasses the
source's error gate, so it also ends with the commit that drops the source.
"""

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.copies.reads import distrusted
from mdcluster.core.rules.copies.records import Copies
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.error_gates.gates import ErrorGate, is_reachable
from mdcluster.md.kernel.error_gates.redirect import Redirect
from mdcluster.md.kernel.linux.dm import DmError
from mdcluster.md.results import DriverError
from mdcluster.scheduling.threads import start_call

log = logging.getLogger(__name__)

END_WAIT_S: Final = 0.05
"""How long a commit waits for the end. Device-mapper holds new reads back if it takes longer."""


@dataclass(eq=False)
class ReadRedirects:
    _array: KernelArray
    _source: DeviceId | None = None
    _is_unsupported: bool = False  # Each attempt interrupts a sync, so a refusal is final.
    _lock: threading.Lock = field(default_factory=threading.Lock)

    @property
    def gates(self) -> list[ErrorGate]:
        """The error gates whose reads are redirected."""
        gates = (member.gate for member in self._array.table.members.values())
        return [gate for gate in gates if gate and gate.device.redirects_reads]

    def can_protect(self, state: ArrayState, device: DeviceId) -> bool:
        """Return whether redirects make it safe to attach this member again."""
        source = self._array.table.members.get(device)
        with suppress(DriverError):  # A member is being removed.
            return bool(source and self._plan(state, source))
        return False

    def _plan(self, state: ArrayState, source: AttachedMember) -> dict[ErrorGate, Redirect]:
        """Return a redirect for every distrusted member, or none at all."""
        table, geometry = self._array.table, self._array.md.geometry
        wrong, plan = distrusted(Copies(state)), {}
        # md cannot open a disk that a redirect holds, so the source must get a new gate.
        gets_gate = table.uses_error_gates and table.gates
        if self._is_unsupported or source.device in wrong or not (source.gate and gets_gate):
            return {}
        for member in (m for m in table.in_sync_members if m.device in wrong):
            # In a raid10 with overlapping mirror sets, no single disk has all of a member's data.
            sets = (roles for roles in geometry.mirror_sets if member.entry.role in roles)
            is_mirrored = all(source.entry.role in roles for roles in sets)
            has_entries = self._array.bad_blocks.lists_poison_of(member, source)
            if not (member.gate and is_mirrored and has_entries):
                return {}
            plan[member.gate] = Redirect(
                data_offset_sectors=member.entry.data_offset_sectors,
                size_sectors=geometry.size_sectors,
                source=source.disk_number,
                source_offset_sectors=source.entry.data_offset_sectors,
            )
        return plan

    @contextmanager
    def active(self, state: ArrayState, source: AttachedMember) -> Iterator[None]:
        """Suspend all writes and redirect the reads, or raise DriverError."""
        array = self._array
        with array.ranges.all_suspended():
            array.md.wait_until(
                lambda: array.table.is_idle_and_healthy, "md did not finish its writes"
            )
            try:
                self._begin(state, source)
                yield
            finally:
                self.end_if_done()

    def _begin(self, state: ArrayState, source: AttachedMember) -> None:
        plan, self._source = self._plan(state, source), source.device
        if not (plan and is_reachable(source.disk)):
            raise DriverError("a member is failing")
        for gate, redirect in plan.items():
            try:
                with self._lock:
                    gate.redirect_reads(redirect)
            except DmError:
                self._is_unsupported = is_reachable(source.disk) and is_reachable(gate.probed_disk)
                raise
        if self._is_source_dropped:
            raise DriverError(f"{source.path} has just failed")

    def committed(self, state: ArrayState) -> None:
        if not (gates := self.gates):
            return
        if self._source is None:
            self._source = self._inherited_source(state, gates[0])
        if self._is_source_dropped:
            start_call(self._try_end, name="redirects").wait(END_WAIT_S)

    def _inherited_source(self, state: ArrayState, gate: ErrorGate) -> DeviceId | None:
        """Return the source of an earlier daemon's redirect, unless a commit has dropped it."""
        attached, found = self._array.table.members, gate.device.redirect_source()
        for member in attached.values():
            if found and member.disk_number == found[1]:
                return member.device
        good = {member.device for member in state.in_sync} - distrusted(Copies(state))
        missing = (x for x in good if x not in attached or (not found and attached[x].is_gone))
        return min(missing, key=lambda x: (x in attached, x), default=None)

    @property
    def _is_source_dropped(self) -> bool:
        return self._array.table.is_dropped(self._source)

    def end_if_done(self) -> None:
        is_back = any(m.device == self._source for m in self._array.table.in_sync_members)
        if self._is_source_dropped or (is_back and not self._array.reads.is_postponed):
            self._end()

    def _try_end(self) -> None:
        try:
            self._end()
        except DriverError as error:  # `end_if_done` follows each commit.
            log.error("array %s: cannot end a redirect yet: %s", self._array.md.name, error)

    def _end(self) -> None:
        with self._lock:
            for gate in self.gates:
                gate.device.end_redirect()
