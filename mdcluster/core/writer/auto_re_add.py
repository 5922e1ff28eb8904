"""Automatic re-adds of members that failed with I/O errors.

`[policy] auto_re_add` covers all such members. `re_add_after_site_loss` covers members that have a
site, or were lost with a node or a site link. A member that md failed for a bad sector is always
re-added soon, because its mirror may have bad sectors too. If that member stays away or keeps
failing, a spare replaces it.

A spare takes a held role (`rules/copies/returns.py`) once a superblock write has reached it.
A spare that was away too first gives the member `_MEMBER_HEAD_START_MS` to return.

Each attempt is an ordinary `ReAddMember`, with the usual checks. The backoff is not replicated, so
a new writer starts with the shortest delay.

Members that fail together are tried together, so that one scan of the disks serves them all. The
first attempt waits until no further member has failed for a while, and so does not compete with the
commits of those failures. Once one member has returned, the others stop backing off.
"""

from collections.abc import Callable, Container
from dataclasses import dataclass

from mdcluster.core.backoff import doubled
from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.changes import FailMember, ReAddMember, ReplaceMember
from mdcluster.core.model.ids import ArrayId, CommitVersion, DeviceId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.copies import returns
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.sync.bad_sectors import awaits_bad_sector_re_add

BAD_SECTOR_RE_ADD_DELAY_MS = 1000
USE_SPARE_AFTER_MS = 16_000
"""Once the backoff exceeds this, a spare replaces a member that failed for a bad sector."""
_MEMBER_HEAD_START_MS = 30_000
"""The disks of a restarted storage box, and the nodes' paths to them, return one by one."""
_HEAD_START_RETRY_MS = 5000
_BURST_MAX_MS = 30_000
"""Further failures postpone a first attempt by at most this long."""
RETRY_MAX_MS = 60_000  # between re-add attempts while a member is unreachable
RE_ADD_DELAY_MAX_MS = 3_600_000
"""Longest delay for a flapping member. The delay resets once the member has worked this long."""


@dataclass(slots=True)
class _Backoff:
    failure_version: CommitVersion  # `Member.version_at_failure`, which identifies the failure
    delay_ms: int  # before the first re-add attempt
    retry_ms: int  # between later attempts
    due_ms: int | None  # None means no further attempts
    last_faulty_ms: int
    began_ms: int = 0  # when the writer first saw this failure
    is_tried: bool = False  # True after the first attempt
    is_back: bool = False  # True once the member is in use again


def first_re_add_delay_ms(
    member: Member, delay_ms: int | None, only_after_site_loss: bool
) -> int | None:
    """Return the delay before the member's first automatic re-add, or None if it gets none."""
    if member.io_error and member.bad_sectors:
        return BAD_SECTOR_RE_ADD_DELAY_MS
    covered = member.site or member.site_loss or not only_after_site_loss
    return delay_ms if member.io_error and covered else None


class ReAdder:
    def __init__(self, env: Env) -> None:
        self._env = env
        self._backoffs: dict[DeviceId, _Backoff] = {}
        self._next_hastening_ms = 0
        self._spares_away_ms: dict[DeviceId, int] = {}  # when each was last found unreachable

    def next_takeover(
        self, state: ArrayState, unwritten: Container[DeviceId]
    ) -> ReplaceMember | None:
        """Return the change that gives a held role to a spare, if one is due.

        `unwritten` has the members that did not take the superblock write of `state`.
        """
        if not state.degraded or not (holders := returns.role_holders(copies := Copies(state))):
            return None
        now_ms = self._env.now_ms
        spares = {m.device for m in state.members if m.state is MemberState.SPARE}
        reached = {device for device in spares if device not in unwritten}
        failed = {m.device for m in state.members if returns.is_failed_spare(m)}
        self._spares_away_ms = {
            device: at_ms
            for device, at_ms in self._spares_away_ms.items()
            if now_ms - at_ms < _MEMBER_HEAD_START_MS
        } | dict.fromkeys(failed | (spares - reached), now_ms)
        if returned := reached & self._spares_away_ms.keys():
            for holder in holders:
                self._retry_soon(holder.device)
        if (choice := returns.next_spare(copies, reached - returned)) is None:
            return None
        change = ReplaceMember(state.uuid, holders[-1].device, choice[0].device)
        must_wait = isinstance(apply_change(state, change, others=()), Refusal)  # as in a pause
        return None if must_wait else change

    def _retry_soon(self, device: DeviceId) -> None:
        """Shorten the wait between attempts. A flapping member keeps its longer delay."""
        if (backoff := self._backoffs.get(device)) and backoff.due_ms is not None:
            soon_ms = self._env.now_ms + max(_HEAD_START_RETRY_MS, backoff.delay_ms)
            backoff.due_ms = min(backoff.due_ms, soon_ms)

    def next_attempt(
        self,
        state: ArrayState,
        *,
        unowned: bool = False,
        admit: Callable[[ArrayId], bool] = lambda _: True,
    ) -> ReAddMember | FailMember | None:
        """Return the re-add or replacement that is due now, if any, and count it as an attempt."""
        if state.sync_blocked or not (state.running or unowned):
            return None
        self._note_returns(state)
        now_ms, config = self._env.now_ms, self._env.config
        policy = config.re_add_delay_ms, config.re_add_only_after_site_loss
        for member, verdict in returns.failed_by_errors(Copies(state)):
            # A covered member may get a role later, as when a snapshot is forgotten.
            may_return = member.bitmap_covered or verdict is returns.Return.AS_SPARE
            if (delay_ms := first_re_add_delay_ms(member, *policy)) is None:
                continue
            backoff = self._backoffs.get(member.device)
            if backoff is None or backoff.failure_version != member.version_at_failure:
                backoff = self._start_backoff(state, member, delay_ms)
            backoff.last_faulty_ms = now_ms
            overdue = max(backoff.delay_ms, backoff.retry_ms) > USE_SPARE_AFTER_MS
            spare = any(m.state is MemberState.SPARE for m in state.members)
            if overdue and spare and awaits_bad_sector_re_add(member):
                return FailMember(state.uuid, member.device, "a spare replaces it")
            if backoff.due_ms is not None and now_ms >= backoff.due_ms and admit(state.uuid):
                backoff.is_tried = True
                backoff.retry_ms = doubled(backoff.retry_ms, RETRY_MAX_MS)
                # Without a bitmap the re-add is refused. Try it once, for the refusal's advice.
                backoff.due_ms = now_ms + backoff.retry_ms if may_return else None
                return ReAddMember(state.uuid, member.device, "", automatic=True)
        return None

    def _note_returns(self, state: ArrayState) -> None:
        """Hasten the members that have been unreachable, if a member of this array is back."""
        known = (self._backoffs.get(member.device) for member in state.writable)
        for returned in [one for one in known if one and one.is_tried and not one.is_back]:
            returned.is_back, now_ms = True, self._env.now_ms
            if now_ms < self._next_hastening_ms:
                continue
            self._next_hastening_ms = now_ms + _HEAD_START_RETRY_MS
            for other in self._backoffs.values():
                if other.is_tried and not other.is_back and other.due_ms is not None:
                    other.due_ms = min(other.due_ms, now_ms + other.delay_ms)

    def _postpone_first_attempts(self, delay_ms: int) -> None:
        """Make the members that await their first attempt wait for one that has just failed.
        A member with a bad sector has a shorter delay, and keeps it."""
        due_ms = self._env.now_ms + delay_ms
        for one in self._backoffs.values():
            if not one.is_tried and one.due_ms is not None and one.delay_ms >= delay_ms:
                latest_ms = one.began_ms + one.delay_ms + _BURST_MAX_MS
                one.due_ms = max(one.due_ms, min(due_ms, latest_ms))

    def _start_backoff(self, state: ArrayState, member: Member, first_ms: int) -> _Backoff:
        now_ms = self._env.now_ms
        self._backoffs = {
            device: backoff
            for device, backoff in self._backoffs.items()
            if now_ms - backoff.last_faulty_ms < RE_ADD_DELAY_MAX_MS
        }
        before = self._backoffs.get(member.device)
        delay_ms = first_ms if before is None else doubled(before.delay_ms, RE_ADD_DELAY_MAX_MS)
        backoff = _Backoff(member.version_at_failure, delay_ms, first_ms, now_ms + delay_ms, now_ms)
        backoff.began_ms = now_ms
        self._postpone_first_attempts(first_ms)
        self._backoffs[member.device] = backoff
        if member.bitmap_covered or returns.is_failed_spare(member):
            self._env.notify(
                "re_add_scheduled", array=state.uuid, device=member.device, delay_ms=delay_ms
            )
        return backoff
