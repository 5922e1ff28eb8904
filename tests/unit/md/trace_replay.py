"""Replay of recorded traces, which reports the first step whose events or state differ.

Each step waits only until the recorded state is reached, so the machine's speed does not matter.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from tests.unit.limits import pauses_s
from tests.unit.md.driver_suite import TIMEOUT_S
from tests.unit.md.trace_player import Player, TraceLine, decode_lines

TRACES: Final = Path(__file__).parent / "traces"
KERNEL_VERSIONS: Final = ("6.1", "6.12")
"""The Linux versions on which traces were recorded."""


def load_traces(series: str) -> dict[str, list[TraceLine]]:
    """Return the traces recorded on one Linux version, keyed by script name."""
    return lines_by_script((TRACES / f"{series}.jsonl").read_text())


def lines_by_script(recording: str) -> dict[str, list[TraceLine]]:
    """Split a recording into traces by script name. The trace of a hung script ends at the hang."""
    texts: dict[str, list[str]] = {}
    for text in recording.splitlines():
        if text.startswith("# "):
            trace = texts[text[2:]] = []
        elif not text.startswith("#! "):
            trace.append(text)
    return {name: list(decode_lines(trace)) for name, trace in texts.items()}


def _comparable(line: TraceLine, early: bool) -> TraceLine:
    """Sort the events, since failures within a step have no order. `early` means before the first
    `activate`. The kernel driver finds no md thread then, so `clean` and `pending` are omitted."""
    left_out = ("clean", "pending") if early else ()
    now = {key: value for key, value in line.state.items() if key not in left_out}
    return replace(line, events=tuple(sorted(line.events)), state=now)


class TraceMismatchError(AssertionError):
    """The replay differs from the recording at step number `step_index`."""

    def __init__(self, step_index: int, played: TraceLine, wanted: TraceLine) -> None:
        super().__init__(f"step {step_index}:\n  played   {played}\n  recorded {wanted}")
        self.step_index = step_index


def comparable(trace: Iterable[TraceLine]) -> list[TraceLine]:
    """Return the trace without the details that vary between runs."""
    early, found = True, []
    for line in trace:
        early = early and line.do != "activate"
        found.append(_comparable(line, early))
    return found


async def replay(player: Player, trace: Iterable[TraceLine], limit_s: float = TIMEOUT_S) -> None:
    """Replay `trace`. Raise `TraceMismatchError` if a step still differs after `limit_s`."""
    trace = list(trace)
    early = True
    for at, (line, wanted) in enumerate(zip(trace, comparable(trace), strict=True)):
        early = early and line.do != "activate"

        async def reached(
            look: Callable[[], TraceLine], wanted: TraceLine = wanted, early: bool = early
        ) -> None:
            # Counted polls, unlike a deadline, give a starved process as many turns as any other.
            left_s = limit_s
            for pause_s in pauses_s():
                await asyncio.sleep(pause_s)  # A call in the background has yet to begin.
                left_s -= pause_s
                if _comparable(look(), early) == wanted or left_s <= 0:
                    return

        played = _comparable(await player.step(line.do, reached), early)
        if played != wanted:
            raise TraceMismatchError(at, played, wanted)
