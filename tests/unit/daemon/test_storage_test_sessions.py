"""When a daemon takes a storage test for abandoned."""

import asyncio
from types import SimpleNamespace
from uuid import uuid4

import pytest

from mdcluster.config.settings import Settings
from mdcluster.control.storage_test import StorageTestError, StorageTestOp, StorageTestStep
from mdcluster.daemon.storage_test import sessions
from mdcluster.runtime.remote import RemoteCalls
from tests.timings import TIMEOUT_S


class SlowWorker:
    def __init__(self):
        self.answered, self.ended = asyncio.Event(), asyncio.Event()
        self.is_killed = False

    async def ask(self, step):
        await self.answered.wait()
        if self.is_killed:
            raise StorageTestError("it has ended")

    def kill(self):
        self.is_killed = True
        self.answered.set()

    async def end(self):
        self.ended.set()


@pytest.fixture
def worker(monkeypatch):
    made = SlowWorker()
    monkeypatch.setattr(sessions, "WorkerProcess", lambda context: made)
    monkeypatch.setattr(sessions, "HOLD_POLL_S", 0)
    return made


@pytest.fixture
def begin(worker, tmp_path):
    """Return a function that begins a test which no command ever holds."""
    calls, view = RemoteCalls("a", lambda *_: False), SimpleNamespace(me=SimpleNamespace(node="a"))
    tests = sessions.StorageTests(calls, lambda: view, Settings, tmp_path / "socket")
    tests._clean_up = tests._end
    step = StorageTestStep(str(uuid4()), StorageTestOp.BEGIN)
    return lambda: asyncio.create_task(tests._on_step("a", step))


async def test_the_wait_for_the_command_begins_after_the_workers_start(worker, begin):
    step = begin()
    for _ in range(100 * sessions.HOLD_MISSES_MAX):
        await asyncio.sleep(0)
    assert not worker.ended.is_set()
    worker.answered.set()
    await step
    await asyncio.wait_for(worker.ended.wait(), TIMEOUT_S)


async def test_a_worker_that_never_starts_does_not_block_the_next_test(worker, begin, monkeypatch):
    monkeypatch.setattr(sessions, "STEP_TIMEOUT_S", 0.01)
    with pytest.raises(StorageTestError):
        await asyncio.wait_for(begin(), TIMEOUT_S)
    await asyncio.wait_for(worker.ended.wait(), TIMEOUT_S)
