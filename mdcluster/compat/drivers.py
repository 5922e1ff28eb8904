"""The released driver protocols, and the adapter from a driver that was written for them.

`tables.py` wraps each released entry point that takes a driver. A sync goes through the released
methods, so that a subclass or a proxy of our drivers sees it. Those methods have no argument for
the sync's `Scrub`, which therefore travels beside them; see `_passing`.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from inspect import signature
from types import new_class
from typing import Any, Protocol, runtime_checkable

from mdcluster.core.model.array import RepairPolicy, SyncKind
from mdcluster.core.model.ids import ArrayId
from mdcluster.md._interface import Driver, Listener
from mdcluster.md._no_kernel import WithoutKernel
from mdcluster.md.driver import DriverError
from mdcluster.md.scrub import Scrub

_SCRUBS: ContextVar[dict[ArrayId, Scrub]] = ContextVar("scrubs")


@contextmanager
def _passing(driver: object, array: ArrayId, scrub: Scrub) -> Iterator[None]:
    """Leave `scrub` for our `start_sync`: on the driver, and in the context for one behind a proxy.

    A task keeps the context in which it was created, so the entry itself must go afterwards.
    """
    scrubs = vars(driver).setdefault("_passed_scrubs", {})
    scrubs[array], token = scrub, _SCRUBS.set(scrubs)
    try:
        yield
    finally:
        scrubs.pop(array, None)
        _SCRUBS.reset(token)


class _ReleasedSyncs:
    async def begin_sync(
        self: Any, array: ArrayId, kind: SyncKind, position_sectors: int, scrub: Scrub
    ) -> None:
        with _passing(self, array, scrub):
            if scrub.policy != RepairPolicy() and getattr(self, "start_repair", None):
                await self.start_repair(array, position_sectors, scrub)
            else:
                await self.start_sync(array, kind, position_sectors)

    async def start_sync(self: Any, array: ArrayId, kind: SyncKind, position_sectors: int) -> None:
        scrubs = _SCRUBS.get({}) | vars(self).get("_passed_scrubs", {})
        await self._begin_own_sync(array, kind, position_sectors, scrubs.get(array) or Scrub())

    async def start_repair(self: Any, array: ArrayId, position_sectors: int, scrub: Scrub) -> None:
        if issubclass(type(self), WithoutKernel):
            with _passing(self, array, scrub):
                await self.start_sync(array, SyncKind.REPAIR, position_sectors)
        else:  # The released kernel driver skipped `start_sync`, whose override may call this.
            await self._begin_own_sync(array, SyncKind.REPAIR, position_sectors, scrub)


class _DeclaredSyncs(Protocol):
    async def start_sync(self, array: ArrayId, kind: SyncKind, position_sectors: int) -> None: ...

    async def start_repair(self, array: ArrayId, position_sectors: int, scrub: Scrub) -> None: ...


class _Defaults(WithoutKernel):
    begin_sync = _ReleasedSyncs.begin_sync

    def check_sources_with(self, find_foreign_write: object) -> None: ...

    def pass_over(self, array: ArrayId, devices: object) -> None: ...

    def io_counters(self) -> tuple[()]:
        return ()

    def activity(self, array: ArrayId) -> None:
        raise DriverError("the driver counts no requests")


class _Adapter:
    """Completes a driver with a default for each call that its release did not require.

    Programs read it back from attributes such as `OpenedDriver.driver`, so it passes for theirs.
    """

    def __init__(self, driver: object) -> None:
        vars(self)["_adapted"] = driver

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not (default := getattr(_Defaults, name, None)):
            return getattr(self._adapted, name)
        needed = _GATE_CALLS.split() if name in _GATE_CALLS.split() else [name]
        if all(callable(getattr(self._adapted, call, None)) for call in needed):
            own = getattr(self._adapted, name)
            # A proxy would forward a default past its own `start_sync`, `limit_sync` or `activity`.
            if name != "begin_sync" and getattr(own, "__func__", None) is not default:
                return own
        return default.__get__(self)

    def __getattribute__(self, name: str) -> Any:
        return self._adapted.__class__ if name == "__class__" else super().__getattribute__(name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._adapted, name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self._adapted, name)

    def __eq__(self, other: object) -> bool:
        return bool(self._adapted == other)

    def __hash__(self) -> int:
        return hash(self._adapted)

    def __reduce__(self) -> tuple[Any, ...]:
        return _Adapter, (self._adapted,)


class _Listener:
    """Looks each callback up when it is due. Only `member_failed` was required."""

    def __init__(self, events: object) -> None:
        self._events = events

    def __getattr__(self, name: str) -> Any:
        if name == "member_failed":
            return getattr(self._events, name)
        return getattr(self._events, name, None) or (lambda *_: None)


def adapting(function: Callable[..., Any]) -> Callable[..., Any]:
    """Let `function` take a released driver as its argument `driver`."""
    index = [*signature(function).parameters].index("driver")

    def adapt(driver: object) -> object:
        is_complete = type(driver) is _Adapter or hasattr(type(driver), "_begin_own_sync")
        return driver if is_complete or driver is None else _Adapter(driver)

    @wraps(function)
    def call(*args: Any, **named: Any) -> Any:
        if "driver" in named:
            named["driver"] = adapt(named["driver"])
        return function(*(adapt(x) if n == index else x for n, x in enumerate(args)), **named)

    return call


def with_released_calls(cls: Any) -> Any:
    """Give one of our drivers the released sync methods, and let it take a released listener."""
    cls._begin_own_sync, own_listen = cls.begin_sync, cls.listen
    for name in ("begin_sync", "start_sync", "start_repair"):
        setattr(cls, name, getattr(_ReleasedSyncs, name))

    def listen(self: Any, events: object) -> None:
        own_listen(self, _Listener(events))

    cls.listen = listen
    return cls


def _protocol(name: str, calls: str) -> Any:
    known = {**vars(_DeclaredSyncs), **vars(Listener), **vars(Driver)}
    body = {call: known[call] for call in calls.split()} | {"__module__": __name__}
    return runtime_checkable(new_class(name, (Protocol,), exec_body=lambda ns: ns.update(body)))


_REQUIRED_CALLS = """
    activate add allow_reads arrays assemble avoid_reads close fail hasten hold hold_all in_use
    in_use_by inherit limit_sync listen member_on merge_bits next_dirty outlives_daemon pin_reads
    remove run serial_holds set_bitmap set_bits set_raid_disks set_read_only set_size set_unreadable
    split start_sync status stop stop_sync strangers take_in unblock why_in_use why_not_change
    write_count
"""
_GATE_CALLS = "postpone_gates committed release_gates add_gates unreachable ungated"
MdDriver = _protocol("MdDriver", _REQUIRED_CALLS)
ErrorGateDriver = _protocol("ErrorGateDriver", _GATE_CALLS)
CheckedSync = _protocol("CheckedSync", "check_sources_with")
ScrubbingSync = _protocol("ScrubbingSync", "start_repair")
SlidingSync = _protocol("SlidingSync", "slide_sync")
SampledDriver = _protocol("SampledDriver", "activity")
CountingDriver = _protocol("CountingDriver", "io_counters")
DriverEvents = _protocol("DriverEvents", "member_failed")
BadSectorEvents = _protocol("BadSectorEvents", "bad_sectors")
