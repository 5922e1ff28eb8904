"""Starts the daemon's background tasks, so that none of them dies in silence.

asyncio keeps a task's exception until somebody asks for it. Here every crash is logged at once,
with its traceback. What happens next depends on the kind of task:

* A monitor is started again. While it keeps crashing, `failing_monitors` names it for the health.
* A vital task stops the node, because the other nodes rely on it for their safety.
* A job has a single piece of work, and just ends.

The owner of a task cancels it. A task that returns has finished its work, and is not restarted.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Final, Self
from weakref import WeakKeyDictionary

from mdcluster.core.backoff import doubled
from mdcluster.scheduling.scheduler import PRIORITIES, Urgency, current_priority
from mdcluster.scheduling.timers import sleep_aligned

log = logging.getLogger("mdcluster.daemon")

RESTART_MIN_S: Final = 1.0
RESTART_MAX_S: Final = 60.0
RECOVERED_AFTER_S: Final = 60.0
"""A monitor works again once it has run for this long. One good round would prove too little,
since most rounds of a monitor find nothing to do."""
_FAILING_AFTER_CRASHES: Final = 2

OnCrash = Callable[[BaseException], None]


class Kind(Enum):
    MONITOR = auto()
    VITAL = auto()
    JOB = auto()


@dataclass(slots=True)
class _Supervision:
    """The state of one event loop. Tasks start deep inside drivers and links,
    so they find this state through their loop instead of through an argument."""

    tasks: dict[asyncio.Task[Any], Kind] = field(default_factory=dict)
    failing: set[asyncio.Task[Any]] = field(default_factory=set)
    on_vital_crash: list[OnCrash] = field(default_factory=list)


_by_loop: Final = WeakKeyDictionary[asyncio.AbstractEventLoop, _Supervision]()


def _supervision() -> _Supervision:
    loop = asyncio.get_running_loop()
    if loop not in _by_loop:
        _by_loop[loop] = _Supervision()
    return _by_loop[loop]


def start_monitor(name: str, work: Callable[[], Awaitable[object]]) -> asyncio.Task[None]:
    """Run `work`, and call it again after each crash. It loses its local variables then."""
    return _start(Kind.MONITOR, name, _keep_running(name, work))


def start_vital[T](
    name: str, work: Coroutine[Any, Any, T], on_crash: OnCrash | None = None
) -> asyncio.Task[T]:
    """Run `work`. Its crash goes to `on_crash`, or else to that of `reporting_task_crashes`."""
    return _start(Kind.VITAL, name, work, on_crash or _report_vital_crash)


def start_job[T](name: str, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Run `work` once. Use this if no caller waits for the task and would see its exception."""
    return _start(Kind.JOB, name, work)


@contextmanager
def reporting_task_crashes(on_crash: OnCrash) -> Iterator[None]:
    """Call `on_crash` when a vital task of the running event loop crashes."""
    handlers = _supervision().on_vital_crash
    handlers.append(on_crash)
    try:
        yield
    finally:
        handlers.remove(on_crash)


def failing_monitors() -> list[str]:
    """Return the names of the monitors that have crashed repeatedly, and not recovered yet."""
    return sorted({task.get_name() for task in _supervision().failing})


def supervised_tasks() -> dict[asyncio.Task[Any], Kind]:
    return dict(_supervision().tasks)


def _start[T](
    kind: Kind, name: str, work: Coroutine[Any, Any, T], on_crash: OnCrash | None = None
) -> asyncio.Task[T]:
    tasks = _supervision().tasks

    def on_done(task: asyncio.Task[T]) -> None:
        del tasks[task]
        try:
            task.result()
        except (Exception, asyncio.CancelledError) as error:
            if _is_crash(task, error):
                log.exception("the task '%s' has crashed", name)
                if on_crash is not None:
                    on_crash(error)

    # The task must not inherit the priority of whatever happened to start it.
    context, urgency = copy_context(), Urgency.BACKGROUND if kind is Kind.MONITOR else Urgency.START
    context.run(current_priority.set, PRIORITIES[urgency])
    task = asyncio.create_task(work, name=name, context=context)
    tasks[task] = kind
    task.add_done_callback(on_done)
    return task


def _is_crash(task: asyncio.Task[Any], error: BaseException) -> bool:
    """A task that awaits a cancelled future also gets `CancelledError`, though nobody meant to end
    that task."""
    return not (isinstance(error, asyncio.CancelledError) and task.cancelling())


def _report_vital_crash(error: BaseException) -> None:
    for on_crash in _supervision().on_vital_crash:
        on_crash(error)


async def _keep_running(name: str, work: Callable[[], Awaitable[object]]) -> None:
    loop, task, failing = asyncio.get_running_loop(), asyncio.current_task(), _supervision().failing
    assert task is not None
    crashes = 0

    def on_recovered() -> None:
        nonlocal crashes
        crashes = 0
        failing.discard(task)
        log.info("the task '%s' works again", name)

    try:
        while True:
            recovery = loop.call_later(RECOVERED_AFTER_S, on_recovered) if crashes else None
            try:
                await work()
                return
            except (Exception, asyncio.CancelledError) as error:
                if task.cancelling():  # A restart would keep the owner waiting for ever.
                    raise
                pause_s = doubled(RESTART_MIN_S, RESTART_MAX_S, crashes)
                text = "the task '%s' has crashed, and starts again in %g s"
                log.error(text, name, pause_s, exc_info=error)
            finally:
                if recovery is not None:
                    recovery.cancel()
            crashes += 1
            if crashes >= _FAILING_AFTER_CRASHES:
                failing.add(task)
            await asyncio.sleep(pause_s)
    finally:
        failing.discard(task)


@dataclass(slots=True)
class _Rounds:
    period_s: float | Callable[[], float]
    skips_pause: bool
    is_aligned: bool

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> None:
        if self.skips_pause:
            self.skips_pause = False
            return
        period_s = self.period_s() if callable(self.period_s) else self.period_s
        await (sleep_aligned(period_s) if self.is_aligned else asyncio.sleep(period_s))


def every(
    period_s: float | Callable[[], float], *, at_once: bool = False, aligned: bool = True
) -> _Rounds:
    """Pace a periodic loop: `async for _ in every(POLL_S)`. A function is asked before each pause.

    With `at_once`, the first round has no pause before it. Aligned loops wake the daemon together,
    but their pause may be as short as half a period. Other loops pause for the whole period.
    """
    return _Rounds(period_s, at_once, aligned)
