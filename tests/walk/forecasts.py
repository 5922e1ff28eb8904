"""The forecast for the loss of a failover's owner, and its comparison with that loss.

Times, and the choice among able successors, are only logged and counted, since a busy machine
changes both.
"""

import time

from mdcluster.control.forecast import WhatIfData
from mdcluster.control.verbs import Verb, WhatIfArgs
from tests.walk.report import Violation

CERTAIN_STOPS = ("no_quorum", "drained")
"""These causes follow from the committed state. A slow check can suggest any other."""
STOP_S = 8.0


class Forecast:
    def __init__(self, walk, array, owner, until, able):
        """`able` has the nodes that could take over, by the walk's own account. If there is none,
        this waits for the forecast of a stop, since a slow check reports its earlier result."""

        def ask():
            found = walk.admin.query(owner, Verb.WHAT_IF, WhatIfArgs(owner, array.name), WhatIfData)
            verdict = _of_host(found).verdict if isinstance(found, WhatIfData) else "unknown"
            return (verdict != "unknown" if able else verdict == "stops") and found

        data = until("the forecast is known" if able else "a stop is forecast", ask)
        self._report, self._slowdown, self._outcome = (
            walk.report,
            walk.nodes.slowdown,
            _of_host(data),
        )
        self._cause = data.notes[self._outcome.note - 1].cause if self._outcome.note else ""
        self._report.log(f"forecast without {owner}: {self._outcome} {self._cause}")
        self._owner, self._until, self._able = owner, until, able

    def compare(self, serving):
        """Call this right after the kill."""
        began_s, outcome = time.monotonic(), self._outcome

        def heirs():
            return [node for node in serving() if node != self._owner]

        if outcome.verdict == "stops" and (self._cause in CERTAIN_STOPS or not self._able):
            end_s = began_s + STOP_S * self._slowdown
            self._until("the stop has lasted", lambda: heirs() or time.monotonic() > end_s)
            if found := heirs():
                raise Violation(f"wrong forecast: {found} serves in spite of {self._cause}")
            self._report.count("forecasts of a stop, right")
            return
        (heir, *_) = self._until(f"a survivor serves; forecast: {outcome}", heirs)
        if heir not in self._able:
            raise Violation(f"{heir} serves, although it is drained or has a defect")
        if outcome.verdict == "stops":
            self._report.count("forecasts of a stop, wrong")
            return
        took_ms = 1000 * (time.monotonic() - began_s)
        self._report.log(f"{heir} serves after {took_ms:.0f} ms; forecast: {outcome.time_ms} ms")
        is_close = abs(took_ms - outcome.time_ms) <= max(2000, took_ms / 5)
        self._report.count("forecasts of a move, right")
        self._report.count(f"forecast times, {'close' if is_close else 'off'}")
        self._report.count(f"forecast successors, {'right' if heir in outcome.nodes else 'other'}")


def _of_host(data):
    return next(row for row in data.rows if row.kind == "host").outcomes[0]
