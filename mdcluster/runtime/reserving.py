"""Maintenance of persistent reservations on the members of the cluster's arrays."""

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace

from mdcluster.core.model import ArrayState, Claim, DeviceId, NodeId
from mdcluster.errors import MdclusterError
from mdcluster.fence.registrations import Registrations
from mdcluster.members.look import Look
from mdcluster.members.registry import Registry
from mdcluster.runtime._poll_budget import PollBudget

log = logging.getLogger(__name__)

POLL_S = 1.0
PACE_S = 0.05
"""The polling period is at least this long per member, to limit the load with many members."""
_POLL_MAX_S = 30.0


class Reserving:
    """Reservation hooks for the executor and the registry. They skip unconfigured devices."""

    def __init__(self, registrations: Registrations, registry: Registry) -> None:
        self._registrations = registrations
        self._registry = registry
        self.lockout = registrations.lockout
        self.problems: dict[DeviceId, str] = {}  # why fencing by reservation would fail on a member
        registry.after_look = self._after_look

    async def _after_look(self, seen: Look) -> Look | None:
        """Register this host's key on a scanned member. Return None to have the device read again,
        since a reserved disk cannot be identified before this host has registered."""
        if not self._registrations.covers(seen.path):
            return seen
        member = seen.superblock is not None and seen.superblock.guarded
        locked = seen.superblock is None and await self._registrations.is_locked(seen.path)
        try:
            if member or locked:
                await self._registrations.register(seen.path, verify=locked)
        except MdclusterError as error:
            return replace(seen, problem=str(error)) if locked else seen
        return None if locked else seen

    async def register(self, claims: Sequence[Claim], *, running: bool) -> str:
        """Register this host's key on the claimed devices. Return an error message, or ''."""
        try:
            for claim in claims:
                for path in self.paths_of([claim.device]):
                    verify = bool(claim.nonce) or not running
                    await self._registrations.register(path, verify=verify)
        except MdclusterError as error:
            return str(error)
        return ""

    async def keep_reserved(
        self,
        wanted: Callable[[], Iterable[DeviceId]],
        users: Callable[[DeviceId], Collection[NodeId]] = lambda _: (),
        in_use: Callable[[], Iterable[DeviceId]] = tuple,
    ) -> None:
        """Keep the `wanted` members reserved, and this node registered on the members `in_use`."""
        while True:
            mine, reserved = set(in_use()), set(wanted())
            devices = sorted(mine | reserved)
            self.problems = {d: why for d, why in self.problems.items() if d in devices}
            began_s, budget = time.monotonic(), PollBudget()
            await asyncio.gather(
                *(self._keep(d, d in mine, users(d) if d in reserved else None) for d in devices),
            )
            period_s = budget.period_s(max(POLL_S, PACE_S * len(devices)), _POLL_MAX_S)
            await asyncio.sleep(began_s + period_s - time.monotonic())

    async def _keep(self, device: DeviceId, mine: bool, users: Collection[NodeId] | None) -> None:
        path = self._registry.path_of(device)
        if path is None:
            return
        try:
            if mine and self._registrations.covers(path):
                await self._registrations.refresh(path)
            if users is not None:
                await self._registrations.keep_reserved(path, users)
        except MdclusterError as error:
            if self.problems.get(device) != str(error):
                log.warning("reservations cannot fence: %s", error)
            self.problems[device] = str(error)
        else:
            self.problems.pop(device, None)

    async def clear(self, paths: Iterable[str]) -> None:
        await asyncio.gather(*map(self._registrations.clear, paths))

    def applied(self, state: ArrayState) -> None:
        for path in self.paths_of(m.device for m in state.members if state.released):
            self._registrations.forget(path)

    def paths_of(self, devices: Iterable[DeviceId]) -> list[str]:
        paths = map(self._registry.path_of, devices)
        return [path for path in paths if path and self._registrations.covers(path)]
