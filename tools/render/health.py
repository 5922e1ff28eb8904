"""Problems and exit codes of `mdcadm --cluster --test`. This module does no I/O."""

from collections.abc import Iterable, Iterator

from mdcluster.control.arrays import ArraySummary, Health, WaitInfo
from mdcluster.control.status import ClusterStatus, NodeRole

EXIT_DEGRADED = 1
EXIT_UNUSABLE = 2
EXIT_CODES = {Health.HEALTHY: 0, Health.DEGRADED: EXIT_DEGRADED, Health.BLOCKED: EXIT_UNUSABLE}


def health_problems(
    status: ClusterStatus, arrays: Iterable[ArraySummary]
) -> Iterator[tuple[int, str]]:
    from mdcluster.tools.render.advice import in_order_of_action  # noqa: PLC0415  slow to load

    if status.health is not None:
        problems = in_order_of_action(status.problems, has_writer=bool(status.writer))
        yield from ((EXIT_CODES[status.health], describe_wait(wait)) for wait in problems)
    else:
        yield from _problems_of_old_daemon(status, arrays)


def describe_wait(wait: WaitInfo) -> str:
    return f"{wait.subject}: {wait.reason}" + (f"; this ends when {wait.ends}" if wait.ends else "")


def _problems_of_old_daemon(
    status: ClusterStatus, arrays: Iterable[ArraySummary]
) -> Iterator[tuple[int, str]]:
    if not status.writer:
        yield EXIT_UNUSABLE, "there is no writer"
    elif status.io_lease_ms_left == 0:
        yield EXIT_UNUSABLE, "this node has no I/O lease"
    for node in status.nodes:
        if node.role is NodeRole.SPECTATOR:
            continue
        if not node.alive or node.suspect:
            yield EXIT_DEGRADED, f"node {node.name} does not answer"
        elif not all(link.up for link in node.links):
            yield EXIT_DEGRADED, f"a link to node {node.name} is down"
    if status.witness and status.witness.warning:
        yield EXIT_DEGRADED, f"witness: {status.witness.warning}"
    yield from _problems_from_waits(status)
    for wait in status.waiting:
        if wait.cause == "fork":
            yield EXIT_UNUSABLE, f"array {wait.subject} {wait.reason}"
    for array in arrays:
        if array.active and not array.running:
            yield EXIT_UNUSABLE, f"array {array.name} is started, but no node runs it"
        elif array.active and array.degraded:
            yield EXIT_DEGRADED, f"array {array.name} is degraded"


def _problems_from_waits(status: ClusterStatus) -> Iterator[tuple[int, str]]:
    for wait in status.waiting:
        if wait.cause in ("md_hangs", "path", "state_directory", "vote", "ungated"):
            code = EXIT_UNUSABLE if wait.cause in ("md_hangs", "path") else EXIT_DEGRADED
            yield code, f"{wait.subject}: {wait.reason}"
        elif wait.cause == "lease" and status.io_lease_ms_left is None:  # This node is a spectator.
            yield EXIT_UNUSABLE, f"{wait.subject}: {wait.reason}"
