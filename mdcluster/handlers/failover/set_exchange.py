"""Release 0.9's exchange of guests' bundles, for the time until the guest area has them.

Each candidate keeps asking the holders for their offers, and fetches the bundles that are newer
than its own. After each change of the holders, it asks every candidate once, since a guest's last
files may be on any of them. Bundles hold keys, so they go only to voters, over links with keys.

The owner reports a new set for the commit only once the connected candidates have it, so that its
death in between leaves them able to start.
"""

import asyncio
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from mdcluster.config.settings import Settings
from mdcluster.control.json_formats import TEXT, record
from mdcluster.core.model.failover import GUESTS_MAX, Failover
from mdcluster.core.model.ids import ArrayId, NodeId
from mdcluster.core.node import Node
from mdcluster.core.rules.failover.lifecycle import clipped
from mdcluster.core.rules.failover.nesting import holders
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests.domain import GuestError
from mdcluster.failover.guests.sets import BundleSet, Stamp, decode, digest_of, encode
from mdcluster.failover.model.records import GuestOrder, Mailbox, PoolOrder
from mdcluster.handlers.failover.set_migration import SetMigration
from mdcluster.mesh.mesh import Mesh
from mdcluster.mesh.roster import LinkState
from mdcluster.runtime.calls import GUESTS_PROBLEMS
from mdcluster.runtime.guest_area import NEEDS_KEYS, Index
from mdcluster.runtime.loop import Runtime
from mdcluster.runtime.remote import ArgumentFormat, RemoteCall
from mdcluster.scheduling.clock import boottime_ms

CALL_S: Final = 10.0
FETCH_S: Final = 5.0
"""How long a round waits for the other hosts' bundles."""
SPREAD_S: Final = 4.0
"""How long a holder waits until the other hosts have fetched a new bundle."""
SPREAD_POLL_S: Final = 0.05
REPORT_WAIT_MS: Final = 30_000
OLD_AFTER_MS: Final = 60_000
SETS_MAX: Final = 2
BUNDLES_MAX: Final = 2 * GUESTS_MAX


class OfferedBundle(NamedTuple):
    guest: str
    epoch: int
    serial: int


class OfferedSet(NamedTuple):
    digest: str
    bundles: tuple[OfferedBundle, ...]


class Offer(NamedTuple):
    sets: tuple[OfferedSet, ...] = ()  # the latest comes last
    problems: tuple[str, ...] = ()  # those that only the owner can see


class OfferRequest(NamedTuple):
    failover: str
    digest: str  # the wanted set; if it is empty, the committed set and the latest one
    holding: str  # the digest of the caller's latest set, a dot, and the checksum of its stamps


class BundleRequest(NamedTuple):
    failover: str
    digest: str
    guest: str


def _three_words(text: str) -> tuple[str, str, str]:
    first, second, third = text.split("/")
    return first, second, third


GUESTS_OFFER: Final = RemoteCall(
    "guests_offer",
    ArgumentFormat[OfferRequest](lambda text: OfferRequest(*_three_words(text)), "/".join),
    record(Offer),
)
GUESTS_BUNDLE: Final = RemoteCall(
    "guests_bundle",
    ArgumentFormat[BundleRequest](lambda text: BundleRequest(*_three_words(text)), "/".join),
    TEXT,
)
GUESTS_PACK: Final = RemoteCall("guests_pack", ArgumentFormat[str](str, str), TEXT)
GUESTS_CHECK: Final = RemoteCall("guests_check", ArgumentFormat[str](str, str), TEXT)
"""These two are steps of `--failover` with guests in release 0.9, and are refused."""


@dataclass(slots=True)
class _Peers:
    period: object = None  # It changes with the failover's holders.
    asked: set[NodeId] = field(default_factory=set)  # in this period
    holdings: dict[NodeId, str] = field(default_factory=dict)  # as in `OfferRequest`
    fetched_ms: int = field(default_factory=boottime_ms)
    error: str = ""
    owners_problems: tuple[str, ...] = ()
    spreading: tuple[str, int] = ("", 0)  # the owner's latest digest, and since when
    reported: str = ""


class SetExchange(SetMigration):
    def __init__(
        self,
        node: Node,
        runtime: Runtime,
        mesh: Mesh,
        mailbox: Mailbox,
        settings: Callable[[], Settings],
        on_change: Callable[[], None],
    ) -> None:
        super().__init__(node, runtime.guest_area, mailbox, settings)
        self._calls, self._mesh, self._on_change = runtime.remote_calls, mesh, on_change
        self._peers = defaultdict[str, _Peers](_Peers)
        self._calls.serve(GUESTS_OFFER, self._on_offer)
        self._calls.serve(GUESTS_BUNDLE, self._on_bundle)
        self._calls.serve(GUESTS_PACK, _refuse)
        self._calls.serve(GUESTS_CHECK, _refuse)

    def definitions(self, key: str) -> str:
        """Return the digest that the writer is to commit, or '' to keep the committed one."""
        return self._peers[key].reported if key in self._shelves else ""

    def guest_orders(self, orders: Iterable[PoolOrder]) -> Iterator[GuestOrder]:
        """Yield what an agent of release 0.9 needs in place of these orders."""
        turns = {x.key: x.turn for x in self._node.stable_state.cluster.failovers if x.definitions}
        for order in orders:
            if order.is_fixed and not order.error and turns.get(ArrayId(order.group)) == order.turn:
                latest = self._shelf(order.group).latest
                yield GuestOrder(order.group, order.epoch, latest, order.off)

    def problems(self, failover: Failover) -> Iterator[str]:
        yield from super().problems(failover)
        peers = self._peers[failover.key]
        if failover.ownership and not self._holds(failover):
            if boottime_ms() - peers.fetched_ms > OLD_AFTER_MS:
                yield f"this host's copy of the guests' files is old: {peers.error}"
            yield from peers.owners_problems

    async def index(self, array: ArrayId) -> Index:
        await self._fetch_newest(failover := self._failover(array))
        index = await super().index(array)
        self._report_if_spread(failover)
        return index

    async def write(self, array: ArrayId, changes: Mapping[str, bytes | None]) -> None:
        """The agent's stop waits for this, so a host that shuts down passes its last bundles on."""
        if not changes:
            return
        await super().write(array, changes)
        with suppress(TimeoutError):
            async with asyncio.timeout(SPREAD_S):
                while await self._is_awaited(self._failover(array)):  # noqa: ASYNC110
                    await asyncio.sleep(SPREAD_POLL_S)

    # --- on a holder ---------------------------------------------------------------------------

    def _owns(self, failover: Failover) -> bool:
        return failover.ownership is not None and failover.ownership.owner.node == self._me

    async def _is_awaited(self, failover: Failover) -> bool:
        """The standbys of release 0.9 ask only the owner, and the owner asks the other holder."""
        askers, holding = self._candidates(failover), await self._holding(failover.key)
        if not self._owns(failover):
            askers &= {*holders(failover)}
        return any(self._peers[failover.key].holdings.get(node) != holding for node in askers)

    def _report_if_spread(self, failover: Failover) -> None:
        """On the owner, offer the latest set's digest for the writer to commit, once the connected
        candidates have that set or `REPORT_WAIT_MS` has passed."""
        peers, latest = self._peers[failover.key], self._shelf(failover.key).latest
        if peers.spreading[0] != latest:
            peers.spreading = latest, boottime_ms()
        held = (peers.holdings.get(x, "").partition(".")[0] for x in self._candidates(failover))
        is_due = {*held} <= {latest} or boottime_ms() - peers.spreading[1] >= REPORT_WAIT_MS
        before, peers.reported = peers.reported, latest if is_due and self._owns(failover) else ""
        if peers.reported != before:
            self._on_change()

    # --- fetching ------------------------------------------------------------------------------

    def _connected(self, names: Iterable[str]) -> set[NodeId]:
        voters = map(self._node.stable_state.cluster.voter_named, names)
        connected = {link.node for link in self._mesh.links() if link.state is LinkState.UP}
        return {one.node for one in voters if one and one.node and one.node in connected}

    def _candidates(self, failover: Failover) -> set[NodeId]:
        return self._connected(failover.config.nodes or self._voters())

    def _voters(self) -> Iterator[str]:
        return (one.name for one in self._node.stable_state.cluster.voters)

    async def _holding(self, key: str) -> str:
        shelf = self._shelf(key)
        found = await self._in_thread(key, lambda: shelf.sets.get(shelf.latest))
        stamps = sorted((name, *one.stamp) for name, one in found.items())
        return f"{digest_of(found)}.{zlib.crc32(repr(stamps).encode())}" if found else "."

    async def _stored(self, key: str, digest: str) -> BundleSet:
        return await self._in_thread(key, partial(self._shelf(key).sets.get, digest))

    async def _fetch_newest(self, failover: Failover) -> None:
        peers, former = self._peers[failover.key], self._connected([failover.former_owner])
        period = failover.ownership and failover.ownership.epoch, failover.turn
        if peers.period != period:
            peers.period, peers.asked = period, set()
        nodes = {*holders(failover)} if failover.ownership else {*former}
        nodes |= (self._candidates(failover) | former) - peers.asked
        if not await self._stored(failover.key, failover.definitions):
            nodes |= self._connected(self._voters())
        if self._owns(failover) or not failover.ownership:
            peers.fetched_ms, peers.owners_problems = boottime_ms(), ()
        with suppress(TimeoutError):
            async with asyncio.timeout(FETCH_S):
                await asyncio.gather(*(self._fetch(failover, x) for x in nodes - {self._me}))
        if self._holds(failover):  # A silent host must not delay each of its rounds.
            peers.asked |= nodes

    async def _fetch(self, failover: Failover, node: NodeId) -> None:
        key, peers = failover.key, self._peers[failover.key]
        try:
            self._require_keys()
            request = OfferRequest(key, "", await self._holding(key))
            offer = await self._calls.call(node, GUESTS_OFFER, request, CALL_S)
            if len(offer.sets) > SETS_MAX or any(len(x.bundles) > BUNDLES_MAX for x in offer.sets):
                raise GuestError("its offer of definitions is too large")
            for offered in offer.sets:
                await self._take(key, node, offered)
        except MdclusterError as error:
            peers.error = clipped(str(error))
            return
        peers.asked.add(node)
        if failover.ownership and node == failover.ownership.owner.node and offer.sets:
            peers.fetched_ms = boottime_ms()
            peers.owners_problems = tuple(map(clipped, offer.problems[:1]))

    async def _take(self, key: str, node: NodeId, offered: OfferedSet) -> None:
        own, texts = await self._stored(key, offered.digest), {}
        for guest, *stamp in offered.bundles:
            if guest not in own or own[guest].stamp < Stamp(*stamp):
                request = BundleRequest(key, offered.digest, guest)
                texts[guest] = await self._calls.call(node, GUESTS_BUNDLE, request, CALL_S)

        sets = self._shelf(key).sets  # If the sets were deleted meanwhile, they will be again.

        def merge() -> None:
            merged = {**sets.get(offered.digest)}
            for guest, one in ((name, decode(text, name)) for name, text in texts.items()):
                if guest not in merged or merged[guest].stamp < one.stamp:
                    merged[guest] = one
            if digest_of(merged) != offered.digest:
                raise GuestError("its definitions do not match their digest")
            sets.put(merged)

        if texts:
            await self._in_thread(key, merge)

    # --- serving -------------------------------------------------------------------------------

    def _require_keys(self) -> None:
        if self._mesh.roster.key is None:
            raise GuestError(NEEDS_KEYS)

    def _admit(self, caller: NodeId, key: str) -> Failover:
        self._require_keys()
        if self._node.stable_state.cluster.voter(caller) is None:
            raise GuestError("only a voter may have the guests' definitions")
        return self._failover(key)

    async def _on_bundle(self, caller: NodeId, request: BundleRequest) -> str:
        key = self._admit(caller, request.failover).key
        if (one := (await self._stored(key, request.digest)).get(request.guest)) is None:
            raise GuestError(f"it no longer has that definition of {request.guest}")
        return await self._in_thread(key, partial(encode, one))

    async def _on_offer(self, caller: NodeId, request: OfferRequest) -> Offer:
        failover, digests = self._admit(caller, request.failover), [request.digest]
        key, sets, problems = failover.key, [], []
        if not request.digest:
            self._peers[key].holdings[caller] = request.holding
            # The guests may have changed their files as they were stopped.
            is_last_home = self._holds(failover) or failover.former_owner == self._node.config.name
            with suppress(GuestError):
                await self._refresh(failover, is_last_home=is_last_home)
            digests = [*dict.fromkeys((failover.definitions, self._shelf(key).latest))]
        for digest in digests:
            if found := await self._stored(key, digest):
                offered = (OfferedBundle(name, *one.stamp) for name, one in found.items())
                sets.append(OfferedSet(digest, tuple(offered)))
        with suppress(MdclusterError):
            problems = await self._calls.call(self._me, GUESTS_PROBLEMS, key, CALL_S)
        return Offer(tuple(sets), tuple(problems))


async def _refuse(_: NodeId, __: str) -> str:
    raise GuestError("it runs a later release; give this command on an upgraded node")
