"""The executor of slow effects: their order within an array, and their independence."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import replace

import pytest

from mdcluster.core.effects import (
    NEVER,
    Apply,
    DropNonces,
    Effect,
    Fence,
    ForgetPrepared,
    LeaveArray,
    LimitSync,
    PinReads,
    PrepareDevices,
    ProbeMember,
    ResumeWrites,
    SampleMemberStates,
    SetBits,
    SetSuspendedRange,
    StartSync,
    StopSync,
    SuspendAllWrites,
    UnblockMembers,
    WriteNonces,
    WriteSuperblocks,
    ZeroSlot,
)
from mdcluster.core.events import (
    Applied,
    ArrayInUse,
    ArrayLeft,
    BitsSet,
    Event,
    Fenced,
    FencePending,
    MemberFailed,
    MemberStatesSampled,
    NoncesWritten,
    Prepared,
    Probed,
    RangeSuspended,
    SlotZeroed,
    StoppedUncleanly,
    SuperblocksWritten,
    SyncReached,
    SyncStopped,
)
from mdcluster.core.model.array import ArrayState, Member, MemberState, SyncKind
from mdcluster.core.model.changes import DeviceClaim, FailureKind
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import ArrayId, CommitVersion, DeviceId, Incarnation, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.errors import MdclusterError
from mdcluster.md.driver import Listener
from mdcluster.md.embedded.no_kernel import WithoutKernel
from mdcluster.md.plan import BeforeRunHook
from mdcluster.md.results import (
    ArrayBusyError,
    ArrayStatus,
    DriverError,
    HungError,
    MemberStatus,
    SyncStep,
)
from mdcluster.members.disks.verifying import FoundDevices
from mdcluster.runtime.effects.array_records import UNCLEAN_STOP_MESSAGE
from mdcluster.runtime.effects.start_turns import StartTurns
from mdcluster.scheduling.workers import IoTimeoutError
from tests.support.member_builders import make_executor
from tests.unit.limits import LIMIT_S

ARRAY, DEVICE = ArrayId("array"), DeviceId("device")
INCARNATION = Incarnation(NodeId("node"), "boot")
GOOD = MemberStatus(DEVICE, 0, True, False, False, 0)
STATUS = ArrayStatus(ARRAY, (GOOD,), False, True, 0, 0, 0, None, 0, 0, 2, 64, 64)
STATE = ArrayState(
    ARRAY, "demo", 1, 0, 0, 2, 2048, 128, (), None, None, 0, (), (INCARNATION,), True, 1, 1, 2
)


class FakeDriver(WithoutKernel):
    """A driver that records its calls. A call named in `blockers` blocks until its event is set."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.blockers: dict[str, asyncio.Event] = {}
        self.errors: dict[str, MdclusterError] = {}
        self.current_status = STATUS
        self.running = True
        self.stops_clean = True
        self.reshape_refusal = None
        self.last_args: dict[str, tuple[object, ...]] = {}  # the last arguments of each call
        self.listener: Listener | None = None
        self.changed = asyncio.Event()

    async def _call(self, name: str) -> None:
        self.calls.append(name)
        self.changed.set()
        if name in self.blockers:
            await self.blockers[name].wait()
        if name in self.errors:
            raise self.errors[name]

    def __getattr__(self, name: str) -> object:
        async def call(*args: object, **options: object) -> None:
            await self._call(name)
            self.last_args[name] = args[1:]

        return call

    async def stop(self, array: ArrayId, *, force: bool = False) -> bool:
        await self._call("stop")
        self.running = False
        return self.stops_clean

    async def limit_sync(self, array: ArrayId, hi_sectors: int) -> SyncStep:
        await self._call("limit_sync")
        return SyncStep(hi_sectors, 8, 8, hi_sectors)

    async def stop_sync(self, array: ArrayId) -> None:
        if "limit_sync" in self.blockers:
            self.errors["limit_sync"] = DriverError("the sync was stopped")
            self.blockers["limit_sync"].set()
        await self._call("stop_sync")

    def status(self, array: ArrayId) -> ArrayStatus:
        return self.current_status

    def arrays(self) -> tuple[ArrayId, ...]:
        return (ARRAY,) if self.running else ()

    async def why_not_change(self, array: ArrayId, *, reshape: bool) -> Refusal | None:
        return self.reshape_refusal if reshape else None

    def pass_over(self, array, devices): ...

    def check_sources_with(self, check): ...

    def in_use_by(self, array):
        return {}

    def write_count(self, array):
        return None

    def next_dirty(self, array: ArrayId, from_sectors: int) -> int:
        return from_sectors + 64

    def listen(self, events: Listener) -> None:
        self.listener = events


class FakeMembers:
    """Member I/O that raises `error`. Only `prepare` may be called while `error` is None."""

    def __init__(self) -> None:
        self.error: Exception | None = None
        self.access = self.claims = self.verifier = self.writer = self.eraser = self
        self.guest_areas = self

    def needs_mirror(self, array):
        return False

    async def prepare(self, claims: Sequence[DeviceClaim], *, named: bool) -> FoundDevices:
        if self.error is not None:
            raise self.error
        return FoundDevices(None)

    def state(self, array: ArrayId) -> ArrayState:
        return STATE

    def version_on_members(self, array):
        return CommitVersion(1, 2)

    def __getattr__(self, name: str) -> object:
        async def call(*args: object, **keywords: object) -> None:
            assert self.error is not None, name
            raise self.error

        return call


class FakeArrays:
    def __init__(self, driver: FakeDriver) -> None:
        self._driver = driver

    def wants(self, state):
        return bool(state.running)

    async def apply(self, state: ArrayState, before_run: BeforeRunHook) -> None:
        await self._driver._call("apply")
        wanted = bool(state.running)
        if wanted and not self._driver.running:
            await before_run(state.uuid)
        self._driver.running = wanted

    async def leave(self, array: ArrayId, *, force: bool) -> bool:
        await self._driver._call("leave" if force else "leave if not in use")
        self._driver.running = False
        return True


class FakeFencing:
    def __init__(self) -> None:
        self.calls = 0
        self.proceed = asyncio.Event()

    async def fence(self, ask: Fence) -> Fenced | FencePending:
        self.calls += 1
        await self.proceed.wait()
        return Fenced(ask.incarnation, "seen", ask.last_request_ms)


class FakeGatedDriver(FakeDriver):
    def committed(self, state):
        self.calls.append("committed")

    async def release_gates(self, array, devices):
        await self._call("release_gates")

    async def add_gates(self, array):
        await self._call("add_gates")


class Rig:
    def __init__(self, driver=None) -> None:
        self.driver = driver or FakeDriver()
        self.fencing = FakeFencing()
        self.members = FakeMembers()
        self.events: list[Event] = []
        self.fatal_errors: list[BaseException] = []
        self.responses: dict[Event, Effect] = {}  # the core's immediate response to an event
        self._changed = self.driver.changed
        self.executor = make_executor(
            self.driver,  # type: ignore[arg-type]
            self.members,  # type: ignore[arg-type]
            FakeArrays(self.driver),
            self.fencing,
            self._feed,
            self._on_fatal_error,
        )

    def _feed(self, event: Event) -> None:
        self.events.append(event)
        self._changed.set()
        if event in self.responses:
            self.executor.start(self.responses[event])

    def start(self, *effects: Effect) -> None:
        for effect in effects:
            self.executor.start(effect)

    async def wait_for_events(self, *events: Event) -> None:
        await self.wait_until(lambda: all(event in self.events for event in events))

    async def wait_until(self, happened: Callable[[], bool]) -> None:
        async with asyncio.timeout(LIMIT_S):
            while not happened():
                self._changed.clear()
                await self._changed.wait()

    def _on_fatal_error(self, error: BaseException) -> None:
        self.fatal_errors.append(error)
        self._changed.set()

    def block_call(self, name: str) -> asyncio.Event:
        return self.driver.blockers.setdefault(name, asyncio.Event())


@pytest.fixture
async def rig() -> AsyncIterator[Rig]:
    made = Rig()
    yield made
    await made.executor.close()
    assert made.fatal_errors == []


def apply(seq: int) -> tuple[Apply, Applied]:
    version = CommitVersion(1, seq)
    return Apply(Entry(ARRAY, version, STATE)), Applied(ARRAY, version, "")


async def test_error_gates_close_and_are_released_ahead_of_the_queue():
    rig = Rig(FakeGatedDriver())
    let, (first, _), (second, applied) = rig.block_call("apply"), apply(2), apply(4)
    rig.start(first, second)
    assert rig.driver.calls == ["committed"] * 2
    rig.start(UnblockMembers(ARRAY, (DEVICE,)))
    await rig.wait_until(lambda: "release_gates" in rig.driver.calls)
    assert "unblock" not in rig.driver.calls
    let.set()
    await rig.wait_for_events(applied)
    assert "add_gates" in rig.driver.calls
    await rig.executor.close()


async def test_missing_guards_are_tried_again_without_a_commit(monkeypatch):
    monkeypatch.setattr("mdcluster.runtime.effects.commits.GATES_RETRY_MIN_S", 0.001)
    rig = Rig(FakeGatedDriver())
    rig.driver.ungated = lambda: [(ARRAY, DEVICE)] * (rig.driver.calls.count("add_gates") < 3)
    rig.start(apply(2)[0])
    await rig.wait_until(lambda: not rig.driver.ungated())
    await asyncio.sleep(0.05)
    assert rig.driver.calls.count("add_gates") == 3
    await rig.executor.close()


async def test_the_error_of_a_superseded_apply_is_not_reported(rig: Rig) -> None:
    let, why = rig.block_call("apply"), "the disk is gone"
    rig.driver.errors["apply"] = DriverError(why)
    (first, _), (second, applied) = apply(2), apply(4)
    rig.start(first)
    await rig.driver.changed.wait()
    rig.start(second)
    let.set()
    await rig.wait_for_events(failed := replace(applied, problem=why))
    assert rig.driver.calls == ["apply", "apply"] and rig.events == [failed]


async def test_effects_of_an_array_run_one_after_the_other(rig: Rig) -> None:
    let = rig.block_call("apply")
    first, applied = apply(2)
    rig.start(
        first, UnblockMembers(ARRAY, (DEVICE,)), SampleMemberStates(ARRAY), ResumeWrites(ARRAY)
    )
    sampled = MemberStatesSampled(ARRAY, True, "")
    await rig.driver.changed.wait()
    (superseded, _), (second, then) = apply(3), apply(4)
    rig.start(superseded, second)
    assert rig.events == []
    let.set()
    await rig.wait_for_events(then)
    assert rig.driver.calls == ["apply", "unblock", "activate", "apply"]
    assert rig.events == [applied, sampled, then]


@pytest.mark.parametrize(
    ("effect", "call"),
    [
        (UnblockMembers(ARRAY, (DEVICE,)), "unblock"),
        (ResumeWrites(ARRAY), "activate"),
        (PinReads(ARRAY, False), "pin_reads"),
    ],
)
async def test_effects_that_resume_writes_are_retried_while_md_is_slow(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, effect: Effect, call: str
) -> None:
    """The core does not repeat these effects, so the executor must retry while md is slow."""
    monkeypatch.setattr("mdcluster.runtime.effects.runner.RETRY_MIN_S", 0.001)
    rig.driver.errors[call] = IoTimeoutError("an earlier access has not returned yet")
    rig.start(effect, SampleMemberStates(ARRAY))
    await rig.wait_until(lambda: rig.driver.calls.count(call) > 2)
    assert rig.events == []
    del rig.driver.errors[call]
    await rig.wait_for_events(MemberStatesSampled(ARRAY, True, ""))
    rig.driver.errors[call] = DriverError("md refuses")  # a permanent error is not retried
    rig.start(effect, SampleMemberStates(ARRAY))
    await rig.wait_until(lambda: len(rig.events) == 2)


async def test_an_apply_does_not_wait_for_a_draining_suspension(rig: Rig) -> None:
    let = rig.block_call("suspend_range")
    effect, applied = apply(2)
    rig.start(SetSuspendedRange(ARRAY, 0, 8), effect)
    await rig.wait_for_events(applied)
    let.set()
    await rig.wait_for_events(RangeSuspended(ARRAY, 0, 8, True, ""))


async def test_a_suspension_that_waited_through_a_restart_is_not_applied(rig):
    effect, applied = apply(2)
    rig.start(effect)
    await rig.wait_for_events(applied)
    let = rig.block_call("suspend_range")
    rig.start(SetSuspendedRange(ARRAY, 0, 8), SetSuspendedRange(ARRAY, 0, 16))
    await rig.wait_until(lambda: "suspend_range" in rig.driver.calls)
    rig.start(LeaveArray(ARRAY))
    await rig.wait_for_events(ArrayLeft(ARRAY, True))
    rig.driver.running = True
    let.set()
    await rig.wait_for_events(RangeSuspended(ARRAY, 0, 16, False, "the array was restarted"))
    assert rig.driver.last_args["suspend_range"] == (0, 8)


async def test_a_suspension_over_a_failed_write_is_not_clean(rig: Rig) -> None:
    rig.driver.current_status = replace(STATUS, write_pending=True)
    rig.start(SetSuspendedRange(ARRAY, 0, 8))
    await rig.wait_for_events(RangeSuspended(ARRAY, 0, 8, False, ""))


@pytest.mark.parametrize(("busy_looks", "clean"), [(2, True), (100, False)])
async def test_a_suspension_waits_briefly_for_the_raid_thread(rig, busy_looks, clean):
    statuses = iter([replace(STATUS, thread_idle=False)] * busy_looks)
    rig.driver.status = lambda _: next(statuses, STATUS)
    rig.start(SetSuspendedRange(ARRAY, 0, 8))
    await rig.wait_for_events(RangeSuspended(ARRAY, 0, 8, clean, ""))


async def test_a_suspension_that_never_returns_is_a_hang(rig: Rig) -> None:
    rig.driver.errors["suspend_range"] = HungError("md is stuck")
    rig.start(SetSuspendedRange(ARRAY, 0, 8))
    await rig.wait_for_events(RangeSuspended(ARRAY, 0, 8, False, "md is stuck", hung=True))


async def test_suspending_an_array_that_does_not_run_here_succeeds(rig: Rig) -> None:
    rig.driver.running = False
    rig.start(SetSuspendedRange(ARRAY, 0, 8), SampleMemberStates(ARRAY))
    await rig.wait_for_events(
        RangeSuspended(ARRAY, 0, 8, True, ""), MemberStatesSampled(ARRAY, True, "")
    )
    assert rig.driver.calls == []


@pytest.mark.parametrize(
    ("status", "clean"),
    [
        (
            replace(STATUS, write_pending=True),
            True,
        ),  # the `ResumeWrites` that follows ends this state
        (replace(STATUS, writes_in_flight=1), False),
        (replace(STATUS, thread_idle=False), False),
        (replace(STATUS, members=(replace(GOOD, blocked=True, faulty=True),)), False),
        (replace(STATUS, members=(replace(GOOD, unacknowledged_errors=1),)), False),
        (replace(STATUS, members=(replace(GOOD, unacknowledged_errors=1, faulty=True),)), True),
    ],
)
async def test_samples(rig: Rig, status: ArrayStatus, clean: bool) -> None:
    rig.driver.current_status = status
    rig.start(SampleMemberStates(ARRAY))
    await rig.wait_until(lambda: bool(rig.events))
    (event,) = rig.events
    assert isinstance(event, MemberStatesSampled)
    assert event.clean is clean
    assert bool(event.what) is not clean


async def test_a_copy_blocks_nothing_and_reports_before_its_stop(rig: Rig) -> None:
    rig.block_call("limit_sync")
    effect, applied = apply(2)
    sync = StartSync(ARRAY, 7, SyncKind.RESYNC, 0)
    rig.start(sync, LimitSync(ARRAY, 7, 64), LimitSync(ARRAY, 7, 128), effect)
    await rig.wait_for_events(applied)
    await rig.wait_until(lambda: "limit_sync" in rig.driver.calls)
    rig.start(StopSync(ARRAY, 7))
    await rig.wait_for_events(SyncStopped(ARRAY, 7))
    stopped = SyncReached(ARRAY, 7, 0, 0, 0, 0, "the sync was stopped")
    assert rig.events == [applied, stopped, SyncStopped(ARRAY, 7)]
    assert rig.driver.calls.count("limit_sync") == 1


async def test_a_copy_that_waits_for_an_unblock_does_not_delay_it(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """To suspend local writes, the copy may need a failed write to be unblocked first."""

    async def stop_sync(array: ArrayId) -> None:
        rig.driver.calls.append("stop_sync")

    monkeypatch.setattr(rig.driver, "stop_sync", stop_sync)
    released = rig.block_call("limit_sync")
    rig.start(StartSync(ARRAY, 7, SyncKind.BITMAP, 0), LimitSync(ARRAY, 7, 64))
    await rig.wait_until(lambda: "limit_sync" in rig.driver.calls)
    rig.start(StopSync(ARRAY, 7), UnblockMembers(ARRAY, (DEVICE,)), ResumeWrites(ARRAY))
    await rig.wait_until(lambda: "activate" in rig.driver.calls)
    rig.start(StartSync(ARRAY, 8, SyncKind.BITMAP, 0))
    assert rig.events == []
    released.set()
    await rig.wait_until(lambda: rig.driver.calls.count("begin_sync") == 2)
    assert rig.events == [SyncReached(ARRAY, 7, 64, 8, 8, 64, ""), SyncStopped(ARRAY, 7)]


async def test_a_copied_window_is_reported(rig: Rig) -> None:
    rig.start(StartSync(ARRAY, 7, SyncKind.RESYNC, 0), LimitSync(ARRAY, 7, 64))
    await rig.wait_for_events(SyncReached(ARRAY, 7, 64, 8, 8, 64, ""))


async def test_an_error_in_setting_bits_is_reported(rig: Rig) -> None:
    rig.start(SetBits(ARRAY, 7, 0, 64))
    await rig.wait_for_events(BitsSet(ARRAY, 7, 64, ""))
    rig.driver.errors["set_bits"] = DriverError("write error")
    rig.start(SetBits(ARRAY, 8, 0, 64))
    await rig.wait_for_events(BitsSet(ARRAY, 8, 0, "write error"))


async def test_suspend_all_is_immediate_and_covers_arrays_started_later(rig: Rig) -> None:
    let = rig.block_call("apply")
    effect, applied = apply(2)
    rig.start(effect, SuspendAllWrites(True))
    await rig.wait_until(lambda: "suspend_all" in rig.driver.calls)
    assert rig.events == []
    rig.driver.running = False
    let.set()
    await rig.wait_for_events(applied)
    assert rig.driver.calls == ["apply", "suspend_all", "pin_reads", "suspend_range", "suspend_all"]
    assert rig.driver.last_args["suspend_all"] == (True,)


# --- arrays inherited from an earlier daemon ---------------------------------------------------


def inherit(rig: Rig) -> None:
    rig.executor = make_executor(
        rig.driver,  # type: ignore[arg-type]
        rig.members,  # type: ignore[arg-type]
        FakeArrays(rig.driver),
        rig.fencing,
        rig._feed,
        rig._on_fatal_error,
        inherited=(ARRAY,),
    )


async def test_nothing_is_applied_to_an_inherited_array_while_md_may_still_copy(rig: Rig) -> None:
    """After the apply, other nodes may write to the range that md was copying."""
    inherit(rig)
    still = rig.block_call("stop_sync")
    first, applied = apply(2)
    rig.start(first)
    await rig.wait_until(lambda: "stop_sync" in rig.driver.calls)
    assert rig.events == [] and "apply" not in rig.driver.calls
    still.set()
    await rig.wait_for_events(applied)
    second, applied = apply(4)
    rig.start(second)
    await rig.wait_for_events(applied)
    assert rig.driver.calls.count("stop_sync") == 1


async def test_an_inherited_array_is_wholly_suspended_until_a_range_is_set(rig: Rig) -> None:
    inherit(rig)
    first, applied = apply(2)
    effect, prepared = prepare_stop()
    rig.start(first, effect)
    await rig.wait_for_events(applied, prepared)
    rig.start(ForgetPrepared(OP))
    await rig.wait_until(lambda: "suspend_all" in rig.driver.calls)
    assert rig.driver.last_args["suspend_range"] == (0, STATE.size_sectors)
    assert "activate" not in rig.driver.calls
    rig.start(SetSuspendedRange(ARRAY, 0, 0), prepare_stop(OP + 1)[0])
    await rig.wait_for_events(RangeSuspended(ARRAY, 0, 0, True, ""), prepare_stop(OP + 1)[1])
    rig.driver.calls.clear()
    rig.start(ForgetPrepared(OP + 1))
    await rig.wait_until(lambda: "suspend_all" in rig.driver.calls)
    assert rig.driver.last_args["suspend_range"] == (0, 0)


async def test_an_unforced_leave_keeps_an_array_that_is_in_use(rig: Rig) -> None:
    await run_an_array(rig)
    rig.driver.errors["leave if not in use"] = ArrayBusyError("2 clients")
    rig.start(LeaveArray(ARRAY, force=False))
    await rig.wait_for_events(ArrayInUse(ARRAY, "2 clients"))
    assert rig.driver.running
    del rig.driver.errors["leave if not in use"]
    rig.start(LeaveArray(ARRAY, force=False))
    await rig.wait_for_events(ArrayLeft(ARRAY, True))


# --- prepared stops and their cancellation -----------------------------------------------------

OP = (1 << 32) + 7
"""A round number of the writer of term 1. The upper 32 bits are the term."""


def prepare_stop(op: int = OP) -> tuple[PrepareDevices, Prepared]:
    return PrepareDevices(op, ARRAY, (), True), Prepared(op, "", (), ())


async def run_an_array(rig: Rig) -> None:
    rig.driver.running = False
    effect, applied = apply(2)
    rig.start(effect, ResumeWrites(ARRAY))
    await rig.wait_for_events(applied)
    await rig.wait_until(lambda: "activate" in rig.driver.calls)
    rig.driver.calls.clear()
    rig.driver.last_args.clear()


async def test_only_an_apply_that_starts_an_array_needs_a_turn(rig, monkeypatch):
    running_at_turns, turn = [], StartTurns.turn

    def noted_turn(self):
        running_at_turns.append(rig.driver.running)
        return turn(self)

    monkeypatch.setattr(StartTurns, "turn", noted_turn)
    await run_an_array(rig)
    effect, applied = apply(4)
    rig.start(effect)
    await rig.wait_for_events(applied)
    assert running_at_turns == [False]


async def test_an_array_in_use_is_not_prepared_for_its_stop(rig: Rig) -> None:
    await run_an_array(rig)
    rig.driver.errors["stop"] = ArrayBusyError("2 clients")
    rig.start(prepare_stop()[0])
    await rig.wait_for_events(Prepared(OP, "2 clients", (), ()))
    assert rig.driver.running
    rig.start(ForgetPrepared(OP), SampleMemberStates(ARRAY))
    await rig.wait_for_events(MemberStatesSampled(ARRAY, True, ""))
    assert rig.driver.calls == ["stop"]


async def test_a_prepared_stop_stops_and_its_commit_finds_that_done(rig: Rig) -> None:
    await run_an_array(rig)
    effect, prepared = prepare_stop()
    rig.start(effect)
    await rig.wait_for_events(prepared)
    assert not rig.driver.running
    version = CommitVersion(1, 4)
    rig.start(Apply(Entry(ARRAY, version, replace(STATE, running=(), active=False))))
    await rig.wait_for_events(Applied(ARRAY, version, ""))
    rig.start(ForgetPrepared(OP), SampleMemberStates(ARRAY))  # a committed stop cannot be cancelled
    await rig.wait_for_events(MemberStatesSampled(ARRAY, True, ""))
    assert rig.driver.calls == ["stop", "apply"]


async def test_a_cancelled_stop_restores_the_array(rig: Rig) -> None:
    await run_an_array(rig)
    rig.start(PinReads(ARRAY, False), SetSuspendedRange(ARRAY, 0, 8))
    effect, prepared = prepare_stop()
    rig.start(effect)
    await rig.wait_for_events(prepared)
    rig.start(SetSuspendedRange(ARRAY, 8, 16), SuspendAllWrites(True))
    await rig.wait_for_events(RangeSuspended(ARRAY, 8, 16, True, ""))
    rig.driver.calls.clear()
    rig.start(ForgetPrepared(OP))
    await rig.wait_until(lambda: "activate" in rig.driver.calls)
    assert rig.driver.calls == ["apply", "pin_reads", "suspend_range", "suspend_all", "activate"]
    said = {
        name: rig.driver.last_args[name] for name in ("pin_reads", "suspend_range", "suspend_all")
    }
    assert said == {"pin_reads": (False,), "suspend_range": (8, 16), "suspend_all": (True,)}


async def test_two_prepared_stops_must_both_be_cancelled(rig: Rig) -> None:
    await run_an_array(rig)
    for op in (OP, OP + 1):
        effect, prepared = prepare_stop(op)
        rig.start(effect, effect)
        await rig.wait_for_events(prepared)
    rig.start(ForgetPrepared(OP), SampleMemberStates(ARRAY))
    await rig.wait_for_events(MemberStatesSampled(ARRAY, True, ""))
    assert rig.driver.calls == ["stop"]
    rig.start(ForgetPrepared(OP + 1))
    await rig.wait_until(lambda: rig.driver.running)


async def test_a_late_commit_does_not_start_an_array_that_is_being_stopped(rig: Rig) -> None:
    await run_an_array(rig)
    effect, prepared = prepare_stop()
    rig.start(effect)
    await rig.wait_for_events(prepared)
    member = Member(DEVICE, 0, 0, MemberState.IN_SYNC, 0, 2048)
    for seq, state in ((4, MemberState.IN_SYNC), (6, MemberState.FAULTY)):
        now = replace(STATE, members=(replace(member, state=state),))
        rig.start(Apply(Entry(ARRAY, CommitVersion(1, seq), now)))
        await rig.wait_for_events(Applied(ARRAY, CommitVersion(1, seq), ""))
    assert rig.driver.calls == ["stop"]
    rig.start(ForgetPrepared(OP))
    await rig.wait_until(lambda: rig.driver.running)
    rig.start(SampleMemberStates(ARRAY))
    await rig.wait_for_events(MemberStatesSampled(ARRAY, True, ""))
    assert "activate" not in rig.driver.calls  # writes stay blocked after a member failure


async def test_a_new_writer_that_lists_it_starts_it_again(rig: Rig) -> None:
    await run_an_array(rig)
    effect, prepared = prepare_stop()
    rig.start(effect)
    await rig.wait_for_events(prepared)
    version = CommitVersion(2, 2)
    rig.start(Apply(Entry(ARRAY, version, STATE)))
    await rig.wait_for_events(Applied(ARRAY, version, ""))
    assert rig.driver.running
    assert rig.driver.calls[-1] == "activate"


async def test_a_start_round_after_the_stop_starts_the_array(rig: Rig) -> None:
    await run_an_array(rig)
    effect, prepared = prepare_stop()
    opening = PrepareDevices(OP + 1, ARRAY, (), False)
    rig.start(effect, opening)
    await rig.wait_for_events(prepared, Prepared(OP + 1, "", (), ()))
    second, applied = apply(6)
    rig.start(second)
    await rig.wait_for_events(applied)
    assert rig.driver.running


async def test_an_unfit_host_refuses_only_the_rounds_of_arrays_that_it_does_not_run(rig):
    parts = rig.driver, rig.members, FakeArrays(rig.driver), rig.fencing
    rig.executor = make_executor(*parts, rig._feed, rig._on_fatal_error, start_problem="unfit")
    claims, rig.driver.running = (DeviceClaim(DEVICE, "/dev/a", b""),), False
    rig.start(PrepareDevices(OP, ARRAY, claims, False))
    await rig.wait_for_events(Prepared(OP, "unfit", (), ()))
    rig.driver.running = True
    rig.start(PrepareDevices(OP + 1, ARRAY, claims, False))
    await rig.wait_for_events(Prepared(OP + 1, "", (), ()))


async def test_a_start_is_refused_if_the_step_before_it_fails(rig):
    async def before_start(array):
        return f"cannot lock {array}"

    rig.executor.before_start, rig.driver.running = before_start, False
    rig.start(PrepareDevices(OP, ARRAY, (DeviceClaim(DEVICE, "/dev/a", b""),), False))
    await rig.wait_for_events(Prepared(OP, f"cannot lock {ARRAY}", (), ()))


async def test_a_reshape_is_refused_while_a_member_failure_is_pending(rig: Rig) -> None:
    """A committed reshape would deadlock: it waits for a failed write that waits for its apply."""
    await run_an_array(rig)
    rig.driver.reshape_refusal = Refusal(Code.PREPARE_FAILED, "the failure of /dev/b is pending")
    rig.start(PrepareDevices(OP, ARRAY, (), stopping=False))
    await rig.wait_for_events(Prepared(OP, str(rig.driver.reshape_refusal), (), ()))


async def test_restoring_the_array_after_a_cancelled_stop_is_retried(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mdcluster.runtime.effects.array_records.RETRY_MIN_S", 0.01)
    await run_an_array(rig)
    effect, prepared = prepare_stop()
    rig.start(effect)
    await rig.wait_for_events(prepared)
    rig.driver.errors["apply"] = DriverError("not found")
    rig.start(ForgetPrepared(OP))
    await rig.wait_until(lambda: rig.driver.calls.count("apply") == 2)
    assert not rig.driver.running
    del rig.driver.errors["apply"]
    await rig.wait_until(lambda: rig.driver.running)


async def test_an_unclean_stop_is_refused_until_the_array_is_left(rig: Rig) -> None:
    await run_an_array(rig)
    rig.driver.stops_clean = False
    for op in (OP, OP + 1):
        effect, applied = apply(op - OP + 8)
        rig.start(replace(prepare_stop()[0], op=op), ForgetPrepared(op), effect)
        await rig.wait_for_events(
            StoppedUncleanly(ARRAY), Prepared(op, UNCLEAN_STOP_MESSAGE, (), ()), applied
        )
        assert not rig.driver.running
        rig.driver.stops_clean = True
    rig.start(LeaveArray(ARRAY))
    await rig.wait_for_events(ArrayLeft(ARRAY, False))


async def test_a_cancelled_stop_does_not_restore_an_array_that_was_left(rig: Rig) -> None:
    await run_an_array(rig)
    effect, prepared = prepare_stop()
    rig.start(effect)
    await rig.wait_for_events(prepared)
    rig.start(LeaveArray(ARRAY), ForgetPrepared(OP), SampleMemberStates(ARRAY))
    await rig.wait_for_events(ArrayLeft(ARRAY, True), MemberStatesSampled(ARRAY, True, ""))
    assert rig.driver.calls == ["stop", "leave"]
    effect2, applied = apply(8)
    rig.start(effect2)
    await rig.wait_for_events(applied)
    assert rig.driver.last_args["suspend_range"] == (0, 0)
    assert "activate" not in rig.driver.calls


# --- completion events, also after errors ------------------------------------------------------


async def test_a_failed_sync_start_is_reported_by_the_first_limit(rig: Rig) -> None:
    rig.driver.errors["begin_sync"] = DriverError("another one is running")
    rig.start(StartSync(ARRAY, 7, SyncKind.RESYNC, 0), LimitSync(ARRAY, 7, 64))
    await rig.wait_for_events(SyncReached(ARRAY, 7, 0, 0, 0, 0, "another one is running"))
    del rig.driver.errors["begin_sync"]
    rig.start(StopSync(ARRAY, 7), StartSync(ARRAY, 8, SyncKind.RESYNC, 0), LimitSync(ARRAY, 8, 64))
    await rig.wait_for_events(SyncReached(ARRAY, 8, 64, 8, 8, 64, ""))
    assert rig.events.count(SyncStopped(ARRAY, 7)) == 1


async def test_a_sync_that_does_not_stop_is_asked_until_it_does(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mdcluster.runtime.effects.syncs.STOP_RETRY_MIN_S", 0.01)
    rig.driver.errors["stop_sync"] = DriverError("busy")
    rig.start(StopSync(ARRAY, 7))
    await rig.wait_until(lambda: rig.driver.calls.count("stop_sync") == 3)
    assert rig.events == []
    del rig.driver.errors["stop_sync"]
    await rig.wait_for_events(SyncStopped(ARRAY, 7))
    rig.driver.running = False
    rig.start(StopSync(ARRAY, 9))
    await rig.wait_for_events(SyncStopped(ARRAY, 9))
    assert len(rig.events) == 2


async def test_an_md_that_never_stops_copying_is_a_hang(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mdcluster.runtime.effects.syncs.STOP_RETRY_MIN_S", 0.01)
    rig.driver.errors["stop_sync"] = HungError("md is stuck")
    rig.start(StopSync(ARRAY, 7))
    await rig.wait_until(lambda: rig.driver.calls.count("stop_sync") == 3)
    assert rig.events == [RangeSuspended(ARRAY, 0, 0, False, "md is stuck", hung=True)]


@pytest.mark.parametrize("error", [OSError(5, "broken"), DriverError("broken"), TimeoutError()])
async def test_member_io_has_exactly_one_completion_after_any_error(
    rig: Rig, error: Exception
) -> None:
    rig.members.error = error
    entry = Entry(ARRAY, CommitVersion(1, 2), STATE)
    rig.start(
        WriteSuperblocks(entry),
        WriteNonces(3, ARRAY, (), False),
        DropNonces(3),
        ZeroSlot(ARRAY, INCARNATION, 1),
        ProbeMember(4, ARRAY, DEVICE),
        PrepareDevices(5, ARRAY, (), False),
        Fence(INCARNATION, "n", 7, NEVER),
    )
    await rig.wait_until(lambda: len(rig.events) == 5)
    why = str(error) or "TimeoutError"
    assert SuperblocksWritten(ARRAY, CommitVersion(1, 2), (), (), why) in rig.events
    assert NoncesWritten(3, Refusal(Code.PREPARE_FAILED, why), ()) in rig.events
    assert SlotZeroed(ARRAY, INCARNATION, why) in rig.events
    assert Probed(4, why) in rig.events
    assert Prepared(5, why, (), ()) in rig.events


async def test_concurrent_fence_requests_run_only_one_fence(rig: Rig) -> None:
    rig.start(Fence(INCARNATION, "n", 7, NEVER), Fence(INCARNATION, "n", 9, NEVER))
    rig.fencing.proceed.set()
    await rig.wait_for_events(Fenced(INCARNATION, "seen", 7))
    assert rig.fencing.calls == 1


async def test_a_fence_can_be_requested_again_from_its_completion(rig: Rig) -> None:
    """If the node answered during the fence and fell silent again, the core needs a new fence."""
    rig.responses[Fenced(INCARNATION, "seen", 7)] = Fence(INCARNATION, "n", 9, NEVER)
    rig.fencing.proceed.set()
    rig.start(Fence(INCARNATION, "n", 7, NEVER))
    await rig.wait_for_events(Fenced(INCARNATION, "seen", 9))


async def test_failures_of_members_come_from_the_driver(rig: Rig) -> None:
    assert rig.driver.listener is not None
    rig.driver.listener.member_failed(ARRAY, DEVICE, "write error", FailureKind.NONE)
    assert rig.events == [MemberFailed(ARRAY, DEVICE, "write error")]


async def test_an_unexpected_exception_is_fatal(rig: Rig) -> None:
    rig.driver.errors["apply"] = DriverError("not found")
    rig.start(apply(2)[0])
    await rig.wait_for_events(Applied(ARRAY, CommitVersion(1, 2), "not found"))
    bug = ValueError("bug")
    rig.driver.errors["apply"] = bug  # type: ignore[assignment]
    rig.start(apply(4)[0])
    await rig.wait_until(lambda: bool(rig.fatal_errors))
    assert rig.fatal_errors.pop() is bug
