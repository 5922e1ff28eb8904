"""The bounded event history for `mdcadm --history`, which survives restarts.

Events are JSON lines in the state directory's file `history`, which becomes `history.old` when it
is full. A thread writes them without fsync, so a power loss may lose the last lines. No decision
depends on them. Events that cannot be written remain available in memory.
"""

import json
import logging
import os
import queue
import re
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from mdcluster.control.errors import ProtocolError
from mdcluster.control.event_kinds import FREQUENT_KINDS, format_fields
from mdcluster.control.history import (
    EVENTS_PER_PAGE_MAX,
    NAME_MAX,
    TEXT_MAX,
    HistoryData,
    HistoryEntry,
)
from mdcluster.control.json_records import from_json, to_json
from mdcluster.host.files import read_bounded

FILE = "history"
ENTRIES_MAX: Final = 4096
FILE_MAX_BYTES: Final = 512 * 1024
QUEUED_LINES_MAX: Final = 1024
CLOSE_TIMEOUT_S: Final = 1.0
ENTRY_NUMBER_MAX: Final = 1 << 53
_REPEATING_KINDS: Final = frozenset({"apply_failed", "fence_started", "refused", "waiting"})
"""Events that repeat while a condition lasts. Uninterrupted repetitions are recorded once."""
RECENT_EVENTS_MAX: Final = 32
_STRING_FIELDS: Final = ("time", "on", "array", "array_uuid", "node", "by")
_FIELDS_NOT_IN_TEXT: Final = (*_STRING_FIELDS, "term", "name", "node_uuid", "seq", "serial")

log = logging.getLogger("mdcluster.history")


class History:
    """Records events in memory and in the state directory, which the caller must have locked."""

    def __init__(self, state_dir: Path, term: Callable[[], int]) -> None:
        self._path = state_dir / FILE
        self._old_path = state_dir / f"{FILE}.old"
        self._term = term
        self._entries: deque[HistoryEntry] = deque(maxlen=ENTRIES_MAX)
        self._entries.extend(stored_entries(state_dir))
        self._last_number = self._entries[-1].number if self._entries else 0
        self._recent_events: deque[tuple[str, ...]] = deque(maxlen=RECENT_EVENTS_MAX)
        self._lines: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self._last_write_failed = False
        self._thread = threading.Thread(target=self._write_all, name="history", daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._lines.put(None)
        self._thread.join(CLOSE_TIMEOUT_S)

    def wanted(self, kind: str) -> bool:
        return kind not in FREQUENT_KINDS

    def publish(self, kind: str, **fields: Any) -> None:
        text = _format_other_fields(fields)[:TEXT_MAX]
        if kind not in _REPEATING_KINDS:
            self._recent_events.clear()
        elif self._is_repetition(kind, str(fields.get("array", "")), text):
            return
        self._last_number += 1
        term = fields.get("term")
        names = {key: str(fields.get(key, ""))[:NAME_MAX] for key in _STRING_FIELDS}
        entry = HistoryEntry(
            self._last_number,
            event=kind,
            term=term if isinstance(term, int) else self._term(),
            text=text,
            **names,
        )
        self._entries.append(entry)
        if self._lines.qsize() < QUEUED_LINES_MAX:
            self._lines.put(json.dumps(to_json(entry), separators=(",", ":")).encode() + b"\n")

    def _is_repetition(self, *what: str) -> bool:
        """Return whether this event was recorded recently, ignoring any numbers in its text."""
        known = tuple(re.sub(r"\d+", "#", part) for part in what)
        if known in self._recent_events:
            return True
        self._recent_events.append(known)
        return False

    def entries_after(self, number: int) -> HistoryData:
        found = [entry for entry in self._entries if entry.number > number][:EVENTS_PER_PAGE_MAX]
        first = self._entries[0].number if self._entries else 0
        return HistoryData(tuple(found), first, self._last_number)

    def _write_all(self) -> None:
        at_line_start = False  # A crash or a full disk may have left half a line in the file.
        while (line := self._lines.get()) is not None:
            try:
                self._write(line if at_line_start else b"\n" + line)
            except OSError as error:
                if not self._last_write_failed:
                    log.warning("%s cannot be written: %s", self._path, error.strerror)
                self._last_write_failed, at_line_start = True, False
            else:
                self._last_write_failed, at_line_start = False, True

    def _write(self, line: bytes) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC | os.O_NOFOLLOW
        with open(os.open(self._path, flags, 0o600), "ab") as file:
            if file.tell() + len(line) > FILE_MAX_BYTES and file.tell():
                os.replace(self._path, self._old_path)
                self._write(line)
                return
            file.write(line)


def _format_other_fields(fields: dict[str, Any]) -> str:
    return format_fields(
        {key: value for key, value in fields.items() if key not in _FIELDS_NOT_IN_TEXT}
    )


def stored_entries(state_dir: Path) -> list[HistoryEntry]:
    entries: list[HistoryEntry] = []
    for entry in (*_read(state_dir / f"{FILE}.old"), *_read(state_dir / FILE)):
        if not entries or entry.number > entries[-1].number:
            entries.append(entry)
    return entries


def _read(path: Path) -> Iterator[HistoryEntry]:
    """Yield the events in a history file, skipping lines that are torn or in an unknown format."""
    data = b""
    with suppress(OSError):
        data = read_bounded(path, 2 * FILE_MAX_BYTES, follow=False)
    for line in data.splitlines():
        with suppress(ValueError, ProtocolError, RecursionError):
            entry = from_json(HistoryEntry, json.loads(line), FILE, strict=False)
            if 0 < entry.number < ENTRY_NUMBER_MAX:
                yield entry
