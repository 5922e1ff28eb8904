"""The writer's decision which failures of fencing methods the cluster remembers.

Nothing waits for these records. A failure is recorded when it has repeated, or when the wait for
the node has ended in another way. So a first attempt that a retry cures costs no commit. A later
success of the method on that node drops the record.

A failure says nothing about the method, and is not kept, in these cases:

* The writer was cut off. It had no lease or no carrier, or it heard no host at all and the node
  later proves to have been running.
* The node's whole site was gone, and its power switches with it. A site with only one voter counts
  as gone if an array loses all its members there, so the writer gives those time to fail.
"""

from dataclasses import dataclass

from mdcluster.core.env import Env
from mdcluster.core.events import Fenced, FencePending
from mdcluster.core.liveness.connections import Connections
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model.changes import RecordFence
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.fence_attempts import FenceAttempt, Result
from mdcluster.core.model.ids import CLUSTER_KEY, Incarnation
from mdcluster.core.quorum.election import Election
from mdcluster.core.rules.failover.lifecycle import clipped
from mdcluster.core.rules.failover.remembered import has_failed_fence
from mdcluster.core.rules.forecast.facts import Provider
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.evaluation import committed_cluster

FAILURES_TO_RECORD = 2


@dataclass(slots=True)
class _Suspicion:
    """One method's failures during one wait for a fence."""

    detail: str = ""
    count: int = 0
    was_alone: bool = True  # the writer heard no host at any of these failures
    silent_site: str = ""  # the node's site, if it may have been gone at all of them
    ended_ms: int | None = None
    is_judged: bool = False
    has_made_entry: bool = False


class FailedFences:
    def __init__(
        self,
        env: Env,
        election: Election,
        connections: Connections,
        detector: FailureDetector,
        commits: Commits,
    ) -> None:
        self._env = env
        self._election = election
        self._connections = connections
        self._detector = detector
        self._commits = commits
        self._suspicions: dict[tuple[Incarnation, str], _Suspicion] = {}
        self._due: dict[tuple[str, str], str] = {}  # `RecordFence.failure` by node and method

    def on_result(self, ev: Fenced | FencePending) -> None:
        """Call this before the detector, which forgets that an action was under way."""
        for attempt in ev.attempts:
            if attempt.result is Result.FAILED:
                if self._has_acted(ev.incarnation, attempt.provider) and not self._is_cut_off:
                    self._on_failure(ev.incarnation, attempt)
                continue
            for node, provider in list(self._suspicions):
                if (node.node, provider) == (ev.incarnation.node, attempt.provider):
                    del self._suspicions[node, provider]
            if attempt.result is Result.WORKED:
                self._due[self._env.name_of(ev.incarnation.node), attempt.provider] = ""

    def _has_acted(self, node: Incarnation, provider: str) -> bool:
        detector = self._detector
        # No member is reserved while the writer has yet to hear from another node that uses it.
        others = detector.running_incarnations() - detector.fencing.keys() - detector.fenced.keys()
        is_held_back = provider == Provider.RESERVATION and not all(
            map(detector.has_reported, others)
        )
        return node in self._connections.fence_actions and not is_held_back

    @property
    def _is_cut_off(self) -> bool:
        return not (self._election.has_lease and self._connections.has_carrier)

    def _on_failure(self, node: Incarnation, attempt: FenceAttempt) -> None:
        site = self._silent_site(node)
        notes = self._suspicions.setdefault((node, attempt.provider), _Suspicion(silent_site=site))
        notes.detail, notes.count = clipped(attempt.detail) or "it failed", notes.count + 1
        # A host that has closed its daemon's connection was within reach.
        if self._connections.up or self._detector.has_daemon_exited(node):
            notes.was_alone = False
        notes.silent_site = notes.silent_site and site

    def _silent_site(self, node: Incarnation) -> str:
        site = self._env.site_of(node.node)
        heard = map(self._env.site_of, (self._env.me.node, *self._connections.up))
        return "" if site in heard else site

    def reconcile(self) -> None:
        if not (self._suspicions or self._due):
            return
        pipeline = self._commits.pipelines[CLUSTER_KEY]
        if self._commits.has_pending(pipeline, RecordFence):
            return  # The committed state does not show yet what is still due.
        cluster = committed_cluster(self._commits.pipelines)
        for (node, provider), notes in list(self._suspicions.items()):
            self._judge(cluster, node, provider, notes)
            if notes.is_judged and notes.ended_ms is not None:
                del self._suspicions[node, provider]
        due, self._due = self._due, {}
        for (name, provider), failure in due.items():
            is_news = bool(failure) != has_failed_fence(cluster, name, provider)
            if is_news and cluster.voter_named(name):
                self._commits.propose_internal(RecordFence(name, provider, failure))

    def _judge(
        self, cluster: ClusterState, node: Incarnation, provider: str, notes: _Suspicion
    ) -> None:
        name = self._env.name_of(node.node)
        if notes.ended_ms is None and node not in self._detector.fencing:
            notes.ended_ms = self._env.now_ms
        if self._was_partitioned(node, notes) or self._is_site_gone(cluster, notes.silent_site):
            notes.is_judged = notes.ended_ms is not None
            if notes.has_made_entry:
                self._due[name, provider], notes.has_made_entry = "", False
        elif not notes.is_judged and self._is_ripe(notes):
            notes.is_judged = True
            notes.has_made_entry = not has_failed_fence(cluster, name, provider)
            self._due.setdefault((name, provider), notes.detail)

    def _was_partitioned(self, node: Incarnation, notes: _Suspicion) -> bool:
        return notes.was_alone and self._detector.is_connected(node)

    def _is_site_gone(self, cluster: ClusterState, site: str) -> bool:
        if not site:
            return False
        if sum(self._env.sites.get(voter.name) == site for voter in cluster.voters) > 1:
            return True
        return any(
            any(member.site == site for member in state.members)
            and not any(member.site == site for member in state.in_sync)
            for _, state in self._commits.committed_arrays()
        )

    def _is_ripe(self, notes: _Suspicion) -> bool:
        if notes.ended_ms is None:
            return notes.count >= FAILURES_TO_RECORD and not notes.silent_site
        config, timing = self._env.config, self._env.timing
        grace_ms = (config.path_retry_ms or 0) + config.degraded_wait_ms + timing.apply_deadline_ms
        return not notes.silent_site or self._env.now_ms - notes.ended_ms >= grace_ms
