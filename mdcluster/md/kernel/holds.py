"""What an array in the kernel's md lets wait, and where reads go. Blocking.

Writes wait in the range that is held, and while a failure is pending. For such a write md may wait
itself, and with it whoever changes the array. Rules of this file:

* ``active`` is written under `answering`, and only while `activated`: whoever fails a member takes
  that away first, so that nothing held is released behind its back;
* no range is suspended while a failure is pending: Linux 6.1 would wait for ever;
* whoever releases a write must not have to wait for what waits for that write. So nobody writes
  where md waits for all accesses (`whole_held`, `drained`), and what it waits for otherwise can be
  let go (`free`);
* a foreign write to `sync_action` (Debian's checkarray) copies nothing: `sync_max` rests at 0, and
  while it is raised `sync_action` is read-only, because md would restart the sync below the window.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from typing import Final

from mdcluster.core.model import DeviceId
from mdcluster.md.driver import DriverError
from mdcluster.md.kernel.copy import RefusedError, complete, refused_ranges
from mdcluster.md.kernel.notes import Notes, write_notes
from mdcluster.md.kernel.state import (
    DEVICES_S,
    GIVE_UP_S,
    OLD_MD,
    SAMPLE_GAP_S,
    TRY_S,
    Attached,
    KernelState,
    kernel_version,
)
from mdcluster.md.kernel.sysfs import set_writable

log = logging.getLogger(__name__)

READ_ERRORS_MAX: Final = 20
"""MD_DEFAULT_MAX_CORRECTED_READ_ERRORS of drivers/md/md.c."""
REFUSED_S: Final = 1.0
"""After which a member that refuses what it lacks is reported anew."""
EXTENTS_SHOWN: Final = 128
"""So many bad extents fit into the page that one read shows, however long their numbers are."""


class PendingError(DriverError):
    """md would wait for writes that are held by a failure, or until the array is activated."""


class KernelHolds(KernelState):
    """An array, and whatever makes its writes wait or go on."""

    # --- released ------------------------------------------------------------------------------

    def activate(self) -> None:
        """Admit writes, and release the held ones, unless a failure is (again) pending."""
        with self.answering:
            if self.read_only or self.held_by_failure():
                return
            forgotten, self.activated, self.just_failed = self.just_failed, True, ()
            if forgotten:
                self.note_members()
            for member in self.members.values():
                member.rescued.clear()
            if not self.shut:
                self.dir.write("array_state", "active")
        for name, step in list(self._postponed.items()):
            self.once_released(name, step)

    def note_members(self) -> None:
        """Record them for the next daemon."""
        members = self.members.values()
        notes = Notes(
            self.state.uuid,
            self.slot.offset_sectors if self.slot is not None else -1,
            self.read_only,
            {m.dir.name: (m.number, m.device, m.path) for m in members},
            self.copies_all or self.grown,
            tuple(m.dir.name for m in members if m.gate),
            tuple(m.device for m in self.just_failed),
            tuple(m.device for m in members if m.standing_in),
        )
        with self._noting:
            write_notes(self._notes, notes)
        self.members_changed()

    def answer(self) -> None:
        """The same for a write-pending that came by itself: if it was activated before."""
        with self.answering:
            waits = self.activated and not self.shut and self.write_pending
            if waits and not self.held_by_failure():
                self.dir.write("array_state", "active")

    def answer_nobody(self) -> None:
        """While all writes are held outside of md, and none is within: this lets none go."""
        with self.answering:
            if self.write_pending and not self.held_by_failure():
                self.dir.write("array_state", "active")

    def once_released(self, name: str, step: Callable[[], None]) -> None:
        """Now, or by `activate` if it raises PendingError. Of each name only the last one."""
        try:
            step()
        except PendingError:
            self._postponed[name] = step
        else:
            self._postponed.pop(name, None)

    # --- held ----------------------------------------------------------------------------------

    def suspend(self, patience_s: float = GIVE_UP_S) -> None:
        """Make md hold what is to be held: [0, end) or `held_sectors`; what was in flight has
        returned then. Old and new are both held wherever they meet.

        While a failure is pending it waits, patience_s at most: md may never come back from it.
        What is asked for while md is at it is done as well, for whoever asked may have given up.
        """
        with self._suspending:
            self._until_released(patience_s)
            done: tuple[int, int] | None = None
            while (wanted := self._to_hold()) != done:
                for attribute, value in moves(self.dir.suspended_sectors, wanted):
                    self._until_released(patience_s)  # between two steps writes go on, and may fail
                    with self._keeping_others() if kernel_version() < (6, 7) else nullcontext():
                        self.dir.write(attribute, value)
                done = wanted

    def _until_released(self, patience_s: float) -> None:
        while self.in_outage and not self.held_by_failure():
            time.sleep(10 * TRY_S)  # better than inside md, where Linux 6.1 would hold its lock
        problem = "failure pending: not every node has applied it"
        self.until(lambda: not self.held_by_failure(), problem, patience_s)

    @property
    def holds_as_asked(self) -> bool:
        lo, hi = self._to_hold()
        held_lo, held_hi = self.dir.suspended_sectors
        return (held_lo, held_hi) == (lo, hi) or (lo >= hi and held_lo >= held_hi)

    def _to_hold(self) -> tuple[int, int]:
        if self.all_held or self._wholes:
            return 0, self.geometry.array_sectors
        return self.held_sectors

    @contextmanager
    def whole_held(self) -> Iterator[None]:
        """All writes wait within, and none is on its way. PendingError if that cannot be had."""
        if self.read_only:
            yield
            return
        self._want_whole(1)
        try:
            if not self._is_whole_held():
                self._suspend_if_calm()
            yield
        finally:
            self._want_whole(-1)
            with suppress(PendingError):  # `activate` sees to it
                self._suspend_if_calm()

    def _is_whole_held(self) -> bool:
        """Since before md began to let writes wait by itself, if it does: then none is within md.
        (Not while a hold is moved: that may be about to end.)"""
        if self.held_by_failure() or not self._suspending.acquire(blocking=False):
            return False
        try:
            return self.holds_as_asked
        finally:
            self._suspending.release()

    def drained(self) -> AbstractContextManager[None]:
        """For what lets Linux wait for all accesses (since 6.7: md.c, mddev_suspend)."""
        return nullcontext() if self.is_old_md else self.whole_held()

    @property
    def is_old_md(self) -> bool:
        return kernel_version() == OLD_MD

    def _want_whole(self, more: int) -> None:
        with self._counting:
            self._wholes += more

    def _suspend_if_calm(self) -> None:
        """`suspend`; left to itself where a write fails meanwhile."""
        self._refuse_if_pending()
        self._aside(self.suspend, self._refuse_if_pending)

    def _refuse_if_pending(self) -> None:
        with self.releasing:
            why = self.held_by_failure() or self.unanswered
        if why:
            raise PendingError(f"array {self.name}: failure pending: {why}")

    def _aside(self, step: Callable[[], None], meanwhile: Callable[[], None]) -> None:
        """Carry out the step in a thread of its own, which is left to it if `meanwhile` raises."""
        ended, problems = threading.Event(), list[DriverError]()

        def work() -> None:
            try:
                step()
            except DriverError as error:
                problems.append(error)
            finally:
                ended.set()

        threading.Thread(target=work, name=f"aside {self.dir.name}", daemon=True).start()
        while not ended.wait(TRY_S):
            meanwhile()
        if problems:
            raise problems[0]

    # --- let go --------------------------------------------------------------------------------

    @contextmanager
    def _keeping_others(self) -> Iterator[None]:
        """md may wait within for writes that have failed, and those who release them for md."""
        with self._counting:
            self._waits += 1
        try:
            yield
        finally:
            with self._counting:
                self._waits -= 1
                if not self._waits:
                    self._may_go.clear()

    @property
    def in_the_way(self) -> bool:
        return self._waits > 0

    def free(self, failed: Iterable[DeviceId]) -> None:
        """End a wait of md for writes that only these, or last good members, have refused.

        `active` is all that takes no lock of md's. The writes count as done then, if any other
        member in sync has them: one that stays in use gets them first.
        """
        failed = frozenset(failed)
        while self.also_free(failed):
            if self._is_free():
                time.sleep(SAMPLE_GAP_S)
                if self._waits and self._is_free() and self._have_all(self._refusing_last()):
                    self.dir.write("array_state", "active")
            time.sleep(TRY_S)

    def also_free(self, failed: Iterable[DeviceId]) -> bool:
        """Whether md waits: then also for whoever is at `free` for others of them already."""
        with self._counting:
            if self._waits:
                self._may_go.update(failed)
            return self._waits > 0

    def _is_free(self) -> bool:
        others = [m for m in self.members.values() if m.device not in self._may_go]
        # `unblock` of a last good member may be queued behind the step that waits for its writes.
        others = [m for m in others if not (self.is_last_good(m) or self._failed_on_every_copy(m))]
        return not self._refused_by(others) and self.thread_idle and not self.writes_in_flight

    def _failed_on_every_copy(self, member: Attached) -> bool:
        """Whether the cluster has failed all its mirrors, and they refused the same writes.

        Such writes end in an error. `free_last` misses them while the commit that fails the last
        mirror is queued behind the step that waits for them.
        """
        groups = [group for group in self.geometry.groups if member.entry.role in group]
        refused = refused_ranges(member)
        if len(groups) != 1 or not 0 < len(refused) < EXTENTS_SHOWN:
            return False  # copies at different offsets, or more extents than md shows
        mirrors = [
            m
            for m in self.members.values()
            if m is not member and m.entry.role in groups[0] and "in_sync" in m.dir.flags
        ]
        if not mirrors or any(m.device not in self._may_go for m in mirrors):
            return False
        return all(
            any(start <= lo and hi <= end for start, end in ranges)
            for ranges in map(refused_ranges, mirrors)
            for lo, hi in refused
        )

    def free_last(self) -> None:
        """The same for what the last good members have refused: they stay in use, so nobody is to
        be asked."""
        if refusing := self._refusing_last():
            self.free([member.device for member in refusing])

    def _refusing_last(self) -> list[Attached]:
        refusing = [m for m in self.members.values() if self._refused_by([m])]
        return [m for m in refusing if self.is_last_good(m)]

    def _have_all(self, members: Iterable[Attached]) -> bool:
        """Whether these have whatever they refused of data that others have, too."""
        for member in filter(self._shares_data, members):
            extents = member.dir.unacknowledged
            if len(extents) >= EXTENTS_SHOWN:
                return False  # there may be more
            self.complete(member, extents)
        return True

    def _shares_data(self, member: Attached) -> bool:
        """Whether a write that it refuses may be on another member in sync, and count as done."""
        mirrors = (*self.counting_beside(member), *self.outgoing)
        others, role = {m.entry.role for m in mirrors}, member.entry.role
        return any(role in group and not group.isdisjoint(others) for group in self.geometry.groups)

    def complete(self, member: Attached, refused: Iterable[tuple[int, int]]) -> None:
        """Or its writes stay held, and it is reported anew."""
        try:
            complete(self, member, refused)
        except RefusedError:
            member.set_changing(True)
            time.sleep(REFUSED_S)
            member.set_changing(False)
            raise

    # --- copying -------------------------------------------------------------------------------

    def freeze(self) -> None:
        """Nothing is copied any more when it returns, and nothing begins.

        md's thread may wait for a write that has failed (raid10.c, raise_barrier): `hasten` lets
        it go, but for what is decided here.
        """
        self._aside(self._freeze, self.free_last)

    def _freeze(self) -> None:
        """It is told again while anything runs: by Linux 6.1 a sync whose thread is just being
        started is overlooked (md.c, action_store: del_work is not pending while it is carried out),
        and would go on as soon as sync_max is raised for the next one."""
        with self._keeping_others():
            set_writable(self.dir.path / "sync_action", True)
            self.dir.write("sync_action", "frozen")
            patience_s = DEVICES_S if self.has_reason_to_wait else GIVE_UP_S
            self.until(self._is_still, "md did not stop copying", patience_s)
            self.retry(partial(self.dir.write, "sync_min", 0))
            self.retry(partial(self.dir.write, "sync_max", 0))
        self._frozen = True

    @property
    def was_unfrozen(self) -> bool:
        """By another program."""
        at_rest = self._frozen and not (self.read_only or self.shut)
        return at_rest and self.dir.read("sync_action") != "frozen"

    def refreeze(self) -> None:
        with self._thawing:
            if self.was_unfrozen:
                log.warning(
                    "array %s: another program wrote to sync_action; nothing was copied, and it is "
                    "frozen again. Use mdcadm --action for cluster arrays",
                    self.name,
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
        self.dir.write("sync_action", action)
        set_writable(self.dir.path / "sync_action", False)

    def _is_still(self) -> bool:
        if self.dir.read("sync_completed") == "none":
            return True
        self.dir.write("sync_action", "frozen")
        return False

    # --- where reads go ----------------------------------------------------------------------

    def write_pin(self) -> None:
        """Read from the first member in sync only, or from all.

        raid1: the others are write-mostly. (With `resync_start` below the end raid1 reads from the
        first member, too, but Linux 6.12 even if that one is being recovered: raid1.c,
        choose_first_rdev.) Those that recover are avoided as well: the md that copies to one reads
        from it, as far as it has come. raid10: above resync_start the first copy is read (raid10.c,
        read_balance); while a sync runs that is the sync's position.
        """
        self.once_released("pin", self._avoid_others)
        self.guard_reads()
        if not self.syncing:
            pinned = self.pinned and self.state.level != 1
            self.dir.write("resync_start", 0 if pinned else "none")

    def _avoid_others(self) -> None:
        first = None
        if self.pinned and self.state.level == 1:
            good = [m for m in self.members.values() if m.good and "in_sync" in m.dir.flags]
            first = min(good, key=lambda m: m.entry.role, default=None)
        all_are = self._one_reader and not self._alone  # without failfast there is no need
        wanted = {
            member: all_are or (first not in (None, member) and member.entry.role >= 0)
            for member in self.members.values()
        }
        changed = any(on != ("write_mostly" in m.dir.flags) for m, on in wanted.items())
        with self.drained() if changed else nullcontext():
            for member, on in wanted.items():
                member.set_flag("writemostly", "write_mostly", on=on)

    @property
    def _alone(self) -> bool:
        """Whether some data has one copy in sync."""
        return any(self.is_last_good(member) for member in self.members.values())

    @property
    def _one_reader(self) -> bool:
        """A raid1 before Linux 6.8 ignores max_read_errors. `failfast` does the same there, but
        lets failing writes through, unless the member is write-mostly."""
        return self.state.level == 1 and kernel_version() < (6, 8)

    def guard_reads(self) -> None:
        """A read error fails the member: md would mend it by writing to it what another one had,
        past the gate (raid1.c, fix_read_error). The last one that has the data is not failed: md
        would then refuse all writes, and there is nothing to mend it with.
        """
        alone = self._alone
        self.dir.write("max_read_errors", READ_ERRORS_MAX if alone else 0)
        for member in self.members.values():
            member.set_flag("failfast", "failfast", on=self._one_reader and not alone)

    def balance(self) -> None:
        """Nothing to be resynced, for md: or it would begin that as soon as it is not frozen, and
        since Linux 6.11 before any recovery; and a raid10 takes no member before (raid10_add_disk).
        """
        self.dir.write("resync_start", "none")

    @contextmanager
    def balanced(self) -> Iterator[None]:
        """`balance` within, `write_pin` behind it."""
        self.balance()
        try:
            yield
        finally:
            self.write_pin()


def moves(old: tuple[int, int], new: tuple[int, int]) -> list[tuple[str, int]]:
    """The writes that take the suspended range from old to new, in an order that always holds
    what both have in common (each write is in force, and drained, when it returns).

    Each write stalls all I/O for an RCU grace period, so a range is emptied with one write, at the
    position where the next window begins.
    """
    (old_lo, old_hi), (lo, hi) = old, new
    if lo >= hi:
        return [("suspend_lo", old_hi) if old_lo else ("suspend_hi", 0)] * (old_lo < old_hi)
    low = [("suspend_lo", lo)] * (lo != old_lo)
    high = [("suspend_hi", hi)] * (hi != old_hi)
    low_first = lo >= old_hi if old_lo >= old_hi else lo < old_lo
    return low + high if low_first else high + low
