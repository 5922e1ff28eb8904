"""The bounded effect queue, which delays non-urgent effects until earlier records are durable."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable

import pytest

from mdcluster.core.effects import (
    CloseWriteGate,
    Effect,
    Notify,
    OpenWriteGate,
    PersistEntry,
    PersistHardState,
    Send,
    SetTimer,
)
from mdcluster.core.messages import ReportRequest
from mdcluster.core.model.cluster import HardState
from mdcluster.core.model.ids import NodeId
from mdcluster.runtime.effect_queue import EffectQueue, EffectQueueFullError
from mdcluster.runtime.journal.store import HardStateRecord, Record, StartRecord, StoreError
from tests.unit.limits import LIMIT_S

ME, PEER = NodeId("me"), NodeId("peer")


class Journal:
    """A fake journal. Each append raises the next of `failures`, or else waits for `permits`."""

    def __init__(self) -> None:
        self.batches: list[list[Record]] = []
        self.permits = threading.Semaphore(0)
        self.failures: list[Exception] = []
        self.begun = threading.Event()

    def append(self, records: list[Record]) -> None:
        self.begun.set()
        if self.failures:
            raise self.failures.pop(0)
        assert self.permits.acquire(timeout=LIMIT_S)
        self.batches.append(list(records))


class Owner:
    """A fake runtime that records the effects and notifications from the effect queue."""

    def __init__(self) -> None:
        self.log: list[object] = []
        self.changed = asyncio.Event()
        self.on_effect: Callable[[Effect], None] = lambda effect: None

    def _note(self, what: object) -> None:
        self.log.append(what)
        self.changed.set()

    def carry_out(self, effect: Effect) -> None:
        self._note(effect)
        self.on_effect(effect)

    def persisted(self, effect: PersistHardState | PersistEntry) -> None:
        self._note("durable")

    def persist_failed(self, why: str) -> None:
        self._note(f"failed: {why}")

    def persist_recovered(self) -> None:
        self._note("recovered")

    def broken(self, error: BaseException) -> None:
        self._note(error)

    async def until(self, count: int) -> list[object]:
        async with asyncio.timeout(LIMIT_S):
            while len(self.log) < count:
                self.changed.clear()
                await self.changed.wait()
        return self.log


class Rig:
    def __init__(self, queued_max: int = 100, deadline_s: float = LIMIT_S) -> None:
        self.journal = Journal()
        self.owner = Owner()
        self.queue = EffectQueue(
            ME,
            self.owner,
            self.journal,
            retry_min_s=0.001,
            retry_max_s=0.01,
            deadline_s=deadline_s,
            queued_max=queued_max,
        )


@pytest.fixture
async def rig() -> AsyncIterator[Rig]:
    made = Rig()
    made.queue.start()
    yield made
    made.journal.permits.release(1000)
    await made.queue.close()


def persist(term: int) -> PersistHardState:
    return PersistHardState(HardState(term, None))


def send(term: int, to: NodeId = PEER, *, urgent: bool = False) -> Send:
    return Send(to, ReportRequest(term), urgent)


async def test_without_a_persist_all_goes_out_at_once(rig: Rig) -> None:
    effects: list[Effect] = [send(1), SetTimer(5), send(2, ME)]
    rig.queue.submit(effects)
    assert rig.owner.log == [SetTimer(5), send(1), send(2, ME)]


async def test_a_send_waits_until_earlier_records_are_durable(rig: Rig) -> None:
    rig.queue.submit([persist(1), send(1)])
    assert rig.owner.log == []
    rig.journal.permits.release()
    assert await rig.owner.until(2) == ["durable", send(1)]
    assert rig.journal.batches == [[HardStateRecord(HardState(1, None))]]


async def test_urgent_sends_timer_gate_and_observations_pass_a_persist(rig: Rig) -> None:
    at_once: list[Effect] = [
        send(9, urgent=True),
        SetTimer(7),
        OpenWriteGate(1, 5),
        CloseWriteGate(),
        Notify("waiting", ()),
    ]
    rig.queue.submit([persist(1), send(1), *at_once])
    assert rig.owner.log == at_once


async def test_queued_records_share_one_fsync_and_keep_their_order(rig: Rig) -> None:
    rig.queue.submit([persist(1), send(1)])
    await asyncio.to_thread(rig.journal.begun.wait, LIMIT_S)
    rig.queue.submit([persist(2), send(2), persist(3), send(3, ME)])
    rig.journal.permits.release(2)
    out = await rig.owner.until(6)
    assert out == ["durable", send(1), "durable", send(2), "durable", send(3, ME)]
    assert [len(batch) for batch in rig.journal.batches] == [1, 2]


async def test_effects_caused_by_an_effect_are_queued_last(rig: Rig) -> None:
    def again(effect: Effect) -> None:
        if effect == send(1, ME):
            rig.queue.submit([send(3)])

    rig.owner.on_effect = again
    rig.queue.submit([send(1, ME), send(2)])
    assert rig.owner.log == [send(1, ME), send(2), send(3)]


async def test_a_journal_error_is_reported_once_and_retried(rig: Rig) -> None:
    rig.journal.failures = [StoreError("full"), StoreError("full"), StoreError("full")]
    rig.journal.permits.release()
    rig.queue.submit([persist(1), send(1)])
    out = await rig.owner.until(4)
    assert out == ["failed: full", "durable", send(1), "recovered"]


async def test_a_disk_that_does_not_answer_counts_as_refusing_until_it_does() -> None:
    rig = Rig(deadline_s=0)
    rig.queue.start()
    rig.queue.submit([persist(1), send(1)])
    (failed,) = await rig.owner.until(1)
    assert str(failed).startswith("failed: the disk of the state directory has not answered")
    rig.journal.permits.release()
    assert await rig.owner.until(4) == [failed, "durable", send(1), "recovered"]
    await rig.queue.close()


async def test_a_bug_in_the_journal_stops_the_queue(rig: Rig) -> None:
    bug = AssertionError("asked to forget")
    rig.journal.failures = [bug]
    rig.queue.submit([persist(1), send(1)])
    assert await rig.owner.until(1) == [bug]
    rig.queue.submit([send(2)])
    assert rig.owner.log == [bug]


async def test_the_runtimes_own_records_also_delay_later_sends(rig: Rig) -> None:
    rig.queue.persist(StartRecord(1, 500))
    rig.queue.submit([send(1)])
    assert rig.owner.log == []
    rig.journal.permits.release()
    assert await rig.owner.until(1) == [send(1)]


async def test_a_full_queue_drops_messages_to_peers_first() -> None:
    rig = Rig(queued_max=4)
    rig.queue.start()
    rig.queue.submit([persist(1), send(1), send(2), send(1, ME), send(3)])
    assert (rig.queue.depth, rig.queue.dropped_messages) == (2, 3)
    rig.journal.permits.release()
    assert await rig.owner.until(2) == ["durable", send(1, ME)]
    await rig.queue.close()


async def test_a_queue_full_of_essential_effects_stops_the_node() -> None:
    rig = Rig(queued_max=3)
    rig.queue.start()
    rig.queue.submit([persist(1), *(send(n, ME) for n in range(4))])
    (error,) = rig.owner.log
    assert isinstance(error, EffectQueueFullError)
    rig.journal.permits.release()
    await rig.queue.close()


async def test_close_does_not_wait_for_a_journal_that_refuses(rig: Rig) -> None:
    rig.journal.failures = [StoreError("full")] * 10_000
    rig.queue.submit([persist(1)])
    await rig.owner.until(1)
    async with asyncio.timeout(LIMIT_S):
        await rig.queue.close()
