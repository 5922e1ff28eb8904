"""No task of the daemon dies in silence. The tasks are found in a running daemon and its source."""

import ast
import asyncio
import logging
import re
from collections.abc import Coroutine
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest

from mdcluster.control.arrays import Health
from mdcluster.core.model.waits import WaitCause
from mdcluster.daemon.monitors import carrier, cpu_demand
from mdcluster.scheduling import tasks as supervisor
from mdcluster.scheduling.tasks import Kind, every, start_job, start_monitor, start_vital
from tests.support.assembled_daemon import DRIVERS, assembled_daemon, daemon_source
from tests.timings import TIMEOUT_S
from tests.unit.md.driver_suite import wait_until

AWAITED = "its starter waits for it, and gets its exception"
CONNECTION = "it serves one request or connection, and handles its own errors"
STARTED_WITHOUT_HELPER = {
    "mdcluster/failover/agent/agent.py:_spawn": "the agent's own process ends after a crash",
    "mdcluster/failover/host/batches.py:__init__": AWAITED,
    "mdcluster/failover/parts/file_system_watch.py:check": "it is one probe in the agent's process",
    "mdcluster/failover/agent/change.py:change": AWAITED,
    "mdcluster/failover/agent/run.py:work": AWAITED,
    "mdcluster/failover/agent/run.py:_take_steps": AWAITED,
    "mdcluster/handlers/failover/pools.py:_run": AWAITED,
    "mdcluster/failover/agent/transients.py:_snapshots": AWAITED,
    "daemon/trials/finder.py:_await_checks": "it only waits, and ends with its starter",
    "daemon/trials/periodic.py:start": "it logs its crash, and the forecast becomes unknown",
    "daemon/trials/periodic.py:start_part": "after a crash, it runs the whole check",
    "mdcluster/failover/guests/part.py:_start": AWAITED,
    "mdcluster/failover/guests/part.py:stop": AWAITED,
    "mdcluster/failover/guests/part.py:_send": AWAITED,
    "mdcluster/failover/parts/volumes.py:watch": AWAITED,
    "daemon/service.py:_until_stopped": "it only waits for an event",
    "mdcluster/control/server.py:_answer": "it sends the keepalives of one request",
    "mdcluster/control/server.py:_receive": CONNECTION,
    "mdcluster/control/server.py:serve": CONNECTION,
    "mdcluster/failover/host/commands.py:__aenter__": AWAITED,
    "mdcluster/failover/guests/moves/source.py:_send": AWAITED,
    "mdcluster/failover/guests/moves/sending.py:_send": AWAITED,
    "mdcluster/fence/chain.py:fence": AWAITED,
    "mdcluster/fence/reservations/registrations.py:preempted_member": AWAITED,
    "mdcluster/handlers/proposals.py:propose": AWAITED,
    "mdcluster/md/embedded/sync.py:copy_up_to": AWAITED,
    "mdcluster/md/kernel/driver/suspension.py:suspend_all": AWAITED,
    "mdcluster/md/embedded/nbd/server.py:_read_requests": CONNECTION,
    "mdcluster/md/embedded/nbd/server.py:_start_connection": CONNECTION,
    "mdcluster/md/embedded/nbd/server.py:run": AWAITED,
    "mdcluster/metrics/server.py:_accept": CONNECTION,
    "mdcluster/runtime/effects/header_poll.py:poll": AWAITED,
    "mdcluster/runtime/effects/work_queues.py:put": "a crash of queued work stops the node",
}
HEADER_POLL = "WorkQueues._run"
"""The only lasting task without the helper. It runs in a queue of the executor."""
STOP_THE_NODE = {
    "embedded": {"fence agent monitor", "witness poll"},
    "kernel": {"fence agent monitor", "witness poll", "reservation upkeep", "preemption poll"},
}
STARTERS = "create_task", "ensure_future", "run_coroutine_threadsafe"
MAY_START = re.compile("|".join((r"Task\(", *STARTERS)))


def task_starters(node, function=""):
    """Yield the name of each function that mentions one of asyncio's ways to start a task."""
    name = getattr(node, "attr", None) or getattr(node, "id", None)
    is_call = isinstance(node, ast.Call) and ast.unparse(node.func) in ("asyncio.Task", "Task")
    if is_call or name in STARTERS:
        yield function
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        function = node.name
    for child in ast.iter_child_nodes(node):
        yield from task_starters(child, function)


def test_the_source_starts_lasting_tasks_only_through_the_helper():
    texts = {path: text for path, text in daemon_source().items() if MAY_START.search(text)}
    found = {f"{path}:{x}" for path, text in texts.items() for x in task_starters(ast.parse(text))}
    assert found - {"mdcluster/scheduling/tasks.py:_start"} == STARTED_WITHOUT_HELPER.keys(), (
        "start a task with mdcluster/scheduling/tasks.py, or list here who sees its exception"
    )


class InjectedError(Exception):
    pass


class Breakable(Coroutine):
    """Wraps a task's coroutine, so that `crash` can raise an error wherever the task waits."""

    def __init__(self, inner):
        self.inner, self.error = inner, None

    def send(self, value):
        return self.inner.send(value)

    def throw(self, error, *_):
        if self.error is not None:
            asyncio.current_task().uncancel()
            error, self.error = self.error, None
        return self.inner.throw(error)

    def __await__(self):
        raise NotImplementedError


def crash(task):
    task.get_coro().error = error = InjectedError(task.get_name())
    assert task.cancel()
    return error


@asynccontextmanager
async def breakable_daemon(base, driver):
    """Yield a daemon, its monitors and its other lasting tasks by name."""
    loop, before = asyncio.get_running_loop(), asyncio.all_tasks()
    loop.set_task_factory(lambda _, work, **more: asyncio.Task(Breakable(work), **more))

    def unsupervised():
        tasks = asyncio.all_tasks() - before - {daemon.running, *supervisor.supervised_tasks()}
        named = ((task.get_coro().inner.__qualname__, task) for task in tasks)
        return [(name, task) for name, task in named if name != "Event.wait"]

    def has_settled():
        has_jobs = Kind.JOB in supervisor.supervised_tasks().values()
        return not has_jobs and [name for name, _ in unsupervised()] == [HEADER_POLL]

    try:
        async with assembled_daemon(base, driver) as daemon:
            await wait_until(has_settled)  # A lasting task without the helper ends the test here.
            kinds = supervisor.supervised_tasks()
            monitors = [task for task in kinds if kinds[task] is Kind.MONITOR]
            vital = {task.get_name(): task for task in kinds if kinds[task] is Kind.VITAL}
            yield daemon, monitors, vital | dict(unsupervised())
    finally:
        loop.set_task_factory(None)


def is_logged(caplog, error):
    return any(record.exc_info and record.exc_info[1] is error for record in caplog.records)


@pytest.fixture
def quick_restarts(monkeypatch):
    monkeypatch.setattr(supervisor, "RESTART_MIN_S", 0)
    monkeypatch.setattr(supervisor, "RECOVERED_AFTER_S", 10 * TIMEOUT_S)


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.extended
async def test_each_monitor_is_restarted_and_shown(
    tmp_path, driver, caplog, monkeypatch, quick_restarts
):
    # The task that clears the bitmap would end by itself once the array has been idle for a while.
    monkeypatch.setattr("mdcluster.md.embedded.bitmap.SlotBitmap.clear_idle", AsyncMock())

    async def crash_once(task):
        error = None
        while error is None or not is_logged(caplog, error):  # A monitor may handle it by itself.
            error = crash(task)
            await wait_until(lambda: task.get_coro().error is None)
        # An error during the pause before the restart would hit the helper, not the monitor.
        await wait_until(lambda: task.get_coro().inner.cr_await.__qualname__ != "sleep")

    async def reported():
        status = await daemon.status()
        found = [wait.reason for wait in status.problems if wait.cause == WaitCause.CRASHING]
        assert not found or status.health is Health.DEGRADED
        return "".join(found)

    async with breakable_daemon(tmp_path / "d", driver) as (daemon, monitors, _):
        assert {"health monitor", "mesh dialling"} < {task.get_name() for task in monitors}
        for task in monitors:
            monkeypatch.setattr(supervisor, "RECOVERED_AFTER_S", 10 * TIMEOUT_S)
            await crash_once(task)
            assert not await reported()
            await crash_once(task)
            assert (await reported()).endswith(f"keeps crashing: {task.get_name()}")
            monkeypatch.setattr(supervisor, "RECOVERED_AFTER_S", 0)
            await crash_once(task)
            await wait_until(lambda: not supervisor.failing_monitors())
            assert not await reported()
        assert not any(task.done() for task in monitors)
    assert daemon.running.result() is None
    await wait_until(lambda: not supervisor.supervised_tasks())


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.extended
async def test_each_other_lasting_task_stops_the_node(tmp_path, driver, caplog):
    tried, left = set(), True
    while left:
        async with breakable_daemon(tmp_path / str(len(tried)), driver) as (daemon, _, tasks):
            name, *left = sorted(tasks.keys() - tried)
            error = crash(tasks[name])
            await wait_until(daemon.running.done)
            fault = daemon.running.result()
            assert error in getattr(fault, "exceptions", [fault]), name
            assert is_logged(caplog, fault), name
            tried.add(name)
    assert tried >= {*STOP_THE_NODE[driver], HEADER_POLL}


async def fail():
    raise InjectedError


async def await_cancelled_future():
    (future := asyncio.get_running_loop().create_future()).cancel()
    await future


@pytest.mark.parametrize("work", [fail, await_cancelled_future])
async def test_the_pause_before_a_restart_doubles_up_to_a_limit(monkeypatch, work):
    pauses_s, enough = [], asyncio.Event()

    async def sleep(pause_s):
        pauses_s.append(pause_s)
        if len(pauses_s) == 8:
            enough.set()
            await asyncio.Event().wait()

    monkeypatch.setattr(asyncio, "sleep", sleep)
    task = start_monitor("m", work)
    await asyncio.wait_for(enough.wait(), TIMEOUT_S)
    assert pauses_s == [1, 2, 4, 8, 16, 32, 60, 60]
    assert supervisor.failing_monitors() == ["m"]
    task.cancel()
    await asyncio.wait([task])
    assert supervisor.failing_monitors() == []


@pytest.mark.parametrize("work", [fail, await_cancelled_future])
async def test_only_a_vital_task_stops_the_node_but_each_crash_is_logged(caplog, work):
    faults = []
    with supervisor.reporting_task_crashes(faults.append):
        await asyncio.wait([start_job("j", work())])
        assert not faults
        await asyncio.wait([start_vital("v", work())])
    assert len(faults) == 1
    assert [record.args for record in caplog.records if record.exc_info] == [("j",), ("v",)]


async def test_a_task_that_returns_or_is_cancelled_has_not_crashed(caplog):
    faults = []
    with supervisor.reporting_task_crashes(faults.append):
        ended = start_monitor("m", lambda: asyncio.sleep(0)), start_vital("v", asyncio.sleep(0))
        waiting = start_monitor("m", asyncio.Event().wait), start_vital("v", asyncio.Event().wait())
        await asyncio.wait(ended)
        for task in waiting:
            task.cancel()
        await asyncio.wait(waiting)
    assert not faults and not any(record.levelno >= logging.ERROR for record in caplog.records)


@pytest.mark.parametrize(
    ("at_once", "expected"), [(False, [1, "a", 2, "b"]), (True, ["a", 1, "b"])]
)
async def test_a_periodic_loop_asks_for_each_pause(monkeypatch, at_once, expected):
    steps, rounds = [], ["a", "b"]

    async def sleep(pause_s):
        steps.append(pause_s)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    async for _ in every(iter([1, 2]).__next__, at_once=at_once, aligned=False):
        steps.append(rounds.pop(0))
        if not rounds:
            break
    assert steps == expected


async def test_a_crashed_carrier_monitor_does_not_leave_the_link_down(monkeypatch):
    reports = []
    monkeypatch.setattr(carrier, "has_carrier", lambda *_: False)
    monkeypatch.setattr(carrier, "_until_changed", lambda _: fail())
    with pytest.raises(InjectedError):
        await carrier.report_carrier(["127.0.0.1"], reports.append)
    assert [report.has_carrier for report in reports] == [False, True]


async def test_a_crashed_cpu_monitor_does_not_leave_syncs_throttled(monkeypatch):
    class Busy:
        def was_scarce_since(self, _):
            if reports:
                raise InjectedError
            return True

    reports = []
    monkeypatch.setattr(cpu_demand, "SMALL_HOST_CPUS", 1 << 20)
    monkeypatch.setattr(cpu_demand, "SAMPLE_INTERVAL_S", 0.001)
    monkeypatch.setattr(cpu_demand, "read_ticks", Busy)
    with pytest.raises(InjectedError):
        await cpu_demand.watch_cpu_demand(reports.append)
    assert reports == [True, False]
