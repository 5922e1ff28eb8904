"""The dangers among the stored failovers."""

from collections.abc import Iterable, Iterator

from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.rules.failover import nesting
from mdcluster.core.rules.failover.lifecycle import nesting_refusal


def nested_mounts(cluster: ClusterState | None, states: Iterable[ArrayState]) -> Iterator[Finding]:
    """Yield each pair of failovers that have nested mount points and a node in common.

    The writer keeps such a pair apart, so one of them could find no node to take it over.
    """
    if cluster is None:
        return
    arrays = {state.uuid: state for state in states}
    for failover in cluster.failovers:
        clashes = [x for x in nesting.clashes(cluster, failover) if x.nesting.other > failover.key]
        name = arrays[failover.key].name if failover.key in arrays else failover.key
        for nested in {one.nesting.other: one.nesting for one in clashes}.values():
            nodes = [one.node for one in clashes if one.nesting == nested]
            refusal = nesting_refusal(nested, nodes, arrays)
            yield from errors(Topic.HOST, f"the failover of {name}: {refusal}")
