"""A failover command mentions its routine steps only if they are slow."""

import asyncio
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from mdcluster.control.failover import FailoverInfo
from mdcluster.control.server import ReplySink
from mdcluster.core.model.ids import CLUSTER_KEY
from mdcluster.handlers.failover import commands, configuring
from tests.unit.requests import kit

NEVER_MS = 10**9
STARTING = FailoverInfo("r", (), "automatic", "starting", owner="n0", holders=("n0",))


@pytest.mark.parametrize(
    ("routine_ms", "problem", "told"),
    [(NEVER_MS, "", []), (0, "", ["r is starting on n0"]), (NEVER_MS, "busy", ["r: busy"])],
)
async def test_a_start_is_mentioned_if_it_is_slow_or_has_a_problem(
    monkeypatch, routine_ms, problem, told
):
    infos, replies = [None, STARTING._replace(problem=problem)], []
    monkeypatch.setattr(commands, "ROUTINE_MS", routine_ms)
    monkeypatch.setattr(commands, "info_of", lambda *_: infos.pop())
    node = SimpleNamespace(
        view_without_waits=kit.view, with_paths=str, next_event=lambda: asyncio.sleep(0)
    )
    handler = commands.FailoverCommands(node, None)
    handler._committed_view = lambda: asyncio.sleep(0, kit.view())
    goal = SimpleNamespace(is_reached=lambda info: info is None)
    await handler._wait("r", goal, ReplySink(1, replies.append))
    assert [reply.text for reply in replies] == told


async def test_only_a_slow_check_is_mentioned(monkeypatch):
    monkeypatch.setattr(configuring, "ROUTINE_MS", 0)
    replies = asyncio.Queue()
    sink = ReplySink(1, replies.put_nowait)
    with configuring._told_if_slow(sink, "quick"):
        pass
    with configuring._told_if_slow(sink, "slow"):
        assert (await replies.get()).text == "slow"


async def test_a_stored_version_is_checked_again_at_once_since_its_apply_has_no_event():
    entry = SimpleNamespace(key=CLUSTER_KEY, version=2, recent_proposals=())
    view, limits_s = SimpleNamespace(entries=[entry], writer="n0", applied=[]), []

    async def next_event(limit_s):
        limits_s.append(limit_s)
        view.applied.append((CLUSTER_KEY, 2))

    node = SimpleNamespace(view_without_waits=lambda: view, next_event=next_event)
    with patch.object(commands, "time", SimpleNamespace(monotonic=lambda: 0.0)):
        assert await commands.FailoverCommands(node, None)._committed_view() is view
    assert limits_s == [commands._APPLY_POLL_MIN_S]
