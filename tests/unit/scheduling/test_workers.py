"""Worker threads for device I/O: deadlines, one access per device at a time, and hung threads."""

import asyncio
import threading
from unittest.mock import Mock

import pytest

from mdcluster.scheduling.scheduler import PRIORITIES, Urgency, current_priority
from mdcluster.scheduling.workers import IoTimeoutError, Workers, reporting_thread_crashes
from tests.support.scheduling import one_turn
from tests.unit.limits import LIMIT_MS, LIMIT_S

__all__ = ["one_turn"]


async def test_results_and_errors_come_back() -> None:
    workers = Workers()
    assert await workers.run("a", LIMIT_MS, lambda: 7) == 7
    with pytest.raises(ZeroDivisionError):
        await workers.run("a", LIMIT_MS, lambda: 1 // 0)
    assert workers.running_calls == 0


async def test_accesses_are_serial_per_device_and_parallel_across_devices() -> None:
    workers, inside, go = Workers(), threading.Semaphore(0), threading.Event()
    seen: list[str] = []

    def enter(name: str) -> None:
        seen.append(name)
        inside.release()
        go.wait(LIMIT_S)

    tasks = [
        asyncio.create_task(workers.run(key, LIMIT_MS, lambda name=name: enter(name)))  # type: ignore[misc]
        for key, name in (("a", "a1"), ("a", "a2"), ("b", "b1"))
    ]
    await asyncio.to_thread(inside.acquire)
    await asyncio.to_thread(inside.acquire)
    assert sorted(seen) == ["a1", "b1"] and workers.running_calls == 2
    go.set()
    await asyncio.gather(*tasks)
    assert sorted(seen) == ["a1", "a2", "b1"] and workers.running_calls == 0


async def test_a_late_access_keeps_its_device_until_it_returns() -> None:
    workers, go = Workers(), threading.Event()
    with pytest.raises(IoTimeoutError, match="no answer within 20 ms"):
        await workers.run("a", 20, lambda: go.wait(LIMIT_S))
    assert workers.is_overdue("a")
    with pytest.raises(IoTimeoutError, match="I/O request timed out"):
        await workers.run("a", LIMIT_MS, lambda: None)
    assert await workers.run("b", LIMIT_MS, lambda: 1) == 1
    go.set()
    await workers.wait_idle()
    assert await workers.run("a", LIMIT_MS, lambda: 2) == 2


async def test_a_hung_call_whose_caller_has_gone_delays_only_one_later_call() -> None:
    """Otherwise every scan of all disks, for any array, would wait for its whole deadline."""
    workers, started, go = Workers(), threading.Event(), threading.Event()
    first = asyncio.create_task(
        workers.run("a", LIMIT_MS, lambda: started.set() or go.wait(LIMIT_S))
    )
    await asyncio.to_thread(started.wait, LIMIT_S)
    first.cancel()
    with pytest.raises(IoTimeoutError, match="no answer within 20 ms"):
        await workers.run("a", 20, lambda: None)
    assert workers.is_overdue("a")
    go.set()
    await workers.wait_idle()


async def test_waiting_for_a_turn_has_the_same_deadline() -> None:
    workers, go = Workers(), threading.Event()
    first = asyncio.create_task(workers.run("a", LIMIT_MS, lambda: go.wait(LIMIT_S)))
    await asyncio.sleep(0)
    with pytest.raises(IoTimeoutError):
        await workers.run("a", 20, lambda: None)
    go.set()
    assert await first
    assert await workers.run("a", LIMIT_MS, lambda: 3) == 3


async def test_more_healthy_devices_than_threads_take_turns() -> None:
    """A new writer writes the superblocks of all arrays at once."""
    workers = Workers(threads_max=2)
    runs = (
        workers.run(str(number), LIMIT_MS, lambda: workers.running_calls) for number in range(20)
    )
    assert max(await asyncio.gather(*runs)) <= 2


async def test_hung_threads_are_bounded() -> None:
    workers, go = Workers(threads_max=2), threading.Event()
    for key in "ab":
        with pytest.raises(IoTimeoutError):
            await workers.run(key, 10, lambda: go.wait(LIMIT_S))
    with pytest.raises(IoTimeoutError, match="2 device I/O requests are hung"):
        await workers.run("c", 20, lambda: None)
    go.set()
    await workers.wait_idle()
    assert await workers.run("c", LIMIT_MS, lambda: 4) == 4


async def test_an_uncaught_exception_in_a_thread_is_reported() -> None:
    broken: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
    before = threading.excepthook
    with reporting_thread_crashes(broken.set_result):
        threading.Thread(target=lambda: 1 // 0, daemon=True).start()
        assert isinstance(await asyncio.wait_for(broken, LIMIT_S), ZeroDivisionError)
    assert threading.excepthook is before


async def test_the_wait_for_a_turn_counts_against_no_deadline(one_turn) -> None:
    workers, go = Workers(), threading.Event()
    busy = asyncio.create_task(workers.run("busy", LIMIT_MS, go.wait))
    queued = [asyncio.create_task(workers.run("a", 200, lambda n=n: n)) for n in range(2)]
    done, _ = await asyncio.wait(queued, timeout=0.5)
    assert not done and not workers.is_overdue("a")
    go.set()
    assert await asyncio.gather(busy, *queued) == [True, 0, 1]


async def test_a_cancelled_call_that_has_not_started_never_runs(one_turn) -> None:
    workers, go, ran = Workers(), threading.Event(), []
    busy = asyncio.create_task(workers.run("busy", LIMIT_MS, go.wait))
    calls = [
        asyncio.create_task(workers.run("a", LIMIT_MS, lambda n=n: ran.append(n))) for n in range(3)
    ]
    await asyncio.sleep(0)
    calls[0].cancel()
    calls[2].cancel()
    await asyncio.wait([calls[0], calls[2]])
    go.set()
    await asyncio.gather(busy, calls[1], workers.wait_idle())
    assert ran == [1]


async def test_an_urgent_call_speeds_up_the_one_before_it_on_its_device(one_turn) -> None:
    workers, go, ran = Workers(), threading.Event(), []

    async def run(key, urgency):
        current_priority.set(PRIORITIES[urgency])
        await workers.run(key, LIMIT_MS, lambda: ran.append((key, urgency)))

    busy = asyncio.create_task(workers.run("busy", LIMIT_MS, go.wait))
    order = [("a", Urgency.BACKGROUND), ("b", Urgency.REPAIR), ("a", Urgency.WRITES)]
    calls = [asyncio.create_task(run(*one)) for one in order]
    await asyncio.sleep(0)
    go.set()
    await asyncio.gather(busy, *calls)
    assert ran[0] == order[0]


async def test_a_call_that_got_no_thread_never_runs_and_frees_its_device(one_turn, monkeypatch):
    workers, ran = Workers(), []
    with monkeypatch.context() as patches:
        patches.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError))
        with pytest.raises(RuntimeError):
            await workers.run("a", LIMIT_MS, lambda: ran.append(1))
    await workers.run("a", LIMIT_MS, lambda: ran.append(2))
    assert ran == [2]
