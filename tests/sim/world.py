"""One seeded world: a heap of (time, seq, call), one random generator, all models, all checks."""

from __future__ import annotations

import heapq
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from mdcluster.core.effects import (
    Apply,
    Effect,
    HoldRange,
    LimitSync,
    MergeBits,
    Notify,
    PrepareDevices,
    ProbeMember,
    SetBits,
    StartSync,
    StopSync,
    Unblock,
    WriteNonces,
    WriteSuperblocks,
    ZeroSlot,
)
from mdcluster.core.events import Event, Line, PeerUp
from mdcluster.core.model import ArrayState, DeviceId, Life
from mdcluster.core.timing import Timing
from tests.sim.assembling import Assembler
from tests.sim.checkers import Checkers
from tests.sim.disks import Disk
from tests.sim.hosts import Core, Host
from tests.sim.network import Network, Weather
from tests.sim.shell import ArrayShell
from tests.sim.witness import Witnesses
from tests.sim.workload import Workload
from tests.timings import short

if TYPE_CHECKING:
    from tests.sim.words import Words

SIM_TIMING = short(
    apply_deadline_ms=1600,
    prepare_deadline_ms=1600,
    probe_deadline_ms=1200,
    hold_deadline_ms=1600,
    checkpoint_ms=300,
)
"""Timings and deadlines short enough to be met within a short run."""

WATCHDOG_TIMING = replace(
    SIM_TIMING, watchdog_ms=2000, device_timeout_ms=1500, write_deadline_ms=1400
)
"""Hosts have watchdogs, and a silent one is fenced by time alone."""


STAGES: tuple[type, ...] = (
    WriteSuperblocks,
    WriteNonces,
    PrepareDevices,
    ProbeMember,
    Apply,
    Unblock,
    HoldRange,
    SetBits,
    MergeBits,
    ZeroSlot,
    StartSync,
    LimitSync,
    StopSync,
)
"""Moments of a change or a pass at which something may be made to happen."""


@dataclass(slots=True)
class Quirks:
    """What the kernels, and the policies, of this world are like."""

    local_fault: str = "fail"
    re_add_delay_ms: int | None = None  # None: no automatic re-add
    copies_short: float = 0.0  # how many steps of a pass are cut short
    sweep_us: int = 300_000  # pause between two sweeps of clean bits
    keeps_needed: bool = False  # md keeps NEEDED bits until it copies them itself
    kernel_md: bool = False  # md recovers first, and takes no position with a bitmap
    chunk_blocks: int = 1  # of the bitmap
    block_bytes: int = 512  # the logical block size that md gives every array
    window_max_blocks: int = 32
    serial_holds: bool = False  # two hosts must never move holds at once (kernels before 6.7)
    jams: bool = False  # a failure while a hold is moved keeps md from all else (their raid10)
    stalls: bool = False  # a failure keeps who stops a sync from all else (any raid10)
    outlives: bool = False  # md, and lives, outlive their daemons
    fence_agent: bool = False  # a silent host is powered off; else one waits for an end
    stable_after_us: int = 0  # how long after a death all reads must be stable; 0: not checked
    seems_idle: bool = False  # no write is counted, so windows grow and slide under any load

    @property
    def write_count(self) -> int | None:
        return 0 if self.seems_idle else None

    @property
    def embedded(self) -> bool:
        """Whether md is the embedded driver: it has none of a kernel's ways with failed writes."""
        return not (self.kernel_md or self.outlives or self.jams or self.stalls)


class World:
    """Everything there is. `core_factory` makes the core of a host when it boots."""

    def __init__(
        self,
        seed: int,
        core_factory: Callable[[Host], Core],
        weather: Weather,
        *,
        timing: Timing = SIM_TIMING,
        words: Words | None = None,
        quirks: Quirks | None = None,
    ) -> None:
        self.seed = seed
        self.quirks = quirks or Quirks()
        self.at_stage: tuple[tuple[type, ...], Callable[[Host], None]] | None = None
        self.rng = random.Random(seed)
        self.timing = timing
        self.words = words
        self.now_us = 0
        self.events = 0
        self.load: Counter[str] = Counter()
        self.hosts: list[Host] = []
        self.disks: dict[str, Disk] = {}
        self.lives: dict[Life, Host] = {}
        self.dead_at_us: dict[Life, int] = {}
        self.fence_by_hand = False
        self.reservations = None  # of sites.py, where they fence
        self.must_stay_up = False  # no fault of this world justifies fencing a running host
        self.fence_slow_us = 0  # how long the providers take, at least
        self.acked_by_hand: set[Life] = set()
        self.make_core = core_factory
        self.make_shell: Callable[[Host], ArrayShell] = ArrayShell
        self.network = Network(self, weather)
        self.check = Checkers(self)
        self.workload = Workload(self)
        self.witnesses = Witnesses(self)
        self.assembler = Assembler(self)
        self.trouble = False  # faults and administrators are at work
        self._heap: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._seq = 0

    # --- making it -----------------------------------------------------------------------

    def add_host(self, name: str, *, spectator: bool = False) -> Host:
        host = Host(self, len(self.hosts), name, spectator=spectator)
        host.outlives = self.quirks.outlives
        self.hosts.append(host)
        return host

    def add_disk(self, path: str) -> Disk:
        disk = self.disks[path] = Disk(path)
        disk.data = [-self.rng.randrange(1, 1000) for _ in disk.data]
        return disk

    def set_lines(self, host: Host, lines: tuple[Line, ...]) -> None:
        host.lines = lines
        host.lines_digest = ",".join(f"{x.name}/{x.priority}/{x.spectator}" for x in lines)

    # --- time ----------------------------------------------------------------------------

    def at_us(self, at_us: int, call: Callable[..., None], *args: Any) -> None:
        self._seq += 1
        heapq.heappush(self._heap, (at_us, self._seq, call, args))

    def after_us(self, delay_us: int, call: Callable[..., None], *args: Any) -> None:
        self._seq += 1
        heapq.heappush(self._heap, (self.now_us + delay_us, self._seq, call, args))

    def run_until(self, until_us: int, done: Callable[[], bool] | None = None) -> bool:
        """Let time pass; stops early, returning True, when `done` says so (asked now and then)."""
        heap, pop = self._heap, heapq.heappop
        ask_us = self.now_us
        while heap and heap[0][0] <= until_us:
            self.now_us, _, call, args = pop(heap)
            self.events += 1
            call(*args)
            if done is not None and self.now_us >= ask_us:
                if done():
                    return True
                ask_us = self.now_us + 50_000
        self.now_us = until_us
        return False

    def write_delay_us(self) -> int:
        """How long a disk takes for a write; one in eight is slow."""
        draw = self.rng.random()
        return 50 + int(draw * 1000) if draw < 0.875 else int((draw - 0.87) * 300_000)

    # --- truth ---------------------------------------------------------------------------

    def disk_of(self, device: DeviceId) -> Disk | None:
        return next((d for d in self.disks.values() if d.device == device), None)

    def in_use(self, disk: Disk) -> bool:
        """Whether the newest state of any array has this disk as a member, even a faulty one."""
        return any(state.member(disk.device) for state in self.check.newest_arrays())

    def dead(self, life: Life) -> bool:
        """By wall truth: stopped, and nothing it sent can still land."""
        return life in self.dead_at_us

    def fenced(self, life: Life) -> bool:
        """What the fencing providers can tell."""
        if not self.dead(life):
            return False
        owner = self.lives[life]
        restarted = owner.up and owner.life != life  # the new process has the old one's lock
        return restarted or not self.fence_by_hand or life in self.acked_by_hand

    def locked_out(self, life: Life, disks: list[Disk | None]) -> bool:
        return all(disk is not None and life in disk.preempted for disk in disks)

    def array(self, uuid: str) -> ArrayState | None:
        return self.check.newest_array(uuid)

    # --- observation ---------------------------------------------------------------------

    def stepping(self, host: Host, event: Event) -> None:
        """A core is about to see an event."""
        if type(event) is PeerUp:
            self.witnesses.connected(host, event.life.node)
        if self.words is not None:
            self.words.event(self, host, event)

    def saw(self, host: Host, effect: Effect) -> None:
        """A host carries out an effect."""
        self.load[type(effect).__name__] += 1
        if self.at_stage is not None and type(effect) in self.at_stage[0]:
            call, self.at_stage = self.at_stage[1], None
            self.after_us(self.rng.randrange(1, 4_000), call, host)
        if self.words is not None:
            self.words.effect(self, host, effect)

    def noticed(self, host: Host, effect: Notify) -> None:
        self.load["seen_" + effect.kind] += 1
        host.gave_up = host.gave_up or effect.kind == "array_left"
        if effect.kind == "md_hangs":
            self.after_us(1_000_000, host.reset)
        if self.words is not None:
            self.words.effect(self, host, effect)

    def say(self, host: Host | None, *what: object) -> None:
        """A fault, or an action of the workload, in words."""
        if self.words is not None:
            self.words.line(self, host, " ".join(str(one) for one in what))
