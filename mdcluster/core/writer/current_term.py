"""Access to the writer-only state (`WriterTerm`) for code that also runs on a follower."""

from collections.abc import Callable
from typing import Protocol

from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.rules.failover.fitness import Condition
from mdcluster.core.writer.commit.commits import Commits


class WriterState(Protocol):
    commits: Commits
    detector: FailureDetector

    def reported_condition(self, node: Incarnation) -> Condition: ...


CurrentTerm = Callable[[], WriterState | None]
"""Returns the state that this node keeps while it is the writer, or None on a follower."""
