"""The daemon's work that gives every candidate the current bundles of each failover's guests.

The owner packs them, and the other candidates keep asking it for changes. Bundles hold passwords
and keys, so they travel only over links with keys, and only to voters.

During a live migration, some guests run on the other host, the *peer*. The owner then keeps asking
the peer for their bundles, and passes them on with its own.

A changed definition makes a new set. The owner reports its digest for the commit only once the
connected candidates have it, so that the owner's death in between leaves them able to start.
"""

import asyncio
import logging
from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from mdcluster.config.settings import Settings
from mdcluster.core.model.cluster import Voter
from mdcluster.core.model.failover import Duty, Failover, Order, Services, Stage
from mdcluster.core.model.ids import NodeId
from mdcluster.core.node import Node
from mdcluster.core.rules.failover.guests import has_guests
from mdcluster.core.rules.failover.lifecycle import clipped, failover_of
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests.bundles import stamp_epoch
from mdcluster.failover.guests.checks import storage_problems
from mdcluster.failover.guests.copies import BundleCopies, Holding, Offer
from mdcluster.failover.guests.domain import GuestError
from mdcluster.failover.guests.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.processes import find_qemu
from mdcluster.failover.guests.store import has_failovers, prune_failovers
from mdcluster.failover.model.records import Blocker, GuestOrder, Report, Spec
from mdcluster.handlers.failover.launcher import Launcher
from mdcluster.mesh.mesh import Mesh
from mdcluster.mesh.roster import LinkState
from mdcluster.runtime.calls import GUESTS_BUNDLE, GUESTS_OFFER, BundleRequest, OfferRequest
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.tasks import every, start_job, start_monitor
from mdcluster.scheduling.workers import Workers

log = logging.getLogger("mdcluster.daemon")

PERIOD_S: Final = 1.0
CALL_S: Final = 10.0
LAST_FETCH_S: Final = 5.0
"""How long a start waits for the other candidates' last bundles."""
HAND_OVER_S: Final = 4.0
"""How long a daemon that shuts down waits for the standbys to fetch the last bundles."""
HOLDERS_WAIT_MS: Final = 30_000
OLD_AFTER_MS: Final = 60_000
PRUNE_PERIOD_MS: Final = 60_000
NEEDS_KEYS: Final = "guests are copied only over links with keys; see mdclusterd --keygen"


@dataclass(slots=True)
class _Start:
    """The guests to leave off, and the choice of bundles to start from, for the latest period
    (`epoch`) in which this host was ordered to run a failover's guests."""

    epoch: int
    off: tuple[str, ...]
    is_shared: bool  # another host has the arrays too
    stamp_epoch: int
    is_ready: bool = False  # the attempt to fetch the other hosts' last bundles has ended
    # A set that the former owner had no time to commit stands in for the committed one.
    stand_ins: dict[str, str] = field(default_factory=dict)
    residents: tuple[str, ...] = ()  # the guests that have run here, and have not begun to leave
    # This host has lost the arrays, and has since packed its guests' files for the last time.
    has_ended: bool = False


@dataclass(slots=True)
class _Replica:
    copies: BundleCopies
    fetched_ms: int  # when the bundles were last known to be current
    start: _Start | None = None
    packed: tuple[str, ...] = ()  # the guests in the latest set, if it was packed as the owner
    packed_ms: int = 0
    holders: dict[NodeId, Holding] = field(default_factory=dict)  # each standby's latest set
    reported: str = ""
    error: str = ""
    owners_problems: tuple[str, ...] = ()
    has_set: bool = False
    peers_error: str = ""  # why this host cannot pack the guests that have migrated here
    # These hosts have sent their bundles since the failover last had an owner.
    asked: set[NodeId] = field(default_factory=set)


class Exchange:
    def __init__(
        self,
        node: Node,
        calls: RemoteCalls,
        mesh: Mesh,
        settings: Callable[[], Settings],
        spec_of: Callable[[Services], Spec],
        on_change: Callable[[], None],
    ) -> None:
        self._node, self._calls, self._mesh, self._settings = node, calls, mesh, settings
        self._spec_of, self._on_change = spec_of, on_change
        self._workers = Workers()
        self._mailbox = Launcher(settings().paths.run_dir).mailbox
        self._replicas: dict[str, _Replica] = {}
        self._jobs: dict[tuple[str, int | None], asyncio.Task[None]] = {}
        self._has_leftovers = has_failovers(settings().paths.state_dir)
        self._task: asyncio.Task[None] | None = None
        calls.serve(GUESTS_OFFER, self._on_offer)
        calls.serve(GUESTS_BUNDLE, self._on_bundle)

    def start_if_needed(self) -> None:
        """Start the periodic copying of guests' definitions and state between the hosts, unless
        this host has neither guests nor stored copies."""
        if self._task is None and (self._has_leftovers or self._replicas or self.failovers()):
            self._task = start_monitor("exchange of guests", self._run)

    def close(self) -> None:
        for task in filter(None, (self._task, *self._jobs.values())):
            task.cancel()

    # --- the failovers and the nodes ------------------------------------------------------------

    @property
    def has_keys(self) -> bool:
        return self._mesh.roster.key is not None

    @property
    def files(self) -> LibvirtFiles:
        return LibvirtFiles(self._settings().failover.libvirt_root)

    def failovers(self) -> list[Failover]:
        """Return the failovers with guests that run here, or may come here."""
        return [
            failover
            for failover in self._node.stable_state.cluster.failovers
            if has_guests(failover)
            and (
                self.owns(failover) or self._me in (one.node for one in self._candidates(failover))
            )
        ]

    def owns(self, failover: Failover) -> bool:
        return failover.ownership is not None and failover.ownership.owner.node == self._me

    @property
    def _me(self) -> NodeId:
        return self._node.env.me.node

    def _candidates(self, failover: Failover) -> list[Voter]:
        voters, names = self._node.stable_state.cluster.voters, failover.config.nodes
        return [voter for voter in voters if not names or voter.name in names]

    def _peers(self, voters: Iterable[Voter | None]) -> list[NodeId]:
        connected = {link.node for link in self._mesh.links() if link.state is LinkState.UP}
        return [one.node for one in voters if one and one.node and one.node in connected]

    def _former_owner(self, failover: Failover) -> list[NodeId]:
        return self._peers([self._node.stable_state.cluster.voter_named(failover.former_owner)])

    def _replica(self, failover: str) -> _Replica:
        known, state_dir = self._replicas.get(failover), self._settings().paths.state_dir
        if known is None:
            may_be_arriving = partial(self._may_be_arriving, failover)
            copies = BundleCopies(state_dir, failover, self.files, self._workers, may_be_arriving)
            known = self._replicas[failover] = _Replica(copies, boottime_ms())
            self.start_if_needed()
        return known

    def _may_be_arriving(self, failover: str, guest: str) -> bool:
        """Return whether a QEMU of `guest` here may be an incoming live migration that never
        resumed.

        That is so if the failover agent admits the failover's guests, and has not seen this one run
        here. This host can become the owner before the agent kills such a QEMU.
        """
        return any(
            run.duty.is_admitting and not any(x.name == guest and x.has_run for x in run.guests)
            for run in self._mailbox.report().runs
            if run.job.group == failover
        )

    def copies(self, failover: str) -> BundleCopies:
        return self._replica(failover).copies

    def basis(self, failover: Failover) -> str:
        """Return the digest of the set of bundles (definitions, UEFI variables and TPM state) from
        which this host starts the failover's guests.

        That is the set named in the cluster's state, unless this host is the owner and has found a
        newer set that the former owner had no time to commit.
        """
        start = self._replica(failover.key).start
        is_ours = start and failover.ownership and start.epoch == failover.ownership.epoch
        stand_ins = start.stand_ins if start and is_ours else {}
        return stand_ins.get(failover.definitions, failover.definitions)

    # --- for the agent, the core and the checks ------------------------------------------------

    def on_order(self, order: Order) -> None:
        failover = failover_of(self._node.stable_state.cluster, order.group)
        if not (failover and order.services and order.services.guests):
            return
        replica = self._replica(failover.key)
        start, is_shared = replica.start, order.duty is not Duty.ALONE
        # After a migration, the guests that the other holder has shut down need their last files.
        if start and start.epoch == order.epoch and (is_shared or not start.is_shared):
            start.off, start.is_shared = order.off, is_shared
            return
        epoch = self._stamp_epoch(failover, is_alone=not is_shared)
        replica.start, replica.packed = _Start(order.epoch, order.off, is_shared, epoch), ()
        work = self._prepare_start(failover, replica.start, order.definitions)
        self._jobs[failover.key, order.epoch] = start_job("last fetch of guests", work)

    def on_report(self, report: Report) -> None:
        """Remember which guests the agent has seen run here.

        An arrived guest may stop before it is first packed. Then nothing else shows that its files
        here are the current ones.
        """
        for run in report.runs:
            replica = self._replicas.get(run.job.group)
            start = replica.start if replica else None
            if start and start.epoch == run.job.epoch and not start.has_ended:
                ran = (guest.name for guest in run.guests if guest.has_run)
                start.residents = tuple(name for name in ran if name != run.duty.guest)

    def orders(self) -> tuple[GuestOrder, ...]:
        starts = ((x, self._replica(x.key).start) for x in self.failovers() if self.owns(x))
        return tuple(
            GuestOrder(failover.key, start.epoch, self.basis(failover), start.off)
            for failover, start in starts
            if start and start.is_ready
        )

    def definitions(self, failover: str, guests: tuple[str, ...]) -> str:
        """Return the digest of the guests' definitions that the writer should commit to the
        cluster's state for the failover, or '' to keep the committed digest.

        There is a digest once this host has packed the files of exactly `guests` for copying, and
        the connected standbys have fetched them or the wait for them has ended.
        """
        replica = self._replicas.get(failover)
        return replica.reported if replica and guests and replica.packed == guests else ""

    def problems(self, failover: Failover) -> tuple[str, ...]:
        """Return why a takeover of the failover's guests by this host would fail or use old files,
        as far as its copies of those files and the owner's last reply show.

        On the owner itself, return only the error of its last attempt to pack the files, if any.
        """
        replica = self._replica(failover.key)
        cause = f": {replica.error}" if replica.error else ""
        if self.owns(failover):
            return (replica.error,) if replica.error else ()
        if failover.migration and replica.peers_error:
            return (replica.peers_error,)
        if not replica.has_set:
            return (f"this host lacks the guests' present definitions{cause}",)
        if failover.ownership and boottime_ms() - replica.fetched_ms > OLD_AFTER_MS:
            return (f"this host's copy of the guests' UEFI variables and TPM state is old{cause}",)
        return replica.owners_problems if failover.ownership else ()

    # --- the rounds ----------------------------------------------------------------------------

    async def _run(self) -> None:
        prune_due_ms = boottime_ms() + PRUNE_PERIOD_MS
        async for _ in every(PERIOD_S, at_once=True):
            self._jobs = {key: job for key, job in self._jobs.items() if not job.done()}
            # One failover's silent owner must not delay the others.
            for failover in self.failovers():
                if (failover.key, None) not in self._jobs:
                    self._jobs[failover.key, None] = start_job(
                        "copy of guests", self._round(failover)
                    )
            if boottime_ms() >= prune_due_ms:
                prune_due_ms = boottime_ms() + PRUNE_PERIOD_MS
                with suppress(MdclusterError, OSError):
                    await self._prune()

    async def _prune(self) -> None:
        failovers, state_dir = self.failovers(), self._settings().paths.state_dir
        keys = {failover.key for failover in failovers}
        self._replicas = {key: one for key, one in self._replicas.items() if key in keys}
        for failover in failovers:
            await self.copies(failover.key).prune({failover.definitions, self.basis(failover)})
        await self._workers.run("guests", PRUNE_PERIOD_MS, lambda: prune_failovers(state_dir, keys))

    async def _round(self, failover: Failover) -> None:
        replica, error = self._replica(failover.key), ""
        if failover.ownership:
            replica.asked.clear()
        try:
            await self.find_set(failover)
            if self.owns(failover):
                await self._pack_as_owner(failover, replica)
            else:
                await self._follow_owner(failover, replica)
                await self._pack_as_peer(failover, replica)
        except MdclusterError as failure:
            error = clipped(str(failure))
        if error and error != replica.error:
            log.warning(
                "the failover of %s: %s", self._spec_of(failover.config.services).name, error
            )
        replica.error = error

    async def _follow_owner(self, failover: Failover, replica: _Replica) -> None:
        replica.packed, replica.reported = (), ""
        ownership = failover.ownership
        # If the guests stopped while they were split, the former owner lacks some last files.
        if not ownership and (nodes := {*self._peers(self._candidates(failover))} - replica.asked):
            replica.asked |= await self._fetch_newest(failover, failover.definitions, nodes)
        for node in [ownership.owner.node] if ownership else self._former_owner(failover):
            await self._follow(failover, node)
        if not ownership:
            replica.fetched_ms = boottime_ms()

    async def _follow(self, failover: Failover, node: NodeId) -> None:
        replica, offer = self._replica(failover.key), await self.fetch(failover.key, node)
        replica.owners_problems = tuple(map(clipped, offer.problems[:1]))
        if offer.sets:
            replica.copies.latest, replica.fetched_ms = offer.sets[-1].digest, boottime_ms()

    async def _pack_as_peer(self, failover: Failover, replica: _Replica) -> None:
        """Pack the files of the guests that have migrated to this host, which is not their owner.

        After the migration has ended, pack them one last time, as they change at a shutdown.
        """
        if replica.start and self._was_peer(failover) and not replica.start.has_ended:
            try:
                await self._pack(failover)
            except GuestError as error:
                replica.peers_error = clipped(str(error))
                raise
        replica.peers_error = ""

    async def _pack_as_owner(self, failover: Failover, replica: _Replica) -> None:
        if not (replica.start and replica.start.is_ready):
            return
        peers_sets = await self._fetch_from_peer(failover)
        before, guests = (replica.copies.latest, replica.packed), failover.config.services.guests
        reported, now_ms = replica.reported, boottime_ms()
        digest = await self._pack(failover, peers_sets)
        replica.packed, replica.fetched_ms = guests, now_ms
        if (digest, guests) != before:
            replica.packed_ms, replica.reported = now_ms, ""
        standbys = self._peers(self._candidates(failover))
        is_spread = all(replica.holders.get(x, Holding()).digest == digest for x in standbys)
        if is_spread or now_ms - replica.packed_ms >= HOLDERS_WAIT_MS:
            replica.reported = digest
        if replica.reported != reported:
            self._on_change()

    async def _fetch_from_peer(self, failover: Failover) -> list[str]:
        """Fetch the bundles that the other host of a live migration has, and return the digests of
        their sets. The result is empty if no such host answers."""
        if not (failover.migration and failover.migration.holding):
            return []
        for node in self._peers(
            [self._node.stable_state.cluster.voter(failover.migration.peer.node)]
        ):
            with suppress(MdclusterError):  # This host's own guests must be packed all the same.
                return [one.digest for one in (await self.fetch(failover.key, node)).sets]
        return []

    async def _pack(self, failover: Failover, peers_sets: Sequence[str] = ()) -> str:
        copies, guests = self.copies(failover.key), failover.config.services.guests
        start = self._replica(failover.key).start
        if start and start.is_shared:
            # The caller's record may be older than `start`, since a round waits for other hosts.
            failover = failover_of(self._node.stable_state.cluster, failover.key) or failover
            is_holder = self._holds(failover, start.epoch)
            # Both hosts stamp their bundles with the epoch of the one that started the arrays last.
            # Neither may outrank the other, since the guests can migrate in both directions.
            if failover.migration and is_holder:
                start.stamp_epoch = max(
                    start.stamp_epoch, self._stamp_epoch(failover, is_alone=False)
                )
            digests = (self.basis(failover), copies.latest, *peers_sets)
            epoch, residents = start.stamp_epoch, start.residents
            copies.latest = await copies.pack_shared(guests, digests, epoch, residents)
            if not is_holder:  # From now on, the residents may run and change elsewhere.
                start.residents, start.has_ended = (), True
        else:
            epoch = start.stamp_epoch if start and self.owns(failover) else 0
            copies.latest = await copies.pack(guests, self.basis(failover), epoch)
        return copies.latest

    def _holds(self, failover: Failover, epoch: int) -> bool:
        """Return whether this host has the failover's arrays in `epoch`, as the owner or the
        peer."""
        holdings = (failover.ownership, failover.migration.holding if failover.migration else None)
        return any(one and (one.owner.node, one.epoch) == (self._me, epoch) for one in holdings)

    def _stamp_epoch(self, failover: Failover, *, is_alone: bool) -> int:
        state = self._node.stable_state.array(failover.key)
        return stamp_epoch(state.last_join_epoch if state else 0, is_alone=is_alone)

    async def _prepare_start(self, failover: Failover, start: _Start, committed: str) -> None:
        copies = self.copies(failover.key)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(LAST_FETCH_S):
                    nodes = {
                        *self._former_owner(failover),
                        *self._peers(self._candidates(failover)),
                    }
                    await self._fetch_newest(failover, committed, nodes)
            with suppress(MdclusterError, TimeoutError):
                async with asyncio.timeout(LAST_FETCH_S):
                    await self.find_set(failover)
                    if await copies.is_latest_newer(committed, failover.config.services.guests):
                        start.stand_ins[committed] = copies.latest
        finally:
            start.is_ready = True
            self._on_change()

    async def _fetch_newest(
        self, failover: Failover, committed: str, nodes: Iterable[NodeId]
    ) -> set[NodeId]:
        """Fetch the bundles that `nodes` have, and make each guest's newest one the latest here.
        `committed` is the digest in the cluster's state. Return the nodes that have answered.

        This host may have been down for long, and a live migration may have left the guests' last
        files on two hosts. So no single node is sure to have them all.
        """
        copies, answered = self.copies(failover.key), set[NodeId]()
        digests = [copies.latest]

        async def ask(node: NodeId) -> None:
            with suppress(MdclusterError):
                offer = await self.fetch(failover.key, node)
                digests.extend(one.digest for one in offer.sets)
                # This is done for each answer, since a timeout may end the wait for the others.
                await copies.combine(failover.config.services.guests, committed, tuple(digests))
                answered.add(node)

        await asyncio.gather(*map(ask, nodes))
        return answered

    async def hand_over(self, keys: Container[str]) -> None:
        """Pack the guests' definitions, UEFI variables and TPM state once more for the stopped
        failovers in `keys`, and wait briefly until the standbys have fetched them."""
        with suppress(MdclusterError, TimeoutError):
            async with asyncio.timeout(HAND_OVER_S):
                for failover in (one for one in self.failovers() if one.key in keys):
                    await self._pack(failover)
                    holding = await self.copies(failover.key).holding()
                    while self._is_awaited(failover.key, holding):  # noqa: ASYNC110
                        await asyncio.sleep(PERIOD_S / 10)

    def _is_awaited(self, key: str, holding: Holding) -> bool:
        failover, holders = (
            failover_of(self._node.stable_state.cluster, key),
            self._replica(key).holders,
        )
        if failover is None:
            return False
        # The record may still show this host's own run, although its services are down already.
        is_running = failover.ownership is not None and failover.ownership.stage is Stage.RUNNING
        if is_running and not (self.owns(failover) or self._was_peer(failover)):
            return False
        return any(holders.get(node) != holding for node in self._peers(self._candidates(failover)))

    async def find_set(self, failover: Failover) -> None:
        """If this host lacks the set of guests' bundles that the cluster's state names for the
        failover, fetch it from any voter that has it."""
        replica = self._replica(failover.key)
        for node in self._peers(self._node.stable_state.cluster.voters):
            if not await replica.copies.bundles(failover.definitions):
                with suppress(MdclusterError):
                    await self.fetch(failover.key, node, failover.definitions)
        replica.has_set = bool(await replica.copies.bundles(failover.definitions))

    # --- the remote calls ----------------------------------------------------------------------

    async def fetch(self, failover: str, node: NodeId, digest: str = "") -> Offer:
        """Fetch from `node` the guests' bundles of the set `digest` that are missing or older here.
        Return the node's offer, which lists the versions that it has.

        Without a digest, fetch the set that the cluster has committed, and the one that the node
        has last packed or fetched.
        """
        if not self.has_keys:
            raise GuestError(NEEDS_KEYS)

        async def fetch_bundle(digest: str, guest: str) -> str:
            request = BundleRequest(failover, digest, guest)
            return await self._calls.call(node, GUESTS_BUNDLE, request, CALL_S)

        copies = self.copies(failover)
        request = OfferRequest(failover, digest, await copies.holding())
        offer = await self._calls.call(node, GUESTS_OFFER, request, CALL_S)
        await copies.take(offer, fetch_bundle)
        return offer

    def _admit(self, caller: NodeId, failover: str) -> None:
        if not self.has_keys:
            raise GuestError(NEEDS_KEYS)
        if self._node.stable_state.cluster.voter(caller) is None:
            raise GuestError("only a voter may have the guests' definitions")
        if failover not in self._node.stable_state.entries:
            raise GuestError("it knows no such failover")

    async def _on_bundle(self, caller: NodeId, request: BundleRequest) -> str:
        self._admit(caller, request.failover)
        return await self.copies(request.failover).encoded(request.digest, request.guest)

    async def _on_offer(self, caller: NodeId, request: OfferRequest) -> Offer:
        key, wanted, held = request
        self._admit(caller, key)
        replica, failover = self._replica(key), failover_of(self._node.stable_state.cluster, key)
        if wanted or failover is None:
            return Offer(await replica.copies.offer([wanted]))
        replica.holders[caller] = held
        if self._is_last_home(failover) or self._was_peer(failover):
            with suppress(GuestError):  # The guests have changed their state as they shut down.
                await self._pack(failover)
        latest = [replica.copies.latest] if replica.copies.latest != failover.definitions else []
        sets = await replica.copies.offer([failover.definitions, *latest])
        return Offer(
            sets, await self._owners_problems(failover, replica) if self.owns(failover) else ()
        )

    def _was_peer(self, failover: Failover) -> bool:
        """Return whether this host is not the owner, and its present or latest part in the failover
        is that of the other host in a live migration."""
        start = self._replica(failover.key).start
        return start is not None and start.is_shared and not self.owns(failover)

    def _is_last_home(self, failover: Failover) -> bool:
        """Return whether this host owns the failover and is stopping or releasing it. If this host
        is not the owner, return whether it is the former owner."""
        if failover.ownership and self.owns(failover):
            return failover.ownership.stage in (Stage.STOPPING, Stage.RELEASING)
        return failover.former_owner == self._node.config.name

    async def _owners_problems(self, failover: Failover, replica: _Replica) -> tuple[str, ...]:
        """Return the problems that a standby cannot see in its copies of the guests' files: the
        error of this owner's last attempt to pack them, and the faults of the running guests' disks
        that would break a takeover. Hot-plugged disks are checked too."""
        spec, files = self._spec_of(failover.config.services), replica.copies.files

        def of_live_disks() -> list[str]:
            running = (guest for guest in spec.guests if find_qemu(files, guest))
            domains = filter(None, map(files.live_domain, running))
            found = (one for domain in domains for one in storage_problems(domain, spec))
            return [one.text for one in found if isinstance(one, Blocker)]

        errors = [f"on {self._node.config.name}: {replica.error}"] if replica.error else []
        return (*errors, *await replica.copies.in_thread(of_live_disks))
