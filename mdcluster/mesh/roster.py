"""Peers and their links: who is let in, under which identity, and who dials whom.

Pure bookkeeping; no socket is touched here.

1. Of two nodes the one with the smaller UUID dials. Before the first HELLO no UUID is known, and
   either may; who then learns that it has the larger one hangs up and waits to be dialled.
2. A UUID belongs to one name, and a name to one UUID, as long as a connection lives. The same
   identity twice is refused, unless the newcomer has the higher boot count: then the old one is
   its past.
3. A node is let in only under a name of clusterips, from an address of that name.
4. A UUID that a commit has bound to one name is let in under no other one, as long as both are in
   clusterips: it is a copy of that node's state, and would vote in its place.
5. With keys, a node is let in only under the name that clusterips lists its key for, and not with a
   UUID that another peer has shown.
"""

import asyncio
import enum
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from mdcluster.config.keystore import KeyPair
from mdcluster.mesh.hello import Greeting, compare
from mdcluster.mesh.refusals import Reason, Refusal
from mdcluster.mesh.resolve import numeric
from mdcluster.mesh.tcp import NO_END, End, shown

Address = tuple[str, int]

REFUSAL_S = 60.0
"""How long a refusal tells why there is no link: who is still refused knocks every few seconds."""


@dataclass(frozen=True, slots=True)
class Line:
    """One node of clusterips: its name, and (host, port) of each of its addresses, in order."""

    name: str
    addresses: tuple[Address, ...]
    keys: tuple[str, ...] = ()
    revoked: bool = False


class SessionKeys(NamedTuple):
    """The public keys that a connection was made with; both are '' in plain text."""

    own: str = ""
    peer: str = ""

    def listed(self, own_keys: tuple[str, ...], peer: Line) -> bool:
        """Whether an established session may stay. One in plain text may, until it is replaced."""
        return not peer.revoked and (
            not self.own or (self.own in own_keys and self.peer in peer.keys)
        )


class Session(Protocol):
    """A connection on which HELLO was exchanged and accepted by both sides."""

    @property
    def link(self) -> "Link":
        """The link it carries."""

    @property
    def greeting(self) -> Greeting:
        """What the peer said of itself."""

    @property
    def ends(self) -> tuple[End, End]:
        """(host, port) here and there."""

    @property
    def dialled(self) -> bool:
        """Whether we made the connection."""

    @property
    def keys(self) -> SessionKeys:
        """The keys that authenticated it."""

    def send(self, frame: bytes) -> bool:
        """Queue a frame; False if the queue is full or the connection gone. Never blocks."""

    def close(self) -> None:
        """Hang up. Reports nothing."""


class LinkState(enum.StrEnum):
    """What a link does now."""

    UP = "up"
    DIALLING = "dialling"
    WAITING = "waiting"  # for the peer, whose UUID is smaller, to dial
    REFUSED = "refused"  # the last attempt was; it goes on trying


@dataclass(frozen=True, slots=True)
class LinkStatus:
    """One link as ``mdcadm --cluster`` shows it.

    ``node`` is empty until the first HELLO; ``local`` and ``remote`` are ``host:port``;
    ``since_s`` is how long it has been in ``state``; ``dialled`` (by us) means something in
    state ``up`` only; ``refusal`` is the last one since the link was up, if it is no older than
    REFUSAL_S. Traffic counts payloads since the link was configured.
    """

    name: str
    node: str
    index: int
    local: str
    remote: str
    state: LinkState
    since_s: float
    dialled: bool
    messages_in: int
    messages_out: int
    bytes_in: int
    bytes_out: int
    refusal: Refusal | None
    rtt_us: int | None = None
    key: str = ""  # the peer's, if the link is up and encrypted


class Link:
    """Address number ``index`` of us with address number ``index`` of a peer."""

    def __init__(self, peer: "Peer", index: int) -> None:
        self.peer = peer
        self.index = index
        self.session: Session | None = None
        self.kick = asyncio.Event()
        self.changed = asyncio.Event()  # its connections or keys; wakes the dialling task
        self.rtt_us: int | None = None
        self.silent_ticks = 0  # of the mesh's watch, since the last frame
        self.aborted_handshakes = 0  # in a row
        self.refusal: Refusal | None = None
        self._refused = False
        self._refused_s = 0.0
        self.messages_in = self.messages_out = self.bytes_in = self.bytes_out = 0
        self._state = LinkState.DIALLING
        self._since_s = time.monotonic()

    @property
    def address(self) -> Address:
        """Where the peer listens for this link."""
        return self.peer.line.addresses[self.index]

    def note_refused(self, refusal: Refusal) -> None:
        """The last attempt was refused, by us or by the peer."""
        self.refusal, self._refused = refusal, True
        self._refused_s = time.monotonic()
        self.note_state()

    def note_answered(self, *, forget: bool) -> None:
        """The last attempt was not refused; ``forget`` an earlier refusal too."""
        self._refused = False
        if forget:
            self.refusal = None
        self.note_state()

    def note_state(self) -> None:
        """Remember when the state changed."""
        if self.session is not None:
            state = LinkState.UP
        elif not self.peer.may_dial.is_set():
            state = LinkState.WAITING
        else:
            state = LinkState.REFUSED if self._refused else LinkState.DIALLING
        if state is not self._state:
            self._state = state
            self._since_s = time.monotonic()

    def status(self) -> LinkStatus:
        """A snapshot for people."""
        self.note_state()
        session = self.session
        local, remote = session.ends if session is not None else (NO_END, self.address)
        return LinkStatus(
            name=self.peer.line.name,
            node=self.peer.node or "",
            index=self.index,
            local=shown(local),
            remote=shown(remote),
            state=self._state,
            since_s=time.monotonic() - self._since_s,
            dialled=session is not None and session.dialled,
            messages_in=self.messages_in,
            messages_out=self.messages_out,
            bytes_in=self.bytes_in,
            bytes_out=self.bytes_out,
            refusal=self.refusal if time.monotonic() - self._refused_s < REFUSAL_S else None,
            rtt_us=self.rtt_us if session is not None else None,
            key=session.keys.peer if session is not None else "",
        )


class Peer:
    """A node of clusterips other than ourselves, with the UUID learned from its last HELLO."""

    def __init__(self, line: Line, links: int) -> None:
        self.line = line
        self.node: str | None = None
        self.may_dial = asyncio.Event()
        self.may_dial.set()
        self.links = tuple(Link(self, index) for index in range(links))
        # What each of its addresses stands for; host names are filled in when looked up.
        self.hosts: dict[str, tuple[str, ...]] = {
            host: (known,) if (known := numeric(host)) else () for host, _ in line.addresses
        }
        self._first = 0  # number of the link that is used, if it is up
        self._asked_s: float | None = None  # when it took what nothing has come back on since

    def heard(self, link: Link) -> None:
        """Something came in there: that way goes what is sent from now on."""
        self._first, self._asked_s = link.index, None

    def in_turn(self, answer_ms: int) -> list[Link]:
        """The links that are up, for a payload: the first one, or else the next.

        A cut cable ends no connection for seconds; by then its node would count as dead.
        """
        links = (*self.links[self._first :], *self.links[: self._first])
        up = [link for link in links if link.session is not None]
        now_s = time.monotonic()
        if self._asked_s is None:
            self._asked_s = now_s
        elif up and now_s - self._asked_s > answer_ms / 1000:
            up = [*up[1:], up[0]]
            self._first, self._asked_s = up[0].index, now_s
        return up

    @property
    def live(self) -> "Session | None":
        """Its first live session."""
        return next((link.session for link in self.links if link.session is not None), None)

    def is_at(self, host: str) -> bool:
        """Whether a numeric address is one of its own; a connection's end comes without zone."""
        own = {known.partition("%")[0] for hosts in self.hosts.values() for known in hosts}
        return numeric(host) in own

    def unresolved(self) -> tuple[str, ...]:
        """Its addresses that are names."""
        return tuple(host for host in self.hosts if numeric(host) is None)


@dataclass(slots=True)
class Roster:
    """All peers by name, and the rules of admission. owner: the name a UUID is bound to, or ''."""

    me: Greeting
    owner: Callable[[str], str] = lambda _node: ""
    peers: dict[str, Peer] = field(default_factory=dict)
    key: KeyPair | None = None
    own_keys: tuple[str, ...] = ()

    def sessions(self) -> Iterator[Session]:
        """Every live session."""
        for peer in self.peers.values():
            for link in peer.links:
                if link.session is not None:
                    yield link.session

    def key_owner(self, key: str) -> Peer | None:
        return next((peer for peer in self.peers.values() if key in peer.line.keys), None)

    def outdated(self, session: Session) -> bool:
        """Whether clusterips has newer keys than the session was made with."""
        theirs = session.link.peer.line.keys
        return self.key is not None and session.keys != (self.key.public, *theirs[-1:])

    def authenticate(self, greeting: Greeting, keys: SessionKeys) -> Refusal | None:
        """Why a new connection with these keys may not speak as this node."""
        if self.key is None:
            return None
        if not keys.own:
            return Refusal(Reason.PLAIN_TEXT, f"node {self.me.hello.name!r} requires keys")
        if keys.own not in self.own_keys:  # removed by a reload during the handshake
            return unknown_key(keys.own)
        hello, owner = greeting.hello, self.key_owner(keys.peer)
        if owner is None:
            return unknown_key(keys.peer)
        if owner.line.name != hello.name:
            text = f"node {hello.name!r} uses the key of {owner.line.name!r}"
            return Refusal(Reason.WRONG_KEY, text)
        if self.owner(hello.node) == hello.name:  # a commit outweighs what others have shown
            return None
        for other in self.peers.values():
            if other is not owner and other.node == hello.node:
                text = f"node {hello.name!r} uses the UUID of {other.line.name!r}"
                return Refusal(Reason.DUPLICATE, text)
        return None

    def admit(
        self, greeting: Greeting, index: int, *, host: str = "", dialled: Link | None = None
    ) -> Link | Refusal:
        """The link a node may use, or why it may use none.

        ``host`` is where an accepted connection came from; ``dialled`` the link we dialled.
        """
        hello = greeting.hello
        name = hello.name
        if refusal := compare(self.me.hello, hello) or self._own(greeting, dialled):
            return refusal
        if dialled is not None:
            if name != dialled.peer.line.name:
                return Refusal(
                    Reason.NAME,
                    f"node {name!r} answers at the address that clusterips lists for "
                    f"{dialled.peer.line.name!r}",
                )
            link = dialled
        else:
            peer = self.peers.get(name)
            if peer is None:
                return Refusal(Reason.NAME, f"node {name!r} is not in clusterips")
            if not peer.is_at(host):
                known = ", ".join(h for h, _ in peer.line.addresses)
                return Refusal(
                    Reason.ADDRESS,
                    f"node {name!r} connects from {host}, but clusterips has {known}",
                )
            if index >= len(peer.links):
                return Refusal(
                    Reason.ADDRESS, f"node {name!r} has no address number {index + 1} in clusterips"
                )
            link = peer.links[index]
        return self._copied(greeting) or self.readmit(greeting, link) or link

    def _copied(self, greeting: Greeting) -> Refusal | None:
        hello = greeting.hello
        owner = self.owner(hello.node)
        if owner in ("", hello.name) or owner not in {*self.peers, self.me.hello.name}:
            return None
        return Refusal(
            Reason.DUPLICATE,
            f"node {hello.name!r} has the identity of {owner!r}: its state directory is a copy of "
            "that node's; stop it, and start it with an empty one",
        )

    def _own(self, greeting: Greeting, dialled: Link | None) -> Refusal | None:
        if greeting.hello.node != self.me.hello.node:
            return None
        if greeting.instance != self.me.instance:
            return Refusal(
                Reason.OWN_UUID,
                f"node {greeting.hello.name!r} has our own UUID {greeting.hello.node}: a second "
                "daemon with this identity, or a copied state directory",
            )
        whose = repr(dialled.peer.line.name) if dialled is not None else "a peer"
        return Refusal(Reason.OWN_UUID, f"the address of {whose} in clusterips is our own")

    def duplicate(self, greeting: Greeting, peer: Peer) -> Refusal | None:
        """Why this identity cannot be a second one beside those that are live."""
        hello = greeting.hello
        for session in self.sessions():
            other = session.greeting
            same_node = other.hello.node == hello.node
            if session.link.peer is peer and not same_node:
                return Refusal(
                    Reason.DUPLICATE,
                    f"name {hello.name!r} is in use by node {other.hello.node}, not {hello.node}",
                )
            if same_node and session.link.peer is not peer:
                return Refusal(
                    Reason.DUPLICATE,
                    f"node {hello.node} is connected as {other.hello.name!r}, not {hello.name!r}",
                )
            if (
                same_node
                and other.instance != greeting.instance
                and hello.boot_count <= other.hello.boot_count
            ):
                return Refusal(
                    Reason.DUPLICATE,
                    f"node {hello.node} ({hello.name!r}) is connected already, with boot count "
                    f"{other.hello.boot_count} (this one has {hello.boot_count}): two daemons "
                    "with one identity, or an old connection that has not ended yet",
                )
        return None

    def readmit(self, greeting: Greeting, link: Link) -> Refusal | None:
        """Why it may not open this link, or not any more: clusterips may have been read again."""
        name = greeting.hello.name
        if self.peers.get(name) is not link.peer:
            return Refusal(Reason.NAME, f"node {name!r} is not in clusterips any more")
        return self.duplicate(greeting, link.peer)

    def learn(self, peer: Peer, node: str) -> bool:
        """Note a peer's UUID; True if it is for us to dial it."""
        peer.node = node
        if self.me.hello.node < node:
            peer.may_dial.set()
            return True
        peer.may_dial.clear()
        return False


def unknown_key(key: str) -> Refusal:
    return Refusal(Reason.UNKNOWN_KEY, f"key={key} is not in clusterips")
