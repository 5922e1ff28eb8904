"""The changes to an array's members and their error gates that take more than one step."""

from collections.abc import Iterable
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from mdcluster.core.local.read_pinning import must_pin
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies.reads import distrusted
from mdcluster.core.rules.copies.records import Copies
from mdcluster.md import results as md
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.device.array_device import DISK_TIMEOUT_S
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.driver.calls import Calls, log
from mdcluster.md.kernel.driver.read_redirects import ReadRedirects
from mdcluster.md.kernel.driver.suspension import Suspension
from mdcluster.md.kernel.driver.syncs import Syncs
from mdcluster.md.kernel.parts.admission import WritesBlockedError

REATTACH_DEADLINE_MS: Final = 60_000


@dataclass
class Members:
    _array: KernelArray
    _calls: Calls
    _suspension: Suspension
    _syncs: Syncs
    _committed: ArrayState | None = None
    _growth_from_sectors: int | None = None  # A resync from here on concerns only new space.

    def __post_init__(self) -> None:
        self._redirects = ReadRedirects(self._array)

    @property
    def _state(self) -> ArrayState:
        return self._committed or self._array.md.state

    def committed(self, state: ArrayState) -> None:
        self._committed = state
        self._array.table.newest_commit = state
        self._array.table.protected_caches = {m.device: m.protected_cache for m in state.members}
        self._redirects.committed(state)
        if state.old_size_sectors is not None:
            self._growth_from_sectors = state.resync_sectors
        elif (state.resync_sectors or 0) < (self._growth_from_sectors or 0):
            self._growth_from_sectors = None

    def _exposes_distrusted(self, device: DeviceId) -> bool:
        """Return whether reads would reach a distrusted member while this one is attached again, or
        once its bad blocks are gone. Reads cannot be suspended, and only a raid1 that balances
        them keeps avoiding a member. If it avoids all that are left, md reads the first."""
        state, reads = self._state, self._array.reads
        wrong = distrusted(Copies(state))
        good = {member.device for member in state.in_sync} - wrong
        keeps_avoiding = state.level == 1 and not (reads.pinned or reads.uses_failfast)
        return bool(wrong) and not (
            keeps_avoiding and device in good and good - {device} - reads.avoided_members
        )

    def _must_stay_attached(self, device: DeviceId) -> bool:
        return self._exposes_distrusted(device) and not self._redirects.can_protect(
            self._state, device
        )

    def _reattach(self, member: AttachedMember) -> None:
        is_exposing = member.entry.role >= 0 and self._exposes_distrusted(member.device)
        if is_exposing and not self._redirects.can_protect(self._state, member.device):
            return  # A commit has overtaken this call.
        with self._redirects.active(self._state, member) if is_exposing else nullcontext():
            self._array.roles.reattach(member)

    async def end_redirects(self) -> bool:
        """Return whether every member serves its own reads again."""
        if self._redirects.gates:
            await self._calls.run(self._redirects.end_if_done)
        return not self._redirects.gates

    @property
    def keeps_data_hidden(self) -> bool:
        """Whether md's bad blocks hide data, and must stay as long as the copies differ."""
        bad_blocks, members = self._array.bad_blocks, self._array.table.in_sync_members
        with suppress(md.DriverError):  # A member is being removed.
            hiding = (m for m in members if m.device in bad_blocks.hiding_members)
            devices = [m.device for m in hiding if bad_blocks.fails_reads_of(m)]
            return bool(devices) and (
                self._awaits_resync or all(map(self._must_stay_attached, devices))
            )
        return False

    @property
    def _data_may_differ(self) -> bool:
        """Whether a mirror may have other data than the pinned member. Reads reach such a mirror
        while any member is attached again."""
        if not must_pin(self._state, frozenset()):
            return self._array.reads.pinned  # A node may have died.
        return self._awaits_resync

    @property
    def _awaits_resync(self) -> bool:
        """Whether the committed state lets the data differ. A check and new space do not count."""
        state = self._state
        is_resyncing = state.resync_sectors is not None and not self._growth_from_sectors
        has_crashed = state.repair_sectors is not None or any(slot.dirty for slot in state.slots)
        return is_resyncing or has_crashed

    async def release_gates(self, devices: Iterable[DeviceId]) -> None:
        """End md's waits for these failed members. Even without I/O at a gate, md may be waiting
        for blocked writes under its lock, which `unblock` needs."""
        members = (self._array.table.members.get(device) for device in devices)
        md_waits = self._array.blocked_writes.md_awaits_failed_writes
        if waiting := [
            m.device for m in members if m and m.failed and (md_waits or m.gate_holds_io)
        ]:
            release = partial(
                self._array.failures.stop_waiting_for_io,
                frozenset(waiting),
                applied_everywhere=True,
            )
            # This has its own lane, as `hasten` may be blocked.
            await self._calls.lane("release of").run(release, self._calls.while_range_move_waits())

    async def split(self, device: DeviceId) -> None:
        """Drain all writes, then fail the member. Otherwise md would acknowledge a write that was
        still queued for the member, without sending it there."""

        def drain_and_fail() -> None:
            with ExitStack() as suspended:
                with suppress(WritesBlockedError):  # md is already blocking writes.
                    suspended.enter_context(self._array.ranges.all_suspended())
                self._array.failures.fail(device, DISK_TIMEOUT_S)

        await self._calls.run(drain_and_fail)

    async def hasten(self, failed: frozenset[DeviceId], *, free: bool) -> None:
        if free:
            self._array.blocked_writes.allow_unblock_for(failed)
        hasten = partial(self._array.failures.stop_waiting_for_io, failed, applied_everywhere=free)
        lane = self._calls.lane("hasten")
        if lane.is_overdue:
            # The previous `hasten` is still blocked, and does not know of members failed since.
            self._array.failures.fail_io_that_md_awaits(failed, applied_everywhere=free)
        else:
            await lane.run(hasten, deadline_ms=lane.threads.suspend_deadline_ms)

    async def activate(self) -> None:
        """Unblock writes. First start any suspension that a member failure has delayed."""
        self._array.table.inherited_suspension = False
        self._suspension.suspend_in_background()
        await self._calls.run(self._array.admission.activate)
        for member in self._array.roles.replaced_members():
            with suppress(WritesBlockedError):  # The next `activate` tries again.
                await self._calls.run(partial(self._array.roles.vacate_role, member))

    async def allow_writes_if_released(self) -> None:
        if not self._suspension.paused:  # Its suspension may have been left to `activate`.
            await self._calls.run(self._array.admission.allow_writes_if_released)

    async def add_gates(self) -> None:
        await self.end_redirects()
        await self._add_guards()
        await self.uncover_data()
        table, bad_blocks = self._array.table, self._array.bad_blocks
        due = table.ungated_members
        if not (self._array.md.read_only or bad_blocks.repair_pending or self._data_may_differ):
            due += [m for m in bad_blocks.members_with_stale_entries() if m not in due]
        due = [m for m in due if not self._must_stay_attached(m.device)]
        attached = (m for m in table.members.values() if not m.failed and m not in due)
        for member in (*due, *(m for m in attached if m in bad_blocks.disabled_spares)):
            if self._syncs.current or table.recovering_members or not self._may_reattach:
                return
            try:
                await self._calls.run(partial(self._reattach, member), REATTACH_DEADLINE_MS)
            except md.DriverError as error:
                log.warning("%s could not be attached again yet: %s", member.path, error)
                return

    async def _add_guards(self) -> None:
        table = self._array.table
        if table.unguarded_members and self._may_reattach and not table.has_closed_gate:
            try:
                await self._calls.run(self._array.shape.add_guards, REATTACH_DEADLINE_MS)
            except md.DriverError as error:
                log.warning("array %s: its gates have no guards yet: %s", table.name, error)

    @property
    def _may_reattach(self) -> bool:
        is_writable = self._array.admission.writes_allowed and not self._array.md.rejects_writes
        is_held = self._array.table.has_path_outage or self._suspension.paused
        return is_writable and not (is_held or self._redirects.gates)

    async def uncover_data(self) -> None:
        """Attach the members again whose bad block lists hide data, even during a sync. After an
        obstacle, the next probe asks again."""
        table, bad_blocks = self._array.table, self._array.bad_blocks
        if not (bad_blocks.hiding_members and self._may_reattach) or self._data_may_differ:
            return
        devices = sorted(x for x in bad_blocks.hiding_members if not self._must_stay_attached(x))
        # A closed gate's member may be faulty in a commit that is queued behind this call.
        is_failing = table.has_closed_gate or table.pending_failure()
        if not devices or is_failing or not await self._syncs.give_way():
            return
        bad_blocks.hiding_members = frozenset()
        for device in devices:
            try:
                await self._calls.run(partial(self._uncover, device), REATTACH_DEADLINE_MS)
            except md.DriverError as error:
                log.warning("array %s: cannot clear bad blocks yet: %s", self._array.md.name, error)

    def _uncover(self, device: DeviceId) -> None:
        # The probe may have taken the garbage of md's sync for data. That is poison by now.
        bad_blocks, member = self._array.bad_blocks, self._array.table.members.get(device)
        if member and (found := bad_blocks.hidden_data(member)):
            with bad_blocks.without_entries(member, found):
                self._reattach(member)

    async def why_not_change(self, *, reshape: bool) -> Refusal | None:
        for member in [*self._array.table.members.values()]:
            if self._array.table.is_last_in_sync_copy(member) and member.is_gone:
                return Refusal(Code.PREPARE_FAILED, md.LAST_COPY_GONE_MESSAGE.format(member.path))
        if self._array.md.is_linux_6_1 and not reshape:
            return None
        return await self._calls.lane("members of").run(self._array.table.why_members_cannot_change)
