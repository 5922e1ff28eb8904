"""This node among the others: its mesh, what it says of itself there, and whom it talks to.

It talks to the nodes of clusterips, and to those that have left it but not the cluster. A node
whose line is gone is still a voter until a commit says otherwise, and still runs its arrays until
it has stopped them. Cut off at once it could do neither in order: it would have to be fenced. So it
stays a peer for as long as the committed state names it, unless its key is revoked.
"""

import asyncio
import dataclasses
from collections.abc import Callable, Iterable
from pathlib import Path

from mdcluster.config.clusterips import ClusterFile, NodeLine
from mdcluster.config.errors import ConfigError
from mdcluster.config.keystore import KeyPair
from mdcluster.control.status import ClusterStatus, RefusalCount
from mdcluster.core.model import ArrayState, NodeId
from mdcluster.core.view import NodeView
from mdcluster.daemon import keys
from mdcluster.mesh.errors import MeshError
from mdcluster.mesh.hello import Hello
from mdcluster.mesh.mesh import Mesh
from mdcluster.mesh.roster import Line, LinkState
from mdcluster.runtime.loop import Runtime

LOOK_S = 2.0
"""How often it is looked whether a departing node is still needed."""


class Peers:
    """The peers of one daemon, from the start of its `mesh` to `stop`."""

    def __init__(
        self,
        hello: Hello,
        file: ClusterFile,
        me: NodeLine,
        runtime: Runtime,
        view: Callable[[], NodeView],
        met: Callable[[NodeId, str], None],
        key: KeyPair | None = None,
    ) -> None:
        """met: is told the name of each node that is there."""
        self._hello = hello
        self._runtime = runtime
        self._view = view
        self._met = met
        self._file = file
        self._wanted = lines_of(file, me)
        self._departing: dict[str, Line] = {}
        self._timer: asyncio.TimerHandle | None = None
        self.mesh = Mesh(
            hello,
            line_of(me),
            self._wanted,
            on_message=runtime.message,
            on_up=self._up,
            on_down=lambda node, _reason: runtime.peer_down(node),
            owner=self._owner,
            key=key,
        )
        runtime.on_formed = self._say_formed

    def _up(self, peer: Hello) -> None:
        self._met(NodeId(peer.node), peer.name)
        self._runtime.peer_up(peer.node, peer.boot_id, peer.name, peer.boot_count, peer.versions[1])

    def _owner(self, node: str) -> str:
        """The name that this UUID is bound to."""
        voter = self._view().cluster.voter(NodeId(node))
        return voter.name if voter is not None else ""

    def _say_formed(self) -> None:
        self._say(dataclasses.replace(self._hello, formed=self._runtime.formed))

    def amend(self, change: Callable[[Hello], Hello]) -> None:
        """Change the HELLO that new connections get."""
        self._say(change(self._hello))

    def _say(self, hello: Hello) -> None:
        self._hello = hello
        self.mesh.update(hello)

    def cut_off_by(self, file: ClusterFile, me: NodeLine) -> list[str]:
        """The names of living nodes that this file calls otherwise, or looks for elsewhere."""
        up = {link.name for link in self.mesh.links() if link.state is LinkState.UP}
        return [name for name in cut_off(self._wanted, lines_of(file, me)) if name in up]

    def set_key(self, file: ClusterFile, me: NodeLine, path: Path, key: KeyPair | None) -> None:
        """The last step of a reload that can fail (ConfigError); `change` must follow."""
        keys.check_reload(self.mesh.roster, file, me, path)
        if key is not None:
            try:
                self.mesh.set_key(key, me.keys)
            except MeshError as error:
                raise ConfigError(str(error)) from None

    def with_mesh(self, status: ClusterStatus) -> ClusterStatus:
        """The status with the mesh's refusals and security warnings."""
        counts, latest = sorted(self.mesh.refusals.items()), self.mesh.latest_refusals
        return status._replace(
            keys=self.mesh.roster.key is not None,
            refused=tuple(RefusalCount(reason, total, latest[reason]) for reason, total in counts),
            warnings=(
                *status.warnings,
                *keys.plain_text_warnings(self._file),
                *keys.key_change_warnings(self.mesh.roster),
                *self.departure_warnings(),
            ),
        )

    def departure_warnings(self) -> list[str]:
        return [*keys.departure_warnings(self._departing.values())]

    def change(self, file: ClusterFile, me: NodeLine) -> None:
        """clusterips was read again."""
        new = lines_of(file, me)
        names = {line.name for line in new}
        self._departing.update({x.name: x for x in self._wanted if x.name not in names})
        self._file, self._wanted = file, new
        self._tell()
        self._say(dataclasses.replace(self._hello, voters_digest=file.digest()))

    def refused_by(self, file: ClusterFile) -> set[str]:
        """The peers with keys that a daemon started with this file would not let in."""
        keys = {node.name: set(node.keys) for node in file.nodes}
        peers = (*self._wanted, *self._departing.values())
        return {x.name for x in peers if x.keys and keys.get(x.name, set()).isdisjoint(x.keys)}

    def revoke(self, names: set[str]) -> None:
        """Cut these peers off, as key=revoked does."""
        self._departing = {name: x for name, x in self._departing.items() if name not in names}
        self._wanted = [x for x in self._wanted if x.name not in names]
        self._tell()

    async def stop(self) -> None:
        self._cancel()
        await self.mesh.stop()

    def _cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _tell(self) -> None:
        self._cancel()
        needed = still_needed(self._view())
        taken = {a for line in self._wanted for a in line.addresses}
        names = {line.name for line in self._wanted}
        self._departing = {
            name: line
            for name, line in self._departing.items()
            if name in needed and name not in names and not taken & set(line.addresses)
        }
        self.mesh.reload([*self._wanted, *self._departing.values()])
        if self._departing:
            self._timer = asyncio.get_running_loop().call_later(LOOK_S, self._tell)


def still_needed(view: NodeView) -> set[str]:
    """Names of the nodes that vote or run an array, as far as this node knows."""
    nodes = {voter.node for voter in view.cluster.voters}
    for entry in view.entries:
        if isinstance(entry.state, ArrayState):
            nodes.update(life.node for life in entry.state.running)
    return {name for node, name in view.names if node in nodes}


def cut_off(old: Iterable[Line], new: Iterable[Line]) -> list[str]:
    """The names of those whom the new lines call otherwise, or look for elsewhere. (Who is not
    there any more, nor anybody in its place, is let go in order.)"""
    lines = {line.name: set(line.addresses) for line in new}
    taken = {address for addresses in lines.values() for address in addresses}

    def is_kept(line: Line) -> bool:
        own = set(line.addresses)
        return bool(own & lines[line.name]) if line.name in lines else not own & taken

    return [line.name for line in old if not is_kept(line)]


def lines_of(file: ClusterFile, me: NodeLine) -> list[Line]:
    """The peers that clusterips names for this node."""
    return [line_of(node) for node in file.nodes if node.name != me.name]


def line_of(node: NodeLine) -> Line:
    """A line of clusterips as the mesh takes it."""
    return Line(node.name, tuple((a.host, a.port) for a in node.addresses), node.keys, node.revoked)
