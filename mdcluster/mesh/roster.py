"""The state of each peer, and the rules for admitting a connection. No socket is used here.

1. Of two nodes, the node with the smaller UUID connects. Until they know each other's UUID, either
   may connect. The node that turns out to have the larger UUID then disconnects and waits.
2. While a peer is connected, its UUID and name belong only to each other. A second process with the
   same identity is refused, unless its higher boot count shows that the node has restarted.
3. A node is admitted only under a name in clusterips, and only from an address of that name.
4. A UUID that a commit has bound to a listed name is refused under any other name. Such a node has
   a copy of the other node's state directory, and would vote in its place.
5. With keys, a node is admitted only under the name for which clusterips lists its key, and not
   with a UUID that another peer has presented.
"""

import asyncio
import enum
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from mdcluster.config.keystore import KeyPair
from mdcluster.mesh.hello import Greeting, Hello, find_mismatch
from mdcluster.mesh.refusals import MeshRefusal, RefusalReason
from mdcluster.mesh.resolve import canonical_ip
from mdcluster.mesh.tcp import NO_ENDPOINT, Endpoint, format_endpoint

REFUSAL_EXPIRY_S = 60.0
"""How long `LinkStatus` shows a refused connection. A refused peer retries every few seconds."""


@dataclass(frozen=True, slots=True)
class PeerSpec:
    """A node's line in clusterips: its name, its (host, port) addresses, and its public keys."""

    name: str
    addresses: tuple[Endpoint, ...]
    keys: tuple[str, ...] = ()
    revoked: bool = False


class SessionKeys(NamedTuple):
    """The two public keys with which a connection was made. Both are '' if it is unencrypted."""

    own: str = ""
    peer: str = ""

    def are_authorized(self, own_keys: tuple[str, ...], peer: PeerSpec) -> bool:
        """Return whether `peer` is not revoked, and clusterips lists both keys if there are any."""
        return not peer.revoked and (
            not self.own or (self.own in own_keys and self.peer in peer.keys)
        )


class Session(Protocol):
    """An established connection: each node has sent its HELLO frame and accepted the other's."""

    @property
    def link(self) -> Link:
        """The network path that this connection uses."""

    @property
    def greeting(self) -> Greeting:
        """The identity and settings that the peer announced."""

    @property
    def ends(self) -> tuple[Endpoint, Endpoint]:
        """The local and the remote (host, port)."""

    @property
    def dialled(self) -> bool:
        """Whether this node opened the connection."""

    @property
    def keys(self) -> SessionKeys:
        """The public keys that authenticated the connection."""

    def send(self, frame: bytes) -> bool:
        """Queue a frame without blocking. Return False if the queue is full or the peer is gone."""

    def close(self) -> None:
        """Close the connection without calling `Mesh.down`."""


class LinkState(enum.StrEnum):
    UP = "up"
    DIALLING = "dialling"
    WAITING = "waiting"  # The peer has the smaller UUID, so this node waits for it to connect.
    REFUSED = "refused"  # The last connection attempt was refused, and this node keeps retrying.


@dataclass(frozen=True, slots=True)
class LinkStatus:
    """The status of one network path to a peer, as `mdcadm --cluster` shows it.

    `refusal` says why an attempt since the last connection was refused, and expires after
    `REFUSAL_EXPIRY_S`. The counters cover all payloads since the path was configured.
    """

    name: str
    node: str  # the peer's UUID, or "" until it is known
    index: int  # the position of the path's address in the peer's list
    local: str  # this node's `host:port`
    remote: str  # the peer's `host:port`
    state: LinkState
    since_s: float  # the time spent in the current `state`
    dialled: bool  # whether this node opened the current connection
    messages_in: int
    messages_out: int
    bytes_in: int
    bytes_out: int
    refusal: MeshRefusal | None
    rtt_us: int | None = None
    key: str = ""  # the peer's public key, while there is an encrypted connection


class Link:
    """One network path to a peer, between the addresses at `index` in the two nodes' lists."""

    def __init__(self, peer: Peer, index: int) -> None:
        self.peer = peer
        self.index = index
        self.session: Session | None = None
        self.redial_now = asyncio.Event()
        self.changed = asyncio.Event()  # Wakes `keep_dialling` when a connection or key changes.
        self.rtt_us: int | None = None
        self.unanswered_pings = 0  # ping intervals since the last received frame
        self.aborted_handshakes = 0  # consecutive handshakes that the peer aborted
        self.refusal: MeshRefusal | None = None
        self._last_attempt_refused = False
        self._refused_at_s = 0.0
        self.messages_in = self.messages_out = self.bytes_in = self.bytes_out = 0
        self._state = LinkState.DIALLING
        self._state_since_s = time.monotonic()

    @property
    def address(self) -> Endpoint:
        return self.peer.spec.addresses[self.index]

    def record_refusal(self, refusal: MeshRefusal) -> None:
        self.refusal, self._last_attempt_refused = refusal, True
        self._refused_at_s = time.monotonic()
        self.update_state()

    def clear_refused(self, *, forget: bool) -> None:
        """Leave the state `REFUSED`. `forget` also clears the stored reason, `self.refusal`."""
        self._last_attempt_refused = False
        if forget:
            self.refusal = None
        self.update_state()

    def update_state(self) -> None:
        if self.session is not None:
            state = LinkState.UP
        elif not self.peer.may_dial.is_set():
            state = LinkState.WAITING
        else:
            state = LinkState.REFUSED if self._last_attempt_refused else LinkState.DIALLING
        if state is not self._state:
            self._state = state
            self._state_since_s = time.monotonic()

    def status(self) -> LinkStatus:
        self.update_state()
        session = self.session
        local, remote = session.ends if session is not None else (NO_ENDPOINT, self.address)
        return LinkStatus(
            name=self.peer.spec.name,
            node=self.peer.node or "",
            index=self.index,
            local=format_endpoint(local),
            remote=format_endpoint(remote),
            state=self._state,
            since_s=time.monotonic() - self._state_since_s,
            dialled=session is not None and session.dialled,
            messages_in=self.messages_in,
            messages_out=self.messages_out,
            bytes_in=self.bytes_in,
            bytes_out=self.bytes_out,
            refusal=self.refusal
            if time.monotonic() - self._refused_at_s < REFUSAL_EXPIRY_S
            else None,
            rtt_us=self.rtt_us if session is not None else None,
            key=session.keys.peer if session is not None else "",
        )


class Peer:
    def __init__(self, spec: PeerSpec, links: int) -> None:
        self.spec = spec
        self.node: str | None = None  # the UUID that the peer last announced
        self.may_dial = asyncio.Event()
        self.may_dial.set()
        self.links = tuple(Link(self, index) for index in range(links))
        # Maps each of the peer's hosts in clusterips to its IP addresses, or to () if unresolved.
        self.ips_by_host: dict[str, tuple[str, ...]] = {
            host: (known,) if (known := canonical_ip(host)) else () for host, _ in spec.addresses
        }
        self._preferred_link = 0  # the index in `links` to try first for sending
        self._unanswered_since_s: float | None = None  # time of the oldest send without a reply

    def prefer_link(self, link: Link) -> None:
        """Prefer `link` for sending from now on, because a payload has just arrived on it."""
        self._preferred_link, self._unanswered_since_s = link.index, None

    def links_in_send_order(self, failover_ms: int) -> list[Link]:
        """Return the connected paths to the peer, in the order in which to try them for a payload.

        After `failover_ms` without a reply, the next path becomes the first. TCP takes seconds to
        notice a cut cable, and by then the node would count as dead.
        """
        links = (*self.links[self._preferred_link :], *self.links[: self._preferred_link])
        up = [link for link in links if link.session is not None]
        now_s = time.monotonic()
        if self._unanswered_since_s is None:
            self._unanswered_since_s = now_s
        elif up and now_s - self._unanswered_since_s > failover_ms / 1000:
            up = [*up[1:], up[0]]
            self._preferred_link, self._unanswered_since_s = up[0].index, now_s
        return up

    @property
    def first_session(self) -> Session | None:
        return next((link.session for link in self.links if link.session is not None), None)

    def has_address(self, host: str) -> bool:
        """Return whether the IP address `host` belongs to the peer, ignoring IPv6 zones."""
        own = {known.partition("%")[0] for hosts in self.ips_by_host.values() for known in hosts}
        return canonical_ip(host) in own

    def host_names(self) -> tuple[str, ...]:
        return tuple(host for host in self.ips_by_host if canonical_ip(host) is None)


@dataclass(slots=True)
class Roster:
    """All peers by name, and the rules for accepting their connections."""

    own_greeting: Greeting
    committed_name: Callable[[str], str]
    level_refusal: Callable[[Hello], MeshRefusal | None]
    peers: dict[str, Peer] = field(default_factory=dict)
    key: KeyPair | None = None
    own_keys: tuple[str, ...] = ()

    def sessions(self) -> Iterator[Session]:
        for peer in self.peers.values():
            for link in peer.links:
                if link.session is not None:
                    yield link.session

    def key_owner(self, key: str) -> Peer | None:
        return next((peer for peer in self.peers.values() if key in peer.spec.keys), None)

    def has_outdated_keys(self, session: Session) -> bool:
        theirs = session.link.peer.spec.keys
        return self.key is not None and session.keys != (self.key.public, *theirs[-1:])

    def authenticate(self, greeting: Greeting, keys: SessionKeys) -> MeshRefusal | None:
        """Return why `keys` do not prove the identity in `greeting`, or None if they do."""
        if self.key is None:
            return None
        if not keys.own:
            return MeshRefusal(
                RefusalReason.PLAIN_TEXT, f"node {self.own_greeting.hello.name!r} requires keys"
            )
        if keys.own not in self.own_keys:  # The key was removed from clusterips in mid-handshake.
            return unknown_key_refusal(keys.own)
        hello, owner = greeting.hello, self.key_owner(keys.peer)
        if owner is None:
            return unknown_key_refusal(keys.peer)
        if owner.spec.name != hello.name:
            text = f"node {hello.name!r} uses the key of {owner.spec.name!r}"
            return MeshRefusal(RefusalReason.WRONG_KEY, text)
        # If a commit gave the UUID to this name, another peer's claim to that UUID is irrelevant.
        if self.committed_name(hello.node) == hello.name:
            return None
        for other in self.peers.values():
            if other is not owner and other.node == hello.node:
                text = f"node {hello.name!r} uses the UUID of {other.spec.name!r}"
                return MeshRefusal(RefusalReason.DUPLICATE, text)
        return None

    def admit(
        self, greeting: Greeting, index: int, *, host: str = "", dialled: Link | None = None
    ) -> Link | MeshRefusal:
        """Return the `Link` that a new connection serves, or why the connection is refused.

        For an incoming connection, pass its source as `host`. For an outgoing one, pass `dialled`.
        """
        hello = greeting.hello
        name = hello.name
        if refusal := (
            find_mismatch(self.own_greeting.hello, hello)
            or self.level_refusal(hello)
            or self._refuse_if_own_uuid(greeting, dialled)
        ):
            return refusal
        if dialled is not None:
            if name != dialled.peer.spec.name:
                return MeshRefusal(
                    RefusalReason.NAME,
                    f"node {name!r} answers at the address that clusterips lists for "
                    f"{dialled.peer.spec.name!r}",
                )
            link = dialled
        else:
            peer = self.peers.get(name)
            if peer is None:
                return MeshRefusal(RefusalReason.NAME, f"node {name!r} is not in clusterips")
            if not peer.has_address(host):
                known = ", ".join(h for h, _ in peer.spec.addresses)
                return MeshRefusal(
                    RefusalReason.ADDRESS,
                    f"node {name!r} connects from {host}, but clusterips has {known}",
                )
            if index >= len(peer.links):
                return MeshRefusal(
                    RefusalReason.ADDRESS,
                    f"node {name!r} has no address number {index + 1} in clusterips",
                )
            link = peer.links[index]
        return (
            self._check_copied_identity(greeting) or self.recheck_admission(greeting, link) or link
        )

    def _check_copied_identity(self, greeting: Greeting) -> MeshRefusal | None:
        hello = greeting.hello
        owner = self.committed_name(hello.node)
        if owner in ("", hello.name) or owner not in {*self.peers, self.own_greeting.hello.name}:
            return None
        return MeshRefusal(
            RefusalReason.DUPLICATE,
            f"node {hello.name!r} has the identity of {owner!r}: its state directory is a copy of "
            "that node's; stop it, and start it with an empty one",
        )

    def _refuse_if_own_uuid(self, greeting: Greeting, dialled: Link | None) -> MeshRefusal | None:
        if greeting.hello.node != self.own_greeting.hello.node:
            return None
        if greeting.instance != self.own_greeting.instance:
            return MeshRefusal(
                RefusalReason.OWN_UUID,
                f"node {greeting.hello.name!r} has our own UUID {greeting.hello.node}: a second "
                "daemon with this identity, or a copied state directory",
            )
        whose = repr(dialled.peer.spec.name) if dialled is not None else "a peer"
        return MeshRefusal(
            RefusalReason.OWN_UUID, f"the address of {whose} in clusterips is our own"
        )

    def check_duplicate(self, greeting: Greeting, peer: Peer) -> MeshRefusal | None:
        """Refuse `greeting` if its UUID or name conflicts with an established connection."""
        hello = greeting.hello
        for session in self.sessions():
            other = session.greeting
            same_node = other.hello.node == hello.node
            if session.link.peer is peer and not same_node:
                return MeshRefusal(
                    RefusalReason.DUPLICATE,
                    f"name {hello.name!r} is in use by node {other.hello.node}, not {hello.node}",
                )
            if same_node and session.link.peer is not peer:
                return MeshRefusal(
                    RefusalReason.DUPLICATE,
                    f"node {hello.node} is connected as {other.hello.name!r}, not {hello.name!r}",
                )
            if (
                same_node
                and other.instance != greeting.instance
                and hello.boot_count <= other.hello.boot_count
            ):
                return MeshRefusal(
                    RefusalReason.DUPLICATE,
                    f"node {hello.node} ({hello.name!r}) is connected already, with boot count "
                    f"{other.hello.boot_count} (this one has {hello.boot_count}): two daemons "
                    "with one identity, or an old connection that has not ended yet",
                )
        return None

    def recheck_admission(self, greeting: Greeting, link: Link) -> MeshRefusal | None:
        """Refuse a peer that has left clusterips, or whose identity another connection uses."""
        name = greeting.hello.name
        if self.peers.get(name) is not link.peer:
            return MeshRefusal(RefusalReason.NAME, f"node {name!r} is not in clusterips any more")
        return self.check_duplicate(greeting, link.peer)

    def record_uuid(self, peer: Peer, node: str) -> bool:
        """Record the peer's UUID. Return whether this node must dial, having the smaller UUID."""
        peer.node = node
        if self.own_greeting.hello.node < node:
            peer.may_dial.set()
            return True
        peer.may_dial.clear()
        return False


def unknown_key_refusal(key: str) -> MeshRefusal:
    return MeshRefusal(RefusalReason.UNKNOWN_KEY, f"key={key} is not in clusterips")
