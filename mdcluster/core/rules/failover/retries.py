"""When a failover tries again, moves for a fault, or goes back after a failed move."""

from collections.abc import Collection, Iterable
from dataclasses import replace
from typing import Final

from mdcluster.core.model import failover as model
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import Cause, Failover, Mode, ServiceState, ServiceStatus
from mdcluster.core.model.ids import NodeId
from mdcluster.core.rules.cluster.votes import is_host_quorum
from mdcluster.core.rules.failover import nesting
from mdcluster.core.rules.failover.lifecycle import (
    Arrays,
    clipped,
    is_candidate,
    revised,
    with_config,
    without_failures,
)
from mdcluster.core.rules.failover.places import gathered
from mdcluster.core.timing import Timing

TRIES_MAX: Final = 32
"""The writer gives up on a failover after this many failures in a row. With the default timings,
the pauses between the tries add up to more than a quarter of an hour."""

_FAULTS: Final = (Cause.HOST_LOST, Cause.STORAGE_LOST, Cause.SERVICE_FAILED)

# These times are multiples of `retry_max_ms`.
_PAUSES: Final = (0, 0, 2, 8, 16)  # by the number of failures
_FAULT_GRACE: Final = 2  # A link may be renegotiated, and other nodes may be about to lose theirs.
_RELEASE_LIMIT: Final = 5


# --- failures --------------------------------------------------------------------------------


def with_failure(failover: Failover, node: str, detail: str) -> Failover:
    failures = (*failover.failures, model.Failure(node, clipped(detail)))[-model.FAILURES_MAX :]
    earlier = failover.failure_count + 1 - len(failures)
    return replace(failover, failures=failures, earlier_failures=earlier)


def settled(failover: Failover, owner: str) -> Failover:
    """Return the failover, which has run on `owner` for a good while, without its failures.

    If it has merely restarted there, the cause goes too, since that explains nothing any more.
    """
    if failover.former_owner == owner:
        failover = replace(failover, cause=Cause.CONFIGURED, former_owner="")
    return without_failures(failover)


def pause_ms(failover: Failover, timing: Timing) -> int:
    """Return how long a failover without an owner waits before the writer tries to start it again.

    The pause grows with the number of failures. It applies only after a failed service or a loss of
    storage, and not if a move names a target.
    """
    if failover.target or failover.cause not in (Cause.SERVICE_FAILED, Cause.STORAGE_LOST):
        return 0
    return timing.retry_max_ms * _PAUSES[min(failover.failure_count, len(_PAUSES) - 1)]


def awaits_agents(failover: Failover) -> bool:
    """Return whether the writer should wait a moment for a candidate whose agent, the part of the
    daemon that runs the services, is absent.

    That agent may be starting. But a failover that is down after a fault takes any node that is
    ready.
    """
    is_down = failover.ownership is None and not failover.target
    return not (is_down and failover.cause in _FAULTS)


def gives_up(failover: Failover) -> bool:
    return failover.mode is Mode.AUTOMATIC and failover.failure_count >= TRIES_MAX


def released(failover: Failover) -> Failover:
    """Return the failover without an owner, for use when no node has its arrays any more.

    An automatic failover becomes `FAILED` once its failures have reached `TRIES_MAX`.
    """
    mode = Mode.FAILED if gives_up(failover) else failover.mode
    return replace(gathered(failover), ownership=None, mode=mode, problem="", restarts=0)


# --- the owner's state -----------------------------------------------------------------------


def may_fall_silent(
    cluster: ClusterState, others: Iterable[NodeId], names: dict[NodeId, str]
) -> bool:
    """Return whether an owner without its storage may give up its vote in order to be fenced.

    It may if `others`, the nodes that it still hears, have a quorum together with the witness. The
    witness always counts, because the owner may have lost its own path to it with the storage.
    """
    return is_host_quorum(cluster, others, names, with_witness=True)


def with_status(failover: Failover, status: ServiceStatus) -> Failover:
    is_troubled = status.state in (ServiceState.FAILED, ServiceState.STUCK)
    problem = status.detail if is_troubled else status.fault
    if status.state is ServiceState.STOPPING:
        problem = ""
    elif status.state is ServiceState.STARTING:
        problem = problem or status.detail  # A unit recovers from a crash.
    step = status.step if status.state is ServiceState.STARTING and not problem else ""
    return replace(failover, problem=clipped(problem), has_fault=bool(problem), step=clipped(step))


def with_readonly(failover: Failover, states: Iterable[ArrayState]) -> Failover:
    """Return the failover with a record of which of its arrays are read-only.

    An array forgets that when it is deactivated, but must be read-only on the next owner too. The
    failover is unchanged unless its mode is `AUTOMATIC` or `SUSPENDED`.
    """
    if failover.mode not in (Mode.AUTOMATIC, Mode.SUSPENDED):
        return failover
    return replace(
        failover, readonly=tuple(at for at, state in enumerate(states) if state.readonly)
    )


def moves_for_fault(failover: Failover, lasted_ms: int, timing: Timing) -> bool:
    """Return whether a fault that has lasted `lasted_ms` justifies a move to a fit node.

    The moves end before `FAILURES_MAX` is reached, so that a fault which occurs on every node never
    makes the writer give up on the failover.
    """
    has_tries = failover.failure_count < model.FAILURES_MAX - 1
    return has_tries and lasted_ms >= _FAULT_GRACE * timing.retry_max_ms


def fit_nodes(nodes: Iterable[str], unfit: Collection[str]) -> list[str]:
    """Return the `nodes` that are not `unfit`. Only they are worth stopping the services for."""
    return [name for name in nodes if name not in unfit]


# --- changes of running services -------------------------------------------------------------


def after_change(failover: Failover, status: ServiceStatus, arrays: Arrays) -> Failover:
    """Return the failover with its change of services ended, once the owner has reported the
    result.

    If the owner has undone the change, the record also goes back to the former services.
    """
    former, ownership = failover.former_services, failover.ownership
    if not (former and ownership) or status.revision != ownership.revision:
        return failover
    ended = replace(failover, former_services=None, failed_change=clipped(status.change_error))
    if not status.change_error:
        return ended
    undone = with_config(ended, replace(failover.config, services=former))
    # An owner that has lost one of the former arrays is about to stop all services.
    return revised(undone, arrays) or failover


# --- failed moves ----------------------------------------------------------------------------


def abandons_release(failover: Failover, waited_ms: int, timing: Timing) -> bool:
    """Return whether to start the services again on an owner that cannot deactivate an array.

    `waited_ms` is how long the writer has waited for that.
    """
    return (
        failover.mode is Mode.AUTOMATIC
        and failover.cause in (Cause.COMMAND, Cause.DRAINED, Cause.SERVICE_FAILED)
        and not gives_up(failover)
        and waited_ms >= _RELEASE_LIMIT * timing.retry_max_ms
    )


def sent_back(failover: Failover, why: str) -> Failover:
    """Return the failover after a move has failed because its owner cannot deactivate an array.

    The result has no owner, and its next start is directed to that same node.
    """
    failover = replace(
        gathered(failover), ownership=None, target="", problem="", restarts=failover.restarts + 1
    )
    return replace(failover, origin=failover.former_owner, failed_move=clipped(why))


def left_alone(failover: Failover) -> Failover:
    """Return the failover as it is to be stored while it has no owner, and its mode (such as
    `SUSPENDED`) lets it get none.

    It is unchanged unless it was suspended in the middle of a move. Then a fault is recorded,
    because the move was not meant to leave the services down.
    """
    if failover.mode is Mode.SUSPENDED and failover.origin:
        problem = f"it was suspended during its move from {failover.origin}"
        return replace(failover, problem=clipped(problem), has_fault=True)
    return failover


def eligible_nodes(
    cluster: ClusterState, failover: Failover, ready: Collection[str], refused: Collection[str] = ()
) -> list[str]:
    """Return the `ready` nodes that may start the failover. These are normally just its candidates.

    The voter that a move has left is added as a last resort, even if it is drained or no longer a
    candidate. That happens if the move has failed, or all ready candidates have failed or `refused`
    to activate the arrays, or the failover has failed at least `FAILURES_MAX` times. A node
    that holds a failover with a nested mount point is never eligible.
    """
    occupied = nesting.occupied_nodes(cluster, failover)
    ready = [name for name in ready if name not in occupied]
    nodes = [name for name in ready if is_candidate(cluster, failover, name)]
    tried = {*refused, *(failure.node for failure in failover.failures)}
    is_last_resort = tried.issuperset(nodes) or failover.failure_count >= model.FAILURES_MAX
    is_usable = failover.origin in ready and cluster.voter_named(failover.origin) is not None
    if is_usable and failover.origin not in nodes and (failover.failed_move or is_last_resort):
        nodes.append(failover.origin)
    return nodes


def why_move_failed(cluster: ClusterState, failover: Failover, new_owner: str) -> str | None:
    """Return why the failover, which is about to start on `new_owner`, is back on the node that a
    move has left. Return None if there is no failed move."""
    if new_owner != failover.origin:
        return None
    if failover.failed_move or is_candidate(cluster, failover, new_owner):
        return failover.failed_move or None
    if failover.cause is Cause.SERVICE_FAILED and failover.failures:
        return clipped(f"on {failover.failures[-1].node}, {failover.failures[-1].detail}")
    return failover.problem or "no other candidate could take it"
