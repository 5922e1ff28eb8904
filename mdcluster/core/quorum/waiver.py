"""`--continue-without`: the survivor of two voters continues after its peer is declared dead.

Without a witness, every commit of such a pair is on both nodes. The survivor therefore lacks
nothing, and can safely cast the dead peer's vote. The waiver is kept only in memory and ends when
the peer connects. The voter set is unchanged, so a returning peer can do nothing without the
survivor's vote, which carries the newer commits.

The daemon first checks on the members that the peer has not continued alone as well
(`members/survivor.py`). docs/adr/0018-continue-without.md has the full argument.
"""

from typing import TYPE_CHECKING

from mdcluster.core.events import PeerWaived
from mdcluster.core.leader.commit.pipeline import Stage
from mdcluster.core.messages import PreVoteReply, ReplicateAck, Vote
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import CLUSTER_KEY, Incarnation, NodeId
from mdcluster.core.quorum.election import Role

if TYPE_CHECKING:
    from mdcluster.core.node import Node


def sole_peer(cluster: ClusterState, me: NodeId) -> NodeId | None:
    """Return the other voter of a two-voter cluster without a witness, or else None."""
    bound = {voter.node for voter in cluster.voters if voter.node is not None}
    if cluster.witness is not None or len(bound) != 2 or me not in bound:
        return None
    return (bound - {me}).pop()


class Waiver:
    def __init__(self, node: "Node") -> None:
        self._node = node
        self.peer: NodeId | None = None

    def on_waived(self, ev: PeerWaived) -> None:
        node = self._node
        checked = ev.term == node.stable_state.term and not node.election.is_writer
        if checked and ev.node == sole_peer(node.stable_state.cluster, node.me.node):
            self.peer = ev.node
            node.env.notify("quorum_waived", node=ev.node)

    def _covers(self, cluster: ClusterState) -> bool:
        return sole_peer(cluster, self._node.me.node) == self.peer

    def _may_win_term(self, term: int) -> bool:
        """Return whether this node may win `term` alone. One node has the even terms, one the odd.

        If both nodes continued alone, their terms differ, and the higher wins when they meet.
        """
        assert self.peer is not None
        return term % 2 == (self._node.me.node > self.peer)

    def _is_over(self) -> bool:
        node = self._node
        pipeline = node.commits.pipelines.get(CLUSTER_KEY)
        voters = node.commits.previous_voters(pipeline) if pipeline else node.stable_state.cluster
        return self.peer in node.membership.up or not self._covers(voters)

    def answer_for_peer(self) -> None:
        """Vote and acknowledge in the dead peer's place. This runs after every step."""
        node, peer = self._node, self.peer
        if peer is None:
            return
        if self._is_over():
            self.peer = None
            node.env.notify("quorum_restored", node=peer)
            return
        election, proxy = node.election, Incarnation(peer, "")
        if self._covers(node.stable_state.cluster):
            if election.role is Role.PRE_CANDIDATE:
                if not self._may_win_term(node.stable_state.term + 1):
                    node.stable_state.enter_term(node.stable_state.term + 1, None)
                election.on_pre_vote_reply(proxy, PreVoteReply(node.stable_state.term, True, ""))
            if election.role is Role.CANDIDATE and self._may_win_term(node.stable_state.term):
                election.on_vote(proxy, Vote(node.stable_state.term, True, "", (), ()))
            election.on_round_ack(peer, election.round)
        if election.is_writer:
            for incarnation in sorted(
                node.membership.running_incarnations().union(node.stable_state.cluster.writers)
            ):
                if incarnation.node == peer:
                    node.membership.confirm_fence(incarnation)
            self._acknowledge(peer)

    def _acknowledge(self, peer: NodeId) -> None:
        """Acknowledge locally stored entries for the peer, without counting it as having a copy."""
        node = self._node
        for pipeline in list(node.commits.pipelines.values()):
            stored = pipeline.stage is Stage.REPLICATING and node.me.node in pipeline.acks
            if (
                stored
                and pipeline.entry is not None
                and self._covers(node.commits.previous_voters(pipeline))
            ):
                ack = ReplicateAck(node.stable_state.term, pipeline.key, pipeline.entry.version)
                node.commits.on_replicate_ack(peer, ack)
                pipeline.stored_by.discard(peer)
