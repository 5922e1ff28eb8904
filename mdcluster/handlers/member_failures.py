"""Why and how often members have failed, for `--detail`.

A commit does not say why a member failed, and only a node that saw the error knows. So each node
asks its peers when it applies the commit, and emits `member_faulty`, which the history keeps across
restarts. That event names the member by its number, because paths change. No decision reads it.
"""

import asyncio
import re
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Final, NamedTuple

from mdcluster.control.arrays import FailureInfo
from mdcluster.control.history import HistoryEntry
from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.ids import NodeId
from mdcluster.core.view import NodeView
from mdcluster.runtime import observe
from mdcluster.runtime.calls import MEMBER_ERROR
from mdcluster.runtime.change_events import Requesters
from mdcluster.runtime.history import ENTRIES_MAX
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.scheduling.tasks import start_job
from mdcluster.status import views

RECENT_S: Final = 30 * 86_400
_ERROR_KEPT_S: Final = 600
"""An older error does not explain a failure, as the member has evidently survived it."""
_SAME_INCIDENT_S: Final = 60
"""Errors this soon after another are mostly its consequences, so the first one is kept."""
_CAUSE_MAX_CHARS: Final = 300
_TIMEOUT_S: Final = 1.0
_EVENT_TEXT: Final = re.compile(r"member (\d+)( \(planned\))?: (.*)", re.DOTALL)


@dataclass(slots=True)
class RecordedFailure:
    array: str
    number: int
    time_s: int
    cause: str
    is_planned: bool = False  # the end of a replacement or a snapshot, which is not counted


class _Error(NamedTuple):
    text: str
    seen_s: float
    was_fatal: bool = False  # It stays until the member returns, for peers that ask late.

    def holds(self, age_max_s: float) -> bool:
        return self.was_fatal or time.monotonic() - self.seen_s <= age_max_s


class FailureHistory:
    def __init__(
        self, calls: RemoteCalls, view: Callable[[], NodeView], history: Iterable[HistoryEntry]
    ) -> None:
        self._calls, self._view = calls, view
        self._failures = deque(recorded_failures(history), ENTRIES_MAX)
        self._errors: dict[str, _Error] = {}  # by member
        self._tasks: set[asyncio.Task[None]] = set()
        calls.serve(MEMBER_ERROR, self._on_call)
        observe.notifications.connect(self._on_event)

    def of_array(self, state: ArrayState) -> tuple[FailureInfo, ...]:
        return tuple(summarize(state, self._failures, int(time.time())))

    def on_change(self, before: ArrayState, after: ArrayState, by: Requesters) -> None:
        """Note new failures. A node that was away sees the sum of many commits."""
        for old in before.members:
            new = after.member(old.device)
            if new is None or (_is_failed(before, old) and not _is_same_failure(old, new)):
                self._errors.pop(old.device, None)
        for new in (member for member in after.members if _is_failed(after, member)):
            was = before.member(new.device)
            if was is None or not (_is_failed(before, was) and _is_same_failure(was, new)):
                self._record(before, new, by)

    def _record(self, before: ArrayState, member: Member, by: Requesters) -> None:
        """Record the failure at once, so that `--detail` never shows an earlier one's cause."""
        is_requested = bool(by.users) and not member.io_error
        planned = _planned_cause(before, member, is_requested=is_requested)
        cause = planned or (f"requested by {' or '.join(by.users)}" if is_requested else None)
        if not cause and (cause := self._local_error(member.device)):
            self._errors[member.device] = self._errors[member.device]._replace(was_fatal=True)
        shown = cause or _committed_cause(member)
        failure = RecordedFailure(
            before.uuid, member.number, int(time.time()), shown, bool(planned)
        )
        self._failures.append(failure)
        if cause:
            _announce(failure, member)
            return
        task = start_job("search for a failure's cause", self._ask_peers(failure, member))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _ask_peers(self, failure: RecordedFailure, member: Member) -> None:
        failure.cause = await self._peer_error(member.device) or failure.cause
        _announce(failure, member)

    async def _peer_error(self, device: str) -> str | None:
        view = self._view()
        nodes = sorted(views.connected_nodes(view) - view.suspects)
        answers = await self._calls.call_each(nodes, MEMBER_ERROR, device, _TIMEOUT_S)
        return next(filter(None, answers), None)

    async def _on_call(self, _caller: NodeId, device: str) -> str | None:
        return self._local_error(device)

    def _local_error(self, device: str) -> str | None:
        error = self._errors.get(device)
        if error is None or not error.holds(_ERROR_KEPT_S):
            return None
        return f"seen by {self._view().name}: {error.text}"

    def _on_event(self, kind: str, facts: observe.EventFields) -> None:
        if kind in ("member_failed", "superblock_failed"):
            known = self._errors.get(device := str(facts["device"]))
            if known is None or not known.holds(_SAME_INCIDENT_S):
                text = str(facts["why"]).replace(device, "the disk")[:_CAUSE_MAX_CHARS]
                self._errors[device] = _Error(text, time.monotonic())


def _announce(failure: RecordedFailure, member: Member) -> None:
    mark = " (planned)" if failure.is_planned else ""
    what = f"member {failure.number}{mark}: {failure.cause}"
    observe.notify("member_faulty", {"array": failure.array, "device": member.device, "what": what})


def recorded_failures(history: Iterable[HistoryEntry]) -> Iterator[RecordedFailure]:
    """Read back the events of `_announce`. The stored history has only their text."""
    for entry in history:
        if entry.event == "member_faulty" and (found := _EVENT_TEXT.fullmatch(entry.text)):
            with suppress(ValueError):
                time_s = int(datetime.fromisoformat(entry.time).timestamp())
                yield RecordedFailure(
                    entry.array_uuid, int(found[1]), time_s, found[3], bool(found[2])
                )


def summarize(
    state: ArrayState, failures: Iterable[RecordedFailure], now_s: int
) -> Iterator[FailureInfo]:
    """Describe each member that is faulty now or has failed lately."""
    of_array = [one for one in failures if one.array == state.uuid]
    for member in state.members:
        own = [one for one in of_array if one.number == member.number]
        recent = sum(now_s - one.time_s < RECENT_S for one in own if not one.is_planned)
        if own and (recent or _is_failed(state, member)):
            yield FailureInfo(member.number, own[-1].cause, own[-1].time_s, recent)
        elif _is_failed(state, member):
            yield FailureInfo(member.number, _committed_cause(member), 0, 0)


def _is_failed(state: ArrayState, member: Member) -> bool:
    return member.state is MemberState.FAULTY and not state.is_snapshot_member(member.device)


def _is_same_failure(old: Member, new: Member) -> bool:
    return (old.state, old.version_at_failure) == (new.state, new.version_at_failure)


def _planned_cause(before: ArrayState, member: Member, *, is_requested: bool) -> str | None:
    """Return why a sound member is no longer needed, if that is so."""
    if member.io_error:
        return None
    if before.is_snapshot_member(member.device):
        return "its snapshot has ended"
    if is_requested:  # `--fail` has cut any replacement short.
        return None
    old = before.member(member.device)
    others = (m for m in before.members if old and m is not old and m.role == old.role)
    return next((f"replaced by member {m.number}" for m in others if m.replacement), None)


def _committed_cause(member: Member) -> str:
    if member.site_loss:
        return "lost together with a node or a site"
    if member.bad_sectors:
        return "unreadable sectors"
    return "an I/O error" if member.io_error else "no error is recorded; see mdcadm --history"
