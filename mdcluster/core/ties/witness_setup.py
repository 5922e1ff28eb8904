"""Adding, replacing and removing the witness, to match the nodes' settings.

* The witness's votes change by one per commit, so consecutive quorums intersect.
* The witness is added, replaced or removed once every voter that the writer hears asks for that.
* It gains a vote only while they all see the writer's heartbeats on it. A cloned disk shows none.
* With a witness, the voters never change to a set whose quorum is out of reach.
"""

from dataclasses import replace

from mdcluster.core.env import Env
from mdcluster.core.events import WitnessConfigured
from mdcluster.core.messages import WitnessReport
from mdcluster.core.model.changes import SetWitness
from mdcluster.core.model.cluster import ClusterState, Witness
from mdcluster.core.model.ids import CLUSTER_KEY, Incarnation, NodeId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.cluster.capacity import witness_limit_refusal
from mdcluster.core.rules.cluster.votes import is_quorum
from mdcluster.core.rules.cluster.witness_votes import next_step
from mdcluster.core.ties.waiver import DeadPeerWaiver
from mdcluster.core.ties.witness import WitnessVoter
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.pipeline import CommitStage
from mdcluster.core.writer.current_term import CurrentTerm


class WitnessSetup:
    """Reports this node's witness settings with each heartbeat. On the writer, proposes changes."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        election: Election,
        witness: WitnessVoter,
        waiver: DeadPeerWaiver,
        term: CurrentTerm,
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._election = election
        self._witness = witness
        self._waiver = waiver
        self._term = term
        # None until the settings are read, so that a starting node does not ask to drop a witness.
        self.configured: WitnessConfigured | None = None
        self._reports: dict[NodeId, WitnessReport] = {}

    def on_configured(self, ev: WitnessConfigured) -> None:
        self.configured = ev

    def on_report(self, sender: Incarnation, msg: WitnessReport) -> None:
        self._reports[sender.node] = msg
        if writer := self._term():
            writer.detector.on_witness_report(sender, msg)

    def _own_report(self) -> WitnessReport | None:
        """Return which witness this node wants and sees; None if none is in use or configured."""
        configured = self.configured
        present = self._stable_state.cluster.witness
        if configured is None or configured.problem:
            wanted = replace(present, votes=0) if present else None
        else:
            wanted = configured.witness
        if present is None and wanted is None:
            return None
        verified = present.id if present and self._witness.sees_writer_heartbeats else None
        return WitnessReport(self._stable_state.term, wanted, verified)

    def report_to(self, writer: NodeId) -> None:
        if report := self._own_report():
            self._env.send(writer, report, urgent=True)

    def _is_alive(self, node: NodeId) -> bool:
        state = self._term()
        return state.detector.alive(node) if state else node == self._env.me.node

    def _reports_of_live_voters(self, own: WitnessReport) -> dict[str, WitnessReport | None]:
        reports = {n: r for n, r in self._reports.items() if r.term == own.term}
        reports[self._env.me.node] = own
        return {
            voter.name: reports.get(voter.node)
            for voter in self._stable_state.cluster.voters
            if voter.node is not None and self._is_alive(voter.node)
        }

    def _nodes_wanting_other_witness(self, own: WitnessReport) -> list[str]:
        reports = self._reports_of_live_voters(own).items()
        return [name for name, r in reports if r is None or r.wanted != own.wanted]

    def _nodes_without_verification(self, own: WitnessReport, witness: Witness) -> list[str]:
        reports = self._reports_of_live_voters(own).items()
        return [name for name, r in reports if r is None or r.verified != witness.id]

    @property
    def all_see_writer_on_witness(self) -> bool:
        """Whether every live voter sees the writer's heartbeats on the witness."""
        own, witness = self._own_report(), self._stable_state.cluster.witness
        return (
            own is not None
            and witness is not None
            and not self._nodes_without_verification(own, witness)
        )

    def reconcile(self, commits: Commits) -> None:
        own, cluster = self._own_report(), self._stable_state.cluster
        pipeline = commits.pipelines.get(CLUSTER_KEY)
        if own is None or pipeline is None:
            return
        if pipeline.stage is not CommitStage.IDLE or pipeline.queue or self._waiver.peer:
            return
        present = cluster.witness
        step = next_step(cluster, present if self._nodes_wanting_other_witness(own) else own.wanted)
        if (
            step
            and present
            and step.votes > present.votes
            and self._nodes_without_verification(own, present)
        ):
            return
        if step != present and not self._why_too_many_arrays:
            commits.propose_internal(SetWitness(step))

    @property
    def _why_too_many_arrays(self) -> Refusal | None:
        stable_state = self._stable_state
        return (
            None
            if stable_state.cluster.witness
            else witness_limit_refusal(stable_state.cluster, len(stable_state.entries) - 1)
        )

    def keeps_quorum(self, cluster: ClusterState) -> bool:
        """Return whether the writer would keep its quorum under the voter set of `cluster`."""
        if cluster.witness is None:
            return True
        live = {v.node for v in cluster.voters if v.node and self._is_alive(v.node)}
        if self._witness.sees_writer_heartbeats:
            live.add(cluster.witness.id)
        return is_quorum(cluster, live, self._env.names)

    @property
    def warning(self) -> str | None:
        """Why the witness differs from the settings or cannot serve every node; otherwise None."""
        own = self._own_report()
        cluster = self._stable_state.cluster
        if self.configured is not None and self.configured.problem:
            return self.configured.problem
        if own is None or self._witness.problem or not self._election.is_voter:
            return self._witness.problem
        if self._why_too_many_arrays:
            return str(self._why_too_many_arrays)
        if not self._election.is_writer:
            blind = cluster.witness and self._election.writer and own.verified is None
            return "the writer's heartbeats are not visible on it" if blind else None
        if names := self._nodes_wanting_other_witness(own):
            return f"[quorum] leads to another witness, or to none, on {', '.join(names)}"
        if cluster.witness and (names := self._nodes_without_verification(own, cluster.witness)):
            return f"the writer's heartbeats are not visible on it from {', '.join(names)}"
        if next_step(cluster, own.wanted) != cluster.witness:
            return "the change of the witness waits until enough nodes are up"
        return None
