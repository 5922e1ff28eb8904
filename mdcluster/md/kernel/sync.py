"""One sync of an array in the kernel's md, stretch by stretch up to `sync_max`. Blocking.

md copies by itself; what is decided here is how far. Rules of this file:

* the gate is asked right before `sync_max` is raised: what md may copy then, it copies, even if
  this process dies or its lease ends meanwhile (others count on that: they hold the window);
* md passes through all before the position that it is given, copying what its bitmap marks:
  nothing may be marked there;
* a stretch is done when md has come to its end, what it copied is flushed, no failure came up and
  at least what was planned has moved on the members;
* md may run ahead of a stretch, by a lead that the cluster holds too, but never to where it could
  finish: nobody watches it between two stretches;
* when it has finished it is frozen at once, for then md would begin what is due next by itself;
* md leaps over what is clean, whatever `sync_max` is: by chunks of the bitmap, or thousands of
  them at once. So it may finish in any stretch behind which nothing is marked;
* md ends the resync of a raid10 at the first stretch that has one copy left, as if it were complete
  (drivers/md/raid10.c, raid10_sync_request: chunks_skipped): where a role is vacant we copy it;
* where a role is vacant md gives it to any spare that is attached, and recovers that one instead
  (md.c, remove_and_add_spares; since Linux 6.11 behind a resync): then we copy, too;
* md cannot recover a raid10 by the bitmap in stretches: it steps through what is clean by 64 KiB
  without giving up its processor, in Linux 6.1 for ever if `sync_max` lies there (raid10.c,
  raid10_sync_request: giveup). We copy that as well;
* while a member has to recover md does nothing else. What dead nodes were writing is copied before
  it goes on, to that member as well: by us, and md reads nothing of that member meanwhile;
* md cannot copy around bad blocks, and only a raid1 since Linux 6.8 replaces or repairs a member
  with a bad sector without failing it: in these cases we copy;
* md overwrites a recovering member even where it cannot read the source (raid1.c,
  sync_request_write). A returning member may have the only copy there, so we read each window
  first, and copy by ourselves if that fails;
* md never comes to the end of a replacement: it would put the old member out of use there and then,
  while the others read it still. The last piece is copied here; `take_in` follows the commit.
"""

import os
import select
import threading
import time
from collections.abc import Iterable
from functools import partial
from typing import Final

from mdcluster.core.model import LOOKING, DeviceId, SyncKind
from mdcluster.core.ranges import Ranges, difference, union
from mdcluster.md.driver import DriverError, GateCheck, SyncStep
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.attached import Attached
from mdcluster.md.kernel.copy import RefusedError, copy_range, is_readable
from mdcluster.md.kernel.flush_all import flush_all

LOOK_MS: Final = 20
"""The first look when md tells nothing (sync_completed is notified at most stops). Later ones
back off to CHECK_S: each takes the processor from the copy."""
CHECK_S: Final = 0.2
"""How often to look for failed members while md copies."""
LAST_PIECE_SECTORS: Final = 128
"""Of a replacement, or a chunk if that is more: md's positions are whole chunks."""
_ACTIONS: Final = {
    SyncKind.RESYNC: "resync",
    SyncKind.BITMAP: "resync",
    SyncKind.RECOVER: "recover",
    SyncKind.CHECK: "check",
    SyncKind.REPAIR: "repair",
}
_BY_BITMAP: Final = (SyncKind.RESYNC, SyncKind.BITMAP)


class KernelSync:
    """One started sync; positions are sync positions (see :mod:`mdcluster.md.raid`)."""

    def __init__(
        self, array: KernelArray, kind: SyncKind, position_sectors: int, gate_check: GateCheck
    ) -> None:
        self.kind = kind
        self.position_sectors = position_sectors
        self.after_crash = False
        self._array = array
        self._gate_check = gate_check
        self._end = array.md.geometry.size_sectors
        # Where md is, in array sectors: at the start all below is certain to be complete.
        self._at_sectors = array.md.geometry.array_range(position_sectors, self._end)[0]
        self._read_sectors = self._at_sectors  # how far the source was read ahead of md
        self._mismatched_sectors = 0
        self._moved_before: int | None = None  # the members' counters, when md entered the lead
        self._stopping = False
        self._finished = False
        self._here: frozenset[DeviceId] = frozenset()  # who has a role, if we copy and not md
        self._copying = threading.Lock()  # while we do

    @property
    def by_bitmap(self) -> bool:
        """Whether md copies only what its bitmap marks."""
        if self.kind is SyncKind.RECOVER:
            recovering = self._array.table.recovering
            return bool(recovering) and all(m.entry.by_bitmap for m in recovering)
        return self.kind in _BY_BITMAP and self._array.bitmap.slot is not None

    def start(self) -> None:
        """md's thread runs up to the position, and sleeps there."""
        array = self._array
        recovering = array.table.recovering
        if recovering and self.kind not in (SyncKind.RECOVER, SyncKind.BITMAP, SyncKind.REPAIR):
            raise DriverError(
                f"array {array.md.name}: {recovering[0].path} has to recover before any {self.kind}"
            )
        self._set_recovery_start()
        if self.kind is SyncKind.RECOVER and array.bitmap.slot is not None and self.by_bitmap:
            with array.roles.marking():
                array.bitmap.slot.merge_own()  # all that the members have missed
        here = self._goes_astray()
        if self._passes_dirty(by_md=not here):
            raise DriverError(
                f"array {array.md.name}: the bitmap has dirty chunks below position "
                f"{self.position_sectors} of the {self.kind}"
            )
        array.freezer.syncing = True
        if here:
            self._here = self._in_role()
            return
        try:
            self._begin()
        except DriverError:
            self.stop()
            raise

    def _goes_astray(self) -> bool:
        """Whether md would do something else, end too early or never: see this file's rules."""
        array = self._array
        replaces = any(m.entry.replacement for m in array.table.recovering)
        if array.bad_blocks.any or (replaces and array.md.geometry.level == 10):
            return True
        # Our copy suspends all writes of this host, too high a price for hours in the background.
        repairs = self.kind is SyncKind.REPAIR and not self.after_crash
        if array.reads.uses_failfast and (replaces or repairs):
            return True
        if repairs and array.table.has_single_copy:
            return True
        has_spare = any(m.entry.role < 0 and not m.failed for m in array.table.members.values())
        if self.kind is SyncKind.RECOVER:
            takes_spare = has_spare and bool(array.table.vacant)
            careful = array.md.geometry.level == 10 or array.bad_blocks.suspected
            return takes_spare or (self.by_bitmap and careful) or array.bad_blocks.source_failed
        short = bool(array.table.vacant) and (array.md.geometry.level == 10 or has_spare)
        return short or bool(array.table.recovering)

    def _in_role(self) -> frozenset[DeviceId]:
        return frozenset(member.device for member in self._copied())

    def _begin(self) -> None:
        self._array.freezer.claim_sync()
        self._array.roles.protect_spares()
        put = self._array.md.dir.write
        at = self.position_sectors if self.kind is SyncKind.RECOVER else self._at_sectors
        if self.kind in _BY_BITMAP:
            put("resync_start", 0 if self.by_bitmap else at)  # without a bitmap md starts there
        else:
            self._array.reads.balance()
        if self.kind in LOOKING:
            self._forget_recovery()
        # md says for a moment that a sync runs whenever it has looked whether one is due
        # (md_check_recovery of drivers/md/md.c), and moves neither limit then.
        self._array.table.retry(partial(put, "sync_min", 0))
        self._array.table.retry(partial(put, "sync_max", at))
        if self.kind in LOOKING:  # md's thread begins at 0 again, after it is said to run
            self._array.table.retry(partial(put, "sync_min", at))
        with (
            self._array.ranges.all_suspended()
        ):  # or md waits for accesses before it says that it began
            self._array.freezer.start_action(_ACTIONS[self.kind])
            self._array.md.until(self._has_begun, f"md did not start the {self.kind}")

    def _forget_recovery(self) -> None:
        """A member that fails leaves md with one to do, though there is nobody to recover. Since
        Linux 6.11 it would go through that instead of the check (md.c: md_error, md_do_sync)."""
        self._array.md.dir.write("sync_action", "idle")
        self._array.md.until(
            lambda: self._array.md.dir.read("sync_action") == "idle", "md did not become idle"
        )

    def _has_begun(self) -> bool:
        """Since Linux 6.7 its thread is started by a work queue, some time later."""
        array = self._array
        return array.md.dir.sync_completed_sectors is not None and (
            array.md.dir.read("sync_action") == _ACTIONS[self.kind]
        )

    def _set_recovery_start(self) -> None:
        """md goes on at the position that the cluster knows, not at the one it remembers; below it
        reads of a raid10 go to who recovers as well."""
        wanted = 0 if self.by_bitmap or self.kind in LOOKING else self.position_sectors
        moved = [m for m in self._array.table.recovering if m.dir.recovery_start_sectors != wanted]
        if moved:
            with self._array.ranges.all_suspended():
                self._array.roles.change_role(moved, wanted)

    def _passes_dirty(self, *, by_md: bool) -> bool:
        """Whether it would copy below the position, where nobody holds anything. What md copies by
        itself may not be marked, if a member failed since the bits were set."""
        array, at = self._array, self._at_sectors
        if array.bitmap.slot is None or not self.by_bitmap:
            return False
        return array.bitmap.slot.needed_sectors(0, at) > 0 or (
            by_md and array.record.copies_all and at > 0
        )

    def limit(self, hi_sectors: int, lead_sectors: int = 0) -> SyncStep:
        """Copy up to `hi`, and let md go on to `lead`, where the next call has to end.

        DriverError if it fails or is stopped, GateShutError from the gate.
        """
        array, lo, hi = self._array, self.position_sectors, min(hi_sectors, self._end)
        self._refuse_if_pending()
        self._refuse_if_stopped()
        if self._finished or hi <= lo:
            self.position_sectors = at = max(lo, hi)
            return SyncStep(at, 0, 0, self.next_dirty(at))
        end_sectors = self._copy_range(lo, hi)[1]
        if self._here:
            return self._copy_here(hi, end_sectors)
        planned = self._planned(lo, hi, end_sectors)
        before = self._moved() if self._moved_before is None else self._moved_before
        slides = hi < lead_sectors and self.next_dirty(lead_sectors) < self._end
        allowed, uncounted = lead_sectors if slides else hi, 0
        allowed_sectors = self._copy_range(lo, allowed)[1]
        self._read_ahead(allowed_sectors)
        self._gate_check()
        array.bad_blocks.window = self._at_sectors, allowed_sectors
        if hi < self._end:
            self._copy_below(hi, allowed)
        elif any(m.entry.replacement for m in self._array.table.recovering):
            uncounted = self._to_the_last_piece(lo)
        else:
            self._to_the_end()
        # Counted at once: what md copies of the lead must not hide what it left out before.
        in_lead = self._copied_in_lead(hi, allowed) if slides else 0
        after, copies = self._moved(), self._copies()
        self._flush()
        self._refuse_if_pending()
        if array.bad_blocks.any:
            raise DriverError(f"array {array.md.name}: md met a bad sector in the {self.kind}")
        found = self._found()
        moved = max((after - before) // copies + uncounted - in_lead, 0)
        # What exceeds this step counts for the next, but not more than md can have copied of it.
        lead_max = copies * (allowed_sectors - end_sectors)
        self._moved_before = max(before + copies * planned, after - lead_max) if slides else None
        if not all(m.dir.is_counted for m in self._counted()):
            moved = planned  # md has reached the limit without an error; nothing more can be seen
        if array.bitmap.slot is not None and self.kind is not SyncKind.CHECK:
            array.bitmap.slot.copied(self._at_sectors, end_sectors)
        self.position_sectors, self._at_sectors = hi, end_sectors
        return SyncStep(hi, planned, min(moved, planned), self._next_copied(hi), found)

    def _read_ahead(self, end_sectors: int) -> None:
        """Raises if md could not read what it is about to copy to a returning member."""
        array, slot = self._array, self._array.bitmap.slot
        returns = any(m.entry.by_bitmap for m in array.table.recovering)
        if not returns or end_sectors <= self._read_sectors:
            return
        window, self._read_sectors = (self._read_sectors, end_sectors), end_sectors
        spans: Ranges = (window,)
        if slot is not None and self.by_bitmap:
            spans = union(slot.needed_in(*window), slot.set_in(*window))
        if not all(is_readable(array.table, span) for span in spans):
            array.bad_blocks.source_failed = True
            raise DriverError(f"array {array.md.name}: a read failed in the {self.kind}")

    def _next_copied(self, position: int) -> int:
        """A degraded md also copies the chunks that this host has written since the sync began.
        Taken for clean, any number of them would fall into a single window."""
        array, needed = self._array, self.next_dirty(position)
        if (
            needed == position
            or array.bitmap.slot is None
            or not (array.table.recovering or array.table.vacant)
        ):
            return needed
        found = array.bitmap.slot.next_set(self._at_sectors)
        if found is None:
            return needed
        return min(needed, max(position, array.md.geometry.sync_position(found)))

    def _copy_here(self, hi: int, end_sectors: int) -> SyncStep:
        slot = self._array.bitmap.slot
        if self._in_role() != self._here:
            raise DriverError(
                f"array {self._array.md.name}: the members changed during the {self.kind}"
            )
        extents = [(self._at_sectors, end_sectors)]
        if slot is not None and self.by_bitmap:
            extents = list(slot.needed_in(*extents[0]))
        listed = self._array.bad_blocks.unreadable  # what is listed later may have been skipped
        copied, found, unreadable = self._copy_held(extents)
        self._refuse_if_stopped()
        self._refuse_if_pending()
        recovering = bool(self._array.table.recovering)
        if recovering and self.kind not in LOOKING and difference(unreadable, listed):
            at = self.position_sectors
            return SyncStep(at, copied, 0, at, unreadable=unreadable)
        partial_repair = recovering and self.kind is SyncKind.REPAIR
        if slot is not None and self.kind is not SyncKind.CHECK and not partial_repair:
            slot.copied(self._at_sectors, end_sectors)
        if self.kind is SyncKind.RECOVER and hi == self._end:
            self._array.bad_blocks.source_failed = False
        self.position_sectors, self._at_sectors = hi, end_sectors
        return SyncStep(hi, copied, copied, self.next_dirty(hi), found, unreadable)

    def _copy_held(self, extents: Iterable[tuple[int, int]]) -> tuple[int, int, Ranges]:
        """By us. Nothing else is written meanwhile: the others hold the range, and this host all.

        A member that refuses has failed, as it has for md where md copies.
        """
        array = self._array
        try:
            with array.ranges.all_suspended(), self._copying:
                self._refuse_if_pending()  # else the first copy may lack what a held write has
                listed = array.bad_blocks.unreadable
                steps = [
                    copy_range(array.table, x, self._may_copy, self.kind, listed) for x in extents
                ]
        except RefusedError as error:
            array.failures.report(error.member)
            raise DriverError(f"array {array.md.name}: the {self.kind}: {error}") from error
        copied, found = sum(step[0] for step in steps), sum(step[1] for step in steps)
        return copied, found, union(*(step[2] for step in steps))

    def _may_copy(self) -> None:
        self._refuse_if_stopped()
        self._gate_check()

    def _copy_below(self, hi: int, allowed: int) -> None:
        limit, end = self._md_position(hi), self._md_position(self._end)
        self._array.md.dir.write("sync_max", self._md_position(allowed))
        self._wait(limit)
        done = self._array.md.dir.sync_completed_sectors
        if done is not None and limit <= done < end:
            return
        self._refuse_if_stopped()
        if limit < end and self.next_dirty(hi) < self._end:
            raise DriverError(
                f"array {self._array.md.name}: md has ended the {self.kind} before {hi}"
            )
        self._finish()

    def _to_the_last_piece(self, lo: int) -> int:
        """Returns the sectors that we copied past the gates, whose counters miss them."""
        array = self._array
        last = self._end - max(LAST_PIECE_SECTORS, array.md.geometry.chunk_sectors)
        if last > lo:
            self._copy_below(last, last)
        array.freezer.freeze()
        *_, unreadable = self._copy_held([array.md.geometry.array_range(max(lo, last), self._end)])
        if unreadable:
            array.bad_blocks.avoid(unreadable)  # so we copy when the step is repeated
        self._finished = True
        return self._end - max(lo, last) if any(m.gate for m in self._counted()) else 0

    def _to_the_end(self) -> None:
        """The last stretch; md then sees recovered members as in sync."""
        self._array.md.dir.write("sync_max", "max")
        self._finish()

    def _finish(self) -> None:
        self._wait(None)
        self._array.freezer.freeze()
        self._finished = True
        self._check_complete()

    def _check_complete(self) -> None:
        array = self._array
        if self.kind in _BY_BITMAP:
            complete = array.md.dir.resync_start_sectors is None
        elif self.kind is SyncKind.RECOVER:
            complete = all("in_sync" in m.dir.flags for m in self._array.table.recovering)
        else:
            complete = True
        if not complete:
            self._finished = False
            raise DriverError(f"array {array.md.name}: md ended the {self.kind} early")
        if self.kind in _BY_BITMAP:
            array.record.resynced()
        elif self.kind is SyncKind.RECOVER:
            array.record.set_copies_all(False)

    def interrupt(self) -> None:
        """The step under way, and any later one, raises; `stop` is to follow."""
        self._stopping = True
        self._array.freezer.freeze()
        with self._copying:  # not for who waits for its hold: that may need what follows this
            pass

    def stop(self) -> None:
        """Frozen: nothing is copied any more when it returns. Positions are the cluster's."""
        self.interrupt()
        self._array.bad_blocks.excuse_sync_errors()
        self._array.bad_blocks.window = None
        self._array.freezer.syncing = False
        self._array.reads.apply()

    def next_dirty(self, from_sectors: int) -> int:
        """The next sync position with something to copy; the size of a member if none."""
        if self._array.bitmap.slot is None or not self.by_bitmap:
            return min(from_sectors, self._end)
        return next_dirty(self._array, from_sectors)

    # --- waiting ------------------------------------------------------------------------------

    def _wait(self, md_sectors: int | None) -> None:
        """Until md is there (None: nowhere) or has ended. It drains before it says either."""
        place = self._array.md.dir.path / "sync_completed"
        fd = os.open(place, os.O_RDONLY | os.O_CLOEXEC)
        try:
            poller = select.poll()
            poller.register(fd, select.POLLPRI | select.POLLERR)
            began_s = time.monotonic()
            check_s = began_s + CHECK_S
            while True:
                done = os.pread(fd, 64, 0).split()[0]  # also rearms the poll
                on_the_way = done.isdigit() and (md_sectors is None or int(done) < md_sectors)
                if not on_the_way or self._stopping or time.monotonic() >= check_s:
                    if self._is_at(md_sectors):
                        return
                    self._refuse_if_stopped()
                    self._refuse_if_pending()
                    check_s = time.monotonic() + CHECK_S
                poller.poll(max(LOOK_MS, 1000 * min(time.monotonic() - began_s, CHECK_S)))
        finally:
            os.close(fd)

    def _is_at(self, md_sectors: int | None) -> bool:
        done = self._array.md.dir.sync_completed_sectors
        running = self._array.md.dir.read("sync_action") == _ACTIONS[self.kind]
        if md_sectors is None:
            return not running
        self._refuse_if_stopped()
        return not running or (done is not None and done >= md_sectors)

    def _refuse_if_stopped(self) -> None:
        if self._stopping:
            raise DriverError(f"array {self._array.md.name}: the {self.kind} was stopped")

    def _refuse_if_pending(self) -> None:
        self._array.bad_blocks.excuse_sync_errors()
        if why := self._array.table.held_by_failure():
            raise DriverError(
                f"array {self._array.md.name}: failure pending: copying resumes once every node "
                f"has set the failed member faulty ({why})"
            )

    def _flush(self) -> None:
        if problem := flush_all([member.path for member in self._copied()]):
            raise DriverError(f"array {self._array.md.name}: {problem}")

    # --- how much -----------------------------------------------------------------------------

    def _copied(self) -> list[Attached]:
        members = self._array.table.members.values()
        return [m for m in members if m.entry.role >= 0 and not m.failed]

    def _copies(self) -> int:
        """On how many members each planned sector moves at the least."""
        if self.kind is SyncKind.RECOVER:
            return max(1, len(self._array.table.recovering))
        geometry = self._array.md.geometry
        return len(self._copied()) if geometry.level == 1 else geometry.copies

    def _found(self) -> int:
        """Sectors that differed since the last time it was asked."""
        if self.kind not in LOOKING:
            return 0
        before, self._mismatched_sectors = (
            self._mismatched_sectors,
            self._array.md.mismatched_sectors,
        )
        return self._mismatched_sectors - before

    def _moved(self) -> int:
        return sum(m.dir.sectors_moved for m in self._counted())

    def _counted(self) -> Iterable[Attached]:
        return self._array.table.recovering if self.kind is SyncKind.RECOVER else self._copied()

    def _planned(self, lo: int, hi: int, end_sectors: int) -> int:
        """raid10 recovers by devices: the sectors of each; otherwise sectors of the array."""
        slot = self._array.bitmap.slot
        if slot is not None and self.by_bitmap:
            return slot.needed_sectors(self._at_sectors, end_sectors)
        return hi - lo if self.kind is SyncKind.RECOVER else end_sectors - self._at_sectors

    def _copied_in_lead(self, hi: int, allowed: int) -> int:
        """How much md must have copied beyond `hi`, by the position that it reports."""
        lo, slot = self._md_position(hi), self._array.bitmap.slot
        done = min(self._array.md.dir.sync_completed_sectors or 0, self._md_position(allowed))
        if done <= lo:
            return 0
        return slot.needed_sectors(lo, done) if slot is not None and self.by_bitmap else done - lo

    def _copy_range(self, lo: int, hi: int) -> tuple[int, int]:
        return self._array.md.geometry.copy_range(lo, hi)

    def _md_position(self, position: int) -> int:
        """md counts a recovery by device, all else by the array."""
        if self.kind is SyncKind.RECOVER:
            return position
        return self._copy_range(0, position)[1]


def next_dirty(array: KernelArray, from_sectors: int) -> int:
    """The next sync position that is to be copied by the bitmap; the size of a member if none."""
    size = array.md.geometry.size_sectors
    lo, _ = array.md.geometry.copy_range(from_sectors, size)
    found = array.bitmap.slot.next_needed(lo) if array.bitmap.slot is not None else None
    return size if found is None else max(from_sectors, array.md.geometry.sync_position(found))
