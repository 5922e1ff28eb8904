"""Voters whose authentication keys are revoked.

A revoked node cannot connect to peers, but can still reach the witness, which does not check keys.
If the two form a quorum, the node could be elected and fence the trusted nodes. So the cluster
forgets the voter's node UUID, and the voter has no vote until it connects with a new key.
"""

from collections.abc import Container

from mdcluster.core.model.changes import BindVoter
from mdcluster.core.model.cluster import ClusterState, Voter
from mdcluster.core.model.ids import NodeId
from mdcluster.core.rules.cluster.votes import is_quorum


def have_quorum(cluster: ClusterState, names: Container[str]) -> bool:
    """Return whether the named voters, together with the witness, can elect a writer."""
    nodes = {voter.node for voter in cluster.voters if voter.node and voter.name in names}
    if cluster.witness:
        nodes.add(cluster.witness.id)
    return is_quorum(cluster, nodes, {})


def revoked_voters_if_quorum(cluster: ClusterState, revoked: Container[str]) -> list[Voter]:
    if cluster.witness is None or not have_quorum(cluster, revoked):
        return []
    return [voter for voter in cluster.voters if voter.node and voter.name in revoked]


def next_vote_revocation(cluster: ClusterState, revoked: Container[str]) -> BindVoter | None:
    voters = revoked_voters_if_quorum(cluster, revoked)
    # An empty node ID with `replace=True` clears the voter's recorded UUID and sets no new one.
    return BindVoter(voters[0].name, NodeId(""), replace=True) if voters else None
