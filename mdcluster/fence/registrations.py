"""This host's reservation key on the devices of `[fence] reservations`.

A device lets a preempted host register again, so the fence holds only because of these rules:

* a host registers before it reports that it can use a member, never when it applies a commit;
* it registers on a device that locks it out only if it has not been registered there since it
  booted, no member of its running arrays locks it out, and it is in contact with the writer.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Collection, Iterable
from functools import partial
from glob import iglob
from pathlib import Path
from typing import TypeVar

from mdcluster.core.model import Life
from mdcluster.core.timing import Timing
from mdcluster.errors import MdclusterError
from mdcluster.fence.pr import Lun, ReservationError, key_of
from mdcluster.gate import boottime_ms
from mdcluster.workers import Workers

log = logging.getLogger(__name__)
T = TypeVar("T")

LOCKOUT_CHECK_S = 1.0
"""A conflict is reported at once. A member that takes longer has another problem."""


def listed_devices(patterns: Iterable[str]) -> dict[str, str]:
    """The names that match, by the device that each leads to."""
    return {os.path.realpath(name): name for one in patterns for name in sorted(iglob(one))}


class Registrations:
    """marks: a directory that outlives the daemon; None for a spectator, which is never fenced.
    in_use: the paths of the members that md has open here."""

    def __init__(
        self,
        me: Life,
        patterns: Collection[str],
        timing: Timing,
        marks: Path | None,
        *,
        in_use: Callable[[], Collection[str]],
        admitted: Callable[[], bool],
        lun: Callable[[str], Lun] = Lun,
    ) -> None:
        self._me = me
        self._key = key_of(me.node)
        self._patterns = patterns
        self._timing = timing
        self._marks = marks
        self._in_use = in_use
        self._admitted = admitted
        self._lun = lun
        self._workers = Workers()
        self.reserved_ms: dict[str, int] = {}
        """By path: since when the reservation is known to exist."""

    def covers(self, path: str) -> bool:
        return os.path.realpath(path) in listed_devices(self._patterns)

    async def is_locked(self, path: str) -> bool:
        try:
            return await self._run(path, lambda lun: lun.is_locked())
        except MdclusterError:
            return False

    async def lockout(self) -> str:
        """A member in use here from which this host has been preempted; empty if none."""
        checks = {asyncio.create_task(self.is_locked(path)): path for path in self._in_use()}
        done = (await asyncio.wait(checks, timeout=LOCKOUT_CHECK_S))[0] if checks else set()
        return min((checks[check] for check in done if check.result()), default="")

    async def register(self, path: str, *, verify: bool = False) -> None:
        """verify: ask the device even if this boot has registered. Raises MdclusterError."""
        if not self.covers(path):
            raise ReservationError(f"{path} is not listed in [fence] reservations")
        mark = self._mark(path)
        if mark is not None and mark.exists() and not verify:
            return
        locked = await self.is_locked(path)
        if locked and not self._admitted():
            raise ReservationError(f"{path} is reserved, and this node has no writer to admit it")
        in_use = os.path.realpath(path) in map(os.path.realpath, self._in_use())
        unlock = locked and not in_use and not await self.lockout()
        await self._run(path, partial(self._register, unlock=unlock))

    def _register(self, lun: Lun, *, unlock: bool) -> None:
        mark = self._mark(lun.path)
        if not lun.register(self._key, self._key):
            if lun.is_locked() and (not unlock or (mark is not None and mark.exists())):
                raise ReservationError(f"{lun.path}: this host has been fenced; reboot it")
            # Replacing another key could leave a node with access that no preempt revokes.
            if not lun.register(0, self._key):
                raise ReservationError(
                    f"{lun.path}: this initiator is registered with another key; give each node "
                    "its own initiator, and remove stale keys with sg_persist"
                )
            self.reserved_ms.pop(lun.path, None)
        lun.reread_cache_mode()
        if mark is not None:
            try:
                mark.parent.mkdir(parents=True, exist_ok=True)
                mark.touch()
            except OSError as error:
                raise ReservationError(f"cannot create {mark}: {error.strerror}") from None

    async def reserve(self, path: str) -> None:
        await self.register(path)
        if not await self._run(path, lambda lun: lun.reserve(self._key)):
            self.reserved_ms.pop(path, None)
            raise ReservationError(
                f"{path}: this host's key is gone, or other software has reserved the device"
            )
        self.reserved_ms.setdefault(path, boottime_ms())

    async def preempt(self, path: str, victim: Life) -> bool:
        """Afterwards the victim has no access. False: it had no key, so nothing was aborted."""
        await self.reserve(path)
        removed = await self._run(path, lambda lun: lun.preempt(self._key, key_of(victim.node)))
        await self.reserve(path)  # a conflict may also mean that this host has lost its own key
        return removed

    async def clear(self, path: str) -> None:
        """Remove the reservation and all keys. A failure is logged."""
        try:
            await self.register(path, verify=True)
            if not await self._run(path, lambda lun: lun.clear(self._key)):
                raise ReservationError(f"{path}: this host's key is gone")
            self.forget(path)
        except MdclusterError as error:
            log.error("cannot clear a reservation: %s; use sg_persist --out --clear", error)

    def forget(self, path: str) -> None:
        """The device has left the cluster."""
        self.reserved_ms.pop(path, None)
        if mark := self._mark(path):
            mark.unlink(missing_ok=True)

    def _mark(self, path: str) -> Path | None:
        return self._marks and self._marks / f"{self._me.boot_id}-{self._lun(path).instance}"

    async def _run(self, path: str, call: Callable[[Lun], T]) -> T:
        deadline_ms = self._timing.probe_deadline_ms
        return await self._workers.run(path, deadline_ms, partial(call, self._lun(path)))
