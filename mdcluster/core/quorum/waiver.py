"""`--continue-without`: the survivor of two voters continues after its peer is declared dead.

Without a witness, every commit of such a pair is on both nodes. The survivor therefore lacks
nothing, and can safely cast the dead peer's vote. The waiver is kept only in memory and ends when
the peer connects. The voter set is unchanged, so a returning peer can do nothing without the
survivor's vote, which carries the newer commits.

The daemon first checks on the members that the peer has not continued alone as well
(`members/survivor.py`). docs/adr/0018-continue-without.md has the full argument.
"""

from typing import TYPE_CHECKING

from mdcluster.core.election import Role
from mdcluster.core.events import PeerWaived
from mdcluster.core.leader.tracks import Stage
from mdcluster.core.messages import PreVoteReply, ReplicateAck, Vote
from mdcluster.core.model import CLUSTER_KEY, ClusterState, Life, NodeId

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
        checked = ev.term == node.ledger.term and not node.election.is_writer
        if checked and ev.node == sole_peer(node.ledger.cluster, node.me.node):
            self.peer = ev.node
            node.env.notify("quorum_waived", node=ev.node)

    def _covers(self, cluster: ClusterState) -> bool:
        return sole_peer(cluster, self._node.me.node) == self.peer

    def _owns(self, term: int) -> bool:
        """Return whether this node may win `term` alone. One node has the even terms, one the odd.

        If both nodes continued alone, their terms differ, and the higher wins when they meet.
        """
        assert self.peer is not None
        return term % 2 == (self._node.me.node > self.peer)

    def _is_over(self) -> bool:
        node = self._node
        track = node.commits.tracks.get(CLUSTER_KEY)
        voters = node.commits.deciders(track) if track else node.ledger.cluster
        return self.peer in node.membership.up or not self._covers(voters)

    def tend(self) -> None:
        """Vote and acknowledge in the dead peer's place. This runs after every step."""
        node, peer = self._node, self.peer
        if peer is None:
            return
        if self._is_over():
            self.peer = None
            node.env.notify("quorum_restored", node=peer)
            return
        election, proxy = node.election, Life(peer, "")
        if self._covers(node.ledger.cluster):
            if election.role is Role.PRE_CANDIDATE:
                if not self._owns(node.ledger.term + 1):
                    node.ledger.enter(node.ledger.term + 1, None)
                election.on_pre_vote_reply(proxy, PreVoteReply(node.ledger.term, True, ""))
            if election.role is Role.CANDIDATE and self._owns(node.ledger.term):
                election.on_vote(proxy, Vote(node.ledger.term, True, "", (), ()))
            election.on_round_ack(peer, election.round)
        if election.is_writer:
            for life in sorted(node.membership.listed().union(node.ledger.cluster.writers)):
                if life.node == peer:
                    node.membership.vouch(life)
            self._acknowledge(peer)

    def _acknowledge(self, peer: NodeId) -> None:
        """Acknowledge locally stored entries for the peer, without counting it as having a copy."""
        node = self._node
        for track in list(node.commits.tracks.values()):
            stored = track.stage is Stage.REPLICATING and node.me.node in track.acks
            if stored and track.entry is not None and self._covers(node.commits.deciders(track)):
                ack = ReplicateAck(node.ledger.term, track.key, track.entry.stamp)
                node.commits.on_replicate_ack(peer, ack)
                track.held_by.discard(peer)
