"""This host's reservation key on the devices of `[fence] reservations`.

A device lets a preempted host register again, so the fence holds only because of these rules:

* a host registers before it reports that it can use a member, never when it applies a commit;
* it registers on a device that locks it out only if it has not been registered there since it
  booted, no member of its running arrays locks it out, and it is in contact with the writer;
* it registers a further path only while the device has its key, and takes that back if the key has
  been preempted meanwhile.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from glob import iglob
from pathlib import Path
from typing import TypeVar

from mdcluster.core.model import Life, NodeId
from mdcluster.core.timing import Timing
from mdcluster.errors import MdclusterError
from mdcluster.fence.pr import Lun, ReservationError, key_of
from mdcluster.fence.pr_status import Status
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
        self.patterns = patterns
        self._timing = timing
        self._marks = marks
        self._in_use = in_use
        self._admitted = admitted
        self._lun = lun
        self._workers = Workers()
        self._listed: dict[str, str] = {}
        self._listed_for: tuple[str, ...] = ()
        self._registered: dict[str, set[str]] = {}  # by path: the instances of its paths
        self.reserved_ms: dict[str, int] = {}
        """By path: since when the reservation is known to exist."""

    def covers(self, path: str) -> bool:
        """The name that has matched before is tried first: listing all devices is costly."""
        device, patterns = os.path.realpath(path), tuple(self.patterns)
        name = self._listed.get(device) if patterns == self._listed_for else None
        if name is None or os.path.realpath(name) != device:
            self._listed, self._listed_for = listed_devices(patterns), patterns
        return device in self._listed

    async def is_locked(self, path: str) -> bool:
        try:
            return await self._run(path, lambda lun: lun.is_locked())
        except MdclusterError:
            return False

    async def is_unreachable(self, path: str) -> bool:
        """Whether reads fail, other than by a conflict. A disk that hangs has not failed yet."""
        try:
            await self._run(path, lambda lun: lun.is_locked())
        except ReservationError:
            return True
        except MdclusterError:
            return False
        return False

    async def _is_preempted(self, path: str) -> bool:
        """A conflict on a path that is not registered yet is no preemption."""

        def preempted(lun: Lun) -> bool:
            status = _status(lun)
            return status.reserved and self._key not in status.keys

        try:
            return await self._run(path, preempted)
        except MdclusterError:
            return False

    async def lockout(self) -> str:
        """A member in use here from which this host has been preempted; empty if none."""
        checks = {asyncio.create_task(self._is_preempted(one)): one for one in self._in_use()}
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
        # Until the writer knows of this boot, it may yet preempt the key for the previous one.
        final = verify or in_use or self._admitted()
        await self._run(path, partial(self._register, unlock=unlock, final=final))

    async def refresh(self, path: str) -> None:
        """Register new paths, and register again if the target has forgotten its keys."""

        def refresh(lun: Lun) -> None:
            paths = {one.instance for one in lun.paths()}
            if not paths <= self._registered.get(path, set()) or self._key not in _status(lun).keys:
                self._register(lun, unlock=False, final=True)

        await self._run(path, refresh)

    def _register_paths(self, lun: Lun, *, unlock: bool) -> list[Lun]:
        """Returns the paths that have answered."""
        key, fenced = self._key, f"{lun.path}: this host has been fenced; reboot it"
        known = _on_each_path(lun, lambda one: one.register(key, key))
        if new := [one for one, registered in known if not registered]:
            before = _status(lun)
            if before.reserved and key not in before.keys and not unlock:
                raise ReservationError(fenced)
            # Replacing another key could leave a node with access that no preempt revokes.
            # Some storage shares one registration among the paths of a host's port.
            if not all([x.register(0, key) or x.register(key, key) for x in new]):  # noqa: C419
                raise ReservationError(
                    f"{lun.path}: this initiator is registered with another key; give each node "
                    "its own initiator, and remove stale keys with sg_persist"
                )
            if not all(one.register(key, key) for one, registered in known if registered):
                for one in new:
                    one.register(key, 0)
                raise ReservationError(fenced)
            if key not in before.keys:
                self.reserved_ms.pop(lun.path, None)
        self._registered[lun.path] = {one.instance for one, _ in known}
        return [one for one, _ in known]

    def _register(self, lun: Lun, *, unlock: bool, final: bool) -> None:
        mark = self._mark(lun.path)
        paths = self._register_paths(lun, unlock=unlock and not (mark and mark.exists()))
        for path in paths:
            # Once is enough, and a rescan while a controller is down sets the path's size to 0.
            rescanned = mark and mark.with_name(f"{self._me.boot_id}-{path.instance}.rescanned")
            if not (rescanned and rescanned.exists()):
                path.reread_cache_mode()
                _touch(rescanned)
        lun.follow_cache_mode()
        _touch(mark if final else None)

    async def reserve(self, path: str) -> None:
        await self.register(path)
        if not await self._run(path, self._reserve):
            self.reserved_ms.pop(path, None)
            raise ReservationError(
                f"{path}: this host's key is gone, or other software has reserved the device"
            )
        self.reserved_ms.setdefault(path, boottime_ms())

    def _reserve(self, lun: Lun) -> bool:
        status = _status(lun)
        if not status.reserved:
            self.reserved_ms.pop(lun.path, None)
            self._register_paths(lun, unlock=False)
            if _on_any_path(lun, lambda one: one.reserve(self._key)):
                return True
            status = _status(lun)
        # Linux's NVMe target refuses to reserve again for any but the first holder.
        return status.shared and self._key in status.keys

    async def keep_reserved(self, path: str, users: Collection[NodeId]) -> None:
        """A reservation that the target has forgotten waits until all users are registered."""
        await self.register(path)
        status = await self._run(path, _status)
        if status.reserved and path in self.reserved_ms:
            return
        self.reserved_ms.pop(path, None)
        if not status.reserved and (out := [x for x in users if key_of(x) not in status.keys]):
            raise ReservationError(f"{path} is not reserved: {len(out)} node(s) have no key on it")
        await self.reserve(path)

    def can_abort(self, path: str) -> bool:
        return self._lun(path).can_abort

    async def preempt(
        self,
        path: str,
        victim: Life,
        *,
        abort: bool = True,
        rebooted: Callable[[Life], bool] = lambda _: False,
    ) -> bool:
        """Afterwards the victim has no access. False: it had no key, so nothing was aborted."""
        await self.reserve(path)
        # Asked last: its next boot has the same key, and could not register a second time.
        if rebooted(victim):
            raise ReservationError(f"{path}: the node has rebooted, so its key stays")
        keys = self._key, key_of(victim.node)
        preempt = partial(_on_any_path, call=lambda one: one.preempt(*keys, abort=abort))
        removed = await self._run(path, preempt)
        await self.reserve(path)  # a conflict may also mean that this host has lost its own key
        if keys[1] in (await self._run(path, _status)).keys:
            raise ReservationError(f"{path}: the key of the node is still there")
        return removed

    async def clear(self, path: str) -> None:
        """Remove the reservation and all keys. A failure is logged."""
        try:
            await self.register(path, verify=True)
            if not await self._run(path, partial(_on_any_path, call=lambda x: x.clear(self._key))):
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


def _touch(mark: Path | None) -> None:
    try:
        if mark is not None:
            mark.parent.mkdir(parents=True, exist_ok=True)
            mark.touch()
    except OSError as error:
        raise ReservationError(f"cannot create {mark}: {error.strerror}") from None


def _on_each_path(lun: Lun, call: Callable[[Lun], T]) -> list[tuple[Lun, T]]:
    return list(_answers(lun, call))


def _on_any_path(lun: Lun, call: Callable[[Lun], bool]) -> bool:
    """Until one path has succeeded: another may not be registered yet."""
    return any(answer for _, answer in _answers(lun, call))


def _status(lun: Lun) -> Status:
    return next(_answers(lun, lambda one: one.status()))[1]


def _answers(lun: Lun, call: Callable[[Lun], T]) -> Iterator[tuple[Lun, T]]:
    """Of the paths that answer; ReservationError if none does."""
    errors, paths = [], lun.paths()
    for one in paths:
        try:
            answer = call(one)
        except ReservationError as error:
            errors.append(error)
        else:
            yield one, answer
    if len(errors) == len(paths):
        raise errors[0]
