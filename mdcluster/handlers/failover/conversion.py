"""Moves the guests that release 0.9 has stored in the state directories into the guest area.

A failover needs that while it has `definitions`. Its owner converts it before any guest starts:

1. It takes each guest's newest bundle from the connected voters, as that release would. One of
   them must have the committed set, and none may fail to answer.
2. It makes the guest area equal to those bundles, and reports their names. That commit clears
   `definitions`. No guest has run until then, so after a crash the next owner begins again.
3. Each host deletes its sets once it has applied a state in which the guest area has the guests, or
   the failover is gone.
"""

import asyncio
import base64
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from mdcluster.config.settings import Settings
from mdcluster.control.json_records import STR_MAX
from mdcluster.core.model.cluster import Voter
from mdcluster.core.model.failover import Failover, LayerKind
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId, NodeId
from mdcluster.core.node import Node
from mdcluster.core.rules.failover.guests import guest_names, guests_off
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.local import LocalGuests
from mdcluster.failover.guests.pool.bundles import decode, encode
from mdcluster.failover.guests.pool.packing import Packer
from mdcluster.failover.guests.pool.sealing import has_secrets
from mdcluster.failover.guests.pool.sets import StoredSets, failovers_with_sets
from mdcluster.failover.model.guests import GuestRequest, SetOffer
from mdcluster.mesh.mesh import Mesh
from mdcluster.mesh.roster import LinkState
from mdcluster.runtime.calls import GUESTS_FROM_SETS
from mdcluster.runtime.guest_area import NEEDS_KEYS, AreaLostError
from mdcluster.runtime.loop import Runtime
from mdcluster.scheduling.tasks import every, start_monitor
from mdcluster.scheduling.workers import Workers

FILES_DEADLINE_MS: Final = 30_000
CALL_S: Final = 35.0
DELETE_PERIOD_S: Final = 1.0

Sealer = Callable[[ArrayId, str, bytes], Awaitable[bytes | None]]
"""Encrypts the bundle of the guest with a UUID, or returns None until the layers are open."""


class Conversion:
    def __init__(
        self,
        node: Node,
        runtime: Runtime,
        mesh: Mesh,
        settings: Callable[[], Settings],
        seal: Sealer,
    ) -> None:
        self._node, self._mesh, self._settings, self._seal = node, mesh, settings, seal
        self._calls, self._area, self._workers = runtime.remote_calls, runtime.guest_area, Workers()
        state_dir = settings().paths.state_dir
        self._sets = {key: StoredSets(state_dir, key) for key in failovers_with_sets(state_dir)}
        self._written: dict[str, int] = {}  # the epoch in which this host has filled each area
        self._task: asyncio.Task[None] | None = None
        self._calls.serve(GUESTS_FROM_SETS, self._on_request)

    def start(self) -> None:
        if self._sets:
            self._task = start_monitor("deletion of guests' sets", self._delete_unused)

    def close(self) -> None:
        if self._task:
            self._task.cancel()

    @property
    def _is_state_applied(self) -> bool:
        """A stored state that this host has not applied may never be committed."""
        node = self._node
        return node.replica.applied.get(CLUSTER_KEY) == node.stable_state.version(CLUSTER_KEY)

    # --- on the owner --------------------------------------------------------------------------

    def has_written(self, key: str, epoch: int) -> bool:
        return self._written.get(key) == epoch

    async def advance(self, failover: Failover, epoch: int) -> bool:
        """Take the next step on the owner, and return whether the guests may start."""
        if not failover.definitions:
            if self._is_state_applied:
                self._written.pop(failover.key, None)
            return failover.key not in self._written
        if not self.has_written(failover.key, epoch) and await self._fill_area(failover):
            self._written[failover.key] = epoch
        return False

    async def _fill_area(self, failover: Failover) -> bool:
        up = {x.node for x in self._mesh.links() if x.state is LinkState.UP} | {self._node.me.node}
        voters = [one for one in self._node.stable_state.cluster.voters if one.node in up]
        has_luks = any(one.kind is LayerKind.LUKS for one in failover.config.services.layers)
        changes: dict[str, bytes | None] = {}
        with suppress(AreaLostError):  # An earlier attempt may have left other guests.
            changes = dict.fromkeys((await self._area.index(failover.key)).digests)
        for guest in guest_names(failover):
            request = GuestRequest(failover.key, guest)
            offers = await asyncio.gather(*(self._ask(voter, request) for voter in voters))
            if not any(one.is_in_committed_set for one in offers):
                raise GuestError(f"no connected host has that of {guest}; start one that has it")
            best = max(offers, key=lambda one: one.rank)
            changes[best.uuid] = data = base64.b64decode("".join(best.bundle))
            if has_secrets(decode(data, best.uuid)) and has_luks:  # The area lies outside LUKS.
                changes[best.uuid] = await self._seal(failover.key, best.uuid, data)
                if changes[best.uuid] is None:
                    return False
        await self._area.write(failover.key, changes)
        return True

    async def _ask(self, voter: Voter, request: GuestRequest) -> SetOffer:
        assert voter.node is not None
        try:
            return await self._calls.call(voter.node, GUESTS_FROM_SETS, request, CALL_S)
        except MdclusterError as error:
            raise GuestError(
                f"{voter.name} may have the newest of {request.guest}: {error}"
            ) from None

    # --- on every host -------------------------------------------------------------------------

    async def _on_request(self, caller: NodeId, request: GuestRequest) -> SetOffer:
        cluster = self._node.stable_state.cluster
        if caller != self._node.me.node and self._mesh.roster.key is None:
            raise GuestError(NEEDS_KEYS)
        if cluster.voter(caller) is None:
            raise GuestError("only a voter may have the guests' definitions")
        failover, sets = failover_of(cluster, request.failover), self._sets.get(request.failover)
        if not (failover and sets):
            return SetOffer()
        files = LibvirtFiles(self._settings().failover.libvirt_root)
        name = self._node.config.name
        return await self._in_thread(partial(offer_of, sets, files, failover, request.guest, name))

    async def _delete_unused(self) -> None:
        async for _ in every(DELETE_PERIOD_S):
            for key, sets in [*self._sets.items()]:
                failover = failover_of(self._node.stable_state.cluster, key)
                if self._is_state_applied and not (failover and failover.definitions):
                    with suppress(MdclusterError):  # The next round tries again.
                        await self._in_thread(sets.delete)
                        del self._sets[key]
            if not self._sets:
                return

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        try:
            return await self._workers.run("the guests' sets", FILES_DEADLINE_MS, work)
        except OSError as error:
            raise GuestError(f"cannot use {error.filename}: {error.strerror}") from None


def offer_of(
    sets: StoredSets, files: LibvirtFiles, failover: Failover, guest: str, node: str
) -> SetOffer:
    """Return the guest's newest bundle on this host, which is `node`. This blocks.

    libvirt's files count if their mark is current. They may have changed since they were packed,
    so they outrank other bundles with the same stamp, above all on the last owner.
    """
    if (stored := sets.newest(guest)) is None:
        return SetOffer()
    (stamp, bundle), applied, has_changed = stored, sets.applied(guest), False
    local = LocalGuests(files).read(guest) if applied and applied >= stamp else None
    if applied and local:
        before = replace(bundle, author=bundle.author or node)
        is_same, is_off = before.domain.uuid == local.domain.uuid, guest in guests_off(failover)
        bundle = Packer(files, node).pack(local, before if is_same else None, is_off=is_off)
        stamp, has_changed = applied, bundle != before
    text = base64.b64encode(encode(bundle)).decode()
    return SetOffer(
        (*stamp, int(has_changed), int(node == failover.former_owner)),
        bundle.domain.uuid,
        tuple(text[at : at + STR_MAX] for at in range(0, len(text), STR_MAX)),
        guest in sets.whole.get(failover.definitions, ()),
    )
