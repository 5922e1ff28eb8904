"""Site handling on the writer: recording members' sites, and choosing the writer's site.

The writer's site continues when the sites lose contact. So the writer role moves to the preferred
site, or away from a site that lacks data, but only to a site with a full copy of every array.
"""

from typing import TYPE_CHECKING

from mdcluster.core.leader.sync.writer_choice import due_sync
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import SetSites, TransferWriter
from mdcluster.core.model.ids import NodeId
from mdcluster.core.rules.re_add import SITES_LEVEL
from mdcluster.core.rules.site_placement import without_full_copy

if TYPE_CHECKING:
    from mdcluster.core.node import Node

CHECK_INTERVAL_MS = 1000
TRANSFER_DELAY_MS = 10_000
"""How long a node at a better site must be available before the writer role moves to it."""


class SiteReconciler:
    def __init__(self, node: "Node") -> None:
        self._node = node
        self._due_ms = 0
        self._transfer_candidate: tuple[NodeId | None, int] = (
            None,
            0,
        )  # a better writer, and when it was found

    def end_term(self) -> None:
        self._transfer_candidate = None, 0

    def reconcile(self) -> None:
        node = self._node
        now_ms = node.env.now_ms
        if now_ms < self._due_ms or not (node.config.member_sites or node.env.sites):
            return
        self._due_ms = now_ms + CHECK_INTERVAL_MS
        known = (t.committed.state for t in node.commits.pipelines.values() if t.committed)
        states = [state for state in known if isinstance(state, ArrayState) and not state.released]
        for state in states if node.stable_state.cluster.level >= SITES_LEVEL else ():
            self._record_sites(state)
        target = self._better_writer([state for state in states if state.active])
        if target != self._transfer_candidate[0]:
            self._transfer_candidate = target, now_ms
        elif target is not None and now_ms - self._transfer_candidate[1] >= TRANSFER_DELAY_MS:
            self._transfer_candidate = None, 0
            node.commits.propose_internal(TransferWriter(target))

    def _record_sites(self, state: ArrayState) -> None:
        sites = self._node.config.member_sites
        found = ((m, sites.get(m.device, m.site)) for m in state.members)
        if changed := tuple((m.device, site) for m, site in found if site != m.site):
            self._node.commits.propose_internal(SetSites(state.uuid, changed))

    def _better_writer(self, states: list[ArrayState]) -> NodeId | None:
        node = self._node
        env, membership = node.env, node.membership
        here = env.site_of(env.me.node)
        lacking = {site for state in states for site in without_full_copy(state)}
        preferred = next((spec.site for spec in node.config.node_specs if spec.preferred), "")
        if preferred and preferred not in lacking:
            wanted = {preferred}
        else:
            wanted = set(env.sites.values()) - lacking
        if not here or here in wanted or membership.fencing:
            return None
        # Skip nodes that would give the role away again: a node that cannot run a pending sync, or
        # whose clusterips differs.
        syncing = [
            {incarnation.node for incarnation in s.running}
            for s in states
            if due_sync(s) is not None
        ]
        able = {
            incarnation.node
            for incarnation in node.preparing.candidates() - {env.me}
            if env.site_of(incarnation.node) in wanted
            and membership.has_reported(incarnation)
            and membership.peers[incarnation.node].clusterips_digest
            == node.config.clusterips_digest
            and all(incarnation.node in running_nodes for running_nodes in syncing)
        }
        return node.reconciler.successor(node.stable_state.cluster, able)
