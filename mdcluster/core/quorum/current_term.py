"""The access to the writer's term for those parts that also work on a follower."""

from collections.abc import Callable
from typing import Protocol

from mdcluster.core.leader.commit.commits import Commits
from mdcluster.core.liveness.failure_detector import FailureDetector


class Term(Protocol):
    commits: Commits
    detector: FailureDetector


CurrentTerm = Callable[[], Term | None]
"""Returns this node's term as the writer, or None on a follower."""
