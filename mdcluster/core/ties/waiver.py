"""`--continue-without`: the survivor of two voters continues after its peer is declared dead.

Without a witness, every commit of such a pair is on both nodes. The survivor therefore lacks
nothing, and can safely cast the dead peer's vote. The waiver is kept only in memory and ends when
the peer connects. The voter set is unchanged, so a returning peer can do nothing without the
survivor's vote, which carries the newer commits.

The daemon first checks on the members that the peer has not continued alone as well
(`members/survivor.py`). docs/adr/elections.md has the reasons.
"""

from mdcluster.core.env import Env
from mdcluster.core.events import PeerWaived
from mdcluster.core.liveness.connections import Connections
from mdcluster.core.messages import PreVoteReply, ReplicateAck, Vote
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import CLUSTER_KEY, Incarnation, NodeId
from mdcluster.core.quorum.election import Election, Role
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.pipeline import CommitStage
from mdcluster.core.writer.current_term import CurrentTerm


def sole_peer(cluster: ClusterState, me: NodeId) -> NodeId | None:
    """Return the other voter of a two-voter cluster without a witness, or else None."""
    bound = {voter.node for voter in cluster.voters if voter.node is not None}
    if cluster.witness is not None or len(bound) != 2 or me not in bound:
        return None
    return (bound - {me}).pop()


class DeadPeerWaiver:
    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        election: Election,
        connections: Connections,
        term: CurrentTerm,
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._election = election
        self._connections = connections
        self._term = term
        self.peer: NodeId | None = None

    def on_waived(self, ev: PeerWaived) -> None:
        checked = ev.term == self._stable_state.term and not self._election.is_writer
        if checked and ev.node == sole_peer(self._stable_state.cluster, self._env.me.node):
            self.peer = ev.node
            self._env.notify("quorum_waived", node=ev.node)

    def _applies_to(self, cluster: ClusterState) -> bool:
        return sole_peer(cluster, self._env.me.node) == self.peer

    def _may_win_term(self, term: int) -> bool:
        """Return whether this node may win `term` alone. One node gets even terms, the other odd,
        so that if both have continued alone, one has the higher term and wins when they meet."""
        assert self.peer is not None
        return term % 2 == (self._env.me.node > self.peer)

    def _is_over(self) -> bool:
        voters, state = self._stable_state.cluster, self._term()
        if state and (pipeline := state.commits.pipelines.get(CLUSTER_KEY)):
            voters = state.commits.previous_voters(pipeline)
        return self.peer in self._connections.up or not self._applies_to(voters)

    def answer_for_peer(self) -> None:
        """Vote and acknowledge in the dead peer's place. This runs after every step."""
        peer = self.peer
        if peer is None:
            return
        if self._is_over():
            self.peer = None
            self._env.notify("quorum_restored", node=peer)
            return
        election, proxy = self._election, Incarnation(peer, "")
        if self._applies_to(self._stable_state.cluster):
            if election.role is Role.PRE_CANDIDATE:
                if not self._may_win_term(self._stable_state.term + 1):
                    self._stable_state.enter_term(self._stable_state.term + 1, None)
                election.on_pre_vote_reply(proxy, PreVoteReply(self._stable_state.term, True, ""))
            if election.role is Role.CANDIDATE and self._may_win_term(self._stable_state.term):
                election.on_vote(proxy, Vote(self._stable_state.term, True, "", (), ()))
            election.on_heartbeat_acked(peer, election.heartbeat_round)
        if state := self._term():
            for incarnation in sorted(
                self._stable_state.running_incarnations.union(self._stable_state.cluster.writers)
            ):
                if incarnation.node == peer:
                    state.detector.confirm_fence(incarnation)
            self._acknowledge(state.commits, peer)

    def _acknowledge(self, commits: Commits, peer: NodeId) -> None:
        """Acknowledge stored entries in the dead peer's name, without listing it as a holder."""
        for pipeline in list(commits.pipelines.values()):
            stored = (
                pipeline.stage is CommitStage.REPLICATING and self._env.me.node in pipeline.acks
            )
            if stored and pipeline.entry and self._applies_to(commits.previous_voters(pipeline)):
                ack = ReplicateAck(self._stable_state.term, pipeline.key, pipeline.entry.version)
                commits.on_replicate_ack(peer, ack)
                pipeline.stored_by.discard(peer)
