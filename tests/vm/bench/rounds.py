"""Statistics and storage for benchmark rounds. A round maps names to measured values."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from statistics import median
from typing import Any, Literal

from tests.bench.figures import Figure

Value = float | str | list[float]
Round = Mapping[str, Value]


class RoundsError(Exception):
    """A file of saved rounds cannot be parsed."""


def numbers(rounds: Sequence[Round], key: str) -> list[float]:
    """Return the value of `key` in each round that has a number for it."""
    found = [one[key] for one in rounds if key in one]
    return [float(value) for value in found if isinstance(value, int | float)]


def ratios(rounds: Sequence[Round], key: str, of: str) -> list[float]:
    """Return, for each round, the value of `key` divided by the value of `of`."""
    pairs = zip(numbers(rounds, key), numbers(rounds, of), strict=True)
    return [one / other for one, other in pairs]


def median_row(
    part: str,
    what: str,
    values: Sequence[float],
    unit: str,
    aim: float | None = None,
    sense: Literal["at_most", "at_least"] = "at_most",
    note: str = "",
) -> Figure:
    """Return a table row with the median, and with the minimum and maximum in its note."""
    seen = f"{format_number(min(values))} to {format_number(max(values))}, n={len(values)}"
    words = "; ".join(word for word in (seen, note) if word)
    return Figure(part, what, median(values), unit, aim, sense, words)


def format_number(value: float) -> str:
    """Format a value with three significant digits, or as an integer from 100 upwards."""
    return f"{value:.0f}" if abs(value) >= 100 else f"{value:.3g}"


@dataclass(frozen=True, slots=True)
class SavedRun:
    """The results of a run, which --json saves and --from prints again."""

    facts: dict[str, str]
    rounds: dict[str, list[Round]]
    """The measured rounds, keyed by the name of their family."""

    def text(self, figures: Sequence[Figure]) -> str:
        lines = [asdict(figure) | {"verdict": figure.verdict} for figure in figures]
        return json.dumps({"facts": self.facts, "figures": lines, "rounds": self.rounds}, indent=2)


def parse(text: str) -> SavedRun:
    """Parse the output of `SavedRun.text`. Raise `RoundsError` for any other input."""
    try:
        found: Any = json.loads(text)
        facts, rounds = dict(found["facts"]), dict(found["rounds"])
        assert all(isinstance(one, dict) for rows in rounds.values() for one in rows)
    except (ValueError, KeyError, TypeError, AssertionError) as error:
        raise RoundsError(f"no rounds of this bench: {error!r}") from None
    return SavedRun({str(k): str(v) for k, v in facts.items()}, rounds)


def merge_documents(documents: Sequence[SavedRun]) -> SavedRun:
    """Merge the results of several runs. A fact that differs lists each of its values once."""
    facts: dict[str, str] = {}
    rounds: dict[str, list[Round]] = {}
    for document in documents:
        for key, fact in document.facts.items():
            if fact not in facts.get(key, "").split("; "):
                facts[key] = "; ".join(filter(None, (facts.get(key, ""), fact)))
        for family, rows in document.rounds.items():
            rounds[family] = [*rounds.get(family, []), *rows]
    return SavedRun(facts, rounds)
