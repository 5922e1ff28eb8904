"""Distribution of notifications to the log, the event stream and the metrics.

Notifications use one signal of the blinker library. Its sender is the event's kind, such as
"writer_changed", and `facts` has the event's fields. The signal references receivers weakly, so
callers must keep them alive. No commit depends on a receiver, whose exceptions are only logged.
"""

import json
import logging
import os
import queue
import re
import sys
import threading
import time
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Protocol

from blinker import Signal

from mdcluster.control.event_kinds import FREQUENT_KINDS
from mdcluster.core.model.ids import CLUSTER_KEY, NodeId
from mdcluster.formatting import format_utc

EventFields = dict[str, str | int]
REPEAT_INTERVAL_S = 10.0
RECENT_EVENTS_MAX = 256
QUEUED_LINES_MAX = 4096
"""The most log lines that may wait to be written. Further lines are dropped."""
CLOSE_TIMEOUT_S = 1.0

notifications = Signal("something happened on this node")

_TEXT_FIELDS = ("what", "why", "how", "was", "options")
_UUID_WORD = re.compile(r"(?<![\w/=-])[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}(?![\w/-])")
"""Matches a UUID that is not part of a path or the value of an option."""
_LOG = logging.getLogger("mdcluster")
_WARNING_KINDS = frozenset(
    {
        "apply_failed",
        "array_kept",
        "array_not_running",
        "drill_started",
        "fence_run",
        "fence_started",
        "member_failed",
        "node_down",
        "node_suspect",
        "preempted",
        "quorum_waived",
        "reads_blocked",
        "refused",
        "stalled",
        "state_directory_failed",
        "superblock_failed",
        "waiting",
        "witness_lost",
    }
)


def notify(kind: str, facts: EventFields) -> None:
    for receiver in notifications.receivers_for(kind):
        try:
            receiver(kind, facts=facts)
        except Exception:  # noqa: BLE001 - one receiver's bug must not affect the others
            _LOG.exception("an observer of %s failed", kind)


class EventLogger:
    """Writes notifications to the log, with node names in place of UUIDs. A repeated notification
    is logged once per `REPEAT_INTERVAL_S`, with a count of those omitted. An array keeps its UUID,
    and gets the name that `array_name` returns for it."""

    def __init__(self, array_name: Callable[[str], str | None]) -> None:
        self._array_name = array_name
        self._names: dict[str, str] = {}
        self._recent_events: OrderedDict[tuple[object, ...], tuple[float, int]] = OrderedDict()
        notifications.connect(self.receive)

    def set_node_name(self, node: NodeId, name: str) -> None:
        self._names[node] = name

    def receive(self, kind: str, facts: EventFields) -> None:
        level = logging.DEBUG if kind in FREQUENT_KINDS else logging.INFO
        if kind in _WARNING_KINDS:
            level = logging.WARNING
        if not _LOG.isEnabledFor(level):
            return
        repeated = self._rate_limit((kind, *facts.items()))
        if repeated is None:
            return
        named = {k: self._names.get(v, v) if isinstance(v, str) else v for k, v in facts.items()}
        if name := self._array_name(str(facts.get("key", facts.get("array", "")))):
            named["array_name"] = name
        if repeated:
            named["repeated"] = repeated
        _LOG.log(level, kind, extra={"facts": named})

    def _rate_limit(self, what: tuple[object, ...]) -> int | None:
        """Return None to skip a repeated event, or else the number of repeats skipped before it."""
        now_s = time.monotonic()
        logged_s, count = self._recent_events.pop(what, (-REPEAT_INTERVAL_S, 0))
        quiet = now_s - logged_s < REPEAT_INTERVAL_S
        self._recent_events[what] = (logged_s, count + 1) if quiet else (now_s, 0)
        while len(self._recent_events) > RECENT_EVENTS_MAX:
            self._recent_events.popitem(last=False)
        return None if quiet else count


class EventSink(Protocol):
    """A receiver of published events, such as `ControlServer` or `History`."""

    def wanted(self, kind: str) -> bool: ...

    def publish(self, kind: str, **fields: Any) -> None: ...


class EventStream:
    """Publishes notifications to a sink, such as the clients of the control socket.

    Each event gets the fields `time` (UTC) and `on` (this node's name). Nodes and arrays appear by
    name if `name_of` knows it, with their UUIDs in `node_uuid` and `array_uuid`. A member
    keeps its UUID in `device`, and gets a `device_name`. Texts for people have only the names."""

    def __init__(
        self, sink: EventSink, node_name: str, name_of: Callable[[str], str | None]
    ) -> None:
        self._sink = sink
        self._node_name = node_name
        self._name_of = name_of
        notifications.connect(self.receive)

    def receive(self, kind: str, facts: EventFields) -> None:
        if not self._sink.wanted(kind):
            return
        fields = {"time": format_utc(time.time()), "on": self._node_name, **facts}
        if "key" in fields:  # An entry's key is an array's UUID or `CLUSTER_KEY`.
            fields["array"] = fields.pop("key")
        if fields.get("array") == CLUSTER_KEY:
            del fields["array"]
        for fact in ("node", "array"):
            uuid = fields.get(fact)
            if isinstance(uuid, str) and (name := self._name_of(uuid)) is not None:
                fields |= {fact: name, f"{fact}_uuid": uuid}
        if "device" in fields and (name := self._name_of(str(fields["device"]))):
            fields["device_name"] = name
        for fact in filter(fields.__contains__, _TEXT_FIELDS):
            fields[fact] = _UUID_WORD.sub(self._name_or_uuid, str(fields[fact]))
        self._sink.publish(kind, **fields)

    def _name_or_uuid(self, found: re.Match[str]) -> str:
        return self._name_of(found[0]) or found[0]


class _Formatter(logging.Formatter):
    def __init__(self, node: str) -> None:
        super().__init__()
        self.node = node

    def event_and_fields(self, record: logging.LogRecord) -> tuple[str, dict[str, Any]]:
        """Return a log record's event name and fields. A non-event is named after its logger."""
        facts = getattr(record, "facts", None)
        if facts is not None:
            return record.getMessage(), facts
        parts = {"text": record.getMessage()}
        if record.exc_info:
            parts["trace"] = self.formatException(record.exc_info)
        return record.name.removeprefix("mdcluster."), parts


class TextFormatter(_Formatter):
    """Formats lines like `2026-01-31T12:00:00.000Z info alpha writer_changed writer=beta`."""

    def format(self, record: logging.LogRecord) -> str:
        event, facts = self.event_and_fields(record)
        head = f"{format_utc(record.created)} {record.levelname.lower()} {self.node} {event}"
        return " ".join([head, *(f"{key}={_format_value(value)}" for key, value in facts.items())])


class JsonFormatter(_Formatter):
    """Formats each line as a JSON object of time, level, logging node, event name and fields."""

    def format(self, record: logging.LogRecord) -> str:
        event, facts = self.event_and_fields(record)
        head = {
            "time": format_utc(record.created),
            "level": record.levelname.lower(),
            "on": self.node,
        }
        return json.dumps({**facts, **head, "event": event}, default=str)


def _format_value(value: object) -> str:
    text = str(value)
    plain = text and not any(c.isspace() or c in '"=' or not c.isprintable() for c in text)
    return text if plain else json.dumps(text, ensure_ascii=False)


class _ThreadedHandler(logging.Handler):
    """A log handler that writes from its own thread. If the output blocks (a full pipe, a stopped
    terminal, a hanging disk), lines are dropped and the node keeps running."""

    def __init__(self, fd: int) -> None:
        super().__init__()
        self._fd = fd
        self._lines: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._write_all, name="log", daemon=True)
        self._thread.start()

    def emit(self, record: logging.LogRecord) -> None:
        if self._lines.qsize() < QUEUED_LINES_MAX:
            self._lines.put(self.format(record).encode(errors="backslashreplace") + b"\n")

    def _write_all(self) -> None:
        while (line := self._lines.get()) is not None:
            with suppress(OSError):
                while line:
                    line = line[os.write(self._fd, line) :]

    def close(self) -> None:
        self._lines.put(None)
        self._thread.join(CLOSE_TIMEOUT_S)
        super().close()


def log_to_stderr(node: str, format_: str, level: str) -> None:
    handler = (
        _ThreadedHandler(sys.stderr.fileno()) if sys.stderr is not None else logging.NullHandler()
    )
    handler.setFormatter(JsonFormatter(node) if format_ == "json" else TextFormatter(node))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level.upper())
