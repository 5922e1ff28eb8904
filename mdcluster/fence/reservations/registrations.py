"""This host's reservation key on the devices of `[fence] reservations`.

A device lets a preempted host register again. A fence lasts only because hosts follow these rules:

* A host registers before it reports that it can use a member, and never when it applies a commit.
* A host registers on a device that locks it out only if it has not been registered there since
  boot, no member of its running arrays locks it out, and it is in contact with the writer.
* A host registers an additional path only while the device has its key. It unregisters that path
  again if the key was preempted in the meantime.
"""

import asyncio
import logging
import os
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from functools import partial
from glob import iglob
from pathlib import Path

from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.timing import Timing
from mdcluster.errors import MdclusterError
from mdcluster.fence.reservations.commands import Lun, ReservationError, key_of
from mdcluster.fence.reservations.path_queries import PathQueries
from mdcluster.fence.reservations.power_loss import why_forgetful
from mdcluster.fence.reservations.status import ReservationStatus
from mdcluster.host import blockdev, multipathd
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.scheduler import Urgency, with_urgency
from mdcluster.scheduling.workers import Workers

log = logging.getLogger(__name__)

PREEMPT_CHECK_TIMEOUT_S = 1.0
"""How long to wait for a member's reservation keys. A slower member counts as not preempted."""
_SUPPORT_TESTS = 3
_RETEST_S = 60.0
"""A failing path can look like a lack of support, so that verdict does not last."""


def devices_matching(patterns: Iterable[str]) -> dict[str, str]:
    """Return the paths that match the glob patterns, keyed by their resolved device paths."""
    return {os.path.realpath(name): name for one in patterns for name in sorted(iglob(one))}


class Registrations:
    """Registers this host's reservation key on devices, reserves them, and preempts other keys.

    Files in `marker_dir` (None for a spectator, which is never fenced) record this boot's
    registrations across daemon restarts. `members_in_use` returns the paths that md has open.
    With `reserve_all_members`, a member that no pattern matches can be listed too.
    """

    def __init__(
        self,
        me: Incarnation,
        device_patterns: Collection[str],
        timing: Timing,
        marker_dir: Path | None,
        *,
        members_in_use: Callable[[], Collection[str]],
        knows_writer: Callable[[], bool],
        reserve_all_members: bool,
        make_lun: Callable[[str], Lun] = Lun,
    ) -> None:
        self._me = me
        self._key = key_of(me.node)
        self.device_patterns = device_patterns
        self._timing = timing
        self._marker_dir = marker_dir
        self._members_in_use = members_in_use
        self._knows_writer = knows_writer
        self._make_lun = make_lun
        self._workers = Workers()
        self._cached_devices: dict[str, str] = {}
        self._cached_patterns: tuple[str, ...] = ()
        # For each device, the `Lun.instance_id` of each I/O path that has this host's key.
        self._registered_paths: dict[str, set[str]] = {}
        self._queries = PathQueries()
        self._wwids: dict[str, str] = {}  # A map that has lost all its paths shows no WWID.
        self.keyless_paths: dict[str, frozenset[str]] = {}  # names such as sdc, for each map
        self.reserve_all_members = reserve_all_members
        self._unlisted_members: dict[str, str] = {}  # the `Lun.instance_id` of each device
        self._retest_at_s: dict[str, float] = {}  # by `Lun.instance_id`
        # By `Lun.instance_id`: the result of `why_forgetful`, and when it is next tested.
        self._persistence: dict[str, tuple[str | None, float]] = {}
        self.reserved_since_ms: dict[str, int] = {}
        """For each device path, the time since which its reservation is known to exist."""

    def is_listed(self, path: str) -> bool:
        """Return whether `[fence] reservations` lists the device. The costly globbing is cached."""
        device, patterns = os.path.realpath(path), tuple(self.device_patterns)
        if (found := self._unlisted_members.get(device)) and (
            found == self._make_lun(path).instance_id
        ):
            return True
        name = self._cached_devices.get(device) if patterns == self._cached_patterns else None
        if name is None or os.path.realpath(name) != device:
            self._cached_devices, self._cached_patterns = devices_matching(patterns), patterns
        return device in self._cached_devices

    def needs_listing(self, path: str) -> bool:
        return self.reserve_all_members and not self.is_listed(path)

    async def list_member(self, path: str) -> None:
        """List a verified member, or a disk that joins. Raise `MdclusterError` if it is silent."""
        if self.needs_listing(path):
            await self._list_if(path, self._is_supported)

    async def list_unreadable(self, path: str, nodes: Iterable[NodeId]) -> bool:
        """Return whether this host may register on a disk whose metadata a reservation may hide.
        An unlisted disk needs a node's key even if it was a member, as others may use it now."""
        if not self.needs_listing(path) and os.path.realpath(path) not in self._unlisted_members:
            return self.is_listed(path)
        keys = set(map(key_of, nodes))
        try:
            return await self._list_if(path, lambda lun: bool(keys & self._status(lun).keys))
        except MdclusterError:
            return False

    def unlist(self, path: str) -> None:
        self._unlisted_members.pop(os.path.realpath(path), None)

    def _is_supported(self, lun: Lun) -> bool:
        if (marker := self._marker_path(lun.path)) and marker.exists():
            return True
        if time.monotonic() < self._retest_at_s.get(lun.instance_id, 0):
            return False
        for _ in range(_SUPPORT_TESTS):
            try:
                self._queries.answering(lun.paths())[0].check_support()
                return True
            except ReservationError as error:
                why = str(error)
            if lun.is_locked_out():  # This raises if the disk is merely unreachable.
                return True
        if lun.instance_id not in self._retest_at_s:
            log.warning("reservations cannot fence: %s", why)
        self._retest_at_s[lun.instance_id] = time.monotonic() + _RETEST_S
        return False

    async def _list_if(self, path: str, test: Callable[[Lun], bool]) -> bool:
        instance_id = self._make_lun(path).instance_id
        if passed := await self._run_on_lun(path, test):
            self._unlisted_members[os.path.realpath(path)] = instance_id
        return passed

    async def is_locked_out(self, path: str) -> bool:
        try:
            return await self._try_read(path)
        except MdclusterError:
            return False

    async def is_unreachable(self, path: str) -> bool:
        """Return whether a read fails. A reservation conflict or a hanging read does not count."""
        try:
            await self._try_read(path)
        except ReservationError:
            return True
        except MdclusterError:
            return False
        return False

    async def _try_read(self, path: str) -> bool:
        """Return whether the read is locked out. It may hang on one path, so nothing awaits it."""
        read = self._make_lun(path).is_locked_out
        with with_urgency(Urgency.WRITES):
            return await self._workers.run(f"read of {path}", self._timing.probe_deadline_ms, read)

    async def _is_preempted(self, path: str) -> bool:
        """Return whether the device is reserved and lacks this host's key.

        A reservation conflict would not prove that, since a new I/O path may not be registered yet.
        """

        def preempted(lun: Lun) -> bool:
            status = self._status(lun)
            return status.reserved and self._key not in status.keys

        try:
            return await self._run_on_lun(path, preempted)
        except MdclusterError:
            return False

    async def preempted_member(self) -> str:
        """Return the path of a member in use from which this host has been preempted, or ""."""
        checks = {
            asyncio.create_task(self._is_preempted(one)): one for one in self._members_in_use()
        }
        done = (await asyncio.wait(checks, timeout=PREEMPT_CHECK_TIMEOUT_S))[0] if checks else set()
        return min((checks[check] for check in done if check.result()), default="")

    async def register(self, path: str, *, verify: bool = False) -> None:
        """Register this host's key on the device, or raise `MdclusterError`.
        A device that was already registered during this boot is skipped, unless `verify` is set."""
        if not self.is_listed(path):
            raise ReservationError(f"{path} is not listed in [fence] reservations")
        marker = self._marker_path(path)
        if marker is not None and marker.exists() and not verify:
            return
        locked = await self.is_locked_out(path)
        if locked and not self._knows_writer():
            raise ReservationError(f"{path} is reserved, and this node has no writer to admit it")
        in_use = os.path.realpath(path) in map(os.path.realpath, self._members_in_use())
        unlock = locked and not in_use and not await self.preempted_member()
        # Until the writer knows of this boot, it may preempt this host's key to fence the previous
        # boot. Such an early registration is not recorded as done, so that it can be repeated.
        final = verify or in_use or self._knows_writer()
        await self._run_on_lun(path, partial(self._register, unlock=unlock, write_marker=final))

    async def refresh(self, path: str) -> None:
        """Register this host's key on new I/O paths, or on all if the storage has lost its keys."""

        def refresh(lun: Lun) -> None:
            paths = {one.instance_id for one in lun.paths()}
            if (
                not paths <= self._registered_paths.get(path, set())
                or self._key not in self._status(lun).keys
            ):
                self._register(lun, unlock=False, write_marker=True)

        await self._run_on_lun(path, refresh)

    async def register_new_path(self, new: str, members: Collection[str]) -> None:
        """Register on a path that is in no map yet, if it leads to one of the `members`."""
        wwid, more = blockdev.wwid(new), [self._make_lun(new)]
        for path in (one for one in members if wwid and self._wwids.get(one) == wwid):
            register = partial(self._register, unlock=False, write_marker=True, more=more)
            await self._run_on_lun(path, register)
            if not self._key_marker(more[0]).exists():
                raise ReservationError(f"{new} does not answer")

    def _register_paths(self, lun: Lun, *, unlock: bool, more: Iterable[Lun] = ()) -> list[Lun]:
        """Register this host's key on every I/O path, and return the paths that answered."""
        key, fenced = self._key, f"{lun.path}: this host has been fenced; reboot it"
        paths = self._queries.answering([*lun.paths(), *more])
        known = [*_results_by_path(paths, lambda one: one.register(key, key))]
        if new := [one for one, registered in known if not registered]:
            old = [one for one, registered in known if registered]
            generation = None if old or unlock else new[0].key_generation()
            before = self._queries.status(paths)
            if before.reserved and key not in before.keys and not unlock:
                raise ReservationError(fenced)
            # Never replace another key, or its node could keep access that no preemption revokes.
            # `register(key, key)` succeeds where all paths of a port share one registration.
            if not all([x.register(0, key) or x.register(key, key) for x in new]):  # noqa: C419
                raise ReservationError(
                    f"{lun.path}: this initiator is registered with another key; give each node "
                    "its own initiator, and remove stale keys with sg_persist"
                )
            self._confirm_not_preempted(lun, old, new, generation if before.reserved else None)
            if key not in before.keys:
                self.reserved_since_ms.pop(lun.path, None)
                for one in _paths_of_map(lun.path) if self._marker_dir else ():
                    self._key_marker(one).unlink(missing_ok=True)
        self._registered_paths[lun.path] = {one.instance_id for one, _ in known}
        self._note_keys(lun, [one for one, _ in known])
        return [one for one, _ in known]

    def _note_keys(self, lun: Lun, registered: list[Lun]) -> None:
        """Record which paths of a multipath map have never had the key."""
        if self._marker_dir and ((mapped := _paths_of_map(lun.path)) or lun.path in self._wwids):
            self._wwids[lun.path] = blockdev.wwid(registered[0].path)
            for one in registered:
                _touch(self._key_marker(one))
            keyless = (Path(one.path).name for one in mapped if not self._key_marker(one).exists())
            self.keyless_paths[os.path.realpath(lun.path)] = frozenset(keyless)

    def _key_marker(self, path: Lun) -> Path:
        assert self._marker_dir is not None
        return self._marker_dir / f"{self._me.boot_id}-{path.instance_id}.key"

    def _confirm_not_preempted(
        self, lun: Lun, old: list[Lun], new: list[Lun], generation: int | None
    ) -> None:
        """Unregister the `new` paths and raise, unless the key has lasted while they got it. An
        `old` path proves that. So does the device's count of changes, if it was `generation`."""
        key = self._key
        try:
            if not all(one.register(key, key) for one in old):
                raise ReservationError(f"{lun.path}: this host has been fenced; reboot it")
            if generation is not None:
                changes = (new[0].key_generation() - generation) % (1 << 32)
                if changes > len(new):
                    raise ReservationError(f"{lun.path}: its keys changed during a registration")
        except ReservationError:
            for one in new:
                with suppress(ReservationError):
                    one.register(key, 0)
            raise

    def _register(
        self, lun: Lun, *, unlock: bool, write_marker: bool, more: Iterable[Lun] = ()
    ) -> None:
        marker = self._marker_path(lun.path)
        paths = self._register_paths(
            lun, unlock=unlock and not (marker and marker.exists()), more=more
        )
        for path in paths:
            # Rescan each I/O path only once: a rescan while its controller is down zeroes its size.
            rescanned = marker and marker.with_name(
                f"{self._me.boot_id}-{path.instance_id}.rescanned"
            )
            if not (rescanned and rescanned.exists()):
                path.reread_cache_mode()
                _touch(rescanned)
        lun.update_map_cache_mode()
        _touch(marker if write_marker else None)

    async def status(self, path: str) -> ReservationStatus:
        return await self._run_on_lun(path, self._status)

    async def reserve(self, path: str) -> None:
        await self.register(path)
        if not await self._run_on_lun(path, self._reserve):
            self.reserved_since_ms.pop(path, None)
            raise ReservationError(
                f"{path}: this host's key is gone, or other software has reserved the device"
            )
        self.reserved_since_ms.setdefault(path, boottime_ms())

    def _reserve(self, lun: Lun) -> bool:
        status = self._status(lun)
        if not status.reserved:
            self.reserved_since_ms.pop(lun.path, None)
            self._register_paths(lun, unlock=False)
            if self._on_any_path(lun, lambda one: one.reserve(self._key)):
                return True
            status = self._status(lun)
        # Linux's NVMe target refuses RESERVE from all but the first holder, so go by the status.
        return status.all_registrants and self._key in status.keys

    async def keep_reserved(self, path: str, users: Collection[NodeId]) -> None:
        """Keep the device reserved. Create a missing reservation only if all `users` have keys."""
        await self.register(path)
        status = await self.status(path)
        if status.reserved and path in self.reserved_since_ms:
            return
        self.reserved_since_ms.pop(path, None)
        if not status.reserved and (out := [x for x in users if key_of(x) not in status.keys]):
            raise ReservationError(f"{path} is not reserved; nodes without a key on it: {len(out)}")
        await self.reserve(path)

    async def require_lasting_keys(self, path: str, *, retest: bool) -> None:
        """Raise `MdclusterError` if the device would forget a preemption at a power loss.
        Without `retest`, any earlier answer counts, so that a fence waits for no query."""
        instance_id = self._make_lun(path).instance_id
        why, due_s = self._persistence.get(instance_id, (None, 0))
        if not due_s or (retest and time.monotonic() >= due_s):
            why = await self._run_on_lun(
                path, lambda lun: why_forgetful(self._queries.answering(lun.paths())[0].path)
            )
            self._persistence[instance_id] = why, time.monotonic() + _RETEST_S
        if why:
            raise ReservationError(f"{path}: {why}")

    def can_abort(self, path: str) -> bool:
        return self._make_lun(path).can_abort

    async def preempt(
        self,
        path: str,
        victim: Incarnation,
        *,
        abort: bool = True,
        rebooted: Callable[[Incarnation], bool],
    ) -> bool:
        """Remove `victim`'s reservation key. Return False if the key was already gone."""
        await self.reserve(path)
        paths = await self._run_on_lun(path, lambda lun: self._queries.answering(lun.paths()))
        # Check for a reboot as late as possible. The victim's next boot uses the same key, and
        # would not register again if that key were preempted. So the call waits for no turn.
        if rebooted(victim):
            raise ReservationError(f"{path}: the node has rebooted, so its key stays")
        keys = self._key, key_of(victim.node)
        tries = _results_by_path(paths, lambda one: one.preempt(*keys, abort=abort))
        removed = await self._run_on_lun(
            path, lambda _: any(answer for _, answer in tries), Urgency.LEASE
        )
        await self.reserve(path)  # Raise if the preemption failed because this host lost its key.
        if keys[1] in (await self.status(path)).keys:
            raise ReservationError(f"{path}: the key of the node is still there")
        return removed

    async def clear(self, path: str) -> None:
        """Remove the device's reservation and all its keys. A failure is only logged."""
        try:
            await self.register(path, verify=True)
            if not await self._run_on_lun(
                path, partial(self._on_any_path, call=lambda x: x.clear(self._key))
            ):
                raise ReservationError(f"{path}: this host's key is gone")
            self.forget(path)
        except MdclusterError as error:
            log.error("cannot clear a reservation: %s; use sg_persist --out --clear", error)

    def forget(self, path: str) -> None:
        self._wwids.pop(path, None)
        self.unlist(path)
        self.reserved_since_ms.pop(path, None)
        if marker := self._marker_path(path):
            marker.unlink(missing_ok=True)

    def _marker_path(self, path: str) -> Path | None:
        return (
            self._marker_dir
            and self._marker_dir / f"{self._me.boot_id}-{self._make_lun(path).instance_id}"
        )

    def _status(self, lun: Lun) -> ReservationStatus:
        return self._queries.status(lun.paths())

    def _on_any_path(self, lun: Lun, call: Callable[[Lun], bool]) -> bool:
        """Try `call` on each path until it succeeds, because some paths may have no key yet."""
        paths = self._queries.answering(lun.paths())
        return any(answer for _, answer in _results_by_path(paths, call))

    async def _run_on_lun[T](
        self, path: str, call: Callable[[Lun], T], urgency: Urgency = Urgency.WRITES
    ) -> T:
        deadline_ms = self._timing.probe_deadline_ms
        try:
            on_lun = partial(call, self._make_lun(path))
            with with_urgency(urgency):
                return await self._workers.run(path, deadline_ms, on_lun)
        except OSError as error:
            # A path can vanish while sysfs is read. That is no bug, so it must not stop the node.
            raise ReservationError(f"{path}: {error}") from None


def _touch(marker: Path | None) -> None:
    try:
        if marker is not None:
            marker.parent.mkdir(parents=True, exist_ok=True)
            marker.touch()
    except OSError as error:
        raise ReservationError(f"cannot create {marker}: {error.strerror}") from None


def _paths_of_map(path: str) -> list[Lun]:
    device = blockdev.sysfs_dir(path)
    names = device.glob("slaves/*") if device and multipathd.is_map(device) else ()
    return [Lun(f"/dev/{one.name}") for one in names]


def _results_by_path[T](paths: list[Lun], call: Callable[[Lun], T]) -> Iterator[tuple[Lun, T]]:
    """Yield (path, result) for each path that answers. Raise `ReservationError` if none does."""
    errors = []
    for one in paths:
        try:
            answer = call(one)
        except ReservationError as error:
            errors.append(error)
        else:
            yield one, answer
    if len(errors) == len(paths):
        raise errors[0]
