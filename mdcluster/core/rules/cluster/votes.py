"""The counting of votes."""

from collections.abc import Iterable

from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import NodeId


def is_quorum(cluster: ClusterState, nodes: Iterable[NodeId], names: dict[NodeId, str]) -> bool:
    """Return whether `nodes` hold more than half of the votes in `cluster`.

    A voter has no vote until `BindVoter` binds a UUID to its name, so the quorum changes by one
    node at a time. Otherwise, adding two unseen nodes to a pair would require three of two votes.

    Before bootstrap (`cluster.uuid` is ''), nodes are known only by `names`, and all voters are
    needed. With a mere majority, a node that lost its state and a node that was never reached
    could bootstrap a second cluster (docs/adr/elections.md)."""
    present = set(nodes)
    if not cluster.uuid:
        present_names = {names[n] for n in present if n in names}
        return bool(cluster.voters) and all(v.name in present_names for v in cluster.voters)
    votes = votes_of(cluster)
    return sum(1 for node in votes if node in present) >= majority(len(votes))


def is_host_quorum(
    cluster: ClusterState, hosts: Iterable[NodeId], names: dict[NodeId, str], *, with_witness: bool
) -> bool:
    """Return whether `hosts` have a quorum, with or without the votes of the cluster's witness."""
    witness = [cluster.witness.id] if cluster.witness and with_witness else []
    return is_quorum(cluster, [*hosts, *witness], names)


def majority(votes: int) -> int:
    return votes // 2 + 1


def votes_of(cluster: ClusterState) -> list[NodeId]:
    """Return the holder of each vote. The witness appears once for each of its votes."""
    votes = [v.node for v in cluster.voters if v.node is not None]
    return votes + [cluster.witness.id] * cluster.witness.votes if cluster.witness else votes
