"""Site handling on the writer: recording members' sites, and choosing the writer's site.

The writer's site continues when the storage link is cut. So the role moves to the preferred
site, or away from a site that lacks data, but only to a site with a full copy of every array.
"""

from mdcluster.core.env import Env
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import SetSites, TransferWriter
from mdcluster.core.model.ids import NodeId
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.standing import SiteRank, site_ranks
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.memory import WriterMemory
from mdcluster.core.writer.sync.writer_choice import due_sync

CHECK_INTERVAL_MS = 1000
WRITER_TRANSFER_DELAY_MS = 10_000
"""How long a node at a better site must be available before the writer role moves to it."""


class SiteReconciler:
    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        detector: FailureDetector,
        commits: Commits,
        memory: WriterMemory,
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._detector = detector
        self._commits = commits
        self._memory = memory
        self._transfer_candidate: tuple[NodeId | None, int] = None, 0  # next writer, and since when

    def reconcile(self) -> None:
        now_ms = self._env.now_ms
        if now_ms < self._memory.next_site_check_ms or not (
            self._env.config.member_sites or self._env.sites
        ):
            return
        self._memory.next_site_check_ms = now_ms + CHECK_INTERVAL_MS
        states = [state for _, state in self._commits.committed_arrays() if not state.released]
        for state in states:
            self._record_sites(state)
        target = self._writer_at_better_site([state for state in states if state.active])
        if target != self._transfer_candidate[0]:
            self._transfer_candidate = target, now_ms
        elif (
            target is not None and now_ms - self._transfer_candidate[1] >= WRITER_TRANSFER_DELAY_MS
        ):
            self._transfer_candidate = None, 0
            self._commits.propose_internal(TransferWriter(target))

    def _record_sites(self, state: ArrayState) -> None:
        sites = self._env.config.member_sites
        found = ((m, sites.get(m.device, m.site)) for m in state.members)
        if changed := tuple((m.device, site) for m, site in found if site != m.site):
            self._commits.propose_internal(SetSites(state.uuid, changed))

    def _writer_at_better_site(self, states: list[ArrayState]) -> NodeId | None:
        env, detector = self._env, self._detector
        ranks = site_ranks(env.config.node_specs, states)
        best = max((SiteRank.ORDINARY, *ranks.values()))
        wanted = {site for name, site in env.sites.items() if ranks[name] is best}
        here = env.site_of(env.me.node)
        if not here or here in wanted or detector.fencing:
            return None
        # Skip nodes that would pass the role on: they cannot run a due sync, or clusterips differs.
        syncing = [{x.node for x in s.running} for s in states if due_sync(s) is not None]
        able = {
            x.node
            for x in detector.candidates() - {env.me}
            if env.site_of(x.node) in wanted
            and detector.has_reported(x)
            and detector.peers[x.node].clusterips_digest == self._env.config.clusterips_digest
            and all(x.node in running_nodes for running_nodes in syncing)
        }
        return detector.successor(self._stable_state.cluster, able)
