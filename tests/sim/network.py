"""The simulated network: one connection per pair of daemons, with delay, loss, cuts and clogs.

A connection belongs to two processes, so a restarted daemon gets no message that was sent to its
predecessor. A cut drops the messages of one direction. If the cut lasts, the connection closes and
both ends get `PeerDown`. A clog delays all messages of one direction, then delivers them at once.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from mdcluster.core.events import PeerDown, PeerUp, Received
from mdcluster.core.messages import Message
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.upgrade import offered_level
from tests.sim import held_levels

if TYPE_CHECKING:
    from tests.sim.hosts import Host
    from tests.sim.world import World


@dataclass(slots=True)
class NetworkQuality:
    """The network's quality. `loss` and `duplicate` are probabilities per message."""

    delay_min_us: int = 100
    delay_max_us: int = 1000
    loss: float = 0.0
    duplicate: float = 0.0
    in_order: bool = True


@dataclass(slots=True, eq=False)
class Conn:
    """One direction of one connection."""

    source: Host
    source_process: tuple[Incarnation, int]
    target: Host
    target_process: tuple[Incarnation, int]
    level: int  # the feature level that the target has offered
    last_us: int = 0
    open: bool = True


class Network:
    """All connections. Pairs of hosts are keyed by (source index, target index)."""

    def __init__(self, world: World, quality: NetworkQuality) -> None:
        self.world = world
        self.quality = quality
        self.conns: dict[tuple[int, int], Conn] = {}
        self.by_node: dict[tuple[int, NodeId], Conn] = {}
        self.cut: set[tuple[int, int]] = set()
        self.clogged_until_us: dict[tuple[int, int], int] = {}
        self.sent = 0
        self.lost = 0

    def send(self, source: Host, to: NodeId, message: Message) -> None:
        conn = self.by_node.get((source.index, to))
        self.sent += 1
        if conn is None or conn.source_process != source.process:
            self.lost += 1
            return
        if (message := held_levels.as_received(message, conn.level)) is None:
            return
        network_quality, rng = self.quality, self.world.rng
        pair = (source.index, conn.target.index)
        if pair in self.cut or (network_quality.loss and rng.random() < network_quality.loss):
            self.lost += 1
            return
        self._post(conn, pair, message)
        if network_quality.duplicate and rng.random() < network_quality.duplicate:
            self._post(conn, pair, message)

    def _post(self, conn: Conn, pair: tuple[int, int], message: Message) -> None:
        network_quality, world = self.quality, self.world
        spread = network_quality.delay_max_us - network_quality.delay_min_us
        at_us = world.now_us + network_quality.delay_min_us + int(world.rng.random() * spread)
        clog = self.clogged_until_us.get(pair)
        if clog is not None:
            if clog <= world.now_us:
                del self.clogged_until_us[pair]
            else:
                at_us = max(at_us, clog)
        if network_quality.in_order:
            at_us = conn.last_us = max(at_us, conn.last_us + 1)
        world.at_us(at_us, self._arrive, conn, message)

    def _arrive(self, conn: Conn, message: Message) -> None:
        target = conn.target
        if not conn.open or not target.up or target.process != conn.target_process:
            self.lost += 1
            return
        target.deliver(Received(conn.source_process[0], message))

    # --- opening and closing connections --------------------------------------------------

    def update_connections(self, host: Host) -> None:
        """Open or close the host's connections after a start, a crash or a change of clusterips."""
        for other in self.world.hosts:
            if other is not host:
                self.update_connection(host, other)

    def update_connection(self, a: Host, b: Host) -> None:
        conn = self.conns.get((a.index, b.index))
        stale = conn is not None and not (
            a.process == conn.source_process and b.process == conn.target_process and a.up and b.up
        )
        rng = self.world.rng
        if self._reachable(a, b):
            if conn is None or stale:
                self.world.after_us(rng.randrange(3_000, 150_000), self._connect, a, b)
        elif conn is not None:
            told = (
                stale and not a.powered_off and not b.powered_off
            ) or not self._are_configured_peers(a, b)
            wait_us = rng.randrange(500, 5_000) if told else rng.randrange(1_200_000, 3_000_000)
            self.world.after_us(wait_us, self._close_if_broken, a, b, conn)

    def _are_configured_peers(self, a: Host, b: Host) -> bool:
        return a.has_in_clusterips(b.name) and b.has_in_clusterips(a.name)

    def _reachable(self, a: Host, b: Host) -> bool:
        pair = (a.index, b.index)
        return (
            a.up
            and b.up
            and pair not in self.cut
            and pair[::-1] not in self.cut
            and self._are_configured_peers(a, b)
        )

    def can_ping(self, a: Host, b: Host) -> bool:
        """Whether host `b` would answer a ping from host `a`, even if its daemon is down."""
        return b.md_up and not {(a.index, b.index), (b.index, a.index)} & self.cut

    def _connect(self, a: Host, b: Host) -> None:
        if not self._reachable(a, b):
            return
        if a.frozen or b.frozen:  # a frozen daemon cannot complete the handshake
            self.world.after_us(200_000, self._connect, a, b)
            return
        old = self.conns.get((a.index, b.index))
        if old is not None:
            if old.open and (old.source_process, old.target_process) == (a.process, b.process):
                return
            self._close(a, b, old)
        for source, target in ((a, b), (b, a)):
            level = offered_level(target.core.config, target.core.stable_state.cluster)
            conn = Conn(source, source.process, target, target.process, level)
            self.conns[source.index, target.index] = conn
            self.by_node[source.index, target.incarnation.node] = conn
        for source, target in ((a, b), (b, a)):
            level = self.conns[source.index, target.index].level
            source.deliver(PeerUp(target.incarnation, target.name, target.starts, level))

    def _close_if_broken(self, a: Host, b: Host, conn: Conn) -> None:
        if self.conns.get((a.index, b.index)) is conn and not self._intact(a, b, conn):
            self._close(a, b, conn)

    def _intact(self, a: Host, b: Host, conn: Conn) -> bool:
        same = a.process == conn.source_process and b.process == conn.target_process
        return same and self._reachable(a, b)

    def _close(self, a: Host, b: Host, conn: Conn) -> None:
        back = self.conns[b.index, a.index]
        for one in (conn, back):
            one.open = False
            del self.conns[one.source.index, one.target.index]
            node = one.target_process[0].node
            self.by_node.pop((one.source.index, node), None)
            if one.source.up and one.source.process == one.source_process:
                one.source.deliver(PeerDown(node))

    # --- network faults -------------------------------------------------------------------

    def cut_pairs(self, pairs: set[tuple[int, int]]) -> None:
        self.cut |= pairs
        for a, b in pairs:
            self.update_connection(self.world.hosts[a], self.world.hosts[b])

    def heal_pairs(self, pairs: set[tuple[int, int]]) -> None:
        self.cut -= pairs
        for a, b in pairs:
            self.update_connection(self.world.hosts[a], self.world.hosts[b])

    def heal(self) -> None:
        self.clogged_until_us.clear()
        self.heal_pairs(set(self.cut))
