"""Site handling on the writer: recording members' sites, and choosing the writer's site.

The writer's site continues when the sites lose contact. So the writer role moves to the preferred
site, or away from a site that lacks data, but only to a site with a full copy of every array.
"""

from typing import TYPE_CHECKING

from mdcluster.core.events import SitesFound
from mdcluster.core.leader.sync_order import due_sync
from mdcluster.core.model import ArrayState, DeviceId, HandOver, NodeId, SetSites
from mdcluster.core.rules.re_add import SITES_LEVEL
from mdcluster.core.rules.sites import without_full_copy

if TYPE_CHECKING:
    from mdcluster.core.node import Node

LOOK_MS = 1000
SETTLE_MS = 10_000
"""How long a node at a better site must be available before the writer role moves to it."""


class SiteKeeper:
    def __init__(self, node: "Node") -> None:
        self._node = node
        self._member_sites: dict[DeviceId, str] = {}  # according to this node's settings
        self._due_ms = 0
        self._better: tuple[NodeId | None, int] = None, 0  # a better writer, and when it was found

    def on_found(self, ev: SitesFound) -> None:
        self._member_sites = dict(ev.sites)

    def end_term(self) -> None:
        self._better = None, 0

    def tend(self) -> None:
        node = self._node
        now_ms = node.env.now_ms
        if now_ms < self._due_ms or not (self._member_sites or node.env.sites):
            return
        self._due_ms = now_ms + LOOK_MS
        known = (t.committed.state for t in node.commits.tracks.values() if t.committed)
        states = [state for state in known if isinstance(state, ArrayState) and not state.released]
        for state in states if node.ledger.cluster.level >= SITES_LEVEL else ():
            self._record(state)
        target = self._better_writer([state for state in states if state.active])
        if target != self._better[0]:
            self._better = target, now_ms
        elif target is not None and now_ms - self._better[1] >= SETTLE_MS:
            self._better = None, 0
            node.commits.own(HandOver(target))

    def _record(self, state: ArrayState) -> None:
        found = ((m, self._member_sites.get(m.device, m.site)) for m in state.members)
        if changed := tuple((m.device, site) for m, site in found if site != m.site):
            self._node.commits.own(SetSites(state.uuid, changed))

    def _better_writer(self, states: list[ArrayState]) -> NodeId | None:
        node = self._node
        env, membership = node.env, node.membership
        here = env.site_of(env.me.node)
        lacking = {site for state in states for site in without_full_copy(state)}
        preferred = next((line.site for line in node.lines if line.preferred), "")
        if preferred and preferred not in lacking:
            wanted = {preferred}
        else:
            wanted = set(env.sites.values()) - lacking
        if not here or here in wanted or membership.fencing:
            return None
        # Skip nodes that would give the role away again: a node that cannot run a pending sync, or
        # whose clusterips differs.
        syncing = [{life.node for life in s.running} for s in states if due_sync(s) is not None]
        able = {
            life.node
            for life in node.preparing.candidates() - {env.me}
            if env.site_of(life.node) in wanted
            and membership.answered(life)
            and membership.peers[life.node].file_digest == node.lines_digest
            and all(life.node in runners for runners in syncing)
        }
        return node.keeper.successor(node.ledger.cluster, able)
