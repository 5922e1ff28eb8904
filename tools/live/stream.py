"""A reconnecting subscription to the daemon's events, for `--events`, `--watch` and `--monitor`.

A lost connection is reopened with exponential backoff for up to `GIVE_UP_S`. Events from the gap
are not replayed. The stream marks the gap with `STREAM_LOST` and `STREAM_RESUMED` events instead.
"""

import math
import select
import time
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from mdcluster.control.client import Client
from mdcluster.control.errors import ControlError, NoDaemonError
from mdcluster.control.protocol import SILENCE_MAX_S, EventLine
from mdcluster.core.backoff import doubled
from mdcluster.formatting import format_utc

RETRY_MIN_S: Final = 0.1
RETRY_MAX_S: Final = 5.0
GIVE_UP_S: Final = 600.0

STREAM_LOST: Final = "stream_lost"
STREAM_RESUMED: Final = "stream_resumed"
STREAM_BEGUN: Final = "stream_begun"


class HasFileno(Protocol):
    def fileno(self) -> int: ...


class EventSubscription:
    """A subscription to the events in `kinds`, or to all events if `kinds` is empty.

    It raises ControlError if the daemon is unreachable at the start or for `GIVE_UP_S`.
    `retry_forever` prevents that, because `--monitor` must keep running to report a missing daemon.
    """

    def __init__(
        self,
        path: str,
        kinds: tuple[str, ...] = (),
        now_s: Callable[[], float] = time.monotonic,
        *,
        retry_forever: bool = False,
    ) -> None:
        self._kinds = kinds
        self._now_s = now_s
        self._client = Client(path)
        self._connected = not retry_forever
        self._give_up_s = math.inf if retry_forever else GIVE_UP_S
        if not retry_forever:
            self._client.subscribe(kinds)
        self._subscribed = False
        self._last_heard_s = now_s()
        self._lost_since_s: float | None = None
        self._lost_reason = ""
        self._backoff_s = RETRY_MIN_S
        self._retry_at_s = 0.0

    def close(self) -> None:
        self._client.close()

    @property
    def is_subscribed(self) -> bool:
        return self._subscribed

    def wait_for_events(
        self, timeout_s: float, others: Sequence[HasFileno] = ()
    ) -> tuple[list[EventLine], list[HasFileno]]:
        """Wait until events arrive, one of the files in `others` is readable, or `timeout_s` has
        passed. Return the events, including the `STREAM_*` markers, and the readable files."""
        if not self._connected and self._now_s() >= self._retry_at_s:
            self._reconnect()
        if not self._connected:
            left_s = max(self._retry_at_s - self._now_s(), 0.0)
            return [], select.select(others, [], [], min(timeout_s, left_s))[0]
        silent_s = max(self._last_heard_s + SILENCE_MAX_S - self._now_s(), 0.0)
        ready = select.select([self._client, *others], [], [], min(timeout_s, silent_s))[0]
        if self._client in ready:
            ready.remove(self._client)
            return self._read_events(), ready
        if self._now_s() >= self._last_heard_s + SILENCE_MAX_S:
            return self._on_lost(f"the daemon has been silent for {SILENCE_MAX_S:g} s"), ready
        return [], ready

    def _read_events(self) -> list[EventLine]:
        try:
            answers = self._client.read_messages()
        except ControlError as error:
            return self._on_lost(str(error))
        self._last_heard_s = self._now_s()
        lines = []
        for answer in answers:
            if isinstance(answer, EventLine):
                lines.append(answer)
            elif answer.final:
                return [*lines, *self._on_lost(answer.text)]
            elif not self._subscribed:
                lines.append(self._on_subscribed())
        return lines

    def _on_subscribed(self) -> EventLine:
        self._subscribed = True
        self._backoff_s = RETRY_MIN_S
        gap_s, self._lost_since_s = self._lost_since_s, None
        if gap_s is None:
            return EventLine(STREAM_BEGUN, {"time": format_utc(time.time())})
        gap_ms = round((self._now_s() - gap_s) * 1000)
        return EventLine(STREAM_RESUMED, {"time": format_utc(time.time()), "gap_ms": gap_ms})

    def _on_lost(self, why: str) -> list[EventLine]:
        """Disconnect and schedule a retry. Return a `STREAM_LOST` event once per outage."""
        self._client.close()
        self._connected = self._subscribed = False
        self._lost_reason = why
        self._retry_at_s = self._now_s() + self._backoff_s
        self._backoff_s = doubled(self._backoff_s, RETRY_MAX_S)
        if self._lost_since_s is not None:
            return []
        self._lost_since_s = self._now_s()
        return [EventLine(STREAM_LOST, {"time": format_utc(time.time()), "why": why})]

    def _reconnect(self) -> None:
        if self._lost_since_s is not None and self._now_s() - self._lost_since_s >= self._give_up_s:
            raise NoDaemonError(f"no daemon for {GIVE_UP_S:g} s: {self._lost_reason}")
        try:
            self._client.subscribe(self._kinds)
        except ControlError as error:
            self._on_lost(str(error))
            return
        self._connected = True
        self._last_heard_s = self._now_s()
