"""Replay of recorded traces, which reports the first step whose events or state differ.

Each step waits only until the recorded state is reached, so the machine's speed does not matter.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from tests.unit.md.port_suite import PATIENCE_S
from tests.unit.md.trace_player import Line, Player, lines_of

TRACES: Final = Path(__file__).parent / "traces"
SERIES: Final = ("6.1", "6.12")
"""The Linux versions on which traces were recorded."""


def recorded(series: str) -> dict[str, list[Line]]:
    """Return the traces recorded on one Linux version, keyed by script name."""
    return lines_by_script((TRACES / f"{series}.jsonl").read_text())


def lines_by_script(recording: str) -> dict[str, list[Line]]:
    """Split a recording into traces by script name. The trace of a hung script ends at the hang."""
    texts: dict[str, list[str]] = {}
    for text in recording.splitlines():
        if text.startswith("# "):
            trace = texts[text[2:]] = []
        elif not text.startswith("#! "):
            trace.append(text)
    return {name: list(lines_of(trace)) for name, trace in texts.items()}


def _comparable(line: Line, early: bool) -> Line:
    """Sort the events, since failures within a step have no order. `early` means before the first
    `activate`. The kernel driver finds no md thread then, so `clean` and `pending` are omitted."""
    left_out = ("clean", "pending") if early else ()
    now = {key: value for key, value in line.now.items() if key not in left_out}
    return replace(line, events=tuple(sorted(line.events)), now=now)


class Differs(AssertionError):
    """The replay differs from the recording at step number `at`."""

    def __init__(self, at: int, played: Line, wanted: Line) -> None:
        super().__init__(f"step {at}:\n  played   {played}\n  recorded {wanted}")
        self.at = at


def comparable(trace: Iterable[Line]) -> list[Line]:
    """Return the trace without the details that vary between runs."""
    early, found = True, []
    for line in trace:
        early = early and line.do != "activate"
        found.append(_comparable(line, early))
    return found


async def replay(player: Player, trace: Iterable[Line], limit_s: float = PATIENCE_S) -> None:
    """Replay `trace`. Raise `Differs` if a step does not match the recording within `limit_s`."""
    trace = list(trace)
    early = True
    for at, (line, wanted) in enumerate(zip(trace, comparable(trace), strict=True)):
        early = early and line.do != "activate"

        async def reached(
            look: Callable[[], Line], wanted: Line = wanted, early: bool = early
        ) -> None:
            loop = asyncio.get_running_loop()
            latest_s = loop.time() + limit_s
            while _comparable(look(), early) != wanted and loop.time() < latest_s:  # noqa: ASYNC110
                await asyncio.sleep(0.001)

        played = _comparable(await player.step(line.do, reached), early)
        if played != wanted:
            raise Differs(at, played, wanted)
