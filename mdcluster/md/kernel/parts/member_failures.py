"""Failing a member of a kernel array, and unblocking the writes that wait for the failure.

No node may read a member that has missed an acknowledged write, and md acknowledges writes that
miss a faulty member. A member with an error gate is therefore set faulty only once no node uses it.
Until then the closed gate holds its I/O (`error_gates/state.py`). A member without a gate is set
faulty when its I/O has returned, or when all other nodes are about to do the same.
"""

import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId
from mdcluster.md.kernel.device.array_device import DISK_TIMEOUT_S, ArrayDevice, poll_delays_s
from mdcluster.md.kernel.device.attached_member import AttachedMember, status_of
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.device.takeover_state import TakeoverState
from mdcluster.md.kernel.error_gates.gates import ErrorGate, is_reachable
from mdcluster.md.kernel.error_gates.state import GateEvent, GatePhase
from mdcluster.md.kernel.parts import read_only
from mdcluster.md.kernel.parts.admission import WriteAdmission
from mdcluster.md.kernel.parts.bitmap import Bitmap
from mdcluster.md.kernel.parts.blocked_writes import BlockedWrites
from mdcluster.md.kernel.parts.freezer import Freezer
from mdcluster.md.kernel.parts.read_policy import READ_ERRORS_MAX, ReadPolicy
from mdcluster.md.results import DriverError, MemberLostError
from mdcluster.scheduling.scheduler import SCHEDULER, start_at_once
from mdcluster.scheduling.threads import start_call
from mdcluster.scheduling.workers import monotonic_ms

BAD_BLOCKS_MAX = 512
"""The capacity of md's bad block list (MAX_BADBLOCKS of include/linux/badblocks.h)."""
GATE_RELEASE_DELAY_S = 1.0
"""How long an error gate stays closed after a failure commit, so that other nodes close theirs."""
_LOCK_WAIT_S = 3.0
"""How long a failed member's error gate stays closed while md is being told of the failure."""


@dataclass(eq=False)
class MemberFailures:
    md: ArrayDevice
    table: MemberTable
    takeover: TakeoverState
    admission: WriteAdmission
    blocked_writes: BlockedWrites
    freezer: Freezer
    reads: ReadPolicy
    bitmap: Bitmap  # unused; kept so that the constructor stays compatible
    refused_writes: int = 0  # how often writes failed for good because the only copy rejected them

    def close_dropped_members_gates(self, state: ArrayState) -> None:
        """Close the error gates of members that `state` has dropped, without waiting. Two kinds of
        member are left to `fail`: one that md needs until its replacement is in sync, and one that
        `--split` removes, which must still get the writes in flight."""
        in_use = {m.device for m in state.writable}
        promoted = {m.device for m in state.in_sync}
        successors = (m for m in self.table.members.values() if m.device in promoted)
        replaced = {m.entry.role for m in successors if m.entry.replacement}
        for member in self.table.members.values():
            if member.gate is None:
                continue
            needed = member.committed_in_sync and (
                member.entry.role in replaced or self.table.is_last_in_sync_copy(member)
            )
            if member.device in in_use:
                member.gate.handle(GateEvent.COMMITTED_IN_USE)
            elif member.gate_phase is GatePhase.INHERITED or not (
                needed or state.is_snapshot_member(member.device)
            ):
                member.gate.handle(GateEvent.COMMITTED_FAULTY)
            elif member.gate_phase is not GatePhase.ISOLATED:
                member.gate.closes_late = True

    def fail(self, device: DeviceId, drain_s: float) -> None:
        """Stop using a member. Its error gate closes, and `unblock` later sets it faulty in md. A
        member without an error gate is set faulty here, once its writes have drained, `drain_s` has
        passed, or `stop_waiting_for_io` has ended the wait."""
        member = self.table.require_member(device)
        if member.failed and "faulty" in member.dir.flags:
            return
        if self.md.read_only:
            read_only.fail_member(self.md, member)
            self.reads.apply()
            return
        if self.table.is_last_in_sync_copy(member):
            raise MemberLostError(
                f"array {self.md.name}: {member.path} is the last good member, it cannot be failed"
            )
        self.admission.forbid_writes_for(member)
        if member.gate:
            member.gate.handle(GateEvent.COMMITTED_FAULTY)
        self.table.mark_failed(member)
        self.takeover.save()
        member.set_in_transition(False)
        # Stop the sync even if md has already failed the member. The sync thread may be waiting for
        # a failed write, and `stop_waiting_for_io` can end that wait only while this method runs.
        if self.freezer.syncing:
            self.freezer.freeze()
        if "faulty" in member.dir.flags:
            return
        if member.gate_phase is GatePhase.ISOLATED and member.entry.role >= 0:
            self.md.dir.write(
                "max_read_errors", READ_ERRORS_MAX if self.reads.md_repairs_reads else 0
            )
            return
        if member.entry.role >= 0:
            self._block_writes(member)
            end_s = time.monotonic() + drain_s
            delays_s = poll_delays_s()
            while self._may_have_writes_in_flight(member) and time.monotonic() < end_s:
                time.sleep(next(delays_s))
        self.md.set_faulty(member.md_major_minor)
        self.reads.set_read_error_policy()

    def _block_writes(self, member: AttachedMember) -> None:
        """Set `blocked` on the member. For any write, raid10 checks that flag only on its lowest
        roles (raid10.c, wait_blocked_dev), so a member in one of those roles is blocked too."""
        member.dir.write("state", "blocked")
        copies = self.md.geometry.copies
        if self.md.state.level == 10 and member.entry.role >= copies:
            first = (m for m in self.table.members_with_role if m.entry.role < copies)
            if other := next(first, None):
                other.blocked_for_other = True
                self.takeover.save()
                other.dir.write("state", "blocked")

    def _clear_proxy_blocked_flags(self) -> None:
        for member in self.table.members.values():
            if member.blocked_for_other:
                if "faulty" not in member.dir.flags and not member.dir.unacknowledged_bad_blocks:
                    member.dir.write("state", "-blocked")
                member.blocked_for_other = False
                self.takeover.save()

    def report_io_error(self, member: AttachedMember) -> None:
        """Report that user-space I/O to a member has failed. md has not seen the error, so close
        the error gate or set `blocked`. `ArrayWatcher` then tells the cluster."""
        if member.gate and not is_reachable(member.disk):
            member.gate.begin_outage()
        elif not self.table.is_last_in_sync_copy(member):
            member.blocked_for_other = False
            self._block_writes(member)

    @staticmethod
    def _may_have_writes_in_flight(member: AttachedMember) -> bool:
        """The kernel cannot count in-flight writes for a device that is gone or has no path."""
        member_dir = member.dir
        unknown = not member.gate and (member_dir.is_gone or member_dir.has_no_path)
        waits = unknown or member_dir.writes_in_flight > 0
        return waits and "faulty" not in member_dir.flags

    def stop_waiting_for_io(self, failed: frozenset[DeviceId], *, applied_everywhere: bool) -> None:
        """End waits for failed members' I/O. `applied_everywhere` means that no node uses them."""
        members = self._unneeded(failed)
        may_release = partial(_may_fail_gated_io, applied_everywhere=applied_everywhere)
        gated = [m for m in members if m.gate and may_release(m.gate)]
        # Under md's lock, a new `faulty` flag would block writes.
        if self.blocked_writes.md_awaits_failed_writes:
            self.fail_io_that_md_awaits(failed, applied_everywhere=applied_everywhere)
            if applied_everywhere or gated:
                self.blocked_writes.unblock(failed)
            return
        # If a gate was released while md waited, md has failed its member and blocks writes anew.
        gated += [m for m in members if m.gate_phase is GatePhase.RELEASED and _is_unsettled(m)]
        with _releasing_gates_if_stalled(gated):
            for member in gated:
                self._fail_gated_io_early(member)
        for member in members:
            if (
                member.failed
                and member not in gated
                and not member.gate_holds_io
                and self._may_have_writes_in_flight(member)
            ):
                self.md.set_faulty(member.md_major_minor)

    def fail_io_that_md_awaits(
        self, failed: frozenset[DeviceId], *, applied_everywhere: bool
    ) -> None:
        """Fail the I/O held at these members' error gates, as md may await it under its lock."""
        for gate in (member.gate for member in self._unneeded(failed)):
            if gate and _may_fail_gated_io(gate, applied_everywhere=applied_everywhere):
                gate.fail_io_for_good()

    def _unneeded(self, failed: frozenset[DeviceId]) -> list[AttachedMember]:
        """Leave out a recovery's source until its target is in sync in md too, which takes a drain
        of the writes. Until then it is a last copy, whose errors would reach the applications.
        The wait has a limit, since it holds up every host although the target has all data."""
        members = (m for m in self.table.members.values() if m.device in failed)
        return [m for m in members if not (self.table.awaits_successor(m) and _may_return(m))]

    def _fail_gated_io_early(self, member: AttachedMember) -> None:
        """Fail the I/O held at an error gate now, since a call ahead of `unblock` waits for it."""
        with self.admission.brief_block_lock:
            if not self.table.is_last_in_sync_copy(member):
                self.table.mark_failed(member)
                self.takeover.save()
            self._set_faulty_and_fail_io(member)
            if "faulty" in member.dir.flags:
                member.dir.write("state", "-write_error")
                member.dir.write("state", "-blocked")

    def _set_faulty_and_fail_io(self, member: AttachedMember) -> None:
        """Setting `faulty` first keeps md from retrying the waiting writes sector by sector. If a
        mirror is failing too, the order is reversed, so that md records the missed writes."""
        assert member.gate is not None
        if any(m.has_path_outage for m in self.table.members.values() if m is not member):
            member.gate.fail_io_for_good()
            end_s = time.monotonic() + GATE_RELEASE_DELAY_S
            delays_s = poll_delays_s()
            while member.dir.writes_in_flight and time.monotonic() < end_s:
                time.sleep(next(delays_s))
        try:
            if "faulty" not in member.dir.flags and not self.table.is_last_in_sync_copy(member):
                self.md.set_faulty(member.md_major_minor)
            if self.table.recovering_members and "faulty" in member.dir.flags:
                _disable_read_repair(member)
        finally:
            member.gate.fail_io_for_good()

    def unblock(self, device: DeviceId) -> None:
        """Clear md's `blocked` flag of a member. Writes that the only copy rejected now fail. md's
        record of write errors is cleared first, even for a faulty member, or a raid10 would wait in
        each later write to those blocks (raid10.c, wait_blocked_dev)."""
        self.table.left_detached -= {device}
        member = self.table.members.get(device)
        if member is None:
            return
        if member.gate and member.failed:
            with _releasing_gates_if_stalled([member]):
                self._set_faulty_and_fail_io(member)
            self.reads.set_read_error_policy()
        status = status_of(member)
        blocks_writes = not status.faulty and (status.blocked or status.unacknowledged_errors)
        if blocks_writes and not self.table.is_last_in_sync_copy(member):
            raise DriverError(
                f"array {self.md.name}: {member.path} is not faulty; its writes stay blocked"
            )
        if status.faulty and not member.failed:  # md has failed the member by itself.
            self.table.mark_failed(member)
            self.reads.set_read_error_policy()
            if member.gate:
                member.gate.fail_io_for_good()
        if not status.faulty:
            if status.unacknowledged_errors > 0:
                self.refused_writes += 1
            if member.gate:
                member.gate.on_failure_proposal_refused()
            # Before Linux 6.7, the sysfs writes below need md's lock, so end md's wait first.
            self.blocked_writes.unblock_last_copy()
            self._fail_diverged_mirrors(member)
            self._acknowledge_bad_blocks(member)
            if member.dir.errors and self.table.is_last_in_sync_copy(member):
                member.dir.write("errors", 0)  # Otherwise its failure is proposed without end.
        # With `write_error` set, md would leave the member out of later writes to its bad blocks.
        member.dir.write("state", "-write_error")
        member.dir.write("state", "-blocked")
        member.unblock_count += 1
        self._clear_proxy_blocked_flags()

    def _fail_diverged_mirrors(self, last: AttachedMember) -> None:
        """Fail the recovering mirrors of `last`, which may have a write that `last` rejected. A
        bitmap bit would not help, since it is lost when this node stops the array cleanly."""
        if "write_error" not in last.dir.flags:
            return
        roles = {
            x for group in self.md.geometry.mirror_sets if last.entry.role in group for x in group
        }
        for member in self.table.recovering_members:
            if member.entry.role in roles and "in_sync" not in member.dir.flags:
                self.report_io_error(member)

    def _acknowledge_bad_blocks(self, member: AttachedMember) -> None:
        """Rewrite each bad block of the member from a mirror, and acknowledge it. This loops, since
        one sysfs read shows only a page of md's list, and new entries may appear meanwhile."""
        for _ in range(BAD_BLOCKS_MAX):
            extents = member.dir.unacknowledged_bad_blocks
            self.blocked_writes.copy_missed_writes(member, extents)
            for first, length in extents:
                member.dir.write("bad_blocks", f"{first} {length}")
            if not extents:
                return


@contextmanager
def _releasing_gates_if_stalled(failed: Iterable[AttachedMember]) -> Iterator[None]:
    """Fail the I/O of these unused members if the body takes long. It may need md's lock, which
    a program such as `mdadm --stop` holds while its bitmap write waits at their error gates."""
    gates = [member.gate for member in failed if member.gate]
    ended = threading.Event()

    def release() -> None:
        for gate in gates:
            with suppress(DriverError):  # The error gate is being removed.
                gate.fail_io_for_good()

    def release_if_stalled() -> None:
        if not ended.is_set():
            start_at_once(release)

    if gates:
        SCHEDULER.call_at(time.monotonic() + _LOCK_WAIT_S, release_if_stalled)
    try:
        yield
    finally:
        ended.set()


def _disable_read_repair(faulty: AttachedMember) -> None:
    """Set `failfast` on the faulty member. Without it, md would answer a read error by writing to a
    recovering mirror (handle_read_error), which could undo another host's write. Use a thread,
    because setting the flag needs md's lock, whose holder may be waiting at this error gate."""

    def set_failfast() -> None:
        with suppress(DriverError):  # The member has been removed meanwhile.
            faulty.set_flag("failfast", "failfast", on=True)

    start_call(set_failfast, name="failfast").wait(GATE_RELEASE_DELAY_S)


def _is_unsettled(member: AttachedMember) -> bool:
    return not member.failed or status_of(member).blocked


def _may_return(member: AttachedMember) -> bool:
    if member.gate is None or not member.has_path_outage:
        return True
    return monotonic_ms() - member.gate.state.outage_start_ms < DISK_TIMEOUT_S * 1000


def _may_fail_gated_io(gate: ErrorGate, *, applied_everywhere: bool) -> bool:
    """Return whether md may see the errors of a member that the cluster has failed. Other nodes
    have closed their error gates, and with `applied_everywhere` have also applied the commit."""
    if gate.phase is GatePhase.ISOLATED:
        is_due = gate.phase_age_s >= GATE_RELEASE_DELAY_S and not gate.closes_late
        return applied_everywhere or is_due
    return gate.state.in_outage and (applied_everywhere or gate.state.failure_reported)
