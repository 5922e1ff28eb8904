"""This node's connections to other nodes (the mesh), and the HELLO message that opens each.

A node whose line was removed from clusterips remains a voter until a commit removes it, and keeps
running its arrays until it stops them. If it were cut off at once, it could not leave cleanly and
would have to be fenced. Such a departing node therefore stays a peer while the committed state
names it, unless its key is revoked.
"""

import asyncio
import dataclasses
from collections.abc import Callable, Iterable
from pathlib import Path

from mdcluster.config.clusterips import ClusterFile, NodeLine
from mdcluster.config.errors import ConfigError
from mdcluster.config.keystore import KeyPair
from mdcluster.control.status import ClusterStatus, RefusalCount
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import NodeId
from mdcluster.core.view import NodeView
from mdcluster.daemon import keys
from mdcluster.daemon.timings import level_refusal
from mdcluster.mesh.errors import MeshError
from mdcluster.mesh.hello import Hello
from mdcluster.mesh.mesh import Mesh
from mdcluster.mesh.roster import LinkState, PeerSpec
from mdcluster.runtime.loop import Runtime

DEPARTURE_POLL_S = 2.0
"""How often to check whether a node deleted from clusterips still votes or runs an array."""


class Peers:
    def __init__(
        self,
        hello: Hello,
        cluster_file: ClusterFile,
        me: NodeLine,
        runtime: Runtime,
        view: Callable[[], NodeView],
        on_peer_up: Callable[[NodeId, str], None],
        key: KeyPair | None,
    ) -> None:
        self._hello = hello
        self._runtime = runtime
        self._view = view
        self._on_peer_up = on_peer_up
        self._listed_peers = peer_specs(cluster_file, me)
        self._departing_peers: dict[str, PeerSpec] = {}
        self._departure_timer: asyncio.TimerHandle | None = None
        self.mesh = Mesh(
            hello,
            peer_spec(me),
            self._listed_peers,
            on_message=runtime.message,
            on_up=self._handle_peer_up,
            on_down=lambda node, _reason: runtime.peer_down(node),
            committed_name=self._voter_name,
            level_refusal=lambda peer: level_refusal(view().cluster, peer),
            key=key,
        )
        runtime.on_bootstrapped = self._announce_cluster_uuid

    def _handle_peer_up(self, peer: Hello) -> None:
        self._on_peer_up(NodeId(peer.node), peer.name)
        self._runtime.peer_up(peer.node, peer.boot_id, peer.name, peer.boot_count, peer.versions[1])

    def _voter_name(self, node: str) -> str:
        voter = self._view().cluster.voter(NodeId(node))
        return voter.name if voter is not None else ""

    def _announce_cluster_uuid(self) -> None:
        self._set_hello(dataclasses.replace(self._hello, cluster_uuid=self._runtime.cluster_uuid))

    def update_hello(self, change: Callable[[Hello], Hello]) -> None:
        self._set_hello(change(self._hello))

    def _set_hello(self, hello: Hello) -> None:
        self._hello = hello
        self.mesh.update_hello(hello)

    def names_cut_off_by(self, file: ClusterFile, me: NodeLine) -> list[str]:
        """Return the names of connected nodes that `file` renames or moves to other addresses."""
        up = {link.name for link in self.mesh.links() if link.state is LinkState.UP}
        return [
            name
            for name in renamed_or_moved_peers(self._listed_peers, peer_specs(file, me))
            if name in up
        ]

    def set_key(self, file: ClusterFile, me: NodeLine, path: Path, key: KeyPair | None) -> None:
        """Install this node's key, or raise ConfigError. Call `reload` next, which cannot fail."""
        keys.check_reload(self.mesh.roster, file, me, path)
        if key is not None:
            try:
                self.mesh.set_key(key, me.keys)
            except MeshError as error:
                raise ConfigError(str(error)) from None

    def add_mesh_status(self, status: ClusterStatus) -> ClusterStatus:
        """Add the counts of refused connections, and warnings about keys, to `status`."""
        counts, latest = sorted(self.mesh.refusal_counts.items()), self.mesh.latest_refusals
        return status._replace(
            keys=self.mesh.roster.key is not None,
            refused=tuple(RefusalCount(reason, total, latest[reason]) for reason, total in counts),
            warnings=(
                *status.warnings,
                *keys.key_change_warnings(self.mesh.roster),
                *self.departure_warnings(),
            ),
        )

    def departure_warnings(self) -> list[str]:
        return [*keys.departure_warnings(self._departing_peers.values())]

    def reload(self, file: ClusterFile, me: NodeLine) -> None:
        """Apply a reloaded clusterips. A deleted node stays connected until it has left."""
        new = peer_specs(file, me)
        names = {spec.name for spec in new}
        self._departing_peers.update({x.name: x for x in self._listed_peers if x.name not in names})
        self._listed_peers = new
        self._update_mesh()
        self._set_hello(dataclasses.replace(self._hello, voters_digest=file.voters_digest()))

    def names_rejected_by(self, file: ClusterFile) -> set[str]:
        """Return the peers whose keys a daemon started with `file` would reject."""
        keys = {node.name: set(node.keys) for node in file.nodes}
        peers = (*self._listed_peers, *self._departing_peers.values())
        return {x.name for x in peers if x.keys and keys.get(x.name, set()).isdisjoint(x.keys)}

    def revoke(self, names: set[str]) -> None:
        """Disconnect the named peers at once, as `key=revoked` in clusterips does."""
        self._departing_peers = {
            name: x for name, x in self._departing_peers.items() if name not in names
        }
        self._listed_peers = [x for x in self._listed_peers if x.name not in names]
        self._update_mesh()

    async def stop(self) -> None:
        self._cancel_timer()
        await self.mesh.stop()

    def _cancel_timer(self) -> None:
        if self._departure_timer is not None:
            self._departure_timer.cancel()

    def _update_mesh(self) -> None:
        self._cancel_timer()
        needed = active_node_names(self._view())
        taken = {a for spec in self._listed_peers for a in spec.addresses}
        names = {spec.name for spec in self._listed_peers}
        self._departing_peers = {
            name: spec
            for name, spec in self._departing_peers.items()
            if name in needed and name not in names and not taken & set(spec.addresses)
        }
        self.mesh.reload([*self._listed_peers, *self._departing_peers.values()])
        if self._departing_peers:
            self._departure_timer = asyncio.get_running_loop().call_later(
                DEPARTURE_POLL_S, self._update_mesh
            )


def active_node_names(view: NodeView) -> set[str]:
    """Return the names of the nodes that vote or run an array, as far as this node knows."""
    nodes = {voter.node for voter in view.cluster.voters}
    for entry in view.entries:
        if isinstance(entry.state, ArrayState):
            nodes.update(incarnation.node for incarnation in entry.state.running)
    return {name for node, name in view.names if node in nodes}


def renamed_or_moved_peers(old: Iterable[PeerSpec], new: Iterable[PeerSpec]) -> list[str]:
    """Return the names in `old` that `new` renames, moves, or replaces at the same address."""
    lines = {spec.name: set(spec.addresses) for spec in new}
    taken = {address for addresses in lines.values() for address in addresses}

    def is_kept(spec: PeerSpec) -> bool:
        own = set(spec.addresses)
        return bool(own & lines[spec.name]) if spec.name in lines else not own & taken

    return [spec.name for spec in old if not is_kept(spec)]


def peer_specs(file: ClusterFile, me: NodeLine) -> list[PeerSpec]:
    return [peer_spec(node) for node in file.nodes if node.name != me.name]


def peer_spec(node: NodeLine) -> PeerSpec:
    addresses = tuple((a.host, a.port) for a in node.addresses)
    return PeerSpec(node.name, addresses, node.keys, node.revoked)
