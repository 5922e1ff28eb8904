"""The runtime's event loop, with a scripted fake core."""

from pathlib import Path

import pytest

from mdcluster.core.effects import (
    ClientReply,
    Effect,
    Notify,
    OpenWriteGate,
    PersistEntry,
    PersistHardState,
    Send,
    SetTimer,
    ShutdownComplete,
    SuspendAllWrites,
)
from mdcluster.core.events import (
    ChangeRequested,
    DryRunRequested,
    Event,
    PeerDown,
    PeerUp,
    PersistFailed,
    PersistRecovered,
    Received,
    ShutdownRequested,
    Tick,
)
from mdcluster.core.messages import Heartbeat, ProposeReply, ReportRequest
from mdcluster.core.model.changes import RemoveVoter
from mdcluster.core.model.cluster import ClusterState, Entry, HardState
from mdcluster.core.model.ids import CLUSTER_KEY, ZERO_VERSION, CommitVersion, NodeId
from mdcluster.errors import MdclusterError
from mdcluster.fence.watchdog.device import NoWatchdog
from mdcluster.runtime import observe
from mdcluster.runtime.journal.store import Record, StoreError
from mdcluster.runtime.loop import CODEC, Runtime
from mdcluster.write_gate import WriteGateClosedError
from tests.support.runtime_rig import ME, PEER, Rig, rig

__all__ = ["rig"]


async def test_messages_of_peers_reach_the_core_decoded(rig: Rig) -> None:
    rig.runtime.start()
    rig.runtime.peer_up("peer", "its boot", "b", 7)
    rig.runtime.message("peer", CODEC.encode(ReportRequest(3)))
    rig.runtime.peer_down("peer")
    assert rig.core.events == [
        PeerUp(PEER, "b", 7),
        Received(PEER, ReportRequest(3)),
        PeerDown(PEER.node),
    ]


async def test_events_before_the_start_are_queued(rig: Rig) -> None:
    """A core that has not been started would not withhold its vote."""
    rig.runtime.peer_up("peer", "its boot", "b", 7)
    rig.runtime.message("peer", CODEC.encode(ReportRequest(3)))
    assert rig.core.events == []
    rig.runtime.start()
    assert rig.core.events == [PeerUp(PEER, "b", 7), Received(PEER, ReportRequest(3))]


async def test_undecodable_payloads_are_counted_and_dropped(rig: Rig) -> None:
    rig.runtime.start()
    rig.runtime.peer_up("peer", "its boot", "b", 7)
    rig.core.events.clear()
    for payload in (b"", b"\xc1", b"\x92\xa5Query\xa1x", b"\x92\xa7Unknown\x01", b"\xff" * 5000):
        rig.runtime.message("peer", payload)
    assert rig.core.events == []
    assert len(rig.mesh.refused) == 5
    assert "Query.term" in rig.mesh.refused[2][1]


async def test_an_oversized_term_is_dropped(rig: Rig) -> None:
    """Every node would adopt the oversized term, and no writer could be elected afterwards."""
    rig.runtime.start()
    rig.runtime.peer_up("peer", "its boot", "b", 7)
    rig.core.events.clear()
    for term in (b"\xcf" + b"\xff" * 8, b"\xcf" + (1 << 32).to_bytes(8), b"\xff"):
        rig.runtime.message("peer", b"\x92\xa5Query" + term)
    assert rig.core.events == []
    assert ["32 bits" in why for _, why in rig.mesh.refused] == [True] * 3


async def test_messages_from_unknown_peers_are_dropped(rig: Rig) -> None:
    rig.runtime.start()
    rig.runtime.message("peer", CODEC.encode(ReportRequest(3)))
    assert rig.core.events == []


async def test_one_heartbeat_to_all_peers_is_encoded_once(rig: Rig) -> None:
    heartbeat = Heartbeat(1, 2, 3, ())
    rig.core.start_effects = [Send(NodeId(n), heartbeat, True) for n in ("b", "c")]
    rig.runtime.start()
    assert [node for node, _ in rig.mesh.sent] == ["b", "c"]
    assert rig.mesh.sent[0][1] is rig.mesh.sent[1][1]


async def test_a_vote_is_sent_only_after_it_is_persisted(rig: Rig) -> None:
    promise = HardState(4, PEER.node)
    terms_on_disk: list[int] = []

    def send(node: str, payload: bytes) -> bool:
        terms_on_disk.append(rig.store.contents.hard_state.term)
        rig.runtime.feed(ShutdownRequested())
        return True

    rig.mesh.send = send  # type: ignore[method-assign]
    rig.core.start_effects = [PersistHardState(promise), Send(PEER.node, ReportRequest(4))]
    rig.runtime.start()
    await rig.core.until(ShutdownRequested())
    assert terms_on_disk == [4]


async def test_a_message_to_oneself_comes_back_in_its_turn(rig: Rig) -> None:
    rig.core.start_effects = [PersistHardState(HardState(1, None)), Send(ME.node, ReportRequest(1))]
    rig.runtime.start()
    assert rig.core.events == []
    await rig.core.until(Received(ME, ReportRequest(1)))


async def test_an_event_during_a_step_waits_for_its_end(rig: Rig) -> None:
    rig.runtime.start()

    def on(event: Event) -> list[Effect]:
        if isinstance(event, ShutdownRequested):
            rig.runtime.feed(PeerDown(PEER.node))
            return [Send(ME.node, ReportRequest(1))]
        return []

    rig.core.respond = on
    rig.runtime.feed(ShutdownRequested())
    assert rig.core.events == [
        ShutdownRequested(),
        PeerDown(PEER.node),
        Received(ME, ReportRequest(1)),
    ]


async def test_the_timer_ticks_at_its_time_and_not_before(rig: Rig) -> None:
    now_ms = rig.runtime._clock_ms()
    rig.core.start_effects = [SetTimer(now_ms + 1000), SetTimer(now_ms + 20)]
    rig.runtime.start()
    await rig.core.until(Tick())
    assert rig.core.times_ms[0] >= now_ms + 20


async def test_a_later_timer_replaces_an_earlier_one(rig: Rig) -> None:
    now_ms = rig.runtime._clock_ms()
    rig.core.start_effects = [SetTimer(now_ms + 5), SetTimer(now_ms + 40)]
    rig.runtime.start()
    await rig.core.until(Tick())
    assert rig.core.times_ms[0] >= now_ms + 40


async def test_a_stall_is_reported_once(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    now_ms = [1000]
    core = rig.core
    runtime = Runtime(
        ME,
        core,
        rig.gate,
        rig.store,
        watchdog=NoWatchdog(),
        stall_threshold_ms=400,
        clock_ms=lambda: now_ms[0],
    )
    told: list[observe.EventFields] = []

    def note(kind: str, facts: observe.EventFields) -> None:
        told.append(facts)

    core.start_effects = [SetTimer(61_000)]
    runtime.start()
    with observe.notifications.connected_to(note, sender="stalled"):
        runtime.feed(ShutdownRequested())
        assert told == []
        now_ms[0] = 64_000  # the next event arrives before the overdue timer fires
        runtime.feed(ShutdownRequested())
        runtime.feed(ShutdownRequested())
    assert [facts["late_ms"] for facts in told] == [3000]
    await runtime.close()
    rig.store.close()


async def test_a_core_without_a_timer_is_not_reported_as_stalled(tmp_path: Path) -> None:
    """A core may set no new timer: a spectator that has lost the writer has no deadline."""
    rig = Rig(tmp_path)
    now_ms = [1000]
    runtime = Runtime(
        ME,
        rig.core,
        rig.gate,
        rig.store,
        watchdog=NoWatchdog(),
        stall_threshold_ms=400,
        clock_ms=lambda: now_ms[0],
    )
    late_ms: list[object] = []

    def note(kind: str, facts: observe.EventFields) -> None:
        late_ms.append(facts["late_ms"])

    rig.core.start_effects = [SetTimer(1000)]
    rig.core.respond = lambda event: [SetTimer(9000)] if event == ShutdownRequested() else []
    runtime.start()
    with observe.notifications.connected_to(note, sender="stalled"):
        await rig.core.until(Tick())
        rig.core.events.clear()
        now_ms[0] = 9000
        runtime.feed(ShutdownRequested())
        assert late_ms == []
        now_ms[0] = 9500  # a timer that fires late is still reported as a stall
        await rig.core.until(Tick())
    assert late_ms == [500]
    await runtime.close()
    rig.store.close()


async def test_a_fault_of_the_core_shuts_the_gate_and_ends_the_node(rig: Rig) -> None:
    rig.core.start_effects = [OpenWriteGate(1, rig.runtime._clock_ms() + 60_000)]
    rig.runtime.start()
    assert rig.gate.is_open

    def on(event: Event) -> list[Effect]:
        raise AssertionError("two writers")

    rig.core.respond = on
    rig.runtime.feed(ShutdownRequested())
    assert rig.runtime.ended.is_set()
    assert rig.gate.term == 1
    with pytest.raises(WriteGateClosedError):
        rig.gate.check()
    assert "two writers" in str(rig.runtime.fault)
    rig.core.respond = lambda event: []
    rig.runtime.feed(PeerDown(PEER.node))
    assert rig.core.events == [ShutdownRequested()]


async def test_opening_the_write_gate_for_an_older_term_stops_the_node(rig: Rig) -> None:
    far_ms = rig.runtime._clock_ms() + 60_000
    rig.core.start_effects = [OpenWriteGate(5, far_ms), OpenWriteGate(4, far_ms)]
    rig.runtime.start()
    assert not rig.gate.is_open
    assert "cannot open term 4" in str(rig.runtime.fault)


async def test_answers_reach_the_client_until_it_unsubscribes(rig: Rig) -> None:
    asked = ChangeRequested("p1", RemoveVoter("b"))
    rig.core.respond = lambda event: [
        ClientReply("p1", "waiting", "a quorum"),
        ClientReply("p2", "done", ""),
    ]
    rig.runtime.start()
    answers: list[ClientReply] = []
    forget = rig.runtime.submit(asked, answers.append)
    assert answers == [ClientReply("p1", "waiting", "a quorum")]
    forget()
    rig.runtime.feed(asked)
    assert len(answers) == 1


async def test_a_request_that_cannot_be_encoded_is_refused(rig: Rig) -> None:
    """A request that cannot be encoded would stop the node when it is sent or stored."""
    rig.runtime.start()
    for proposal, name in (("p" * 1025, "b"), ("\ud800", "b"), ("p", "\udcff")):
        for event in (
            ChangeRequested(proposal, RemoveVoter(name)),
            DryRunRequested(proposal, (RemoveVoter(name),)),
        ):
            with pytest.raises(MdclusterError, match="cannot send the request to other nodes"):
                rig.runtime.submit(event, print)
    assert rig.core.events == []


async def test_texts_too_long_for_a_message_are_truncated(rig: Rig) -> None:
    rig.core.start_effects = [
        Send(PEER.node, ProposeReply(1, "p", "refused", "\udcff" + "é" * 2000))
    ]
    rig.runtime.start()
    assert rig.runtime.fault is None
    (sent,) = [CODEC.decode(payload) for _, payload in rig.mesh.sent]
    assert isinstance(sent, ProposeReply)
    assert sent.text == "?" + "é" * 510 + "..."


async def test_slow_effects_go_to_the_executor_and_shutdown_ends_the_runtime(rig: Rig) -> None:
    rig.core.start_effects = [SuspendAllWrites(True), ShutdownComplete()]
    rig.runtime.start()
    assert rig.executor.started == [SuspendAllWrites(True)]
    assert rig.runtime.stopped_cleanly
    assert rig.runtime.ended.is_set()
    await rig.runtime.close()
    assert rig.executor.closed


async def test_a_journal_error_is_reported_to_the_core(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    refusals = iter([StoreError("full")])
    append = rig.store.append

    def refusing(records: list[Record]) -> None:
        for refusal in refusals:
            raise refusal
        append(records)

    monkeypatch.setattr(rig.store, "append", refusing)
    rig.core.start_effects = [PersistHardState(HardState(1, None))]
    rig.runtime.start()
    await rig.core.until(PersistRecovered())
    assert rig.core.events == [PersistFailed("full"), PersistRecovered()]
    assert rig.store.contents.hard_state.term == 1


async def test_a_journal_error_is_reported_to_waiting_clients(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The normal progress reply is queued behind the record that cannot be written."""

    def refusing(records: list[Record]) -> None:
        raise StoreError("full")

    monkeypatch.setattr(rig.store, "append", refusing)
    persist = PersistHardState(HardState(1, None))
    rig.core.respond = lambda event: (
        [persist, ClientReply("p1", "waiting", "c")] if isinstance(event, ChangeRequested) else []
    )
    rig.runtime.start()
    answers: list[ClientReply] = []
    rig.runtime.submit(ChangeRequested("p1", RemoveVoter("b")), answers.append)
    await rig.core.until(PersistFailed("full"))
    assert answers == [ClientReply("p1", "waiting", "full")]


async def test_only_a_refusal_overtakes_a_journal_write(rig: Rig) -> None:
    done, refused = ClientReply("p1", "done", ""), ClientReply("p1", "refused", "busy")
    effects = [PersistHardState(HardState(1, None)), done, refused]
    rig.core.respond = lambda event: effects if isinstance(event, ChangeRequested) else []
    rig.runtime.start()
    answers: list[ClientReply] = []
    rig.runtime.submit(ChangeRequested("p1", RemoveVoter("b")), answers.append)
    assert answers == [refused]


async def test_the_bootstrap_is_announced_once_it_is_durable(rig: Rig) -> None:
    births: list[bool] = []
    rig.runtime.on_bootstrapped = lambda: births.append(True)
    entry = Entry(CLUSTER_KEY, CommitVersion(1, 2), ClusterState("u", "demo", ()))
    newer = Entry(CLUSTER_KEY, CommitVersion(1, 4), ClusterState("u", "demo", ()))
    effects: list[Effect] = [PersistEntry(entry, ZERO_VERSION), PersistEntry(newer, ZERO_VERSION)]
    rig.core.start_effects = [*effects, Send(ME.node, ReportRequest(1))]
    rig.runtime.start()
    await rig.core.until(Received(ME, ReportRequest(1)))
    assert births == [True]


async def test_a_faulty_observer_harms_nobody(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    seen: list[tuple[str, observe.EventFields]] = []

    def bad(kind: str, facts: observe.EventFields) -> None:
        raise ValueError("boom")

    def good(kind: str, facts: observe.EventFields) -> None:
        seen.append((kind, facts))

    with observe.notifications.connected_to(bad), observe.notifications.connected_to(good):
        rig.core.start_effects = [Notify("writer_changed", (("node", "b"), ("term", 3)))]
        rig.runtime.start()
    assert seen == [("writer_changed", {"node": "b", "term": 3})]
    assert "boom" in caplog.text
    assert rig.runtime.fault is None
