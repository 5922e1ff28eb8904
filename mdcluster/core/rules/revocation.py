"""Voters whose keys are revoked. Pure.

A revoked node has no links, but it still reaches the witness, which knows nothing of keys. If the
two are a quorum, it is elected whenever the writer is away, and fences the trusted nodes. So its
line is unbound, as for a node that was never seen, until it connects with a new key.
"""

from collections.abc import Container

from mdcluster.core.ledger import is_quorum
from mdcluster.core.model import BindVoter, ClusterState, NodeId, Voter


def have_quorum(cluster: ClusterState, names: Container[str]) -> bool:
    """Whether the voters with these names, and the witness, can elect a writer."""
    nodes = {voter.node for voter in cluster.voters if voter.node and voter.name in names}
    if cluster.witness:
        nodes.add(cluster.witness.id)
    return is_quorum(cluster, nodes, {})


def electable(cluster: ClusterState, revoked: Container[str]) -> list[Voter]:
    """The revoked voters, if the witness could make one of them the writer."""
    if cluster.witness is None or not have_quorum(cluster, revoked):
        return []
    return [voter for voter in cluster.voters if voter.node and voter.name in revoked]


def next_unbinding(cluster: ClusterState, revoked: Container[str]) -> BindVoter | None:
    voters = electable(cluster, revoked)
    # The first half of a re-admission, with no node to follow.
    return BindVoter(voters[0].name, NodeId(""), replace=True) if voters else None
