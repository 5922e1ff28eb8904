"""Automatic re-adds of members that failed with I/O errors.

`[policy] auto_re_add` covers all such members. `re_add_after_site_loss` covers members that have a
site, or were lost with a node or a site link. A member that md failed for a bad sector is always
re-added soon, because its mirror may have bad sectors too. If that member stays away or keeps
failing, a spare replaces it.

Each attempt is an ordinary `ReAddMember`, with the usual checks. The backoff is not replicated, so
a new writer starts with the shortest delay.
"""

from dataclasses import dataclass

from mdcluster.core._backoff import doubled
from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.changes import FailMember, ReAddMember
from mdcluster.core.model.ids import CommitVersion, DeviceId
from mdcluster.core.rules.sync.bad_sectors import awaits_bad_sector_re_add

BAD_SECTOR_RE_ADD_DELAY_MS = 1000
USE_SPARE_AFTER_MS = 16_000
"""Once the backoff exceeds this, a spare replaces a member that failed for a bad sector."""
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

    def next_attempt(
        self, state: ArrayState, *, unowned: bool = False
    ) -> ReAddMember | FailMember | None:
        """Return the re-add or replacement that is due now, if any, and count it as an attempt."""
        if state.sync_blocked or not (state.running or unowned):
            return None
        now_ms, config = self._env.now_ms, self._env.config
        policy = config.re_add_delay_ms, config.re_add_only_after_site_loss
        for member in state.members:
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
            if backoff.due_ms is not None and now_ms >= backoff.due_ms:
                backoff.retry_ms = doubled(backoff.retry_ms, RETRY_MAX_MS)
                # Without a bitmap the re-add is refused. Try it once, for the refusal's advice.
                backoff.due_ms = now_ms + backoff.retry_ms if member.bitmap_covered else None
                return ReAddMember(state.uuid, member.device, "", automatic=True)
        return None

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
        self._backoffs[member.device] = backoff
        if member.bitmap_covered:
            self._env.notify(
                "re_add_scheduled", array=state.uuid, device=member.device, delay_ms=delay_ms
            )
        return backoff
