"""Hosts on shared disks, each with an embedded driver and the core's sync logic, but no network.

All hosts apply a commit and then unblock writes. Effects run one at a time, as in
`mdcluster.runtime.effects.executor`, so that a test can inject any event between two effects.
"""

import asyncio
import errno
import random
from contextlib import suppress
from pathlib import Path

from mdcluster.core import effects as e
from mdcluster.core.config import NodeConfig
from mdcluster.core.env import Env
from mdcluster.core.events import BitsSet, RangeSuspended, SlotZeroed, SyncReached, SyncStopped
from mdcluster.core.local.read_pinning import must_pin
from mdcluster.core.local.suspensions import Suspensions
from mdcluster.core.messages import SuspendRange, SuspendRangeAck
from mdcluster.core.model.array import ArrayState, SyncLimits
from mdcluster.core.model.changes import (
    AddRunningNode,
    ArrayChange,
    BeginSync,
    Checkpoint,
    EndIncarnation,
    SetPaused,
)
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.arrays import apply_change, is_resyncing_dead_nodes
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.geometry import needs_sync
from mdcluster.core.timing import Timing
from mdcluster.core.writer.sync.job import SyncJob
from mdcluster.core.writer.sync.windows import resume_point
from mdcluster.md.io.faults import Direction, FaultInjector, IoPurpose, PendingIo
from mdcluster.md.plan import Step, no_hook, plan, run_steps
from mdcluster.md.results import DriverError
from tests.support.md_builders import make_embedded_driver, make_scrub
from tests.unit.md.driver_suite import ARRAY, BLOCK, SECTOR, wait_until
from tests.unit.md.embedded.shared_disks import (
    DataModel,
    Disks,
    content,
    numbers_in,
    slot_offset_sectors,
)

LIMITS = SyncLimits(window_min_sectors=128, window_max_sectors=256, window_start_sectors=128)


class Host:
    """One incarnation of a node."""

    def __init__(self, node: str, boot: int, folder: Path) -> None:
        self.incarnation = Incarnation(NodeId(node), f"boot{boot}")
        self.faults = FaultInjector()
        self.driver = make_embedded_driver(
            folder,
            lambda: None,
            write_deadline_ms=10**6,
            injector=self.faults,
            bitmap_clear_ms=10**7,
        )
        self.env = Env(NodeConfig(self.incarnation, node, Timing(), 0))
        self.holds = Suspensions(self.env)
        self.sync_job: SyncJob | None = None
        self.queue: list[e.Effect] = []
        self.writes: set[asyncio.Task[None]] = set()

    @property
    def runs_array(self) -> bool:
        return ARRAY in self.driver.arrays()

    async def run_effect(self, effect: e.Effect, disks: Disks, state: ArrayState) -> None:
        driver, now = self.driver, self.sync_job
        if isinstance(effect, e.SetSuspendedRange):
            held = effect.lo_sectors, effect.hi_sectors
            if self.runs_array:
                await driver.suspend_range(ARRAY, *held)
            clean = not self.runs_array or driver.status(ARRAY).clean
            self.holds.on_range_suspended(RangeSuspended(ARRAY, *held, clean, ""))
        elif isinstance(effect, e.StopSync):
            if self.runs_array:
                await driver.stop_sync(ARRAY)
            if now is not None:
                now.on_sync_stopped(SyncStopped(ARRAY, effect.serial))
        elif now is None or not self.runs_array:
            return
        elif isinstance(effect, e.SetBits):
            await driver.set_bits(ARRAY, effect.lo_sectors, effect.hi_sectors)
            now.on_bits_set(BitsSet(ARRAY, effect.serial, driver.next_dirty(ARRAY, 0), ""))
        elif isinstance(effect, e.MergeBits):
            await driver.merge_bits(ARRAY, tuple(map(slot_offset_sectors, effect.slots)))
            now.on_bits_set(BitsSet(ARRAY, effect.serial, driver.next_dirty(ARRAY, 0), ""))
        elif isinstance(effect, e.ZeroSlot):
            disks.zero_slot(state, effect.index)
            now.on_slot_zeroed(SlotZeroed(ARRAY, effect.incarnation, ""))
        elif isinstance(effect, e.StartSync):
            with suppress(DriverError):  # The first `LimitSync` reports the error.
                scrub = make_scrub(effect.repair, copies=Copies(state))
                await driver.begin_sync(ARRAY, effect.kind, effect.position_sectors, scrub)
        elif isinstance(effect, e.LimitSync):
            now.on_sync_reached(await self._copy(effect))

    async def _copy(self, effect: e.LimitSync) -> SyncReached:
        try:
            step = await self.driver.limit_sync(ARRAY, effect.hi_sectors)
        except DriverError as error:
            return SyncReached(ARRAY, effect.serial, 0, 0, 0, 0, str(error))
        return SyncReached(
            ARRAY,
            effect.serial,
            step.position_sectors,
            step.planned_sectors,
            step.copied_sectors,
            step.next_dirty_sectors,
            "",
        )


class Hosts:
    """The live hosts, the committed state of their array, and the model of its data."""

    def __init__(self, folder: Path, disks: Disks, state: ArrayState, rng: random.Random) -> None:
        self.state, self.disks, self.rng = state, disks, rng
        self.model = DataModel(disks.copies(state))
        self.alive: list[Host] = []
        self.history: list[str] = []
        self._folder = folder
        self._boots = self._term = self._started_serial = 0
        self._proposals: list[ArrayChange] = []
        self.writer = self.boot("node0")

    @property
    def running_hosts(self) -> list[Host]:
        return [host for host in self.alive if host.runs_array]

    # --- Joins and commits ---------------------------------------------------------------------

    def boot(self, node: str) -> Host:
        self._boots += 1
        folder = self._folder / f"boot{self._boots}"
        folder.mkdir()
        self.alive.append(Host(node, self._boots, folder))
        return self.alive[-1]

    async def join(self, host: Host) -> None:
        """Let `host` run the array once the sync is idle, since the host may write at once."""
        now = self.writer.sync_job
        if now is not None:
            now.pause("a node joins")
        if now is None or now.is_fully_paused:
            await self.commit(AddRunningNode(ARRAY, host.incarnation))
        if now is not None:
            now.resume("a node joins")

    async def commit(self, change: ArrayChange) -> bool:
        """Commit and apply `change`. Return False if it is refused or changes nothing."""
        if isinstance(change, SetPaused) and change.on and is_resyncing_dead_nodes(self.state):
            return False
        before = state = self.state
        for one in (*self._checkpoint(change), change):
            runners = tuple(host.incarnation for host in self.alive)
            result = apply_change(state, one, others=(), prepared=runners)
            if isinstance(result, Refusal):
                return False
            state = result
        if state is before:
            return False
        self.history.append(str(change))
        if {m.device for m in before.in_sync} - {m.device for m in state.in_sync}:
            self.model.note_members_dropped(self.disks.copies(before), state)
        self.state = state
        for host in self.rng.sample(self.alive, len(self.alive)):
            await self._apply(host)
        for host in self.running_hosts:
            await self._unblock_writes(host)
        self._publish_state()
        await self.settle()
        return True

    def _checkpoint(self, change: ArrayChange) -> list[Checkpoint]:
        """Return the checkpoint that the writer's `ProposalEvaluator` would add to `change`."""
        sync, now = self.state.sync, self.writer.sync_job
        if sync is None or not isinstance(change, SetPaused | EndIncarnation):
            return []
        found = Checkpoint(ARRAY, sync.serial, self._resume_point())
        if now is not None and now.serial == sync.serial:
            found = now.checkpoint()
        return [found] if found.position_sectors >= sync.position_sectors else []

    async def _apply(self, host: Host) -> None:
        slot = self.state.slot_of(host.incarnation)
        if slot is not None and not host.runs_array:
            self.disks.zero_slot(self.state, slot.index)
        await run_steps(host.driver, self._plan(host), no_hook)
        assert self._plan(host) == ()

    def _plan(self, host: Host) -> tuple[Step, ...]:
        status = host.driver.status(ARRAY) if host.runs_array else None
        slot = self.state.slot_of(host.incarnation)
        at = -1 if slot is None else slot_offset_sectors(slot.index)
        return plan(status, self.state, host.incarnation, self.disks.paths, slot_offset_sectors=at)

    async def _unblock_writes(self, host: Host) -> None:
        for member in host.driver.status(ARRAY).members:
            if member.faulty:
                await host.driver.unblock(ARRAY, member.device)
        await host.driver.activate(ARRAY)
        await host.driver.pin_reads(ARRAY, must_pin(self.state, frozenset()))

    def _publish_state(self) -> None:
        """Pass the new state to the sync and the hosts, as the writer's `SyncRunner` does."""
        now, others = self.writer.sync_job, set(self.state.running) - {self.writer.incarnation}
        if now is not None:
            for incarnation in sorted(now.other_nodes - others):
                now.on_node_left(incarnation)
            for incarnation in sorted(others):
                now.on_joined(incarnation)
            now.on_state(self.state)
        for host in self.alive:
            host.holds.lift_if_sync_ended(self.state)

    # --- Running syncs -------------------------------------------------------------------------

    async def step(self) -> bool:
        """Run the next commit, effect, sync or timer. Return False if there is nothing to do."""
        self._route_effects()
        if self._proposals:
            await self.commit(self._proposals.pop(0))
        elif busy := [host for host in self.alive if host.queue]:
            host = self.rng.choice(busy)
            await host.run_effect(host.queue.pop(0), self.disks, self.state)
        elif self.writer.sync_job is None:
            return await self._start_next_sync()
        elif self.writer.sync_job.done:
            self.writer.sync_job = None
        else:
            self._fire_next_timer(self.writer.env, self.writer.sync_job)
        return True

    def _route_effects(self) -> None:
        """Deliver messages at once, and queue the other effects for `step`."""
        nodes = {host.incarnation.node: host for host in self.alive}
        while sent := [(host, x) for host in self.alive for x in host.env.take_effects()]:
            for host, effect in sent:
                if not isinstance(effect, e.Send):
                    host.queue += [effect] * (not isinstance(effect, e.Notify))
                elif (to := nodes.get(effect.to)) and isinstance(effect.message, SuspendRange):
                    to.holds.on_suspend_range(host.incarnation, effect.message)
                elif to and to.sync_job is not None and isinstance(effect.message, SuspendRangeAck):
                    to.sync_job.on_suspend_ack(host.incarnation, effect.message)

    async def _start_next_sync(self) -> bool:
        kind = needs_sync(self.state)
        if kind is None or self.state.sync_blocked or not self.writer.runs_array:
            return False
        if self.state.sync is None:
            self._started_serial = self.state.last_sync_serial + 1
            await self.commit(BeginSync(ARRAY, kind))
        assert self.state.sync is not None
        self.writer.sync_job = SyncJob(
            self.writer.env,
            LIMITS,
            self.state,
            frozenset(self.state.running) - {self.writer.incarnation},
            self._resume_point(),
            self.state.sync.serial != self._started_serial,
            term=self._term,
            propose=self._proposals.append,
        )
        self.writer.sync_job.begin()
        return True

    def _resume_point(self) -> int:
        return resume_point(self.state, [r for host in self.alive for r in host.holds.reports()])

    def _fire_next_timer(self, env: Env, now: SyncJob) -> None:
        assert env.timers.next_ms is not None, now.waiting()
        for host in self.alive:
            host.env.now_ms = max(host.env.now_ms, env.timers.next_ms)
        for key in env.timers.take_due(env.now_ms):
            now.on_timer(key)

    async def transfer_writer(self) -> None:
        """Stop the writer's sync completely, then transfer the writer role to a random host."""
        old, now = self.writer, self.writer.sync_job
        if now is not None:
            now.stop()
            self._route_effects()
            while old.queue:
                await old.run_effect(old.queue.pop(0), self.disks, self.state)
            old.holds.note_own_sync_progress(now.report())
        self._make_writer(self.rng.choice(self.alive))

    def _make_writer(self, host: Host) -> None:
        self.history.append(f"{host.incarnation} is the writer")
        self.writer.sync_job, self.writer = None, host
        self._term, self._started_serial = self._term + 1, 0
        self._proposals.clear()

    # --- Application I/O -----------------------------------------------------------------------

    async def read(self, host: Host) -> None:
        """Read the whole array on `host`, and check the data against the model."""
        busy = set(self.model.busy)
        data = await host.driver.backend(ARRAY).read(0, len(self.model) * SECTOR)
        self.model.check_read(numbers_in(data), busy | self.model.busy)

    async def write(self, host: Host) -> None:
        """Start a write at a random offset, and return once it has completed or is blocked."""
        sectors = self._random_free_range()
        self.model.busy |= set(sectors)
        host.writes.add(
            asyncio.create_task(self._write(host, sectors, self.disks.next_write_number()))
        )
        await self.settle()

    def _random_free_range(self) -> range:
        """Return a random range of a few blocks that have no write in progress."""
        block = BLOCK // SECTOR
        free = [at for at in range(0, len(self.model), block) if at not in self.model.busy]
        lo = hi = self.rng.choice(free)
        for _ in range(self.rng.choice((1, 2, 8))):
            hi += block * (hi in free)
        return range(lo, hi)

    async def _write(self, host: Host, sectors: range, number: int) -> None:
        data = content([number] * len(sectors))
        try:
            await host.driver.backend(ARRAY).write(sectors.start * SECTOR, data)
            self.model.note_acknowledged(sectors, number)
        except OSError:
            assert host not in self.alive
            self.model.note_interrupted(sectors, number)
        finally:
            self.model.busy -= set(sectors)

    async def settle(self) -> None:
        """Wait until each write has completed, is suspended, or is blocked by a failure."""

        def settled() -> bool:
            writes = [host.driver.backend(ARRAY).writes for host in self.running_hosts]
            return all(one.failure_pending or not one.in_flight for one in writes)

        for _ in range(3):
            await asyncio.sleep(0)
            await wait_until(settled)

    # --- Host crashes --------------------------------------------------------------------------

    async def power_cut(self, host: Host) -> None:
        """Crash `host` in the middle of writes or a sync window. The survivors pin their reads."""
        self.history.append(f"{host.incarnation} dies")
        if host.runs_array and host.queue and isinstance(host.queue[0], e.LimitSync):
            self._fail_writes(host, 0.5, IoPurpose.COPY)
            await host.run_effect(host.queue.pop(0), self.disks, self.state)
        for _ in range(self.rng.randint(0, 5) * host.runs_array):
            await self._torn_write(host)
        self.alive.remove(host)
        self._fail_writes(host, 1)
        await host.driver.close()
        await asyncio.gather(*host.writes)
        for other in self.running_hosts:
            await other.driver.pin_reads(ARRAY, True)

    def _fail_writes(self, host: Host, chance: float, purpose: IoPurpose | None = None) -> None:
        def refuse(_: PendingIo) -> None:
            if self.rng.random() < chance:
                raise OSError(errno.EIO, "power cut")

        for path in self.disks.paths.values():
            host.faults.add_hook(path, refuse, direction=Direction.WRITE, purpose=purpose)

    async def _torn_write(self, host: Host) -> None:
        """Simulate a torn write: run it, then restore old data in random sectors of each copy."""
        array, sectors, number = (
            host.driver.backend(ARRAY),
            self._random_free_range(),
            self.disks.next_write_number(),
        )
        places = [
            (member.entry.device, copy.offset_sectors, piece.length_sectors)
            for piece in array.geometry.pieces(sectors.start, sectors.stop)
            for copy in piece.copies
            for member in array.members.members_in_role(copy.role)
        ]
        before = [self.disks.get(*place) for place in places]
        data = content([number] * len(sectors))
        task = asyncio.create_task(array.write(sectors.start * SECTOR, data))
        await self.settle()
        self.model.note_interrupted(sectors, number)
        if not task.done():
            task.cancel()  # The write is waiting. If a failure blocks it, it is already on disk.
            return
        for (disk, at, _), old in zip(places, before, strict=True):
            kept = self.rng.choice((0, 0.5, 1))
            self.disks.put(disk, at, [number if self.rng.random() < kept else n for n in old])

    async def end_dead_incarnations(self) -> None:
        """Commit the end of each crashed incarnation, after replacing the writer if it crashed."""
        if self.writer not in self.alive:
            self._make_writer(self.rng.choice(self.alive or [self.boot("node0")]))
        incarnations = {host.incarnation for host in self.alive}
        for incarnation in [
            incarnation for incarnation in self.state.running if incarnation not in incarnations
        ]:
            if self.writer.sync_job is not None:
                self.writer.sync_job.on_node_left(incarnation)
            assert await self.commit(EndIncarnation(ARRAY, incarnation))

    async def close(self) -> None:
        for host in self.alive:
            for task in host.writes:
                task.cancel()
            await asyncio.gather(*host.writes, return_exceptions=True)
            await host.driver.close()
