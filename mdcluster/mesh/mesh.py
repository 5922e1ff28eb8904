"""The network layer's interface: sending payloads, receiving them, and peer up/down events.

A peer has one *link* (TCP connection) per address. A payload takes the link on which the peer was
last heard, and is delivered at most once and in order within that link. Payloads arrive only
between `on_up` (the peer's first link came up) and `on_down` (its last link went down).

All callbacks run in the event loop. An exception in a callback goes to the loop's exception
handler, and loses only the current payload.
"""

import asyncio
import dataclasses
import errno
import logging
import secrets
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import zmq

from mdcluster.config.keystore import KeyPair
from mdcluster.mesh import hello as frames
from mdcluster.mesh import rtt
from mdcluster.mesh.dial import keep_dialling
from mdcluster.mesh.errors import MeshError
from mdcluster.mesh.hello import Greeting, Hello
from mdcluster.mesh.listener import MeshListener
from mdcluster.mesh.options import UNANSWERED_PINGS_MAX, MeshLimits
from mdcluster.mesh.refusals import MeshRefusal, RefusalLog, RefusalReason
from mdcluster.mesh.resolve import listen_address, resolve
from mdcluster.mesh.roster import (
    Link,
    LinkStatus,
    Peer,
    PeerSpec,
    Roster,
    Session,
    unknown_key_refusal,
)
from mdcluster.mesh.tcp import Endpoint, format_endpoint, missing_address_warnings
from mdcluster.mesh.zap import ZapHandler
from mdcluster.scheduling.tasks import every, start_monitor

OnMessage = Callable[[str, bytes], None]
OnUp = Callable[[Hello], None]
OnDown = Callable[[str, str], None]

_HANDSHAKE_REFUSALS = {
    RefusalReason.PLAIN_TEXT,
    RefusalReason.UNKNOWN_KEY,
    RefusalReason.WRONG_KEY,
    RefusalReason.NOT_ZEROMQ,
}


class Mesh:
    """This node's connections to all its peers.

    `spec` is this node's line in clusterips, in which port 0 selects any free port. The callbacks
    `on_message(node, payload)`, `on_up(hello)` and `on_down(node, reason)` identify nodes by UUID.
    `key` is the key pair for the last of `spec.keys`. Without a key, traffic is not encrypted.
    """

    def __init__(
        self,
        me: Hello,
        spec: PeerSpec,
        peers: Sequence[PeerSpec],
        *,
        on_message: OnMessage,
        on_up: OnUp,
        on_down: OnDown,
        level_refusal: Callable[[Hello], MeshRefusal | None],
        committed_name: Callable[[str], str],
        key: KeyPair | None,
        limits: MeshLimits | None = None,
        log: logging.Logger | None = None,
    ) -> None:
        """`committed_name` returns the name that the cluster's state has for a node UUID, or ''.
        `level_refusal` returns why the cluster's stored feature level forbids a peer, or None."""
        self.limits = limits or MeshLimits()
        self.roster = Roster(
            Greeting(me, secrets.randbits(64)),
            committed_name,
            level_refusal,
            key=key,
            own_keys=spec.keys,
        )
        self.context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._own_spec = spec
        self._configured_peers = tuple(peers)
        self._on_message, self._on_up, self._on_down = on_message, on_up, on_down
        self._log = log or logging.getLogger("mdcluster.mesh")
        self._refusals = RefusalLog(self._log)
        self._listeners: list[MeshListener] = []
        self._old_listeners: list[MeshListener] = []
        self._zap: ZapHandler | None = None
        self._dial_tasks: dict[str, list[asyncio.Task[None]]] = {}
        self._running_tasks: set[asyncio.Task[None]] = set()
        self._connected_peers: dict[str, Peer] = {}
        self._started = self._stopped = False

    async def start(self) -> None:
        """Listen on all addresses and connect to the peers. Raise `MeshError` if a bind fails."""
        try:
            # Start authentication before any bind, or libzmq accepts every client key.
            self._zap = ZapHandler(self.context, self._allow_key)
            for index, (host, port) in enumerate(self._own_spec.addresses):
                self._listeners.append(await self._bind_listener(index, host, port))
            for text in missing_address_warnings(
                self._own_spec.name, [host for host, _ in self.addresses]
            ):
                self._log.warning("%s; the link stays down until the address is available", text)
        except BaseException:
            await self.stop()
            raise
        self._started = True
        self.reload(self._configured_peers)
        self._spawn(self._keep_pinging, "pings")
        self._spawn(self._close_silent_links, "silence check")

    async def _bind_listener(self, index: int, host: str, port: int) -> MeshListener:
        try:
            peers = [address[0] for spec in self._configured_peers for address in spec.addresses]
            numeric = await listen_address(host, peers)
            return MeshListener(self, index, numeric, port, self.roster.key)
        except zmq.ZMQError as bad:
            in_use = bad.errno == errno.EADDRINUSE
            hint = "; is another mdclusterd running here?" if in_use else ""
            text = (
                f"address {format_endpoint((host, port))} of node {self._own_spec.name!r} "
                "cannot be bound"
            )
            raise MeshError(f"{text}: {bad.strerror}{hint}") from None
        except OSError as bad:
            raise MeshError(f"node {self._own_spec.name!r}: {bad}") from None

    async def stop(self) -> None:
        """Close all connections, giving queued payloads up to `limits.flush_ms` to leave.

        No callback runs after this call. A second call does nothing.
        """
        if self._stopped:
            return
        self._stopped = True
        self._connected_peers.clear()
        for listener in (*self._listeners, *self._old_listeners):
            listener.close(self.limits.flush_ms)
        if self._zap is not None:
            self._zap.close()
        # Cancelling the tasks closes their sockets, which `context.term()` waits for.
        running = tuple(self._running_tasks)
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
        await asyncio.to_thread(self.context.term)

    def reload(self, peers: Sequence[PeerSpec]) -> None:
        """Replace the set of peers. Before `start`, only record the new set.

        A connection survives if its peer's addresses are unchanged and its keys are still listed.
        """
        wanted = {spec.name: spec for spec in peers}
        if len(wanted) != len(peers) or self._own_spec.name in wanted:
            raise MeshError("the names of this node and of its peers must all differ")
        self._configured_peers = tuple(peers)
        if not self._started or self._stopped:
            return
        for name, peer in tuple(self.roster.peers.items()):
            if name in wanted and wanted[name].addresses == peer.spec.addresses:
                self._update_peer(peer, wanted[name])
            else:
                self._remove_peer(name)
        for name, spec in wanted.items():
            if name not in self.roster.peers:
                self._add_peer(spec)

    def set_key(self, key: KeyPair, own_keys: tuple[str, ...]) -> None:
        """Use `key` for new connections. Call `reload` afterwards to replace the existing ones.

        Encryption cannot be turned off again. If `MeshError` is raised, nothing has changed.
        """
        if key != self.roster.key and not self._stopped:
            listeners: list[MeshListener] = []
            try:
                for index, (host, port) in enumerate(self.addresses):
                    listeners.append(MeshListener(self, index, host, port, key, share=True))
            except zmq.ZMQError as bad:
                for listener in listeners:
                    listener.close()
                raise MeshError(f"cannot listen with the new key: {bad.strerror}") from None
            for listener in self._listeners:
                listener.close_when_idle()
            self._old_listeners = [
                x for x in (*self._old_listeners, *self._listeners) if not x.closed()
            ]
            self._listeners[:] = listeners
        self.roster.key, self.roster.own_keys = key, own_keys

    def _update_peer(self, peer: Peer, spec: PeerSpec) -> None:
        rekeyed, peer.spec = spec != peer.spec, spec
        for link in peer.links:
            if link.session is not None and not link.session.keys.are_authorized(
                self.roster.own_keys, spec
            ):
                self._close_session(link.session, "its key was revoked")
            link.changed.set()
            if rekeyed:
                link.redial_now.set()
        if spec.revoked:
            peer.may_dial.set()  # Wake `keep_dialling`, which reports that the key is revoked.

    def _allow_key(self, key: str, host: str) -> bool:
        known = self.roster.key_owner(key) is not None
        if not known:
            self.refused(unknown_key_refusal(key), host)
        return known

    async def _keep_pinging(self) -> None:
        async for _ in every(lambda: self.limits.ping_ms / 1000, aligned=False):
            for session in self.roster.sessions():
                session.send(rtt.ping_frame())

    async def _close_silent_links(self) -> None:
        """Close connections with too many unanswered pings. Counting pings instead of time keeps
        a stall of this process from closing them."""
        async for _ in every(
            lambda: self.limits.link_timeout_ms / UNANSWERED_PINGS_MAX / 1000, aligned=False
        ):
            for session in list(self.roster.sessions()):
                link = session.link
                if link.unanswered_pings > UNANSWERED_PINGS_MAX:
                    self._close_session(session, "the peer does not answer")
                    continue
                if link.unanswered_pings:
                    session.send(rtt.ping_frame())
                link.unanswered_pings += 1

    def _add_peer(self, spec: PeerSpec) -> None:
        peer = Peer(spec, min(len(spec.addresses), len(self._listeners)))
        self.roster.peers[spec.name] = peer
        self._dial_tasks[spec.name] = [
            self._spawn(
                partial(keep_dialling, self, link, self._source_address(link.index)), "dialling"
            )
            for link in peer.links
        ]

    def _spawn(self, work: Callable[[], Awaitable[None]], name: str) -> asyncio.Task[None]:
        task = start_monitor(f"mesh {name}", work)
        self._running_tasks.add(task)
        task.add_done_callback(self._running_tasks.discard)
        return task

    def _source_address(self, index: int) -> str:
        """Return the local address from which to connect, or "" if it is a wildcard address."""
        host = self._listeners[index].address[0]
        return "" if host in {"0.0.0.0", "::"} else host

    def _remove_peer(self, name: str) -> None:
        peer = self.roster.peers.pop(name)
        for link in peer.links:
            if link.session is not None:
                self._close_session(link.session, "the node was removed from clusterips")
        for task in self._dial_tasks.pop(name):
            task.cancel()

    def send(self, node: str, payload: bytes) -> bool:
        """Queue `payload` for a node without blocking.

        Return False if the node is not connected, its queues are full, or the payload exceeds
        `limits.payload_max_bytes`. An oversized payload is also counted and logged.
        """
        peer = self._connected_peers.get(node)
        if peer is None:
            return False
        if len(payload) > self.limits.payload_max_bytes:
            self.refused(
                self._oversize_refusal("to be sent", payload), f"payload for {peer.spec.name}"
            )
            return False
        frame = frames.DATA + payload
        for link in peer.links_in_send_order(self.limits.link_failover_ms):
            if link.session is not None and link.session.send(frame):
                link.messages_out += 1
                link.bytes_out += len(payload)
                return True
        return False

    def update_hello(self, me: Hello) -> None:
        """Announce the identity and settings `me` on future connections, but not on open ones."""
        if me.node != self.roster.own_greeting.hello.node:
            raise MeshError("a running node cannot change its UUID")
        self.roster.own_greeting = dataclasses.replace(self.roster.own_greeting, hello=me)

    def refuse_payload(self, node: str, why: str) -> None:
        """Count and log a payload from `node` that was malformed or that the core rejected."""
        peer = self._connected_peers.get(node)
        self.refused(MeshRefusal(RefusalReason.PAYLOAD, why), peer.spec.name if peer else node)

    def links(self) -> list[LinkStatus]:
        return [link.status() for peer in self.roster.peers.values() for link in peer.links]

    @property
    def addresses(self) -> tuple[Endpoint, ...]:
        """The IP addresses and actual ports on which this node listens."""
        return tuple(listener.address for listener in self._listeners)

    @property
    def refusal_counts(self) -> dict[str, int]:
        return dict(self._refusals.counts)

    @property
    def latest_refusals(self) -> dict[str, str]:
        """The source and text of the latest refused connection or payload, by `RefusalReason`."""
        return dict(self._refusals.latest_by_reason)

    # The following methods implement `MeshCallbacks`.

    def supersede(self, greeting: Greeting) -> None:
        for session in list(self.roster.sessions()):
            theirs = session.greeting
            if theirs.hello.node == greeting.hello.node and theirs.instance != greeting.instance:
                self._close_session(session, "the node has restarted")

    def up(self, session: Session) -> None:
        """Start to use a new connection, in place of any earlier one to the same peer address."""
        self.supersede(session.greeting)
        link = session.link
        self._close_old_key_sessions(session)
        if link.session is not None:
            self._close_session(link.session, "the node has reconnected")
        link.session, link.rtt_us, link.unanswered_pings = session, None, 0
        link.changed.set()
        link.clear_refused(forget=True)
        peer = link.peer
        self._refusals.forget(peer.spec.name)
        how = format_endpoint(session.ends[1]) + (
            f", key={session.keys.peer}" if session.keys.peer else ""
        )
        self._log.info("%s: link %d up, %s", peer.spec.name, link.index, how)
        hello = session.greeting.hello
        if hello.node not in self._connected_peers:
            self._connected_peers[hello.node] = peer
            self._on_up(hello)
        session.send(rtt.ping_frame())

    def _close_old_key_sessions(self, new: Session) -> None:
        """Close the connections that a key change makes obsolete, but do not report the peer down.

        These are the connection that `new` replaces, and all unencrypted connections to its peer.
        """
        for link in new.link.peer.links:
            old = link.session
            if old is None or old.keys == new.keys or (link is not new.link and old.keys.own):
                continue
            link.session = None
            # Close `old` only after the peer has switched to `new`, or it would see this node down.
            if old.dialled:
                asyncio.get_running_loop().call_later(self.limits.hello_ms / 1000, old.close)
            else:
                old.close()

    def down(self, session: Session, reason: str) -> None:
        """Stop using a connection that has ended, and call `on_down` if it was the peer's last."""
        link = session.link
        if link.session is not session:
            return
        link.session = None
        link.update_state()
        peer, node = link.peer, session.greeting.hello.node
        self._log.info("%s: link %d down: %s", peer.spec.name, link.index, reason)
        if (
            peer.first_session is None
            and self._connected_peers.pop(node, None) is not None
            and not self._stopped
        ):
            # Redial, since a peer that revoked this node's key never dials and so never says why.
            if session.keys.own:
                peer.may_dial.set()
            self._on_down(node, reason)

    def _close_session(self, session: Session, reason: str) -> None:
        session.close()
        self.down(session, reason)

    def received(self, session: Session, frame: bytes) -> None:
        link = session.link
        if self._stopped or link.session is not session:
            return
        link.unanswered_pings = 0
        kind, payload = frame[:1], frame[1:]
        if kind == rtt.PING:
            session.send(rtt.pong_frame(frame))
        elif kind == rtt.PONG:
            link.rtt_us = rtt.elapsed_us(frame)
        elif kind != frames.DATA:
            self.refused(
                MeshRefusal(RefusalReason.GARBAGE, "unknown frame type"), link.peer.spec.name
            )
        elif len(payload) > self.limits.payload_max_bytes:
            self.refused(self._oversize_refusal("received", payload), link.peer.spec.name)
        else:
            link.messages_in += 1
            link.bytes_in += len(payload)
            link.peer.prefer_link(link)
            self._on_message(session.greeting.hello.node, payload)

    def refused(self, refusal: MeshRefusal, source: str, link: Link | None = None) -> None:
        self._refusals.record(refusal, source)
        if link is not None and link.session is None:
            link.record_refusal(refusal)
        if refusal.reason is RefusalReason.ADDRESS and link is not None:
            self._schedule_resolve(link.peer)
        if link is None and refusal.reason in _HANDSHAKE_REFUSALS:
            # A failed handshake does not identify the peer, so dial all unconnected peers to see.
            for peer in self.roster.peers.values():
                if peer.first_session is None:
                    peer.may_dial.set()

    def _schedule_resolve(self, peer: Peer) -> None:
        """Resolve a peer's host names again, after the peer connected from an unknown address."""
        name = f"{peer.spec.name} look-up"
        busy = any(task.get_name() == f"mesh {name}" for task in self._running_tasks)
        if peer.host_names() and not busy and not self._stopped:
            self._spawn(partial(self._resolve_peer, peer), name)

    async def _resolve_peer(self, peer: Peer) -> None:
        for host in peer.host_names():
            try:
                peer.ips_by_host[host] = await resolve(host)
            except OSError as bad:
                self.refused(MeshRefusal(RefusalReason.RESOLVE, str(bad)), peer.spec.name)

    def _oversize_refusal(self, what: str, payload: bytes) -> MeshRefusal:
        limit = self.limits.payload_max_bytes
        return MeshRefusal(
            RefusalReason.OVERSIZE, f"payload of {len(payload)} bytes {what}, limit {limit}"
        )
