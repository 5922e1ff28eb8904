"""Metrics that accumulate between scrapes: event counts and durations."""

import time
from collections.abc import Callable, Iterable

from prometheus_client import CollectorRegistry, Counter, Histogram

from mdcluster.core.effects import Effect, PersistEntry, SetSuspendedRange
from mdcluster.core.messages import SuspendedRangeReport
from mdcluster.core.model.ids import CommitVersion
from mdcluster.runtime.observe import EventFields

BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)


class Recorder:
    def __init__(self, node: str, clock_s: Callable[[], float] = time.monotonic) -> None:
        self.registry = registry = CollectorRegistry()
        self._clock_s = clock_s
        self._term = 0
        self._commit_starts: dict[str, tuple[CommitVersion, float]] = {}
        self._suspension_starts: dict[str, tuple[tuple[int, int], float]] = {}

        def counter(name: str, text: str) -> Counter:
            return Counter(name, text, ["node"], "mdcluster", registry=registry).labels(node)

        def histogram(name: str, text: str) -> Histogram:
            made = Histogram(
                name, text, ["node"], "mdcluster", registry=registry, buckets=BUCKETS_S
            )
            return made.labels(node)

        self._elections = counter("elections", "Terms in which this node saw a writer.")
        self._counters = {
            "node_fenced": counter("fences", "Fences that this node saw confirmed."),
            "stalled": counter("stalls", "Times that this daemon was frozen or starved of CPU."),
        }
        self._commit_histogram = histogram("commit_seconds", "Time for a quorum to store a commit.")
        self.journal_fsync_histogram = histogram(
            "journal_fsync_seconds", "Journal writes, with their fsync."
        )

    def on_effects(self, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, PersistEntry):
                key, version = effect.entry.key, effect.entry.version
                if key not in self._commit_starts or self._commit_starts[key][0] != version:
                    self._commit_starts[key] = version, self._clock_s()
            elif isinstance(effect, SetSuspendedRange):
                self._suspended_since_s(effect)

    def on_event(self, kind: str, facts: EventFields) -> None:
        if kind in self._counters:
            self._counters[kind].inc()
        elif kind == "writer_changed" and int(facts["term"]) > self._term:
            self._term = int(facts["term"])
            self._elections.inc()
        elif kind == "committed" and (proposed := self._commit_starts.get(str(facts["key"]))):
            version, since_s = proposed
            if (version.term, version.seq) == (facts["term"], facts["seq"]):
                self._commit_histogram.observe(self._clock_s() - since_s)

    def suspended_range_ages_s(self, ranges: Iterable[SuspendedRangeReport]) -> dict[str, float]:
        """Return, by array UUID, the time since each suspended range last moved."""
        since = {r.array: self._suspended_since_s(r) for r in ranges if r.lo_sectors < r.hi_sectors}
        self._suspension_starts = {array: self._suspension_starts[array] for array in since}
        return {array: self._clock_s() - since_s for array, since_s in since.items()}

    def _suspended_since_s(self, range_: SetSuspendedRange | SuspendedRangeReport) -> float:
        bounds = range_.lo_sectors, range_.hi_sectors
        if (
            range_.array not in self._suspension_starts
            or self._suspension_starts[range_.array][0] != bounds
        ):
            self._suspension_starts[range_.array] = bounds, self._clock_s()
        return self._suspension_starts[range_.array][1]
