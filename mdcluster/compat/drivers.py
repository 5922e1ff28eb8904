"""The released driver protocols, and the adapter from a driver that was written for them.

`tables.py` wraps each released entry point that takes a driver. A sync goes through the released
methods, so that a subclass or a proxy of our drivers sees it. Those methods have no argument for
the sync's `Scrub`, which therefore travels beside them in a context variable.
"""

from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
from inspect import signature
from types import SimpleNamespace, new_class
from typing import Any, Protocol, runtime_checkable

from mdcluster.core.model.array import RepairPolicy, SyncKind
from mdcluster.core.model.ids import ArrayId
from mdcluster.md._interface import Driver, Listener
from mdcluster.md._no_kernel import WithoutKernel
from mdcluster.md.driver import DriverError
from mdcluster.md.scrub import Scrub

_SCRUB: ContextVar[Scrub | None] = ContextVar("scrub", default=None)


class _ReleasedSyncs:
    async def begin_sync(
        self: Any, array: ArrayId, kind: SyncKind, position_sectors: int, scrub: Scrub
    ) -> None:
        token = _SCRUB.set(scrub)
        try:
            if scrub.policy != RepairPolicy() and hasattr(self, "start_repair"):
                await self.start_repair(array, position_sectors, scrub)
            else:
                await self.start_sync(array, kind, position_sectors)
        finally:
            _SCRUB.reset(token)

    async def start_sync(self: Any, array: ArrayId, kind: SyncKind, position_sectors: int) -> None:
        await self._begin_own_sync(array, kind, position_sectors, _SCRUB.get() or Scrub())

    async def start_repair(self, array: ArrayId, position_sectors: int, scrub: Scrub) -> None:
        token = _SCRUB.set(scrub)
        try:
            await self.start_sync(array, SyncKind.REPAIR, position_sectors)
        finally:
            _SCRUB.reset(token)


class _Defaults(WithoutKernel):
    begin_sync = _ReleasedSyncs.begin_sync

    def check_sources_with(self, find_foreign_write: object) -> None: ...

    def pass_over(self, array: ArrayId, devices: object) -> None: ...

    def io_counters(self) -> tuple[()]:
        return ()

    def activity(self, array: ArrayId) -> None:
        raise DriverError("the driver counts no requests")


class _Adapter:
    """Completes a driver with a default for each call that its release did not require."""

    def __init__(self, driver: object) -> None:
        self._driver = driver

    def __getattr__(self, name: str) -> Any:
        default = getattr(_Defaults, name, None)
        # A proxy would forward `begin_sync`, past its own `start_sync`.
        is_own = hasattr(type(self._driver) if name == "begin_sync" else self._driver, name)
        return getattr(self._driver, name) if is_own or not default else default.__get__(self)


def adapting(function: Callable[..., Any]) -> Callable[..., Any]:
    """Let `function` take a released driver as its argument `driver`."""
    index = [*signature(function).parameters].index("driver")

    def adapt(driver: object) -> object:
        return driver if hasattr(type(driver), "_begin_own_sync") else _Adapter(driver)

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
        calls = {x: getattr(events, x, lambda *_: None) for x in vars(Listener) if x[0] != "_"}
        own_listen(self, SimpleNamespace(**calls))

    cls.listen = listen
    return cls


def _protocol(name: str, calls: str) -> Any:
    known = {**vars(_ReleasedSyncs), **vars(Listener), **vars(Driver)}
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
