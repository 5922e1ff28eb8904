"""The writer's automatic changes of the voter set.

* The voter set follows clusterips, one voter at a time, once a quorum has read the same file.
* A voter whose key is revoked loses its vote at once if the witness could elect it.
* The record of each voter's hazards follows its reports.
"""

from dataclasses import replace

from mdcluster.core.env import Env
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model.changes import AddVoter, BindVoter, RemoveVoter, TransferWriter
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import CLUSTER_KEY
from mdcluster.core.quorum.revocation import next_vote_revocation
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.cluster import hazards
from mdcluster.core.rules.cluster.capacity import voter_limit_refusal
from mdcluster.core.rules.cluster.votes import is_quorum
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.pipeline import CommitStage


class VoterReconciler:
    def __init__(
        self, env: Env, stable_state: StableState, detector: FailureDetector, commits: Commits
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._detector = detector
        self._commits = commits

    def reconcile(self) -> None:
        pipeline = self._commits.pipelines.get(CLUSTER_KEY)
        if pipeline is None or pipeline.committed is None or pipeline.stage is not CommitStage.IDLE:
            return
        cluster = pipeline.committed.state
        if not isinstance(cluster, ClusterState) or pipeline.queue or pipeline.proposal:
            return
        change = (
            next_vote_revocation(cluster, self._env.config.revoked)
            or self._record_voter_uuid(cluster)
            or hazards.next_record(cluster, self._detector.current_hazards())
            or self._follow_clusterips(cluster)
        )
        if change is None:
            return
        self._commits.propose_internal(change)
        if pipeline.stage is CommitStage.IDLE:
            self._resend_unacked_commits()

    def _resend_unacked_commits(self) -> None:
        """Resend commits to nodes whose acknowledgements were lost: a voter change needs them."""
        for node in sorted(filter(self._detector.alive, self._detector.up)):
            if any(node not in pipeline.stored_by for pipeline in self._commits.pipelines.values()):
                self._commits.catch_up(node)

    def _record_voter_uuid(self, cluster: ClusterState) -> BindVoter | None:
        """Return a change that records the UUID of a connected voter known only by name, if any."""
        # A reinstalled node's old UUID counts as alive until it times out, so require a connection.
        connected = self._detector.up | {self._env.me.node}
        by_name = {self._env.name_of(n): n for n in sorted(connected) if self._detector.alive(n)}
        for voter in cluster.voters:
            node = None if voter.name in self._env.config.revoked else by_name.get(voter.name)
            if voter.node is None and node is not None and cluster.voter(node) is None:
                return BindVoter(voter.name, node)
        return None

    def _follow_clusterips(
        self, cluster: ClusterState
    ) -> AddVoter | RemoveVoter | TransferWriter | None:
        """Return the next change that makes the voters match clusterips, if enough nodes agree.

        A quorum of the voters that the file names must have read the same file; a removed node need
        not. These nodes must also be at least half of all voters. So one of two voters can be
        removed, but a truncated file on one of three removes none. The witness and voters that
        never connected do not count."""
        specs, digest = self._env.config.node_specs, self._env.config.clusterips_digest
        wanted = {x.name: x.priority for x in specs if not x.spectator}
        present = {v.name: v.priority for v in cluster.voters}
        if wanted == present:
            return None
        agree = {n for n, p in self._detector.peers.items() if p.clusterips_digest == digest}
        agree.add(self._env.me.node)
        named = {x.name for x in specs}
        staying = tuple(v for v in cluster.voters if v.name in named)
        remaining = replace(cluster, voters=staying, witness=None)
        bound = [v.node for v in cluster.voters if v.node is not None]
        half = 2 * sum(node in agree for node in bound) >= len(bound)
        if not (half and is_quorum(remaining, agree, self._env.names)):
            return None
        full = voter_limit_refusal(len(present) + 1, len(self._stable_state.entries) - 1)
        for name, priority in sorted(wanted.items()):
            if present.get(name) != priority and (name in present or not full):
                return AddVoter(name, priority)
        surplus = sorted(set(present) - set(wanted))
        if not surplus:
            return None
        if surplus == [self._env.name]:
            target = self._detector.successor(cluster)
            return TransferWriter(target) if target is not None else None
        return RemoveVoter(next(name for name in surplus if name != self._env.name))
