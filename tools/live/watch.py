"""`mdcadm --watch`: a live view of the cluster and its arrays.

A terminal gets a full-screen display, a pipe or a dumb terminal gets text snapshots, and `--json`
prints one document per line. The daemon is polled periodically and after events.
"""

import os
import re
import signal
import sys
import time
from collections import deque
from contextlib import suppress
from typing import Any, Final, NoReturn
lazy import json

from mdcluster.control.arrays import MdstatArray, MdstatData, SyncInfo, WaitInfo
from mdcluster.control.client import Client
from mdcluster.control.errors import ControlError
from mdcluster.control.json_records import to_json
from mdcluster.control.member_io import MemberIoData
from mdcluster.control.protocol import EventLine
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.core.backoff import doubled
from mdcluster.formatting import format_utc
from mdcluster.tools.cli.command import Command
from mdcluster.tools.live.latency import MemberLatency, latencies
from mdcluster.tools.live.screen import Screen
from mdcluster.tools.live.stream import STREAM_BEGUN, EventSubscription
from mdcluster.tools.live.watch_view import WatchState, layout_screen, long_waits, snapshot_text
from mdcluster.tools.output import Output, discard_stdout
from mdcluster.tools.render.history import fetch_latest

MIN_POLL_S: Final = 0.5
"""The shortest interval between polls. It applies when an event triggers the poll."""
FAST_POLL_S: Final = 1.0
"""Poll interval during a sync or a wait. After failed polls, it doubles up to `IDLE_POLL_S`."""
IDLE_POLL_S: Final = 5.0
REPLY_TIMEOUT_S: Final = 2.0
EVENTS_MAX: Final = 64
_HIDDEN_EVENTS: Final = frozenset({"sync_moved", "committed", "health_changed", STREAM_BEGUN})
"""Event kinds that are left out of the event list, because the display already reflects them."""


def run(command: Command, path: str, output: Output) -> int:
    """Watch until the user quits or stdout closes. Raise ControlError if the daemon is gone."""
    signal.signal(signal.SIGTERM, _exit_on_signal)
    signal.signal(signal.SIGHUP, _exit_on_signal)
    watch = _Watch(path)
    try:
        if command.has("json"):
            watch.print_on_change(output, watch.json_line)
        elif not output.is_terminal or os.environ.get("TERM", "dumb") == "dumb":
            watch.print_on_change(output, watch.snapshot_text)
        else:
            with Screen(output.out, sys.stdin) as screen:
                watch.show(screen)
    except BrokenPipeError:
        discard_stdout()
    except KeyboardInterrupt:
        return 130
    finally:
        watch.close()
    return 0


def _exit_on_signal(number: int, frame: object) -> NoReturn:
    raise SystemExit(0)


class _Watch:
    def __init__(self, path: str) -> None:
        self._stream = EventSubscription(path)
        self._client = Client(path, silence_timeout_s=REPLY_TIMEOUT_S, reconnect_timeout_s=0)
        self._events: deque[EventLine] = deque(maxlen=EVENTS_MAX)
        self._status: ClusterStatus | None = None
        self._arrays: tuple[MdstatArray, ...] = ()
        self._node_count_by_array: dict[str, int] = {}
        self._io_counters = MemberIoData()
        self._latencies: tuple[MemberLatency, ...] = ()
        self._poll_error = ""
        self._retry_delay_s = FAST_POLL_S
        self._polled_at_s = -IDLE_POLL_S
        self._has_new_events = False

    def close(self) -> None:
        self._stream.close()
        self._client.close()

    def show(self, screen: Screen) -> None:
        self._load_history()
        while True:
            self._poll()
            size = screen.size()
            screen.draw(layout_screen(self._state(), *size), size)
            if self._wait_for_next_poll(screen):
                return

    def print_on_change(self, output: Output, render: Any) -> None:
        last: object = None
        while output.stdout_has_reader():
            self._poll()
            now = comparable_state(self._state())
            if now != last:
                output.print(render())
                output.out.flush()
                self._events.clear()
                last = comparable_state(self._state())
            self._wait_for_next_poll(None)

    def snapshot_text(self) -> str:
        return f"{snapshot_text(self._state())}\n"

    def json_line(self) -> str:
        state = self._state()
        document = {
            "time": format_utc(state.now_s),
            "problem": state.problem,
            "cluster": state.status,
            "arrays": state.arrays,
            "latencies": state.latencies,
            "events": [{"event": e.event, **e.fields} for e in reversed(state.events)],
        }
        return json.dumps(to_json(document), separators=(",", ":")) + "\n"

    def _state(self) -> WatchState:
        events = tuple(reversed(self._events))
        return WatchState(
            self._status,
            self._arrays,
            self._node_count_by_array,
            events,
            self._poll_error,
            time.time(),
            self._latencies,
        )

    def _poll(self) -> None:
        """Poll the daemon. On failure, keep the old state and record the error for display."""
        self._polled_at_s, self._has_new_events = time.monotonic(), False
        try:
            self._status = self._client.query(Verb.STATUS, NoArgs(), ClusterStatus)
            self._arrays = self._client.query(Verb.MDSTAT, NoArgs(), MdstatData).arrays
            self._node_count_by_array = {x.name: x.serving or 0 for x in self._arrays}
            self._read_counters()
        except ControlError as error:
            self._client.close()
            self._retry_delay_s = (
                doubled(self._retry_delay_s, IDLE_POLL_S) if self._poll_error else FAST_POLL_S
            )
            self._poll_error = str(error)
            return
        self._poll_error = ""

    def _read_counters(self) -> None:
        now = self._client.query(Verb.MEMBER_IO, NoArgs(), MemberIoData)
        self._io_counters, self._latencies = now, tuple(latencies(self._io_counters, now))

    def _load_history(self) -> None:
        with suppress(ControlError):
            for entry in fetch_latest(self._client, EVENTS_MAX):
                about = {"array": entry.array, "node": entry.node, "by": entry.by}
                fields = {"time": entry.time, "on": entry.on, "what": entry.text, **about}
                self._events.append(EventLine(entry.event, fields))

    def _wait_for_next_poll(self, screen: Screen | None) -> bool:
        """Collect events until the next poll is due. Return True if the user quit."""
        while (left_s := self._next_poll_s() - time.monotonic()) > 0:
            lines, ready = self._stream.wait_for_events(
                min(left_s, FAST_POLL_S), () if screen is None else screen.input_streams
            )
            shown = [line for line in lines if line.event not in _HIDDEN_EVENTS]
            self._events.extend(shown)
            self._has_new_events |= any(line.event != "sync_moved" for line in lines)
            if screen is not None and ready and screen.quit_pressed():
                return True
        return False

    def _next_poll_s(self) -> float:
        if self._has_new_events:
            return self._polled_at_s + MIN_POLL_S
        if self._poll_error:
            return self._polled_at_s + self._retry_delay_s
        waits = self._status is not None and self._status.waiting
        syncs = any(array.sync is not None for array in self._arrays)
        return self._polled_at_s + (FAST_POLL_S if waits or syncs else IDLE_POLL_S)


def comparable_state(state: WatchState) -> object:
    """Return `state` without timers and fractions of a percent, to detect changes worth showing."""
    status = state.status
    if status is not None:
        status = status._replace(
            lease_ms_left=None,
            refused=(),
            waiting=tuple(_mask_numbers(wait) for wait in long_waits(status.waiting)),
            problems=tuple(map(_mask_numbers, status.problems)),
            nodes=tuple(
                node._replace(links=tuple(link._replace(rtt_us=None) for link in node.links))
                for node in status.nodes
            ),
        )
    arrays = tuple(
        array._replace(sync=_round_to_percent(array.sync), bitmap=None) for array in state.arrays
    )
    errors = [one._replace(latency_ms=None) for one in state.latencies if one.errors]
    # The equality of the status would ignore its later fields, such as the forecast.
    return to_json(status), arrays, dict(state.node_counts), state.events, state.problem, errors


def _mask_numbers(wait: WaitInfo) -> WaitInfo:
    """Blank out the wait's age and all digits, so that counting up does not trigger new output."""
    reason, ends = (re.sub(r"\d+", "#", text) for text in (wait.reason, wait.ends))
    return wait._replace(since_ms=0, reason=reason, ends=ends)


def _round_to_percent(sync: SyncInfo | None) -> SyncInfo | None:
    if sync is None:
        return None
    percent = 100 * sync.position_sectors // max(sync.end_sectors, 1)
    return sync._replace(position_sectors=percent, speed_kib=0, eta_s=None)
