"""When a daemon takes a storage test for abandoned."""

import asyncio
from types import SimpleNamespace
from uuid import uuid4

import pytest

from mdcluster.config.settings import Settings
from mdcluster.control.storage_test import StorageTestError, StorageTestOp, StorageTestStep
from mdcluster.daemon.storage_test import sessions
from mdcluster.runtime.remote import RemoteCalls


@pytest.mark.parametrize("does_start", [True, False])
async def test_the_wait_for_the_commands_hold_begins_after_the_workers_start(
    monkeypatch, tmp_path, does_start
):
    started, ended = asyncio.Event(), asyncio.Event()

    class SlowWorker:
        def __init__(self, context):
            pass

        async def ask(self, step):
            await started.wait()
            if not does_start:
                raise StorageTestError("cannot start")

        async def end(self):
            ended.set()

    monkeypatch.setattr(sessions, "WorkerProcess", SlowWorker)
    monkeypatch.setattr(sessions, "HOLD_POLL_S", 0)
    calls = RemoteCalls("a", lambda *_: False)
    view = SimpleNamespace(me=SimpleNamespace(node="a"))
    tests = sessions.StorageTests(calls, lambda: view, Settings, tmp_path / "socket")
    monkeypatch.setattr(tests, "_clean_up", tests._end)
    calls.serve(sessions.STORAGE_TEST, tests._on_step)

    step = StorageTestStep(str(uuid4()), StorageTestOp.BEGIN)
    begin = asyncio.create_task(sessions.send_step(calls, "a", step))
    for _ in range(100 * sessions.HOLD_MISSES_MAX):
        await asyncio.sleep(0)
    assert not ended.is_set()
    started.set()
    await asyncio.wait_for(ended.wait(), 10)
    assert (begin.exception() is None) == does_start
