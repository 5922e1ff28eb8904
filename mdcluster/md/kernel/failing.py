"""Failing a member of a kernel array, and unblocking the writes that wait for the failure.

No node may read a member that has missed an acknowledged write, and md acknowledges writes that
miss a faulty member. A member with an error gate is therefore set faulty only once no node uses it.
Until then the closed gate holds its I/O (`failure.py`). A member without a gate is set faulty when
its I/O has returned, or when all other nodes are about to do the same.
"""

import threading
import time
from contextlib import suppress
from dataclasses import dataclass

from mdcluster.core.model import ArrayState, DeviceId
from mdcluster.md.driver import DriverError, MemberLostError
from mdcluster.md.kernel import read_only
from mdcluster.md.kernel.admission import Admission
from mdcluster.md.kernel.attached import Attached, status_of
from mdcluster.md.kernel.bitmap import Bitmap
from mdcluster.md.kernel.blocked import BlockedWrites
from mdcluster.md.kernel.failure import Event, Phase
from mdcluster.md.kernel.freezer import Freezer
from mdcluster.md.kernel.gates import Gate, answers
from mdcluster.md.kernel.reads import READ_ERRORS_MAX, ReadPolicy
from mdcluster.md.kernel.record import Record
from mdcluster.md.kernel.state import TRY_S, ArrayDevice
from mdcluster.md.kernel.table import MemberTable

BAD_BLOCKS_MAX = 512
"""The capacity of md's bad block list (MAX_BADBLOCKS of include/linux/badblocks.h)."""
STUCK_S = 1.0
"""How long a closed error gate waits for other nodes that are still applying the failure."""


@dataclass(eq=False)
class Failures:
    md: ArrayDevice
    table: MemberTable
    record: Record
    admission: Admission
    blocked: BlockedWrites
    freezer: Freezer
    reads: ReadPolicy
    bitmap: Bitmap  # unused; kept so that the constructor stays compatible
    refused_writes: int = 0  # how often writes that failed on a last copy were unblocked

    def committed(self, state: ArrayState) -> None:
        """Close the error gates of members that `state` has dropped. This method never waits.

        Two kinds of member are left to `fail`: a member that md needs until its successor is in
        sync, and a member that is split off, which must still get the writes in flight.
        """
        in_use = {m.device for m in state.writable}
        replaced = {m.entry.role for m in self.table.members.values() if m.entry.replacement}
        for member in self.table.members.values():
            if member.gate is None:
                continue
            needed = member.good and (
                member.entry.role in replaced or self.table.is_last_good(member)
            )
            if member.device in in_use:
                member.gate.handle(Event.COMMITTED_IN_USE)
            elif member.phase is Phase.INHERITED or not (needed or state.is_split(member.device)):
                member.gate.handle(Event.COMMITTED_FAULTY)

    def fail(self, device: DeviceId, drain_s: float) -> None:
        """Stop using a member. Its error gate closes, and `unblock` later sets it faulty in md.

        A member without a gate is set faulty here, after its I/O, `hasten` or at most `drain_s`.
        """
        member = self.table.attached(device)
        if member.failed and "faulty" in member.dir.flags:
            return
        if self.md.read_only:
            read_only.fail_member(self.md, member)
            self.reads.apply()
            return
        if self.table.is_last_good(member):
            raise MemberLostError(
                f"array {self.md.name}: {member.path} is the last good member, it cannot be failed"
            )
        with self.admission.answering:
            self.admission.activated = False
        if member.gate:
            member.gate.handle(Event.COMMITTED_FAULTY)
        self.table.mark_failed(member)
        self.record.save()
        member.set_changing(False)
        # Stop the sync even if md has already failed the member. The sync thread may be waiting for
        # a failed write, and `hasten` can end that wait only while this commit is being applied.
        if self.freezer.syncing:
            self.freezer.freeze()
        if "faulty" in member.dir.flags:
            return
        if member.phase is Phase.ISOLATED and member.entry.role >= 0:
            self.md.dir.write(
                "max_read_errors", READ_ERRORS_MAX if self.table.has_single_copy else 0
            )
            return
        if member.entry.role >= 0:
            self._block_writes(member)
            end_s = time.monotonic() + drain_s
            while self._is_waited_for(member) and time.monotonic() < end_s:
                time.sleep(TRY_S)
        self.md.set_faulty(member.md_number)
        self.reads.guard_reads()

    def _block_writes(self, member: Attached) -> None:
        """Set `blocked` on the member. raid10 checks that flag only on its first roles, for any
        write (raid10.c, wait_blocked_dev), so one of those members is blocked as a stand-in."""
        member.dir.write("state", "blocked")
        copies = self.md.geometry.copies
        if self.md.state.level == 10 and member.entry.role >= copies:
            first = (
                m
                for m in self.table.members.values()
                if 0 <= m.entry.role < copies and not m.failed
            )
            if other := next(first, None):
                other.standing_in = True
                self.record.save()
                other.dir.write("state", "blocked")

    def _end_standing_in(self) -> None:
        for member in self.table.members.values():
            if member.standing_in:
                if "faulty" not in member.dir.flags and not member.dir.unacknowledged:
                    member.dir.write("state", "-blocked")
                member.standing_in = False
                self.record.save()

    def report(self, member: Attached) -> None:
        """Begin the failure of a member on which the driver's own I/O has failed. md has not seen
        the error, so this closes the error gate or blocks writes, and `Watch` reports that."""
        if member.gate and not answers(member.disk):
            member.gate.trip()
        elif not self.table.is_last_good(member):
            member.standing_in = False
            self._block_writes(member)

    @staticmethod
    def _is_waited_for(member: Attached) -> bool:
        """Return whether the member may have writes in flight. The kernel cannot count those for a
        device that is gone or has no path."""
        place = member.dir
        unknown = not member.gate and (place.is_gone or place.has_no_path)
        waits = unknown or place.writes_in_flight > 0
        return waits and "faulty" not in place.flags

    def hasten(self, failed: frozenset[DeviceId], *, free: bool) -> None:
        """Stop waiting for the failed members' I/O. `free` means that no other node uses them."""
        members = [m for m in self.table.members.values() if m.device in failed]
        gated = [m for m in members if m.gate and _may_release(m.gate, everywhere=free)]
        if self.blocked.md_waits:  # Setting `faulty` would block writes until md's lock is free.
            self.release_awaited_gates(failed, free=free)
            if free or gated:
                self.blocked.release(failed)
            return
        for member in members:
            if member in gated:
                self._release_early(member)
            elif member.failed and not member.held_at_gate and self._is_waited_for(member):
                self.md.set_faulty(member.md_number)

    def release_awaited_gates(self, failed: frozenset[DeviceId], *, free: bool) -> None:
        """Release these members' error gates if md waits for their I/O under its lock."""
        for member in list(self.table.members.values()) if self.blocked.md_waits else ():
            gate = member.gate
            if gate and member.device in failed and _may_release(gate, everywhere=free):
                gate.release()

    def _release_early(self, member: Attached) -> None:
        """Release an error gate before `unblock`, because an earlier step waits for its I/O."""
        with self.admission.releasing:
            if not self.table.is_last_good(member):
                self.table.mark_failed(member)
                self.record.save()
            self._release_gate(member)
            if "faulty" in member.dir.flags:
                member.dir.write("state", "-write_error")
                member.dir.write("state", "-blocked")

    def _release_gate(self, member: Attached) -> None:
        """Set the member faulty and release its error gate.

        `faulty` comes first, so that md does not retry the held writes sector by sector. If a
        mirror is failing too, the release comes first, so that md records the missed writes.
        """
        assert member.gate is not None
        if any(m.in_outage for m in self.table.members.values() if m is not member):
            member.gate.release()
            end_s = time.monotonic() + STUCK_S
            while member.dir.writes_in_flight and time.monotonic() < end_s:
                time.sleep(TRY_S)
        try:
            if "faulty" not in member.dir.flags and not self.table.is_last_good(member):
                self.md.set_faulty(member.md_number)
            if self.table.recovering and "faulty" in member.dir.flags:
                _forbid_rewrites(member)
        finally:
            member.gate.release()

    def unblock(self, device: DeviceId) -> None:
        """Clear md's `blocked` flag of a member. Writes that a last good member refused now fail.

        md's record of write errors is cleared first, for a faulty member too. Otherwise a raid10
        would wait in each later write to those blocks (raid10.c, wait_blocked_dev).
        """
        member = self.table.members.get(device)
        if member is None:
            return
        if member.gate and member.failed:
            self._release_gate(member)
            self.reads.guard_reads()
        status = status_of(member)
        holds = not status.faulty and (status.blocked or status.unacknowledged_errors)
        if holds and not self.table.is_last_good(member):
            raise DriverError(
                f"array {self.md.name}: {member.path} is not faulty; its writes stay blocked"
            )
        if status.faulty and not member.failed:  # md has failed the member by itself.
            self.table.mark_failed(member)
            self.reads.guard_reads()
            if member.gate:
                member.gate.release()
        if not status.faulty:
            self.refused_writes += status.unacknowledged_errors > 0
            if member.gate:
                member.gate.refused()
            self.blocked.release_last_copy()  # Before Linux 6.7, the next steps need md's lock.
            self._report_diverged(member)
            self._acknowledge(member)
        # With `write_error` set, md would leave the member out of later writes to its bad blocks.
        member.dir.write("state", "-write_error")
        member.dir.write("state", "-blocked")
        member.unblocks += 1
        self._end_standing_in()

    def _report_diverged(self, last: Attached) -> None:
        """Fail the recovering mirrors of `last`, which may have taken a write that it refused. A
        bitmap bit would not help, since it is lost when this node stops the array cleanly."""
        if "write_error" not in last.dir.flags:
            return
        roles = {x for group in self.md.geometry.groups if last.entry.role in group for x in group}
        for member in self.table.recovering:
            if member.entry.role in roles and "in_sync" not in member.dir.flags:
                self.report(member)

    def _acknowledge(self, member: Attached) -> None:
        """Acknowledge all bad blocks of the member, each after copying the missed writes to it. One
        read shows only a page of md's list, and new entries may appear meanwhile."""
        for _ in range(BAD_BLOCKS_MAX):
            extents = member.dir.unacknowledged
            self.blocked.complete(member, extents)
            for first, length in extents:
                member.dir.write("bad_blocks", f"{first} {length}")
            if not extents:
                return


def _forbid_rewrites(faulty: Attached) -> None:
    """Set `failfast`, so that md does not rewrite the reads that fail at the error gate.

    md would write them to a recovering mirror (handle_read_error), which could undo another host's
    write. The flag is set in a thread: it needs md's lock, whose holder may wait for this gate.
    """

    def set_failfast() -> None:
        with suppress(DriverError):  # The member has been removed meanwhile.
            faulty.set_flag("failfast", "failfast", on=True)

    thread = threading.Thread(target=set_failfast, name="failfast", daemon=True)
    thread.start()
    thread.join(STUCK_S)


def _may_release(gate: Gate, *, everywhere: bool) -> bool:
    """Return whether md may see the errors of a member whose failure is committed. All other nodes
    have closed their error gates, and `everywhere` means that they have also applied the commit."""
    if gate.phase is Phase.ISOLATED:
        return everywhere or gate.phase_age_s >= STUCK_S
    return gate.failure.in_outage and (everywhere or gate.failure.reported)
