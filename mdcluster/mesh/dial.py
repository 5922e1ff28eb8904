"""Outgoing connections, each on its own DEALER socket, and the loop that reconnects.

After ZeroMQ's handshake, this node sends a HELLO frame. The peer answers with its own HELLO or with
REFUSE, and this node's READY then establishes the connection. Each attempt uses a new socket, after
an exponential backoff with jitter.

After a key change, the old connection stays in use until a connection with the new keys is up.
"""

import asyncio
import contextlib
import random
from collections.abc import Sequence
from typing import Protocol

import zmq

from mdcluster.core.backoff import doubled
from mdcluster.mesh import handshake
from mdcluster.mesh import hello as frames
from mdcluster.mesh.hello import Greeting
from mdcluster.mesh.options import MeshLimits, dialling_socket, is_ipv6
from mdcluster.mesh.pump import SocketPump
from mdcluster.mesh.refusals import MeshRefusal, RefusalReason
from mdcluster.mesh.resolve import resolve
from mdcluster.mesh.roster import Link, Roster, Session, SessionKeys
from mdcluster.mesh.tcp import NO_ENDPOINT, Endpoint, endpoints_of, format_endpoint

FAST_RECONNECT_PERIOD_S = 60.0
"""How long reconnects stay frequent after a connection is lost, as the peer may soon be fenced."""
ABORTS_BEFORE_DIAGNOSIS = 3
"""This many aborted handshakes in a row suggest a wrong CURVE key. Fewer may be a shutdown."""

_MONITOR_EVENTS = (
    zmq.EVENT_HANDSHAKE_SUCCEEDED
    | handshake.FAILURE_EVENTS
    | zmq.EVENT_CLOSED
    | zmq.EVENT_DISCONNECTED
)


class MeshCallbacks(Protocol):
    """The part of `Mesh` that outgoing and accepted connections use."""

    @property
    def roster(self) -> Roster:
        """The known peers, and the rules for accepting their connections."""

    @property
    def limits(self) -> MeshLimits:
        """The size limits and timeouts of connections."""

    @property
    def context(self) -> zmq.Context[zmq.Socket[bytes]]:
        """The ZeroMQ context in which sockets are created."""

    def supersede(self, greeting: Greeting) -> None:
        """Close the connections to any earlier daemon process of the node that sent `greeting`."""

    def up(self, session: Session) -> None:
        """Report that both ends have accepted a connection."""

    def down(self, session: Session, reason: str) -> None:
        """Report that an established connection has ended."""

    def received(self, session: Session, frame: bytes) -> None:
        """Deliver a frame that arrived on an established connection."""

    def refused(self, refusal: MeshRefusal, source: str, link: Link | None = None) -> None:
        """Count a refused connection or payload, and log it once per source and reason."""


class OutgoingConnection:
    """One outgoing connection attempt, which serves as a `Session` if it succeeds.

    The future `ended` resolves to True if the connection stayed up for `redial_max_ms`. A shorter
    connection counts as a failed attempt. The constructor may raise `zmq.ZMQError`.
    """

    dialled = True

    def __init__(
        self, mesh: MeshCallbacks, link: Link, host: str, source: str, peer_key: str = ""
    ) -> None:
        self.link = link
        key = mesh.roster.key
        self.keys = SessionKeys(key.public, peer_key) if key else SessionKeys()
        self.host = host
        self.ends: tuple[Endpoint, Endpoint] = (NO_ENDPOINT, NO_ENDPOINT)
        self._loop = asyncio.get_running_loop()
        self.ended: asyncio.Future[bool] = self._loop.create_future()
        self._mesh = mesh
        self._greeting: Greeting | None = None
        self._up_since_s: float | None = None
        self._disconnected = False
        self._dialled_at_s = self._loop.time()
        limits = mesh.limits
        sock = dialling_socket(mesh.context, host, limits, key, peer_key)
        self._pump = SocketPump(sock, _MONITOR_EVENTS, self)
        self._deadline = self._loop.call_later(
            (limits.connect_ms + limits.handshake_ms + limits.hello_ms) / 1000,
            self._on_handshake_timeout,
        )
        # Bind to the local address `source`, or routing could put redundant links on one network.
        binds = source and is_ipv6(source) == is_ipv6(host)
        via = f"{format_endpoint((source, 0))};" if binds else ""
        try:
            sock.connect(f"tcp://{via}{format_endpoint((host, link.address[1]))}")
        except zmq.ZMQError:
            self.close()
            raise

    @property
    def greeting(self) -> Greeting:
        """The contents of the peer's HELLO frame, available once that frame has been accepted."""
        assert self._greeting is not None
        return self._greeting

    def send(self, frame: bytes) -> bool:
        if self._pump.closed():
            return False
        try:
            self._pump.sock.send(frame, zmq.NOBLOCK)
        except zmq.Again:
            return False
        self._pump.poll_after_send()
        return True

    def close(self, linger_ms: int = 0) -> None:
        """Close the connection and resolve `ended`, so that `keep_dialling` can try again."""
        self._deadline.cancel()
        self._pump.close(linger_ms)
        self.link.changed.set()
        if not self.ended.done():
            up_s = 0.0 if self._up_since_s is None else self._loop.time() - self._up_since_s
            self.ended.set_result(up_s * 1000 > self._mesh.limits.redial_max_ms)

    def on_event(self, event: int, value: int) -> None:
        """Handle a ZeroMQ socket event: the handshake succeeded or failed, or the peer is gone."""
        if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
            self.link.aborted_handshakes = 0
            # This call makes ZeroMQ attach the new connection, so that the send can succeed.
            self._pump.sock.getsockopt(zmq.EVENTS)
            self.send(frames.hello_frame(self._mesh.roster.own_greeting))
        elif event & handshake.FAILURE_EVENTS and (
            refusal := self._handshake_refusal(event, value)
        ):
            self._record_refusal(refusal)
            self._close_and_report(refusal.text)
        else:
            self._disconnected = True

    def _handshake_refusal(self, event: int, value: int) -> MeshRefusal | None:
        # During a key change, a second connection fails until the peer loads the key. Ignore that.
        if self.link.session is not None:
            return None
        keyed = bool(self.keys.own)
        if refusal := handshake.explain_failure(event, value, keyed=keyed):
            self.link.aborted_handshakes = 0
            return refusal
        if self._loop.time() - self._dialled_at_s > self._mesh.limits.handshake_ms / 2000:
            return None  # The handshake timed out, so the peer is frozen or unreachable.
        self.link.aborted_handshakes += 1
        if self.link.aborted_handshakes < ABORTS_BEFORE_DIAGNOSIS:
            return None
        return handshake.explain_aborted_handshakes(keyed=keyed)

    def on_idle(self) -> None:
        """Act on a reported disconnect, now that the messages sent before it have been read."""
        if self._disconnected:
            self.link.clear_refused(forget=False)
            self._close_and_report("the connection has closed")

    def on_parts(self, parts: Sequence[zmq.Frame]) -> None:
        frame = parts[0].bytes if len(parts) == 1 else b""
        if frame[:1] == frames.REFUSE:
            self._record_refusal(frames.decode_refuse_frame(frame))
            self._close_and_report("the peer refused us")
        elif self._up_since_s is not None:
            self._mesh.received(self, frame)
        else:
            self._handle_hello(frame, parts[0])

    def _handle_hello(self, frame: bytes, part: zmq.Frame) -> None:
        roster = self._mesh.roster
        greeting = frames.read_hello(frame, roster.own_greeting.hello.versions)
        if isinstance(greeting, MeshRefusal):
            self._refuse(greeting)
            return
        refusal = roster.authenticate(greeting, self.keys)
        admitted = refusal or roster.admit(greeting, self.link.index, dialled=self.link)
        if isinstance(admitted, MeshRefusal):
            self._refuse(admitted)
            return
        if not roster.record_uuid(self.link.peer, greeting.hello.node):
            self.link.clear_refused(forget=True)
            self.close()  # The node with the smaller UUID must connect, and that is the peer.
            return
        self._greeting = greeting
        self.ends = endpoints_of(int(part.get(zmq.SRCFD)))
        self._up_since_s = self._loop.time()
        self._deadline.cancel()
        self.send(frames.READY)
        self._mesh.up(self)

    def _refuse(self, refusal: MeshRefusal) -> None:
        self._record_refusal(refusal)
        self.send(frames.encode_refuse_frame(refusal))
        self.close(self._mesh.limits.flush_ms)

    def _record_refusal(self, refusal: MeshRefusal) -> None:
        self._mesh.refused(refusal, self.link.peer.spec.name, self.link)

    def _on_handshake_timeout(self) -> None:
        if self._up_since_s is None:
            self._record_refusal(
                MeshRefusal(RefusalReason.NO_HELLO, "connected, but received no HELLO")
            )
            self.close()

    def _close_and_report(self, reason: str) -> None:
        was_up = self._up_since_s is not None
        self.close()
        if was_up:
            self._mesh.down(self, reason)


async def keep_dialling(mesh: MeshCallbacks, link: Link, source: str) -> None:
    """Until cancelled, keep `link` connected, unless connecting is the peer's task."""
    failures, eager_until_s = 0, 0.0
    now_s = asyncio.get_running_loop().time
    while True:
        await link.peer.may_dial.wait()
        lasted = await _dial_once(mesh, link, source, failures)
        failures = 0 if lasted else failures + 1
        if lasted:
            eager_until_s = now_s() + FAST_RECONNECT_PERIOD_S
        await _back_off(
            mesh.limits, link, min(failures, 2) if now_s() < eager_until_s else failures
        )


async def _dial_once(mesh: MeshCallbacks, link: Link, source: str, attempt: int) -> bool:
    """Connect and wait for the disconnect. Return whether the connection lasted `redial_max_ms`."""
    connection = await _connect(mesh, link, source, attempt)
    if connection is None:
        return False
    try:
        while not connection.ended.done():
            if link.session is connection and mesh.roster.has_outdated_keys(connection):
                connection = await _reconnect_with_new_keys(mesh, connection, source)
            else:
                await _wait_for_link_change(link)
        return connection.ended.result()
    finally:
        connection.close(mesh.limits.flush_ms)


async def _reconnect_with_new_keys(
    mesh: MeshCallbacks, old: OutgoingConnection, source: str
) -> OutgoingConnection:
    """Try once to connect with the newest keys. Return the new connection, or else `old`."""
    link = old.link
    new = _dial(mesh, link, old.host, source, 0)
    try:
        # If the new connection succeeds, the peer closes the old connection.
        while new is not None and not (new.ended.done() or old.ended.done()):
            await _wait_for_link_change(link)
    except asyncio.CancelledError:
        if new is not None:
            new.close()
        raise
    if new is not None and not new.ended.done():
        return new
    await asyncio.wait([old.ended], timeout=mesh.limits.rekey_ms / 1000)
    return old


async def _wait_for_link_change(link: Link) -> None:
    link.changed.clear()
    await link.changed.wait()


async def _connect(
    mesh: MeshCallbacks, link: Link, source: str, attempt: int
) -> OutgoingConnection | None:
    """Start to connect. Successive `attempt` numbers try each address of the peer with each key."""
    name = link.address[0]
    try:
        hosts = await resolve(name)
    except OSError as bad:
        mesh.refused(MeshRefusal(RefusalReason.RESOLVE, str(bad)), link.peer.spec.name, link)
        return None
    link.peer.ips_by_host[name] = hosts
    return _dial(mesh, link, hosts[attempt % len(hosts)], source, attempt // len(hosts))


def _dial(
    mesh: MeshCallbacks, link: Link, host: str, source: str, key_age: int
) -> OutgoingConnection | None:
    """Connect to `host`, or return None. `key_age` selects the peer's key, 0 being the newest."""
    keys = link.peer.spec.keys
    if mesh.roster.key is not None and not keys:
        link.record_refusal(
            MeshRefusal(RefusalReason.UNKNOWN_KEY, "its key is revoked in clusterips")
        )
        return None
    try:
        return OutgoingConnection(
            mesh, link, host, source, keys[-1 - key_age % len(keys)] if keys else ""
        )
    except zmq.ZMQError as bad:
        refusal = MeshRefusal(RefusalReason.SYSTEM, f"cannot connect: {bad.strerror}")
        mesh.refused(refusal, link.peer.spec.name, link)
        return None


async def _back_off(limits: MeshLimits, link: Link, failures: int) -> None:
    """Wait before the next connection attempt. `link.redial_now` ends the wait early."""
    longest_ms = doubled(limits.redial_min_ms, limits.redial_max_ms, failures)
    await asyncio.sleep(limits.redial_min_ms * random.uniform(0.5, 1.0) / 1000)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(longest_ms * random.uniform(0.5, 1.0) / 1000):
            await link.redial_now.wait()
    link.redial_now.clear()
