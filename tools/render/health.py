"""Problems and exit codes of `mdcadm --cluster --test`. This module does no I/O."""

from collections.abc import Iterator

from mdcluster.control.arrays import Health, WaitInfo
lazy from mdcluster.control.status import ClusterStatus
lazy from mdcluster.tools.render.advice import in_order_of_action

EXIT_DEGRADED = 1
EXIT_UNUSABLE = 2
EXIT_CODES = {Health.HEALTHY: 0, Health.DEGRADED: EXIT_DEGRADED, Health.BLOCKED: EXIT_UNUSABLE}


def health_problems(status: ClusterStatus) -> Iterator[tuple[int, str]]:
    if status.health is not None:
        problems = in_order_of_action(status.problems, has_writer=bool(status.writer))
        yield from ((EXIT_CODES[status.health], describe_wait(wait)) for wait in problems)
    else:
        yield EXIT_UNUSABLE, "the daemon has not rated the cluster"


def describe_wait(wait: WaitInfo) -> str:
    return f"{wait.subject}: {wait.reason}" + (f"; this ends when {wait.ends}" if wait.ends else "")
