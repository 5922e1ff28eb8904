"""A model of one host's md and members, which carries out slow effects and returns their events.

It tracks running arrays, suspended ranges, blocked writes, bitmap bits and sync positions.
A handler's `problem` argument is the error that the script injects, or "" for success.
"""

from collections.abc import Callable
from typing import Any

from mdcluster.core import effects as fx
from mdcluster.core import events as ev
from mdcluster.core.liveness.write_grace import is_steady
from mdcluster.core.local.suspensions import ALL_SECTORS
from mdcluster.core.model import ranges
from mdcluster.core.model.array import SCRUB_KINDS, ArrayState, MemberState, Mismatch, SyncKind
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, DeviceId
from mdcluster.core.rules.copies import survivors, verdicts, views
from mdcluster.core.rules.copies.records import Copies, DiskFinding, Evidence
from mdcluster.core.rules.geometry import survives_without, sync_end_sectors
from mdcluster.core.rules.old_copies import min_current_version
from mdcluster.core.writer.commit.rounds import prepare_failed
from tests.scenarios import formatting
from tests.scenarios.formatting import SECTORS_PER_MIB
from tests.scenarios.script import ScenarioError
from tests.scenarios.world import Disk, HostBase, World


class Md(HostBase):
    """The model of md. `EFFECT_HANDLERS` maps each slow effect to the method that completes it."""

    world: World

    def reset_md(self) -> None:
        self.runs_md = False
        self.md = {}
        self.suspended_ranges = {}
        self.all_suspended = False
        self.spared: tuple[ArrayId, ...] = ()  # These arrays write despite `all_suspended`.
        self.steady: list[ArrayId] = []
        self.blocked: dict[ArrayId, set[DeviceId]] = {}
        self.dropped: dict[ArrayId, set[DeviceId]] = {}  # members unusable until the array stops
        self.room_sectors = 0  # the member size that this host sees after disks were enlarged
        self.unclean_arrays: set[ArrayId] = set()  # arrays whose next stop is unclean
        self.write_pending: set[ArrayId] = (
            set()
        )  # arrays in md's write-pending state after a failure
        self.unreported_failures: set[ArrayId] = (
            set()
        )  # arrays with a failed write that md has not reported
        self.syncing: dict[ArrayId, tuple[SyncKind, int]] = {}
        self.busy_arrays: set[ArrayId] = set()
        self.write_count: int | None = None
        self.prepared_readonly: dict[
            int, ArrayId
        ] = {}  # by round ID: the array that it has made read-only

    def inherit(self) -> tuple[ArrayId, ...]:
        """Suspend the arrays that are not steady, and stop all syncs. Return the running arrays."""
        self.steady = [array for array in self.md if self._is_steady(array)]
        for array in self.md.keys() - self.steady:
            self.suspended_ranges[array] = (0, ALL_SECTORS)
        self.syncing.clear()
        return tuple(self.md)

    def _is_steady(self, array):
        lo, hi = self.suspended_ranges.get(array, (0, 0))
        in_use = {m.device: m.state is MemberState.IN_SYNC for m in self.md[array].writable}
        is_busy = array in self.syncing or array in self.prepared_readonly.values()
        is_writing = self.clean(array) and array not in self.write_pending and lo >= hi
        is_known = array in self.entries and is_steady(self.entries[array].state, in_use)
        return is_known and is_writing and not (is_busy or self.holds_all_of(array))

    def still_blocked(self) -> list[tuple[ArrayId, DeviceId]]:
        """Return the failed members that still block writes. md reports them to a new daemon."""
        return [(array, device) for array in self.md for device in self.blocked.get(array, ())]

    # --- effects on the members ------------------------------------------------------------

    def disk(self, device: DeviceId) -> Disk:
        disk = self.world.disks[device]
        return disk.clones.get(self.name, disk)

    def _is_disowned(self, device):
        """Return whether this host has a clone, and a host that uses the member would say so."""
        disk = self.disk(device)
        users = {x.node for x in disk.entry.state.running} if disk.entry else set()
        others = (self.world.hosts[name].disk(device) for name in users)
        return self.name not in users and any(one is not disk for one in others)

    def _old_copy(self, effect):
        state, commit = effect.entry.state, effect.entry.version
        wanted = self.incarnation in state.running or (self.core.config.spectator and state.running)
        starts = wanted and state.uuid not in self.md and effect.on_members != ZERO_VERSION
        for member in state.writable if starts else ():
            disk = self.disk(member.device)
            least = views.version_to_find(state, member, commit, effect.on_members)
            if disk.works_for(self.name) and disk.version < least:
                return f"{member.device} is an old copy"
        return None

    def _target_refusal(self, array, devices):
        state = self.core.stable_state.array(array)
        if state is None or (state.running and array not in self.md):
            return None
        read = [m.device for m in state.in_sync if self.disk(m.device).works_for(self.name)]
        copies = Copies(state, dict.fromkeys(read, Evidence(DiskFinding.INTACT, 0)))
        old = (x.device for x in copies if x.device in devices and x.member not in state.writable)
        return next((survivors.target_refusal(copies, device, 0) for device in old), None)

    def _write_superblocks(self, effect: fx.WriteSuperblocks, problem: str) -> ev.Event:
        entry = effect.entry
        assert isinstance(entry.state, ArrayState)
        array, written, failed = entry.state.uuid, [], []
        if problem:
            return ev.SuperblocksWritten(array, entry.version, (), (), problem)
        for member in entry.state.writable if self.gate_open else ():
            disk = self.disk(member.device)
            least = min_current_version(entry.state, member, effect.on_members)
            if not disk.works_for(self.name):
                failed.append((member.device, verdicts.Unreachable("I/O error")))
            elif effect.late_writes and disk.nonce and disk.version == ZERO_VERSION:
                failed.append((member.device, verdicts.StillClaimed("it was claimed")))
            elif disk.write_protected:
                failed.append((member.device, verdicts.Unusable("it is write-protected")))
            elif member.state is MemberState.IN_SYNC and disk.version < least:
                failed.append((member.device, verdicts.Unusable("an old copy")))
            elif self._is_disowned(member.device):
                failed.append((member.device, verdicts.OnlyClone("a clone")))
            elif disk.plain and not disk.nonce and not entry.state.released:
                failed.append(
                    (member.device, verdicts.Unusable("its superblock is plain: it is not ours"))
                )
            else:
                if not (disk.plain and entry.state.released):
                    version = entry.state.released_at if entry.state.released else entry.version
                    disk.version, disk.plain, disk.nonce = version, entry.state.released, b""
                    disk.entry = entry
                written.append(member.device)
        return ev.SuperblocksWritten(array, entry.version, tuple(written), tuple(failed))

    def _write_nonces(self, effect: fx.WriteNonces, problem: str) -> ev.Event:
        targets = [] if effect.adopt else [member.device for member in effect.members]
        if refusal := self._target_refusal(effect.array, targets):
            return ev.NoncesWritten(effect.op, refusal, ())
        nonces = []
        for member in effect.members:
            disk = self.disk(member.device)
            if not disk.works_for(self.name):
                problem = f"{member.path}: I/O error"
            disk.nonce = f"{effect.op}/{member.device}".encode()
            nonces.append((member.device, disk.nonce))
        problem = problem or ("" if self.gate_open else "the gate is shut")
        if problem:
            return ev.NoncesWritten(effect.op, prepare_failed(problem), ())
        return ev.NoncesWritten(effect.op, None, tuple(nonces))

    def _erase(self, effect: fx.EraseSuperblock, problem: str) -> ev.Event:
        disk = self.disk(effect.device)
        if not (problem or self.gate_open):
            problem = "the gate is shut"
        if not problem:
            disk.version, disk.nonce = ZERO_VERSION, b""
        return ev.Erased(effect.op, problem)

    def drop_nonces(self, op: int) -> None:
        for disk in self.world.disks.values():
            if disk.nonce.startswith(f"{op}/".encode()):
                disk.nonce = b""

    def _prepare(self, effect: fx.PrepareDevices, problem: str) -> ev.Event:
        found, missing = [], []
        needs_unused = effect.stopping or effect.readonly or effect.check_unused
        if needs_unused and effect.array in self.busy_arrays:
            problem = "the array is open by 1 client(s)"
        elif effect.stopping and effect.array in self.unclean_arrays:
            problem = "the stop was unclean"
            self.event(ev.StoppedUncleanly(effect.array))
        elif effect.readonly:
            self.prepared_readonly[effect.op] = effect.array
        elif effect.size_sectors > self.room_sectors:
            problem = "the members have their old size on this host"
        for claim in effect.claims:
            disk = self.disk(claim.device)
            if not disk.works_for(self.name):
                missing.append((claim.device, "I/O error"))
            elif claim.nonce and (self.name in disk.wrong_path_on or disk.nonce != claim.nonce):
                missing.append((claim.device, "another nonce stands there"))
            else:
                found.append((claim.device, disk.version))
        return ev.Prepared(effect.op, problem, tuple(found), tuple(missing))

    def _probe(self, effect: fx.ProbeMember, problem: str) -> ev.Event:
        works = self.disk(effect.device).works_for(self.name) and not self._is_disowned(
            effect.device
        )
        return ev.Probed(effect.op, problem or ("" if works else "I/O error"))

    # --- effects on md ---------------------------------------------------------------------

    def clean(self, array: ArrayId) -> bool:
        return not self.blocked.get(array) and array not in self.unreported_failures

    def _apply(self, effect: fx.Apply, problem: str) -> ev.Event:
        state = effect.entry.state
        assert isinstance(state, ArrayState)
        if old := self._old_copy(effect):
            return ev.Applied(effect.entry.key, effect.entry.version, old, found_old_copy=True)
        if not survives_without(state, *self.dropped.get(state.uuid, ())):
            return ev.Applied(effect.entry.key, effect.entry.version, "the last good member", True)
        if not problem and self.incarnation in state.running:
            self.md[state.uuid] = state
            if state.readonly or not any(
                op >> 32 >= effect.entry.version.term for op in self.prepared_readonly
            ):
                self.prepared_readonly = {
                    op: a for op, a in self.prepared_readonly.items() if a != state.uuid
                }
        elif not problem:
            self.md.pop(state.uuid, None)
            self.suspended_ranges.pop(state.uuid, None)
        used = state.writable if state.uuid in self.md else ()
        block_bytes = max((self.disk(m.device).block_bytes for m in used), default=0)
        return ev.Applied(effect.entry.key, effect.entry.version, problem, block_bytes=block_bytes)

    def _leave(self, effect: fx.LeaveArray, problem: str) -> ev.Event:
        if effect.array in self.busy_arrays and not effect.force:
            return ev.ArrayInUse(effect.array, "it is open by 1 client(s)")
        self.md.pop(effect.array, None)
        clean = self.clean(effect.array) and effect.array not in self.unclean_arrays
        self.unclean_arrays.discard(effect.array)
        self.dropped.pop(effect.array, None)
        self.blocked.pop(effect.array, None)  # Stopping the array fails its blocked writes.
        self.write_pending.discard(effect.array)
        self.unreported_failures.discard(effect.array)
        return ev.ArrayLeft(effect.array, clean)

    def _unblock(self, effect: fx.UnblockMembers, problem: str) -> None:
        self.blocked.get(effect.array, set()).difference_update(effect.devices)

    def _sample(self, effect: fx.SampleMemberStates, problem: str) -> ev.Event:
        clean = self.clean(effect.array)
        return ev.MemberStatesSampled(effect.array, clean, "" if clean else "writes are held")

    def _resume_writes(self, effect: fx.ResumeWrites, problem: str) -> None:
        if not self.clean(effect.array):
            raise ScenarioError(f"{self.name}: `active` while a failed write is held")
        self.write_pending.discard(effect.array)

    def _fail_early(self, effect: fx.FailEarly, problem: str) -> None:
        """Do nothing, because an `Apply` in this model hangs only if the script parks it."""

    def _suspend_range(self, effect: fx.SetSuspendedRange, problem: str) -> ev.Event:
        lo, hi = effect.lo_sectors, effect.hi_sectors
        if not problem:
            self.suspended_ranges[effect.array] = (lo, hi)
        clean = self.clean(effect.array) and effect.array not in self.write_pending
        return ev.RangeSuspended(
            effect.array, lo, hi, clean, problem, problem == "hung", self.write_count
        )

    def _pin(self, effect: fx.PinReads, problem: str) -> None:
        return

    # --- bitmaps and syncs -----------------------------------------------------------------

    def own_bits(self, array: ArrayId) -> set[int]:
        slot = self.md[array].slot_of(self.incarnation)
        if slot is None:
            raise ScenarioError(f"{self.name} runs {array} without a slot")
        return self.world.bits.setdefault((array, slot.index), set())

    def _next_dirty(self, array: ArrayId, from_sectors: int) -> int:
        chunks = [
            c * SECTORS_PER_MIB for c in self.own_bits(array) if c * SECTORS_PER_MIB >= from_sectors
        ]
        return min(chunks, default=sync_end_sectors(self.md[array]))

    def _set_bits(self, effect: fx.SetBits, problem: str) -> ev.Event:
        if not problem:
            self.own_bits(effect.array).update(
                range(
                    effect.lo_sectors // SECTORS_PER_MIB, -(-effect.hi_sectors // SECTORS_PER_MIB)
                )
            )
        return ev.BitsSet(effect.array, effect.serial, self._next_dirty(effect.array, 0), problem)

    def _merge_bits(self, effect: fx.MergeBits, problem: str) -> ev.Event:
        for index in effect.slots if not problem else ():
            self.own_bits(effect.array).update(self.world.bits.get((effect.array, index), ()))
        return ev.BitsSet(effect.array, effect.serial, self._next_dirty(effect.array, 0), problem)

    def _read_slot(self, effect: fx.ReadSlot, problem: str) -> ev.Event:
        bits = self.world.bits.get((effect.array, effect.slot.index))
        return ev.SlotRead(effect, not (problem or bits))

    def _zero_slot(self, effect: fx.ZeroSlot, problem: str) -> ev.Event:
        if not problem:
            self.world.bits.pop((effect.array, effect.index), None)
        return ev.SlotZeroed(effect.array, effect.incarnation, problem)

    def _start_sync(self, effect: fx.StartSync, problem: str) -> None:
        state = self.md.get(effect.array)
        by_position = effect.kind in (SyncKind.RECOVER, *SCRUB_KINDS)
        by_position = by_position or (state and not state.writes_bitmap)
        position = effect.position_sectors if by_position else 0
        self.syncing[effect.array] = (effect.kind, position)

    def _limit_sync(self, effect: fx.LimitSync, problem: str) -> ev.Event:
        array, hi = effect.array, effect.hi_sectors
        kind, lo = self.syncing.get(array, (SyncKind.RESYNC, hi))
        problem = problem or ("" if self.gate_open else "the gate is shut")
        short = problem == "short"
        if problem and not short:
            return ev.SyncReached(array, effect.serial, lo, 0, 0, lo, problem)
        # With a bitmap, md starts a resync at sector 0 and skips the clean chunks.
        dirty = {c for c in self.own_bits(array) if lo <= c * SECTORS_PER_MIB < hi}
        by_bits = kind not in SCRUB_KINDS and (kind is not SyncKind.RECOVER or dirty)
        by_bits = by_bits and self.md[array].writes_bitmap
        planned = len(dirty) * SECTORS_PER_MIB if by_bits else hi - lo
        differing = self.world.differing.setdefault(array, set())
        found = (
            {c for c in differing if lo <= c * SECTORS_PER_MIB < hi}
            if kind in SCRUB_KINDS
            else set()
        )
        # A raid10 recovery counts the sectors of one member. Scenarios use two copies.
        state = self.md[array]
        scale = state.raid_disks // 2 if state.level == 10 and kind is SyncKind.RECOVER else 1
        if not by_bits:
            self.world.check_copy(self, array, lo * scale, hi * scale)
        elif dirty:
            self.world.check_copy(
                self, array, min(dirty) * SECTORS_PER_MIB, (max(dirty) + 1) * SECTORS_PER_MIB
            )
        if effect.lead_sectors:
            self.world.check_copy(self, array, hi * scale, effect.lead_sectors * scale)
        lost = ranges.intersection(self.world.unreadable.get(array, ()), ((lo, hi),))
        poisons = kind is SyncKind.RECOVER
        if poisons and ranges.difference(lost, self.md[array].unreadable):
            return ev.SyncReached(array, effect.serial, lo, planned, 0, lo, "", unreadable=lost)
        if not short:
            self.own_bits(array).difference_update(dirty)
            self.syncing[array] = (kind, hi)
        if kind is SyncKind.REPAIR:
            differing -= found
        first = lo if not by_bits else min(dirty, default=hi // SECTORS_PER_MIB) * SECTORS_PER_MIB
        verb = "compared" if kind in SCRUB_KINDS else "copied"
        span = formatting.span(first, hi)
        self.world.note(
            f"{self.incarnation.node}: {verb} {planned // SECTORS_PER_MIB} MiB of {span}"
        )
        copied = planned - SECTORS_PER_MIB if short else planned
        after = self._next_dirty(array, hi)
        mismatched = len(found) * SECTORS_PER_MIB
        spans = ((c * SECTORS_PER_MIB, (c + 1) * SECTORS_PER_MIB) for c in sorted(found))
        listed = tuple(Mismatch(*span) for span in spans if kind is SyncKind.CHECK)
        if damaged := state.member(self.world.outvoted.get(array)):
            groups = tuple(m.number for m in state.in_sync if m != damaged), (damaged.number,)
            listed = tuple(Mismatch(x.lo_sectors, x.lo_sectors + 1, groups) for x in listed)
        results = mismatched, self.write_count, lost, listed
        return ev.SyncReached(array, effect.serial, hi, planned, copied, after, "", *results)

    def _stop_sync(self, effect: fx.StopSync, problem: str) -> ev.Event:
        self.syncing.pop(effect.array, None)
        return ev.SyncStopped(effect.array, effect.serial)


EFFECT_HANDLERS: dict[type, Callable[[Any, Any, str], ev.Event | None]] = {
    fx.WriteSuperblocks: Md._write_superblocks,
    fx.WriteNonces: Md._write_nonces,
    fx.EraseSuperblock: Md._erase,
    fx.PrepareDevices: Md._prepare,
    fx.ProbeMember: Md._probe,
    fx.Apply: Md._apply,
    fx.LeaveArray: Md._leave,
    fx.UnblockMembers: Md._unblock,
    fx.SampleMemberStates: Md._sample,
    fx.ResumeWrites: Md._resume_writes,
    fx.SetSuspendedRange: Md._suspend_range,
    fx.FailEarly: Md._fail_early,
    fx.PinReads: Md._pin,
    fx.SetBits: Md._set_bits,
    fx.MergeBits: Md._merge_bits,
    fx.ReadSlot: Md._read_slot,
    fx.ZeroSlot: Md._zero_slot,
    fx.StartSync: Md._start_sync,
    fx.LimitSync: Md._limit_sync,
    fx.StopSync: Md._stop_sync,
}
