"""Tests of the I/O threads and buffers that all members share."""

import asyncio
import threading

from mdcluster.md.io import buffers
from mdcluster.md.io import threads as io_threads
from mdcluster.md.io.queue import THREADS_MAX, IoQueue, IoRequest
from tests.unit.md.driver_suite import TIMEOUT_S, wait_until

DEADLINE_MS = 600_000


async def test_hung_members_starve_nobody_and_idle_threads_exit(monkeypatch):
    monkeypatch.setattr(io_threads, "IDLE_THREAD_TIMEOUT_S", 0.01)
    recovered, threads = threading.Event(), set()

    def hang():
        threads.add(threading.current_thread())
        recovered.wait()

    queues = [IoQueue(f"hung{n}", DEADLINE_MS) for n in range(20)]
    hung = [queue.submit(IoRequest(hang)) for queue in queues for _ in range(2 * THREADS_MAX)]
    try:
        await wait_until(lambda: len(threads) >= len(queues) * THREADS_MAX)
        healthy = IoQueue("healthy", DEADLINE_MS).submit(IoRequest(int, "7"))
        assert await asyncio.wait_for(healthy.future, TIMEOUT_S) == 7
        assert len(threads) == len(queues) * THREADS_MAX
    finally:
        recovered.set()
    await asyncio.gather(*(request.future for request in hung))
    await wait_until(lambda: not any(thread.is_alive() for thread in threads))


async def test_a_shortage_of_threads_fails_no_request(monkeypatch):
    def refuse(_):
        monkeypatch.undo()
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(io_threads, "spawn", refuse)
    request = IoQueue("disk", DEADLINE_MS).submit(IoRequest(int, "7"))
    assert await asyncio.wait_for(request.future, TIMEOUT_S) == 7


def test_a_buffer_is_reused_only_after_its_last_view(monkeypatch):
    monkeypatch.setattr(io_threads, "release_free_buffers", lambda: None)
    part = buffers.pooled_buffer(8192)[512:1024]
    memory = part.obj.memory
    assert buffers.pooled_buffer(8192).obj.memory is not memory
    del part
    assert buffers.pooled_buffer(5120).obj.memory is memory
    buffers.release_free_buffers()
    assert buffers.pooled_buffer(8192).obj.memory is not memory
