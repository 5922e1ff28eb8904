"""Problems and exit codes of `mdcadm --cluster --test`. This module does no I/O."""

from collections.abc import Iterable, Iterator

from mdcluster.control.arrays import ArraySummary, Health, WaitInfo
from mdcluster.control.status import ClusterStatus, NodeRole

DEGRADED = 1
UNUSABLE = 2
EXIT_CODES = {Health.HEALTHY: 0, Health.DEGRADED: DEGRADED, Health.BLOCKED: UNUSABLE}


def problems(status: ClusterStatus, arrays: Iterable[ArraySummary]) -> Iterator[tuple[int, str]]:
    if status.health is not None:
        yield from ((EXIT_CODES[status.health], describe(wait)) for wait in status.problems)
    else:
        yield from _legacy_problems(status, arrays)


def describe(wait: WaitInfo) -> str:
    return f"{wait.subject}: {wait.reason}" + (f"; this ends when {wait.ends}" if wait.ends else "")


def _legacy_problems(
    status: ClusterStatus, arrays: Iterable[ArraySummary]
) -> Iterator[tuple[int, str]]:
    if not status.writer:
        yield UNUSABLE, "there is no writer"
    elif status.io_lease_ms_left == 0:
        yield UNUSABLE, "this node has no I/O lease"
    for node in status.nodes:
        if node.role is NodeRole.SPECTATOR:
            continue
        if not node.alive or node.suspect:
            yield DEGRADED, f"node {node.name} does not answer"
        elif not all(link.up for link in node.links):
            yield DEGRADED, f"a link to node {node.name} is down"
    if status.witness and status.witness.warning:
        yield DEGRADED, f"witness: {status.witness.warning}"
    yield from _problems_from_waits(status)
    for wait in status.waiting:
        if wait.cause == "fork":
            yield UNUSABLE, f"array {wait.subject} {wait.reason}"
    for array in arrays:
        if array.active and not array.running:
            yield UNUSABLE, f"array {array.name} is started, but no node runs it"
        elif array.active and array.degraded:
            yield DEGRADED, f"array {array.name} is degraded"


def _problems_from_waits(status: ClusterStatus) -> Iterator[tuple[int, str]]:
    for wait in status.waiting:
        if wait.cause in ("md_hangs", "path", "state_directory", "vote", "ungated"):
            code = UNUSABLE if wait.cause in ("md_hangs", "path") else DEGRADED
            yield code, f"{wait.subject}: {wait.reason}"
        elif wait.cause == "lease" and status.io_lease_ms_left is None:  # This node is a spectator.
            yield UNUSABLE, f"{wait.subject}: {wait.reason}"
