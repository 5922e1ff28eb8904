"""The explanation of a missing quorum in `mdcadm --why`, including the witness's part in it."""

from typing import NamedTuple

from mdcluster.core.env import Env
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import NodeId
from mdcluster.core.rules.cluster.votes import majority, votes_of
from mdcluster.core.ties.waiver import sole_peer
from mdcluster.core.ties.witness import WitnessVoter


class MissingVotes(NamedTuple):
    """How many more hosts a quorum needs, with text for `mdcadm --why` on cause and remedy."""

    missing_hosts: int
    cause: str = ""
    remedy: str = ""


def shortfall(
    env: Env, cluster: ClusterState, witness_voter: WitnessVoter, up: set[NodeId]
) -> MissingVotes | None:
    """Return the shortfall of votes, or None if the nodes in `up` can elect a writer."""
    votes, witness = votes_of(cluster), cluster.witness
    hosts = majority(len(votes)) - sum(vote in up for vote in votes)
    if hosts <= 0:
        return None
    if peer := sole_peer(cluster, env.me.node):
        name = next(voter.name for voter in cluster.voters if voter.node == peer)
        cure = mdcadm("--continue-without", name, node=env.name, risky=True)
        ends: str = Hint(f"; if {name} is powered off: ", cure)
        return MissingVotes(hosts, "; two nodes without a witness need each other", ends)
    if witness is None or not witness.votes:
        return MissingVotes(hosts)
    if problem := witness_voter.problem:
        ends = ", or the witness is back" if witness.votes >= hosts else ""
        return MissingVotes(hosts, f"; the witness cannot be used: {problem}", ends)
    if holder := witness_voter.lease_holder:
        return MissingVotes(hosts, f"; {holder} holds the lease on the witness")
    return MissingVotes(hosts - witness.votes) if hosts > witness.votes else None
