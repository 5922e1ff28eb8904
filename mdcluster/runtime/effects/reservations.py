"""Maintenance of persistent reservations on the members of the cluster's arrays."""

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import DeviceClaim
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import DeviceId, NodeId
from mdcluster.core.model.reasons import Refusal
from mdcluster.errors import MdclusterError
from mdcluster.fence.reservations.commands import key_of
from mdcluster.fence.reservations.registrations import Registrations
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.members.errors import round_refusal
from mdcluster.runtime.poll_budget import PollBudget

log = logging.getLogger(__name__)

POLL_S = 1.0
POLL_PERIOD_PER_MEMBER_S = 0.05
"""Each member adds this much to the polling period, to limit the load with many members."""
_POLL_MAX_S = 30.0


class MemberReservations:
    """Registers this host's reservation key on the members listed in `[fence] reservations`.
    It also lists the other members for `[fence] reserve_all_members`."""

    def __init__(
        self,
        registrations: Registrations,
        registry: DeviceRegistry,
        *,
        cluster: Callable[[], ClusterState],
    ) -> None:
        self._registrations = registrations
        self._registry = registry
        self.find_preempted_member = registrations.preempted_member
        self.problems: dict[DeviceId, str] = {}  # why fencing by reservation would fail on a member
        self._cluster = cluster
        self._next_search_s = 0.0
        registry.after_scan = self._after_scan

    async def _after_scan(self, scan: DeviceScan) -> DeviceScan | None:
        """Register this host's key on a scanned member. Return None to request another scan,
        since a reserved disk cannot be identified before this host has registered."""
        member = scan.superblock is not None and scan.superblock.has_guard_bit
        if not await self._may_register(scan):
            return scan
        locked = scan.superblock is None and await self._registrations.is_locked_out(scan.path)
        # A key on a clone would make it pass for the member in a fence
        # (`fence/reservations/clones.py`).
        opened = self._registry.disks_in_use().get(scan.device) if scan.device else None
        try:
            if locked or (member and opened in (None, scan.identity)):
                await self._registrations.register(scan.path, verify=locked)
        except MdclusterError as error:
            return replace(scan, problem=str(error)) if locked else scan
        return None if locked else scan

    async def _may_register(self, scan: DeviceScan) -> bool:
        is_empty = scan.superblock is None and not scan.size_bytes
        if scan.problem or is_empty:
            nodes = (voter.node for voter in self._cluster().voters if voter.node)
            return await self._registrations.list_unreadable(scan.path, nodes)
        if scan.header and scan.superblock and scan.superblock.has_guard_bit:
            if str(scan.header.cluster_uuid) == self._cluster().uuid:
                with suppress(MdclusterError):
                    await self._registrations.list_member(scan.path)
            else:
                self._registrations.unlist(scan.path)
        return self._registrations.is_listed(scan.path)

    async def register(self, claims: Sequence[DeviceClaim], *, running: bool) -> Refusal | None:
        """Register this host's reservation key on each device. Return why not, or None."""
        try:
            for claim in claims:
                if found := self._registry.path_of(claim.device):
                    await self._registrations.list_member(found)
                for path in self.paths_of([claim.device]):
                    verify = bool(claim.nonce) or not running
                    await self._registrations.register(path, verify=verify)
        except MdclusterError as error:
            return round_refusal(str(error))
        return None

    async def keep_reserved(
        self,
        wanted: Callable[[], Iterable[DeviceId]],
        users: Callable[[DeviceId], Collection[NodeId]],
        in_use: Callable[[], Iterable[DeviceId]],
    ) -> None:
        """Keep a reservation on the `wanted` members, and this node's key on those `in_use`."""
        while True:
            mine, reserved = set(in_use()), set(wanted())
            devices = sorted(mine | reserved)
            self.problems = {d: why for d, why in self.problems.items() if d in devices}
            await self._find_unseen(mine)
            began_s, budget = time.monotonic(), PollBudget()
            work = ((d, d in mine, users(d) if d in reserved else None) for d in devices)
            await asyncio.gather(*(self._refresh_member(*one) for one in work))
            period_s = budget.period_s(
                max(POLL_S, POLL_PERIOD_PER_MEMBER_S * len(devices)), _POLL_MAX_S
            )
            await asyncio.sleep(began_s + period_s - time.monotonic())

    async def _find_unseen(self, devices: set[DeviceId]) -> None:
        """Scan for the members of a failover that this node has never run."""
        now_s = time.monotonic()
        unseen = {device for device in devices if self._registry.path_of(device) is None}
        if (
            unseen
            and now_s >= self._next_search_s
            and unseen - self._registry.disks_in_use().keys()
        ):
            self._next_search_s = now_s + _POLL_MAX_S
            await self._registry.scan(only=unseen)

    async def _refresh_member(
        self, device: DeviceId, in_use: bool, users: Collection[NodeId] | None
    ) -> None:
        path = self._registry.path_of(device)
        if path is None:
            return
        if self._registrations.needs_listing(path):
            # The path may lead to another disk by now, so only its metadata can list it.
            await self._registry.scan_device(path, probe=False)
        try:
            if in_use and self._registrations.is_listed(path):
                await self._registrations.refresh(path)
            if users is not None:
                await self._registrations.keep_reserved(path, users)
            if self._registrations.is_listed(path):
                await self._registrations.require_lasting_keys(path, retest=True)
        except MdclusterError as error:
            if self.problems.get(device) != str(error):
                log.warning("reservations cannot fence: %s", error)
            self.problems[device] = str(error)
        else:
            self.problems.pop(device, None)

    async def clear(self, paths: Iterable[str]) -> None:
        await asyncio.gather(*map(self._registrations.clear, paths))

    async def clear_unless_fencing(self, paths: Iterable[str], absent: Collection[NodeId]) -> None:
        """Clear each reservation, unless it locks out an `absent` node. That host may only be
        frozen, and would write to the disk after its reuse."""
        for path in paths:
            if absent and await self._may_lock_out(path, absent):
                log.warning(
                    "%s stays reserved, because a fenced host could still write to it; once that "
                    "host is rebooted or powered off, use sg_persist --out --clear",
                    path,
                )
            else:
                await self._registrations.clear(path)

    async def _may_lock_out(self, path: str, nodes: Collection[NodeId]) -> bool:
        try:
            status = await self._registrations.status(path)
        except MdclusterError:
            return True
        return status.reserved and any(key_of(node) not in status.keys for node in nodes)

    async def verified_paths(self, device: DeviceId) -> list[str]:
        """Like `paths_of`, for a disk that no array holds open. Another may have its name now."""
        scans = [await self._registry.scan_device(x, probe=False) for x in self.paths_of([device])]
        return [seen.path for seen in scans if seen.device == device]

    def forget_if_released(self, state: ArrayState) -> None:
        for path in self.paths_of(m.device for m in state.members if state.released):
            self._registrations.forget(path)

    def paths_of(self, devices: Iterable[DeviceId]) -> list[str]:
        paths = map(self._registry.path_of, devices)
        return [path for path in paths if path and self._registrations.is_listed(path)]
