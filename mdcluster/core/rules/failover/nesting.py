"""Failovers with nested mount points, which must never be on one host.

The outer mount could hide the inner one, whose services would then write to the wrong array. So no
command may give such a pair a common candidate. An earlier release may have stored such a pair, so
the writer also gives neither of the two to a node that holds the other.
"""

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import Failover
from mdcluster.core.model.ids import ArrayId, NodeId
from mdcluster.core.rules.failover.places import holder_nodes


class Nesting(NamedTuple):
    point: str
    other: ArrayId  # the key of the failover that mounts `other_point`
    other_point: str


class Clash(NamedTuple):
    nesting: Nesting
    node: str  # a node that may get both failovers


def _mount_points(failover: Failover) -> tuple[str, ...]:
    former = failover.former_services.mount_points if failover.former_services else ()
    return (*failover.config.services.mount_points, *former)


def _nestings(cluster: ClusterState, failover: Failover) -> Iterator[tuple[Failover, Nesting]]:
    points = _mount_points(failover)
    for other in cluster.failovers if points else ():
        for ours, theirs in product(points, _mount_points(other)):
            is_nested = ours.startswith(f"{theirs}/") or theirs.startswith(f"{ours}/")
            if is_nested and other.key != failover.key:
                yield other, Nesting(ours, other.key, theirs)


def holders(failover: Failover) -> set[NodeId]:
    """Return the nodes that may have the failover's arrays."""
    return {*holder_nodes(failover)}


def occupied_nodes(cluster: ClusterState, failover: Failover) -> dict[str, Nesting]:
    """Return the nodes that may not get the failover, because they hold one that nests with it."""
    return {
        voter.name: nesting
        for other, nesting in _nestings(cluster, failover)
        for node in sorted(holders(other) - holders(failover))
        if (voter := cluster.voter(node))
    }


def takes_occupied_node(cluster: ClusterState, before: Failover, after: Failover) -> bool:
    """Return whether this step of a failover gives it to a node that holds a nested one.

    The writer plans the steps of two failovers at the same time, so it checks again at the commit.
    """
    new = holders(after) - holders(before)
    return bool(new) and any(new & holders(other) for other, _ in _nestings(cluster, after))


def clashes(cluster: ClusterState, failover: Failover) -> list[Clash]:
    """Return each nested pair of mount points, once for each node that may get both."""
    return [
        Clash(nesting, node)
        for other, nesting in _nestings(cluster, failover)
        for node in sorted(_possible_nodes(cluster, failover) & _possible_nodes(cluster, other))
    ]


def _possible_nodes(cluster: ClusterState, failover: Failover) -> set[str]:
    """Return the candidates, and the nodes that the failover has not left yet."""
    listed = failover.config.nodes or [voter.name for voter in cluster.voters]
    present = (voter.name for voter in map(cluster.voter, holders(failover)) if voter)
    return {*listed, *present}
