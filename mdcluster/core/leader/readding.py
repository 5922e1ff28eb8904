"""When the writer re-adds members that I/O errors have failed.

`[policy] re_add_after_site_loss` covers those that have a site, or were lost with a node or a site
link; `auto_re_add` covers all. One that md has failed for a bad sector always returns, and soon:
until then, a bad sector on its mirror has no other copy. If it does not, or fails again and again,
it gives way to a spare.

An attempt is an ordinary ReAddMember: every node must reach the member, and the bitmaps must cover
what it missed. The backoff is not replicated, so another writer starts with the shortest delay.
"""

from dataclasses import dataclass

from mdcluster.core.env import Env
from mdcluster.core.model import (
    ArrayState,
    DeviceId,
    FailMember,
    Member,
    MemberState,
    ReAddMember,
    Stamp,
)
from mdcluster.core.rules.bad_sectors import is_expected_back

BAD_SECTOR_DELAY_MS = 1000
SPARE_WAIT_MS = 16_000
"""The longest backoff for which a spare is kept waiting."""
RETRY_MAX_MS = 60_000
"""Longest interval between attempts while a member is unreachable."""
DELAY_MAX_MS = 3_600_000
"""Longest delay for a flapping member. One that works for this long no longer counts as such."""


@dataclass(slots=True)
class _Backoff:
    failure: Stamp  # Member.left_at, which tells one failure from the next
    delay_ms: int
    retry_ms: int
    due_ms: int | None  # None: given up
    last_faulty_ms: int


class ReAdder:
    """Schedules the attempts for all arrays."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._backoffs: dict[DeviceId, _Backoff] = {}
        self.delay_ms: int | None = None  # before a first attempt; None: the policy is off
        self.only_after_site_loss = False

    def next_attempt(
        self, state: ArrayState, *, unowned: bool = False
    ) -> ReAddMember | FailMember | None:
        """The proposal that is due now, which then counts as attempted."""
        if state.still or not (state.running or unowned):
            return None
        now_ms = self._env.now_ms
        for member in state.members:
            if (delay_ms := self._first_delay_ms(member)) is None:
                continue
            backoff = self._backoffs.get(member.device)
            if backoff is None or backoff.failure != member.left_at:
                backoff = self._schedule(state, member, delay_ms)
            backoff.last_faulty_ms = now_ms
            overdue = max(backoff.delay_ms, backoff.retry_ms) > SPARE_WAIT_MS
            spare = any(m.state is MemberState.SPARE for m in state.members)
            if overdue and spare and is_expected_back(member):
                return FailMember(state.uuid, member.device, "a spare replaces it")
            if backoff.due_ms is not None and now_ms >= backoff.due_ms:
                backoff.retry_ms = min(2 * backoff.retry_ms, RETRY_MAX_MS)
                # A hopeless attempt is made once: its refusal tells the administrator what to do.
                backoff.due_ms = now_ms + backoff.retry_ms if member.by_bitmap else None
                return ReAddMember(state.uuid, member.device, "", automatic=True)
        return None

    def _first_delay_ms(self, member: Member) -> int | None:
        if member.io_error and member.bad_sectors:
            return BAD_SECTOR_DELAY_MS
        covered = member.site or member.site_loss or not self.only_after_site_loss
        return self.delay_ms if member.io_error and covered else None

    def _schedule(self, state: ArrayState, member: Member, first_ms: int) -> _Backoff:
        now_ms = self._env.now_ms
        self._backoffs = {
            device: backoff
            for device, backoff in self._backoffs.items()
            if now_ms - backoff.last_faulty_ms < DELAY_MAX_MS
        }
        before = self._backoffs.get(member.device)
        delay_ms = first_ms if before is None else min(2 * before.delay_ms, DELAY_MAX_MS)
        backoff = _Backoff(member.left_at, delay_ms, first_ms, now_ms + delay_ms, now_ms)
        self._backoffs[member.device] = backoff
        if member.by_bitmap:
            self._env.notify(
                "re_add_scheduled", array=state.uuid, device=member.device, delay_ms=delay_ms
            )
        return backoff
