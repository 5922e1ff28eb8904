"""The daemon's part in keeping each failover's guests in the guest area of its first array.

On a holder, it stores the bundles that the agent's report names, and tells the agent which bundles
the area has. On any candidate, it keeps the area's definitions at hand for the checks.
"""

import asyncio
import logging
import shlex
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from mdcluster.core.model.failover import Action, Failover, Order
from mdcluster.core.model.ids import ArrayId, NodeId
from mdcluster.core.model.places import GuestPlace
from mdcluster.core.node import Node
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.guests import guest_names, has_guests
from mdcluster.core.rules.failover.lifecycle import clipped, failover_of
from mdcluster.core.rules.failover.places import as_seen_by
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests.libvirt.domain import Domain, GuestError
from mdcluster.failover.guests.pool.blobs import Blobs
from mdcluster.failover.guests.pool.bundles import decode, encode
from mdcluster.failover.model.records import (
    ListedGuest,
    Mailbox,
    PoolOrder,
    Progress,
    Report,
    StoredBundle,
)
from mdcluster.handlers.failover.conversion import Conversion
from mdcluster.members.disks.guest_areas import lost_area_error
from mdcluster.runtime.calls import GUESTS_PROBLEMS
from mdcluster.runtime.guest_area import AreaLostError, GuestArea, Index, NoRoomError
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.tasks import start_monitor

log = logging.getLogger("mdcluster.daemon")

PERIOD_S: Final = 2.0
RETRY_S: Final = 0.25
CALL_S: Final = 10.0
PATIENCE_MS: Final = 5000
"""A failure is reported only after this time, since an election or a path's failure soon passes."""
NO_ROOM_RETRY_MS: Final = 30_000


class Definition(NamedTuple):
    """What the checks need of a stored bundle."""

    domain: Domain
    author: str
    is_stub: bool


@dataclass(slots=True)
class _Pool:
    wake: asyncio.Event = field(default_factory=asyncio.Event)
    task: asyncio.Task[None] | None = None
    digests: Mapping[str, str] | None = None  # by UUID, as last read; '' for an unreadable bundle
    definitions: dict[str, Definition] = field(default_factory=dict)  # by digest
    core_order: Order | None = None
    order: PoolOrder | None = None
    is_stored: bool = False  # The area has had all that the agent has named in this epoch.
    is_verified: bool = False
    is_converting: bool = False
    oversized: dict[str, int] = field(default_factory=dict)  # when each digest last had no room
    failing_since_ms: int | None = None
    error: str = ""
    holders_problems: tuple[str, ...] = ()


class Pools:
    def __init__(
        self,
        node: Node,
        calls: RemoteCalls,
        area: GuestArea,
        conversion: Conversion,
        mailbox: Mailbox,
        on_change: Callable[[], None],
    ) -> None:
        self._node, self._calls, self._area, self._on_change = node, calls, area, on_change
        self._blobs, self._report = Blobs(mailbox.directory), mailbox.report()
        self._conversion = conversion
        self._pools: dict[ArrayId, _Pool] = {}

    def close(self) -> None:
        for pool in self._pools.values():
            if pool.task:
                pool.task.cancel()

    def failovers(self) -> list[Failover]:
        """Return the failovers with guests that run here, or may come here."""
        config, cluster = self._node.config, self._node.stable_state.cluster
        return [
            failover
            for failover in cluster.failovers
            if has_guests(failover)
            and not config.spectator
            and (self.holds(failover) or config.name in (failover.config.nodes or [config.name]))
        ]

    def owns(self, failover: Failover) -> bool:
        return failover.ownership is not None and failover.ownership.owner.node == self._me

    def holds(self, failover: Failover) -> bool:
        return self.owns(as_seen_by(failover, self._me))

    @property
    def _me(self) -> NodeId:
        return self._node.env.me.node

    # --- for the agent, the core and the checks ------------------------------------------------

    def update(self) -> None:
        """Begin or end the work for each failover, after a change of the cluster's state."""
        keys = {failover.key for failover in self.failovers()}
        for key in self._pools.keys() - keys:
            if task := self._pools.pop(key).task:
                task.cancel()
            self._prune()
        for key in keys - self._pools.keys():
            pool = self._pools[key] = _Pool()
            pool.task = start_monitor("guest area", partial(self._run, key, pool))

    def on_order(self, order: Order) -> None:
        self.update()
        if (pool := self._pools.get(order.group)) is None:
            return
        earlier = pool.core_order
        if earlier is None or earlier.epoch != order.epoch:
            pool.core_order, pool.order = order, None
            pool.is_stored = pool.is_verified = False
        elif order.action is Action.RUN:
            pool.core_order = order
        pool.wake.set()

    def on_report(self, report: Report) -> None:
        before, self._report = self._report, report
        for key, pool in self._pools.items():
            if _wanted(_run_in(before, key)) != _wanted(_run_in(report, key)):
                pool.wake.set()

    def orders(self) -> tuple[PoolOrder, ...]:
        return tuple(pool.order for pool in self._pools.values() if pool.order)

    def listed_guests(self) -> tuple[ListedGuest, ...]:
        found = list[ListedGuest]()
        for failover in self.failovers():
            uuids = {one.domain.name: one.domain.uuid for one in self.definitions(failover.key)}
            placed = places.places_by_name(failover)
            for name in guest_names(failover):
                if place := placed.get(name):
                    found.append(ListedGuest(name, place.uuid, self._advice(failover, name, place)))
                else:
                    found.append(ListedGuest(name, uuids.get(name, "")))
            # Until the owner has reported a new or renamed guest, only the area has its name.
            found += (ListedGuest(*one) for one in uuids.items() if placed and one[0] not in placed)
        return (*found,)

    def _advice(self, failover: Failover, guest: str, place: GuestPlace) -> str:
        """Return what libvirt's hook on this host says to somebody who starts the guest."""
        node, name_of = places.node_of(failover, place), self._node.env.name_of
        cause = "its failover does not run it on this host"
        if place.is_moving and (move := failover.move):
            route = f"from {name_of(move.source)} to {name_of(move.target)}"
            return f"{cause} now, since it is moving {route}; start it afterwards"
        if node is None or node == self._me:
            return ""
        state = self._node.stable_state.array(failover.key)
        array = state.name if state else failover.key
        subject = f"{array}/{guest}" if places.can_spread(failover) else array
        move_here = shlex.join(("mdcadm", "--failover-move", subject, self._node.config.name))
        return f"{cause}, but on {name_of(node)}; start it there, or run {move_here}"

    def names(self, run: Progress) -> tuple[str, ...] | None:
        """Return the guests for the cluster's state, or None to leave that as it is.

        The first list ends the import, so it waits until the area has the guests.
        """
        failover = failover_of(self._node.stable_state.cluster, run.job.group)
        pool = self._pools.get(ArrayId(run.job.group))
        if failover and failover.definitions:
            is_converted = self._conversion.has_written(failover.key, run.job.epoch)
            return guest_names(failover) if is_converted else None
        if not (failover and pool and pool.order and pool.order.epoch == run.job.epoch):
            return None
        return run.pool if pool.is_stored or failover.pool is not None else None

    def definitions(self, key: ArrayId) -> list[Definition]:
        """Return those that were in the area at the last reading."""
        pool = self._pools.get(key, _Pool())
        return [pool.definitions[x] for x in (pool.digests or {}).values() if x]

    def version(self, key: ArrayId) -> object:
        return [one.domain.xml for one in self.definitions(key)]

    def problems(self, failover: Failover) -> tuple[str, ...]:
        """Return why a guest would not start from its newest files on this host."""
        pool = self._pools.get(failover.key, _Pool())
        if self.holds(failover):
            return (*self.holders_problems(failover.key), *pool.holders_problems)
        if failover.importer not in ("", self._node.config.name):
            return (_not_imported(failover), *pool.holders_problems)
        return (*self._area_problems(failover.key), *pool.holders_problems)

    def holders_problems(self, key: ArrayId) -> tuple[str, ...]:
        """Return why the area lacks the newest bundle of a guest that is resident here."""
        run = _run_in(self._report, key)
        return (*self._area_problems(key), *(run.pool_problems if run else ()))

    def _area_problems(self, key: ArrayId) -> Iterator[str]:
        if (pool := self._pools.get(key, _Pool())).error:
            yield pool.error
        for uuid, digest in (pool.digests or {}).items():
            if not digest:
                yield f"the definition of the guest with UUID {uuid} is damaged on the array"
            elif (one := pool.definitions[digest]).is_stub:
                cause = f"the array has no room for the definition of {one.domain.name}"
                cure = "undefine unused guests, or move some to another failover"
                yield f"{cause}, so it can start only on {one.author}; {cure}"

    async def read(self, key: ArrayId) -> tuple[Mapping[str, str], list[Definition]]:
        """Return the digests by UUID and the definitions in any array's area, as it is now."""
        pool = _Pool(definitions={**self._pools.get(key, _Pool()).definitions})
        await self._load(key, pool, await self._index(key, may_be_lost=True), is_holder=False)
        return pool.digests or {}, [*pool.definitions.values()]

    # --- the rounds ----------------------------------------------------------------------------

    async def _run(self, key: ArrayId, pool: _Pool) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._ask_holders(key, pool))
            while True:
                pool.wake.clear()
                before = self._summary(key, pool)
                await self._round(key, pool)
                if self._summary(key, pool) != before:
                    self._on_change()
                is_urgent = pool.failing_since_ms or pool.is_converting
                with suppress(TimeoutError):
                    async with asyncio.timeout(RETRY_S if is_urgent else PERIOD_S):
                        await pool.wake.wait()

    def _summary(self, key: ArrayId, pool: _Pool) -> object:
        names = {one.domain.name for one in self.definitions(key)}
        is_written = pool.core_order and self._conversion.has_written(key, pool.core_order.epoch)
        return pool.order, pool.is_stored, {*(pool.digests or ())}, names, is_written

    async def _round(self, key: ArrayId, pool: _Pool) -> None:
        if (failover := failover_of(self._node.stable_state.cluster, key)) is None:
            return
        # The order is taken first, so that the reading is later than the end of the last turn.
        order, held = pool.core_order, as_seen_by(failover, self._me).ownership
        if not (order and held and (held.owner.node, held.epoch) == (self._me, order.epoch)):
            order = pool.order = None
        try:
            may_start = order is None or await self._conversion.advance(failover, order.epoch)
            pool.is_converting = not may_start
            if pool.is_converting:
                order = pool.order = None
            has_all = order is not None and _are_all_resident(
                failover, _run_in(self._report, key), order
            )
            may_be_lost = has_all or (order is not None and bool(failover.importer))
            may_be_lost |= bool(failover.definitions)
            index = await self._index(key, may_be_lost=may_be_lost)
            await self._load(key, pool, index, is_holder=order is not None)
            if order:
                self._update_pool_order(failover, pool, order)
                await self._store(failover, pool, order, index)
            self._prune()
        except (MdclusterError, OSError) as error:
            self._note_failure(pool, order, f"cannot use the guests' definitions: {error}")
        else:
            pool.failing_since_ms, pool.error = None, ""

    async def _index(self, key: ArrayId, *, may_be_lost: bool) -> Index:
        """An area that has lost its list counts as empty only where all guests are at hand.

        So does a blank one of a failover with guests: it was wiped, or is older than the pool.
        """
        stable_state = self._node.stable_state
        failover, state = failover_of(stable_state.cluster, key), stable_state.array(key)
        try:
            index = await self._area.index(key)
        except AreaLostError:
            if not may_be_lost:
                raise
            return Index({}, is_mirrored=True, room_bytes=0)
        if index.is_blank and failover and failover.pool and not may_be_lost:
            raise lost_area_error(state.name if state else key)
        return index

    def _note_failure(self, pool: _Pool, order: Order | None, text: str) -> None:
        pool.failing_since_ms = pool.failing_since_ms or boottime_ms()
        if boottime_ms() - pool.failing_since_ms < PATIENCE_MS:
            return
        if not pool.error:
            log.warning("%s", text)
        pool.error = clipped(text)
        if order and not (pool.order and pool.order[1:3] == (order.epoch, order.turn)):
            pool.order = PoolOrder(order.group, order.epoch, order.turn, error=pool.error)

    async def _load(self, key: ArrayId, pool: _Pool, index: Index, *, is_holder: bool) -> None:
        digests, definitions = dict.fromkeys(index.digests, ""), {}
        for uuid, digest in index.digests.items():
            known = pool.definitions.get(digest)
            if digest and (known is None or (is_holder and not self._blobs.has(digest))):
                known = await self._fetch(key, uuid, digest, is_holder=is_holder)
            if known:
                digests[uuid], definitions[digest] = digest, known
        pool.digests, pool.definitions = digests, definitions

    async def _fetch(
        self, key: ArrayId, uuid: str, digest: str, *, is_holder: bool
    ) -> Definition | None:
        """Return None if this one bundle is damaged, which must not keep the other guests down."""
        try:
            bundle = decode(data := await self._area.read(key, uuid, digest), uuid)
        except MdclusterError:
            if (await self._area.index(key)).digests.get(uuid) != digest:
                raise GuestError("they keep changing") from None
            return None
        if is_holder:
            self._blobs.put(data)
        return Definition(bundle.domain, bundle.author, bundle.is_stub and not bundle.sealed)

    def _update_pool_order(self, failover: Failover, pool: _Pool, order: Order) -> None:
        is_import = failover.importer == self._node.config.name
        # After a failure, a write of this host may still be on its way to the area.
        run = None if pool.failing_since_ms else _run_in(self._report, failover.key)
        deleted = tuple(x for x in (run.deleted if run else ()) if x not in (pool.digests or ()))
        before, pool.order = (
            pool.order,
            PoolOrder(
                order.group,
                order.epoch,
                order.turn,
                tuple(map(StoredBundle._make, sorted((pool.digests or {}).items()))),
                order.guests,
                order.off,
                is_import,
                error="" if is_import or not failover.importer else _not_imported(failover),
                deleted=deleted,
            ),
        )
        if pool.order != before:
            self._on_change()

    async def _store(self, failover: Failover, pool: _Pool, order: Order, index: Index) -> None:
        run = _run_in(self._report, failover.key)
        if run is None or run.job.epoch != order.epoch:
            return
        wanted, stored, now_ms = _wanted(run), pool.digests or {}, boottime_ms()
        pool.oversized = {
            x: at_ms for x, at_ms in pool.oversized.items() if now_ms - at_ms < NO_ROOM_RETRY_MS
        }
        changes = {
            uuid: self._blobs.get(digest) if digest else None
            for uuid, digest in wanted.items()
            if stored.get(uuid) != digest and digest not in pool.oversized
        }
        # Even a write without changes repairs a member, as after a failed attempt.
        if changes or pool.failing_since_ms or not (index.is_mirrored and pool.is_verified):
            await self._write(failover.key, pool, changes, wanted)
            pool.is_verified = True
        if changes:
            pool.wake.set()
        elif run.pool is not None and not run.pool_problems:
            pool.is_stored = True

    async def _write(
        self,
        key: ArrayId,
        pool: _Pool,
        changes: Mapping[str, bytes | None],
        digests: Mapping[str, str | None],
    ) -> None:
        """Store a stub for a bundle that has no room, so that no other host starts its guest."""
        try:
            await self._area.write(key, changes)
        except NoRoomError as error:
            failed = {uuid: data for uuid in error.guests if (data := changes.get(uuid))}
            await self._area.write(key, {x: encode(decode(y, x).stub()) for x, y in failed.items()})
            pool.oversized |= {digests[uuid] or "": boottime_ms() for uuid in failed}

    def _prune(self) -> None:
        kept = {one.digest for run in self._report.runs for one in run.guests}
        self._blobs.prune(kept | {x.digest for order in self.orders() for x in order.bundles})

    async def _ask_holders(self, key: ArrayId, pool: _Pool) -> None:
        """Only the host on which a guest runs sees its devices, and knows if its bundle is old."""
        while True:
            failover, found = failover_of(self._node.stable_state.cluster, key), list[str]()
            for node in _holders(failover) - {self._me} if failover else ():
                with suppress(MdclusterError):  # A lost holder is reported elsewhere.
                    found += await self._calls.call(node, GUESTS_PROBLEMS, key, CALL_S)
            pool.holders_problems = tuple(map(clipped, found))
            await asyncio.sleep(PERIOD_S)


def _holders(failover: Failover) -> set[NodeId]:
    return {x for x in places.holder_nodes(failover) if as_seen_by(failover, x).ownership}


def _run_in(report: Report, key: str) -> Progress | None:
    return next((run for run in report.runs if run.job.group == key), None)


def _are_all_resident(failover: Failover, run: Progress | None, order: Order) -> bool:
    """Return whether this host has all guests, apart from those that other holders store again.

    A run of an earlier epoch does not count, since the next one inherits none of its guests.
    """
    if run is None or run.pool is None or run.job.epoch != order.epoch:
        return False
    foreign = order.share.foreign if order.share else ()
    held = {x.uuid for x in failover.places or () if x.uuid in foreign and not x.is_stranded}
    others = {one.name for one in run.members if one.uuid in held}
    return {*run.pool} - others <= {one.name for one in run.guests if one.digest}


def _wanted(run: Progress | None) -> dict[str, str | None]:
    """Return the digest that the area is to have for each UUID, or None for no bundle."""
    if run is None:
        return {}
    return {**dict.fromkeys(run.deleted), **{x.uuid: x.digest for x in run.guests if x.digest}}


def _not_imported(failover: Failover) -> str:
    return f"only {failover.importer} has the guests' definitions, until it has started them once"
