"""Worker threads for device I/O: deadlines, one access per device at a time, and hung threads."""

import asyncio
import gc
import threading
import time
from itertools import count
from types import SimpleNamespace

import pytest

from mdcluster import workers as module
from mdcluster.workers import IDLE_THREADS_MAX, IoTimeoutError, Workers, reporting_thread_crashes
from tests.unit.limits import LIMIT_MS, LIMIT_S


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


async def test_idle_threads_are_reused_and_end_with_their_owner() -> None:
    workers = Workers()
    first = await workers.run("a", LIMIT_MS, threading.current_thread)
    assert await workers.run("b", LIMIT_MS, threading.current_thread) is first
    del workers
    gc.collect()
    await asyncio.to_thread(first.join, LIMIT_S)
    assert not first.is_alive()


async def test_an_uncaught_exception_in_a_thread_is_reported() -> None:
    broken: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
    before = threading.excepthook
    with reporting_thread_crashes(broken.set_result):
        threading.Thread(target=lambda: 1 // 0, daemon=True).start()
        assert isinstance(await asyncio.wait_for(broken, LIMIT_S), ZeroDivisionError)
    assert threading.excepthook is before


async def test_slow_accesses_take_more_threads_only_while_there_is_cpu_time(monkeypatch) -> None:
    clocks = SimpleNamespace(monotonic=time.monotonic, process_time=lambda: 1e6 * time.monotonic())
    monkeypatch.setattr(module, "time", clocks)
    monkeypatch.setattr(module, "THREAD_START_PAUSE_MAX_S", 10 * LIMIT_S)
    workers, go, entered = Workers(), threading.Event(), threading.Semaphore(0)

    def access() -> None:
        entered.release()
        go.wait()

    runs = asyncio.gather(*(workers.run(str(key), LIMIT_MS, access) for key in range(40)))
    try:
        await asyncio.sleep(10 * module.THREAD_START_PAUSE_S)
        assert workers.running_calls <= IDLE_THREADS_MAX
        clocks.process_time = lambda: 0
        for _ in range(40):
            assert await asyncio.to_thread(entered.acquire, timeout=LIMIT_S)
    finally:
        go.set()
        await runs


async def test_a_lone_access_is_not_polled_in_a_busy_process(monkeypatch) -> None:
    readings = count(step=1000)
    clocks = SimpleNamespace(monotonic=time.monotonic, process_time=lambda: next(readings))
    monkeypatch.setattr(module, "time", clocks)
    monkeypatch.setattr(module, "THREAD_START_PAUSE_MAX_S", 10 * LIMIT_S)
    await Workers().run("a", LIMIT_MS, lambda: time.sleep(10 * module.THREAD_START_PAUSE_S))
    assert next(readings) == 2000  # one reading before the access, and one after it


async def test_hung_devices_do_not_shut_out_a_healthy_one_in_a_busy_process(monkeypatch) -> None:
    clocks = SimpleNamespace(monotonic=time.monotonic, process_time=lambda: 1e6 * time.monotonic())
    monkeypatch.setattr(module, "time", clocks)
    monkeypatch.setattr(module, "THREAD_START_PAUSE_MAX_S", 0.05)
    workers, go = Workers(), threading.Event()
    hung = [workers.run(str(key), LIMIT_MS, go.wait) for key in range(2 * IDLE_THREADS_MAX)]
    assert await asyncio.gather(*hung, workers.run("healthy", LIMIT_MS, go.set))
