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
from datetime import datetime
from typing import Final, NamedTuple

from mdcluster.control.arrays import FailureInfo
from mdcluster.control.history import HistoryEntry
from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.ids import NodeId
from mdcluster.core.view import NodeView
from mdcluster.runtime import observe
from mdcluster.runtime.history import ENTRIES_MAX
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.status import views

RECENT_S: Final = 30 * 86_400
_ERROR_KEPT_S: Final = 600
"""An older error does not explain a failure, as the member has evidently survived it."""
_CAUSE_MAX_CHARS: Final = 300
_TIMEOUT_S: Final = 1.0
_METHOD: Final = "member_error"
_EVENT_TEXT: Final = re.compile(r"member (\d+): (.*)", re.DOTALL)


class Failure(NamedTuple):
    array: str
    number: int
    time_s: int
    cause: str


class _Error(NamedTuple):
    text: str
    expiry_s: float


class MemberFailures:
    def __init__(
        self, calls: RemoteCalls, view: Callable[[], NodeView], history: Iterable[HistoryEntry]
    ) -> None:
        self._calls, self._view = calls, view
        self._failures = deque(recorded_failures(history), ENTRIES_MAX)
        self._errors: dict[str, _Error] = {}  # by member
        self._tasks: set[asyncio.Task[None]] = set()
        calls.methods[_METHOD] = self._on_call
        observe.notifications.connect(self._on_event)

    def of_array(self, state: ArrayState) -> tuple[FailureInfo, ...]:
        return tuple(summarize(state, self._failures, int(time.time())))

    def on_change(self, before: ArrayState, after: ArrayState, by: str) -> None:
        for old in before.members:
            new = after.member(old.device)
            if new is None or (_is_failed(before, old) and not _is_failed(after, new)):
                self._errors.pop(old.device, None)
            elif _is_failed(after, new) and old.state is not MemberState.FAULTY:
                task = asyncio.create_task(self._record(after.uuid, new, by))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)

    async def _record(self, array: str, member: Member, by: str) -> None:
        if "@" in by and not member.io_error:  # A user is USER@HOST, and a daemon is a node's name.
            cause = f"requested by {by}"
        else:
            error = self._local_error(member.device) or await self._peer_error(member.device)
            cause = error or _committed_cause(member)
        self._failures.append(Failure(array, member.number, int(time.time()), cause))
        what = f"member {member.number}: {cause}"
        observe.notify("member_faulty", {"array": array, "device": member.device, "what": what})

    async def _peer_error(self, device: str) -> str:
        view = self._view()
        nodes = sorted(views.connected_nodes(view) - view.suspects)
        calls = (self._calls.call(node, _METHOD, device, _TIMEOUT_S) for node in nodes)
        results = await asyncio.gather(*calls, return_exceptions=True)
        return next((one for one in results if one and isinstance(one, str)), "")

    async def _on_call(self, _caller: NodeId, device: str) -> str:
        return self._local_error(device)

    def _local_error(self, device: str) -> str:
        error = self._errors.get(device)
        if error is None or time.monotonic() > error.expiry_s:
            return ""
        return f"seen by {self._view().name}: {error.text}"

    def _on_event(self, kind: str, facts: observe.EventFields) -> None:
        if kind in ("member_failed", "superblock_failed"):
            device, text = str(facts["device"]), str(facts["why"])[:_CAUSE_MAX_CHARS]
            if self._local_error(device):  # Later errors are mostly consequences of the first.
                text = self._errors[device].text
            self._errors[device] = _Error(text, time.monotonic() + _ERROR_KEPT_S)


def recorded_failures(history: Iterable[HistoryEntry]) -> Iterator[Failure]:
    for entry in history:
        if entry.event == "member_faulty" and (found := _EVENT_TEXT.fullmatch(entry.text)):
            with suppress(ValueError):
                time_s = int(datetime.fromisoformat(entry.time).timestamp())
                yield Failure(entry.array_uuid, int(found[1]), time_s, found[2])


def summarize(state: ArrayState, failures: Iterable[Failure], now_s: int) -> Iterator[FailureInfo]:
    """Describe each member that is faulty now or has failed lately."""
    of_array = [one for one in failures if one.array == state.uuid]
    for member in state.members:
        own = [one for one in of_array if one.number == member.number]
        recent = sum(now_s - one.time_s < RECENT_S for one in own)
        if own and (recent or _is_failed(state, member)):
            yield FailureInfo(member.number, own[-1].cause, own[-1].time_s, recent)
        elif _is_failed(state, member):
            yield FailureInfo(member.number, _committed_cause(member), 0, 0)


def _is_failed(state: ArrayState, member: Member) -> bool:
    return member.state is MemberState.FAULTY and not state.is_snapshot_member(member.device)


def _committed_cause(member: Member) -> str:
    if member.site_loss:
        return "lost together with a node or a site"
    if member.bad_sectors:
        return "unreadable sectors"
    return "an I/O error" if member.io_error else "no error is recorded; see mdcadm --history"
