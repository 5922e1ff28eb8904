"""The order of problems in `--cluster`, `--detail`, `--why`, `--watch` and alerts."""

from collections.abc import Container, Iterable
from typing import Final

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.status import ClusterStatus
from mdcluster.core.model.ids import CLUSTER_KEY
from mdcluster.core.model.waits import WaitCause
from mdcluster.tools.render.causes import RootCause, group_by_cause

_ROOT_CAUSES: Final = (WaitCause.HUNG, WaitCause.REFUSED, WaitCause.WRITER)
"""The causes that explain most others. A refused connection can be why there is no writer."""
_CURED_BY_A_COMMIT: Final = (
    *(WaitCause.ANSWER, WaitCause.FENCING, WaitCause.DEGRADED, WaitCause.MEMBER),
    *(WaitCause.PAUSED, WaitCause.READONLY, WaitCause.TWO_OWNERS),
    *(WaitCause.FAILOVER, WaitCause.MOVING, WaitCause.MAINTENANCE),
    *(WaitCause.UNFINISHED, WaitCause.ABANDONED, WaitCause.FORK, WaitCause.LEFT),
)
_NEEDS_A_WRITER: Final = "there is a writer again, and you follow the advice shown then"


def in_order_of_action(waits: Iterable[WaitInfo], *, has_writer: bool) -> list[WaitInfo]:
    """Put root causes first, and withhold the commands that would be refused without a writer."""
    return [
        wait._replace(ends=_NEEDS_A_WRITER, cures=())
        if wait.cures and wait.cause in _CURED_BY_A_COMMIT and not has_writer
        else wait
        for wait in sorted(waits, key=_rank)
    ]


def causes_by_heading(
    status: ClusterStatus, waiting: Iterable[WaitInfo]
) -> dict[str, list[RootCause]]:
    """Group `waiting` and the cluster's problems. The heading of the first cause comes first."""
    keys, has_writer = {wait.key for wait in status.waiting}, bool(status.writer)
    problems = (wait for wait in status.problems if wait.key not in keys)
    waits = in_order_of_action((*waiting, *problems), has_writer=has_writer)
    found: dict[str, list[RootCause]] = {}
    for cause in group_by_cause(waits, has_writer=has_writer):
        found.setdefault("Waiting" if cause.root.key in keys else "Problems", []).append(cause)
    return found


def reasons_without_writer(status: ClusterStatus) -> str:
    return "; ".join(wait.reason for wait in sorted(status.waiting, key=_rank))


def root_reason(status: ClusterStatus, array: str, causes: Container[str]) -> str:
    """Return the reason that best explains the `causes` of an array's health, or ''."""
    found = (
        wait
        for wait in sorted(status.problems, key=_rank)
        if wait.cause in causes and wait.subject in (array, status.node, CLUSTER_KEY)
    )
    return next((wait.reason for wait in found), "")


def _rank(wait: WaitInfo) -> tuple[bool, ...]:
    return *(wait.cause != cause for cause in _ROOT_CAUSES), wait.cause == WaitCause.REQUESTS
