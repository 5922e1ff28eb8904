"""The control request handler: the proposals that it makes, and when it reports success."""

import asyncio
import itertools
import time
from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

import pytest

from mdcluster.control.errors import ProtocolError
from mdcluster.control.protocol import Reply
from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import (
    ARGS,
    ArrayArgs,
    ArrayModeArgs,
    ChangeArgs,
    GrowArgs,
    ManageArgs,
    MemberStep,
    NodeArgs,
    Verb,
    build_request,
)
from mdcluster.core.effects import ClientReply
from mdcluster.core.events import ChangeRequested, DryRunRequested, FenceAcked
from mdcluster.core.model.changes import AddMember, FailMember, RemoveMember, SetRaidDisks
from mdcluster.core.model.ids import CommitVersion, DeviceId, NodeId
from mdcluster.core.model.reasons import conflict
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.view import NodeView
from mdcluster.errors import RequestError
from mdcluster.handlers.dispatcher import Dispatcher
from mdcluster.handlers.health_monitor import HealthMonitor
from mdcluster.runtime import observe
from mdcluster.runtime.observe import EventFields, notifications
from mdcluster.runtime.wait_exchange import PEER_WAITS_EXPIRY_S, WaitExchange
from tests.unit.handlers.dispatcher_kit import dispatcher_of, health_monitor_of
from tests.unit.members import kit as disks
from tests.unit.requests import kit


class FakeRuntime:
    """A fake runtime that gives `answers` to proposals, and `dry_run_result` to dry runs."""

    persist_problem = ""
    wait_exchange = WaitExchange(lambda node, message: False)

    def __init__(self, *answers: str, dry_run_result: str = "done") -> None:
        self.proposals: list[ChangeRequested] = []
        self.dry_runs: list[DryRunRequested] = []
        self.delayed_answers: list[Callable[[], None]] = []
        self.answer_delayed = asyncio.Event()
        self._answers = list(answers)
        self._dry_run_result = dry_run_result

    def submit(
        self, asked: ChangeRequested | DryRunRequested, hear: Callable[[ClientReply], None]
    ) -> Callable[[], None]:
        if isinstance(asked, DryRunRequested):
            self.dry_runs.append(asked)
            state = self._dry_run_result
        else:
            self.proposals.append(asked)
            state = self._answers.pop(0)
        why = f"{disks.device(0)} of {kit.ARRAY}: why"
        answer = ClientReply(asked.proposal, state, "")
        if state == "refused":
            answer = ClientReply.refusing(asked.proposal, conflict(why))
        if state == "later":
            self.delayed_answers.append(lambda: hear(ClientReply(asked.proposal, "done", "")))
            self.answer_delayed.set()
        else:
            hear(answer)
        return lambda: None


class Devices:
    paths = {disks.device(0): "/dev/a"}  # noqa: RUF012 - read only
    former_paths: dict[DeviceId, str] = {}  # noqa: RUF012

    async def look(self, paths: Any) -> Any:
        return kit.device_scans(*paths)

    async def present(self) -> Any:
        return self.paths


def handler_of(
    core: FakeRuntime, view: NodeView | None = None, *, now: Callable[[], NodeView] | None = None
) -> Dispatcher:
    known = view or kit.view(kit.mirror())
    return dispatcher_of(core, now or (lambda: known), Devices())


def test_every_verb_has_a_row_and_exactly_the_changes_have_a_dry_run() -> None:
    rows = handler_of(FakeRuntime()).handlers_by_verb
    assert rows.keys() == set(Verb)
    changes = {verb for verb in Verb if issubclass(ARGS[verb], ChangeArgs)}
    assert {verb for verb, row in rows.items() if row.dry_run} == changes


def grow_args(proposal: str = "p") -> GrowArgs:
    """Return the arguments of a request with two changes: add a device, then add a role."""
    return GrowArgs(proposal, "/dev/md/data", raid_disks=3, devices=("/dev/c",))


async def grow(core: FakeRuntime, proposal: str = "p", times: int = 1) -> Reply:
    """Send the `grow_args` request `times` times, and return the last reply."""
    handler = handler_of(core)
    replies: list[Reply] = []
    args = grow_args(proposal)
    for _ in range(times):
        await handler.handle(build_request(1, Verb.GROW, args), ReplySink(1, replies.append))
    return replies[-1]


async def test_a_request_is_done_when_its_last_change_is() -> None:
    """Only the last change has the request's ID, so a retry succeeds only if all steps are done."""
    core = FakeRuntime("done", "done")
    assert (await grow(core)).state == "done"
    assert [asked.proposal for asked in core.proposals] == ["p/1", "p"]
    assert isinstance(core.proposals[0].change, AddMember)
    assert core.proposals[1].change == SetRaidDisks(kit.ARRAY, 3)


async def test_the_first_refusal_ends_the_request_and_names_device_paths() -> None:
    core = FakeRuntime("refused")
    with pytest.raises(RequestError, match=f"^/dev/a of {kit.ARRAY}: why"):
        await grow(core)
    assert [asked.proposal for asked in core.proposals] == ["p/1"]


async def test_nothing_is_proposed_if_the_dry_run_is_refused() -> None:
    core = FakeRuntime(dry_run_result="refused")
    with pytest.raises(RequestError, match="why"):
        await grow(core)
    assert not core.proposals
    (wondered,) = core.dry_runs
    assert [type(change) for change in wondered.changes] == [AddMember, SetRaidDisks]


async def test_each_step_is_reported_when_it_is_done() -> None:
    """If a later step is refused unexpectedly, the client knows which steps were committed."""
    core, replies = FakeRuntime("done", "done", "refused"), list[Reply]()
    steps = tuple(MemberStep(verb, "/dev/a") for verb in (Verb.FAIL, Verb.REMOVE, Verb.ADD))
    request = build_request(1, Verb.MANAGE, ManageArgs("p", "data", steps))
    with pytest.raises(RequestError, match="why"):
        await handler_of(core).handle(request, ReplySink(1, replies.append))
    assert [len(reply.data.done) for reply in replies] == [1, 2]


async def test_a_retry_skips_the_dry_run() -> None:
    """The first change may be committed by now, so a second dry run could refuse it."""
    core = FakeRuntime("done", "done", "done", "done")
    await grow(core, times=2)
    assert len(core.dry_runs) == 1 and len(core.proposals) == 4


async def test_a_retry_after_a_restart_goes_on_where_the_request_had_come() -> None:
    """mdcadm retries automatically, and by then the device is already failed and removed."""
    state, removed = kit.mirror(), disks.device(0)
    state = disks.state_after(state, FailMember(kit.ARRAY, removed, "asked"))
    view = kit.view(disks.state_after(state, RemoveMember(kit.ARRAY, removed)))
    known = ("p/2", "p/1")
    view = replace(view, entries=tuple(replace(e, recent_proposals=known) for e in view.entries))
    steps = (
        MemberStep(Verb.FAIL, "/dev/a"),
        MemberStep(Verb.REMOVE, "/dev/a"),
        MemberStep(Verb.ADD, "/dev/c"),
    )
    core, replies = FakeRuntime("done"), list[Reply]()
    request = build_request(1, Verb.MANAGE, ManageArgs("p", "data", steps))
    await handler_of(core, view).handle(request, ReplySink(1, replies.append))
    assert [asked.proposal for asked in core.proposals] == ["p"]
    assert replies[-1].data.done == steps


async def test_a_copy_of_a_raid10_is_failed_and_removed_in_one_request() -> None:
    """A failed member loses its role, so `set-B` would no longer match it in the second step."""
    state = replace(kit.mirror(), level=10, layout=0x102, chunk_sectors=1024)
    core, replies = FakeRuntime("done", "done"), list[Reply]()
    steps = (MemberStep(Verb.FAIL, "set-B"), MemberStep(Verb.REMOVE, "set-B"))
    request = build_request(1, Verb.MANAGE, ManageArgs("p", "data", steps))
    await handler_of(core, kit.view(state)).handle(request, ReplySink(1, replies.append))
    failed, removed = (asked.change for asked in core.proposals)
    assert isinstance(failed, FailMember) and isinstance(removed, RemoveMember)
    assert failed.device == removed.device == disks.device(1)


async def test_a_change_stored_only_locally_is_not_reported_as_done() -> None:
    """The node stored the change before its restart, but the writer reached no quorum for it."""
    view = kit.view(kit.mirror())
    stored = tuple(replace(entry, recent_proposals=("p",)) for entry in view.entries)
    now = [replace(view, entries=stored, applied=())]
    core, replies = FakeRuntime("done"), list[Reply]()
    handler = handler_of(core, now=lambda: now[0])
    request = build_request(1, Verb.PAUSE, ArrayModeArgs("p", "data"))
    heard = asyncio.Event()

    def hear(reply: Reply) -> None:
        replies.append(reply)
        heard.set()

    waits = asyncio.create_task(handler.handle(request, ReplySink(1, hear)))
    await heard.wait()
    assert "a writer must confirm" in replies[0].text and not core.proposals
    now[0] = view  # a later writer committed a state without the change
    observe.notify("changed", {})
    await waits
    assert [asked.proposal for asked in core.proposals] == ["p"]


async def test_a_burst_of_events_causes_one_refresh(monkeypatch: pytest.MonkeyPatch) -> None:
    """Refreshing the status of many arrays takes milliseconds, and each window sends an event."""
    looks: list[NodeView] = []
    looked = asyncio.Event()

    def note(looking: HealthMonitor, view: NodeView) -> tuple[()]:
        if looking._node is handler._node:  # Earlier tests' handlers listen until they are freed.
            looks.append(view)
            looked.set()
        return ()

    monkeypatch.setattr(HealthMonitor, "waits", note)
    handler = handler_of(FakeRuntime())
    for _ in range(100):
        observe.notify("sync_moved", {})
    assert looks == []
    await looked.wait()
    assert len(looks) == 1


async def test_another_change_under_a_used_id_is_not_said_to_be_done() -> None:
    core = FakeRuntime("done", "done")
    handler = handler_of(core)
    sink = ReplySink(1, lambda reply: None)
    await handler.handle(build_request(1, Verb.GROW, grow_args()), sink)
    for verb in (Verb.PAUSE, Verb.RESUME):
        with pytest.raises(RequestError, match="was used for another change"):
            await handler.handle(build_request(1, verb, ArrayModeArgs("p", "data")), sink)
    with pytest.raises(ProtocolError, match="expected a unique id"):
        await handler.handle(build_request(1, Verb.PAUSE, ArrayModeArgs("", "data")), sink)


async def test_a_request_that_differs_only_in_a_later_field_is_another_change() -> None:
    handler, sink = handler_of(FakeRuntime("done", "done")), ReplySink(1, lambda reply: None)
    args = NodeArgs("p", "n1")
    await handler.handle(build_request(1, Verb.ADMIT, args), sink)
    with pytest.raises(RequestError, match="was used for another change"):
        await handler.handle(build_request(1, Verb.ADMIT, args._replace(force=True)), sink)


async def test_a_request_continues_after_the_client_disconnects() -> None:
    core = FakeRuntime("later", "done")
    handler = handler_of(core)
    sink = ReplySink(1, lambda reply: None)
    task = asyncio.create_task(handler.handle(build_request(1, Verb.GROW, grow_args()), sink))
    await core.answer_delayed.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert [asked.proposal for asked in core.proposals] == ["p/1"]
    core.delayed_answers.pop()()
    await asyncio.gather(*handler._proposals._tasks)
    assert [asked.proposal for asked in core.proposals] == ["p/1", "p"]


FENCING_WAIT = Wait(kit.ARRAY, WaitCause.FENCING, "n1: no fence provider confirms it", ("n1",), "")


@pytest.mark.parametrize(
    ("facts", "why"),
    [
        ({}, "n1 is alive and responding"),
        ({"waiting": (FENCING_WAIT,)}, ""),
        ({"replaced": frozenset(kit.INCARNATIONS[1:2])}, ""),
        ({"replaced": frozenset(kit.INCARNATIONS[:1])}, "n1 is alive"),
        ({"suspects": frozenset(kit.NODES[1:])}, ""),
        ({"role": "voter", "writer": None}, "there is no writer"),
        ({"role": "voter", "writer": kit.NODES[1]}, "n1 is alive"),
        ({"role": "voter", "suspects": frozenset(kit.NODES[1:])}, ""),
    ],
)
async def test_fence_ack_is_refused_unless_it_can_take_effect(
    facts: dict[str, Any], why: str
) -> None:
    view = replace(kit.view(), **facts)
    if why:
        with pytest.raises(RequestError, match=why):
            await fence_ack_events(view)
    else:
        assert await fence_ack_events(view) == [FenceAcked(kit.NODES[1])]


async def test_fence_ack_covers_a_replaced_host() -> None:
    """The name has two node UUIDs, and only the core knows which node the writer waits for."""
    old = NodeId("00000000-0000-0000-0000-000000000000")
    names = (*kit.view().names, (old, "n1"))
    view = replace(kit.view(), names=names, waiting=(FENCING_WAIT,))
    assert await fence_ack_events(view) == [FenceAcked(old), FenceAcked(kit.NODES[1])]


async def fence_ack_events(view: NodeView) -> list[FenceAcked]:
    """Send `--fence-ack n1` to the handler, and return the events that the core receives."""
    fed: list[FenceAcked] = []
    runtime = SimpleNamespace(me=kit.INCARNATIONS[0], feed=fed.append)
    handler = dispatcher_of(runtime, lambda: view)
    request = build_request(1, Verb.FENCE_ACK, NodeArgs("p", "n1"))
    await handler.handle(request, ReplySink(1, lambda reply: None))
    return fed


async def test_a_request_and_its_outcome_are_each_logged_once() -> None:
    told: list[tuple[str, EventFields]] = []

    def receive(kind: str, facts: EventFields) -> None:
        told.append((kind, facts))

    notifications.connect(receive)
    try:
        asked = {"change": "grow", "array": "data", "device": "/dev/c", "by": "root@host"}
        asked["options"] = "--grow --raid-devices=3 /dev/c"
        await grow(FakeRuntime("done", "done"), "root@host/1")
        assert told == [("asked", asked), ("completed", asked)]
        told.clear()
        with pytest.raises(RequestError):
            await grow(FakeRuntime("refused"), "root@host/2")
        assert told == [
            ("asked", asked),
            ("refused", {**asked, "why": f"/dev/a of {kit.ARRAY}: why"}),
        ]
        told.clear()
        await grow(FakeRuntime("done", "done", "done", "done"), "root@host/3", times=2)
        assert told == [("asked", asked), ("completed", asked)]
    finally:
        notifications.disconnect(receive)


async def test_an_array_was_updated_when_it_had_its_newest_commit() -> None:
    """The state's own `updated_s` is the creation time here, so the handler must note commits."""
    state = kit.mirror()
    views = [kit.view(state)]
    handler = handler_of(FakeRuntime(), now=lambda: views[-1])

    async def updated_s() -> int:
        replies: list[Reply] = []
        request = build_request(1, Verb.DETAIL, ArrayArgs("data"))
        await handler.handle(request, ReplySink(1, replies.append))
        return cast(int, replies[-1].data.updated_s)

    assert await updated_s() == state.updated_s
    views.append(replace(views[0], applied=((state.uuid, CommitVersion(9, 9)),)))
    assert await updated_s() >= int(time.time()) - 60


async def test_health_is_refreshed_in_time_however_slow_the_refresh(monkeypatch) -> None:
    monitor = health_monitor_of(None)
    pauses_s, cpu_s = [], itertools.count(step=0.5)

    async def sleep(pause_s: float) -> None:
        pauses_s.append(pause_s)

    def look() -> None:
        if sum(pauses_s) > 10 * PEER_WAITS_EXPIRY_S:
            raise asyncio.CancelledError
        looks_s.append(sum(pauses_s))

    looks_s: list[float] = []
    monkeypatch.setattr(monitor, "refresh", look)
    monkeypatch.setattr(time, "thread_time", cpu_s.__next__)
    monkeypatch.setattr(asyncio, "sleep", sleep)
    with pytest.raises(asyncio.CancelledError):
        await monitor.run()
    assert max(b - a for a, b in itertools.pairwise(looks_s)) < PEER_WAITS_EXPIRY_S / 2
