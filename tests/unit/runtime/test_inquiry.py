"""The waits that `--why` collects from other nodes and from the journal's latency."""

import asyncio
from types import SimpleNamespace

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.status import WhyData
from mdcluster.runtime import wait_exchange
from mdcluster.runtime.loop import CODEC
from mdcluster.runtime.timed_journal import SLOW_DISK_SHOWN_FOR_S, TimedJournal


async def test_silent_and_old_nodes_are_left_out_and_long_answers_cut(monkeypatch):
    monkeypatch.setattr(wait_exchange, "DEADLINE_S", 0.01)

    def request(node, message):
        if node == "b":
            asyncio.get_running_loop().call_soon(b.receive, "a", message)
        return node != "old"

    a = wait_exchange.WaitExchange(request)
    b = wait_exchange.WaitExchange(
        lambda _, reply: a.receive("b", CODEC.decode(CODEC.encode(reply)))
    )
    b.local_waits = lambda: tuple(WaitInfo("r", "x" * 5000, ms) for ms in range(5000))
    answers = await a.query_waits(["b", "old", "silent"])
    assert list(answers) == ["b"]
    assert len(answers["b"]) == wait_exchange.WAITS_MAX and answers["b"][0].since_ms == 4999


def test_a_wait_known_to_all_nodes_is_listed_once():
    paused, late = WaitInfo("r", "paused", 5, "paused"), WaitInfo("r", "c is late", 7, "apply")
    found = wait_exchange.merge_waits(
        WhyData((paused,), "a", "b"), {"c": [paused], "b": [paused, late]}
    )
    assert found.waiting == (paused, late._replace(reason="c is late (reported by b)"))
    assert found.answered == ("b", "c")


def test_a_slow_disk_is_named_while_it_is_slow():
    clock, during = SimpleNamespace(s=0.0), []

    def append(took_s):
        clock.s += took_s
        during[:] = journal.waiting("a")

    journal = TimedJournal(SimpleNamespace(append=append), "/state/journal", lambda: clock.s)
    journal.append(8)
    assert "/state/journal has been running for 8.0 s" in during[0].reason
    assert not journal.waiting("a")
    journal.append(0.4)
    assert "took 0.4 s" in journal.waiting("a")[0].reason
    clock.s += SLOW_DISK_SHOWN_FOR_S
    assert not journal.waiting("a")
