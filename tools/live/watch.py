"""`mdcadm --watch`: a live view of the cluster and its arrays.

A terminal gets a full-screen display, a pipe or a dumb terminal gets text snapshots, and `--json`
prints one document per line. The daemon is polled periodically and after events.
"""

from __future__ import annotations

import os
import re
import signal
import sys
import time
from collections import deque
from contextlib import suppress
from typing import Any, Final, NoReturn

from mdcluster.control.arrays import ArrayList, MdstatArray, MdstatData, SyncInfo, Waiting
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.errors import ControlError
from mdcluster.control.member_io import MemberIoData
from mdcluster.control.protocol import EventLine
from mdcluster.control.shape import plain
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.texts import utc
from mdcluster.tools.cli.command import Command
from mdcluster.tools.history import latest
from mdcluster.tools.live.latency import Latency, latencies
from mdcluster.tools.live.screen import Screen
from mdcluster.tools.live.stream import BEGUN, Stream
from mdcluster.tools.live.watch_view import Scene, lasting, snapshot, window
from mdcluster.tools.output import Output, nobody_reads

SOON_S: Final = 0.5
"""Minimum interval between polls, used after an event has arrived."""
BUSY_S: Final = 1.0
"""Poll interval during a sync or a wait. After failed polls, it doubles up to `IDLE_S`."""
IDLE_S: Final = 5.0
SILENCE_S: Final = 2.0
EVENTS_MAX: Final = 64
_QUIET: Final = frozenset({"sync_moved", "committed", "health_changed", BEGUN})
"""Event kinds that are left out of the event list, because the display already reflects them."""


def run(command: Command, path: str, output: Output) -> int:
    """Watch until the user quits or stdout closes. Raise ControlError if the daemon stays away."""
    signal.signal(signal.SIGTERM, _end)
    signal.signal(signal.SIGHUP, _end)
    watch = _Watch(path)
    try:
        if command.has("json"):
            watch.print(output, watch.document)
        elif not output.terminal or os.environ.get("TERM", "dumb") == "dumb":
            watch.print(output, watch.text)
        else:
            with Screen(output.out, sys.stdin) as screen:
                watch.show(screen)
    except BrokenPipeError:
        nobody_reads()
    except KeyboardInterrupt:
        return 130
    finally:
        watch.close()
    return 0


def _end(number: int, frame: object) -> NoReturn:
    raise SystemExit(0)


class _Watch:
    """The latest polled state, and the schedule for the next poll."""

    def __init__(self, path: str) -> None:
        self._stream = Stream(path)
        self._client = Client(path, silence_s=SILENCE_S, patience_s=0)
        self._events: deque[EventLine] = deque(maxlen=EVENTS_MAX)
        self._status: ClusterStatus | None = None
        self._arrays: tuple[MdstatArray, ...] = ()
        self._running: dict[str, int] = {}
        self._counters = MemberIoData()
        self._latencies: tuple[Latency, ...] = ()
        self._problem = ""
        self._pause_s = BUSY_S
        self._looked_s = -IDLE_S
        self._news = False

    def close(self) -> None:
        self._stream.close()
        self._client.close()

    # --- output modes ------------------------------------------------------------------------

    def show(self, screen: Screen) -> None:
        self._recall()
        while True:
            self._look()
            size = screen.size()
            screen.draw(window(self._scene(), *size), size)
            if self._wait(screen):
                return

    def print(self, output: Output, made: Any) -> None:
        """Print the text that `made()` returns whenever the state has changed."""
        last: object = None
        while output.read_by_somebody():
            self._look()
            now = told(self._scene())
            if now != last:
                output.print(made())
                output.out.flush()
                self._events.clear()
                last = told(self._scene())
            self._wait(None)

    def text(self) -> str:
        return f"{snapshot(self._scene())}\n"

    def document(self) -> str:
        import json  # noqa: PLC0415

        scene = self._scene()
        document = {
            "time": utc(scene.now_s),
            "problem": scene.problem,
            "cluster": scene.status,
            "arrays": scene.arrays,
            "latencies": scene.latencies,
            "events": [{"event": e.event, **e.fields} for e in reversed(scene.events)],
        }
        return json.dumps(plain(document), separators=(",", ":")) + "\n"

    # --- polling -----------------------------------------------------------------------------

    def _scene(self) -> Scene:
        events = tuple(reversed(self._events))
        return Scene(
            self._status,
            self._arrays,
            self._running,
            events,
            self._problem,
            time.time(),
            self._latencies,
        )

    def _look(self) -> None:
        """Poll the daemon. On failure, keep the old state and record the error for display."""
        self._looked_s, self._news = time.monotonic(), False
        try:
            self._status = self._client.ask(Verb.STATUS, NoArgs(), ClusterStatus)
            self._arrays = self._client.ask(Verb.MDSTAT, NoArgs(), MdstatData).arrays
            self._running = self._serving()
            self._read_counters()
        except ControlError as error:
            self._client.close()
            self._pause_s = min(2 * self._pause_s, IDLE_S) if self._problem else BUSY_S
            self._problem = str(error)
            return
        self._problem = ""

    def _serving(self) -> dict[str, int]:
        counts = {x.name: x.serving for x in self._arrays if x.serving is not None}
        if len(counts) < len(self._arrays):  # Older daemons only count nodes listed as running.
            briefs = self._client.ask(Verb.ARRAYS, NoArgs(), ArrayList).arrays
            return {brief.name: brief.running for brief in briefs} | counts
        return counts

    def _read_counters(self) -> None:
        now = MemberIoData()
        with suppress(RefusedError):  # Older daemons do not support this request.
            now = self._client.ask(Verb.MEMBER_IO, NoArgs(), MemberIoData)
        self._counters, self._latencies = now, tuple(latencies(self._counters, now))

    def _recall(self) -> None:
        """Fill the event list from the daemon's history, if the daemon is new enough to have it."""
        with suppress(ControlError):
            for entry in latest(self._client, EVENTS_MAX):
                about = {"array": entry.array, "node": entry.node, "by": entry.by}
                told = {"time": entry.time, "on": entry.on, "what": entry.text, **about}
                self._events.append(EventLine(entry.event, told))

    def _wait(self, screen: Screen | None) -> bool:
        """Collect events until the next poll is due. Return True if the user quit."""
        while (left_s := self._due_s() - time.monotonic()) > 0:
            lines, ready = self._stream.step(
                min(left_s, BUSY_S), () if screen is None else screen.inputs
            )
            told = [line for line in lines if line.event not in _QUIET]
            self._events.extend(told)
            self._news |= any(line.event != "sync_moved" for line in lines)
            if screen is not None and ready and screen.ended():
                return True
        return False

    def _due_s(self) -> float:
        if self._news:
            return self._looked_s + SOON_S
        if self._problem:
            return self._looked_s + self._pause_s
        waits = self._status is not None and self._status.waiting
        syncs = any(array.sync is not None for array in self._arrays)
        return self._looked_s + (BUSY_S if waits or syncs else IDLE_S)


def told(scene: Scene) -> object:
    """Return a key for detecting changes. It ignores timers and rounds syncs to whole percents."""
    status = scene.status
    if status is not None:
        status = status._replace(
            lease_ms_left=None,
            refused=(),
            waiting=tuple(_undated(wait) for wait in lasting(status.waiting)),
            problems=tuple(map(_undated, status.problems)),
            nodes=tuple(
                node._replace(links=tuple(link._replace(rtt_us=None) for link in node.links))
                for node in status.nodes
            ),
        )
    arrays = tuple(array._replace(sync=_percent(array.sync), bitmap=None) for array in scene.arrays)
    errors = [one._replace(latency_ms=None) for one in scene.latencies if one.errors]
    return status, arrays, dict(scene.running), scene.events, scene.problem, errors


def _undated(wait: Waiting) -> Waiting:
    """Mask the wait's age and numbers, so that a running counter does not count as a change."""
    reason, ends = (re.sub(r"\d+", "#", text) for text in (wait.reason, wait.ends))
    return wait._replace(since_ms=0, reason=reason, ends=ends)


def _percent(sync: SyncInfo | None) -> SyncInfo | None:
    if sync is None:
        return None
    percent = 100 * sync.position_sectors // max(sync.end_sectors, 1)
    return sync._replace(position_sectors=percent, speed_kib=0, eta_s=None)
