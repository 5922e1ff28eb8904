"""The simulated world: its event queue, random generator, models and checkers."""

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
    LimitSync,
    MergeBits,
    Notify,
    PrepareDevices,
    ProbeMember,
    SetBits,
    SetSuspendedRange,
    StartSync,
    StopSync,
    UnblockMembers,
    WriteNonces,
    WriteSuperblocks,
    ZeroSlot,
)
from mdcluster.core.events import Event, NodeSpec, PeerUp
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.features import FIRST_FEATURE_LEVEL
from mdcluster.core.model.ids import CLUSTER_KEY, DeviceId, Incarnation
from mdcluster.core.timing import Timing
from tests.sim.assembling import Assembler
from tests.sim.checkers import Checkers
from tests.sim.disks import Disk
from tests.sim.hosts import Core, Host
from tests.sim.network import Network, NetworkQuality
from tests.sim.shell import ArrayShell
from tests.sim.witness import Witnesses
from tests.sim.workload import Workload
from tests.timings import short_timing

if TYPE_CHECKING:
    from tests.sim.replay_log import ReplayLog

SIM_TIMING = short_timing(
    apply_deadline_ms=1600,
    prepare_deadline_ms=1600,
    probe_deadline_ms=1200,
    hold_deadline_ms=1600,
    checkpoint_ms=300,
)
"""Timeouts and deadlines that are short enough to expire within a simulated run."""

WATCHDOG_TIMING = replace(
    SIM_TIMING, watchdog_ms=2000, device_timeout_ms=1500, write_deadline_ms=1400
)
"""Timings for hosts with watchdogs: a silent host counts as fenced once its reset is certain."""


STAGE_EFFECTS: tuple[type, ...] = (
    WriteSuperblocks,
    WriteNonces,
    PrepareDevices,
    ProbeMember,
    Apply,
    UnblockMembers,
    SetSuspendedRange,
    SetBits,
    MergeBits,
    ZeroSlot,
    StartSync,
    LimitSync,
    StopSync,
)
"""The effects that mark the steps of a change or sync. The "stage" fault strikes just after one."""


@dataclass(slots=True)
class Quirks:
    """The kernel behaviour and the cluster policies of one simulated run."""

    local_fault: str = "fail"
    re_add_delay_ms: int | None = None  # None disables automatic re-adds
    short_step_probability: float = (
        0.0  # the probability that a sync step copies less than it should
    )
    bit_clear_interval_us: int = (
        300_000  # the interval at which md clears bitmap bits of finished writes
    )
    keeps_needed_bits: bool = False  # md keeps a NEEDED bit until this host has copied the chunk
    kernel_md: bool = False  # md behaves like the kernel's, as described in `mdmodel.py`
    chunk_blocks: int = 1  # the size of a bitmap chunk
    block_bytes: int = 512  # the logical block size that md gives every array
    window_max_blocks: int = 32
    serial_suspend: bool = False  # hosts must move suspended ranges in turn (Linux before 6.7)
    range_move_blocks_md: bool = (
        False  # a failed write blocks md while a suspended range moves (raid10 before 6.7)
    )
    sync_stop_blocks_md: bool = (
        False  # a failed write blocks md while it stops a sync (raid10, any kernel)
    )
    arrays_outlive_daemon: bool = (
        False  # arrays keep running, in the same incarnation, after their daemon exits
    )
    path_retry_ms: int = 1000  # only in worlds with error gates
    fence_agent: bool = False  # a fence agent powers off silent hosts
    reads_stable_after_us: int = (
        0  # reads must be stable this long after a host dies; 0 means unchecked
    )
    shares_disks: bool = False  # all members are partitions of one disk
    reports_no_writes: bool = (
        False  # hosts report no writes, so sync windows grow and slide under load
    )

    @property
    def write_count(self) -> int | None:
        return 0 if self.reports_no_writes else None

    @property
    def embedded(self) -> bool:
        """Whether md behaves like the embedded driver, because no kernel quirk is enabled."""
        return not (
            self.kernel_md
            or self.arrays_outlive_daemon
            or self.range_move_blocks_md
            or self.sync_stop_blocks_md
        )


class World:
    """The hosts, disks, network and true time of a run. `core_factory` builds a daemon's core."""

    def __init__(
        self,
        seed: int,
        core_factory: Callable[[Host], Core],
        network_quality: NetworkQuality,
        *,
        timing: Timing = SIM_TIMING,
        replay_log: ReplayLog | None = None,
        quirks: Quirks | None = None,
    ) -> None:
        self.seed = seed
        self.quirks = quirks or Quirks()
        self.stage_trigger: tuple[tuple[type, ...], Callable[[Host], None]] | None = None
        self.rng = random.Random(seed)
        self.timing = timing
        self.replay_log = replay_log
        self.now_us = 0
        self.events = 0
        self.event_counts: Counter[str] = Counter()
        self.hosts: list[Host] = []
        self.disks: dict[str, Disk] = {}
        self.incarnations: dict[Incarnation, Host] = {}
        self.dead_at_us: dict[Incarnation, int] = {}
        self.manual_fencing = False
        self.reservations = None  # a `Reservations` if SCSI reservations fence hosts
        self.failovers = None  # a `failover.Failovers` if the hosts have agents
        self.held_level = None  # a `held_levels.HeldLevel` if the hosts begin with a hold
        self.must_stay_up = False  # if set, fencing a running host is a violation
        self.fence_slow_us = 0  # extra delay before a fence provider answers
        self.manually_fenced: set[Incarnation] = set()
        self.make_core = core_factory
        self.make_shell: Callable[[Host], ArrayShell] = ArrayShell
        self.network = Network(self, network_quality)
        self.check = Checkers(self)
        self.workload = Workload(self)
        self.witnesses = Witnesses(self)
        self.assembler = Assembler(self)
        self.in_fault_phase = False  # True during the phase that injects faults and commands
        self._heap: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._seq = 0

    @property
    def feature_level(self) -> int:
        """The cluster's committed feature level."""
        entry = self.check.committed_newest.get(CLUSTER_KEY)
        return entry.state.level if entry else FIRST_FEATURE_LEVEL

    def supports(self, feature: Feature) -> bool:
        return feature.exists_at(self.feature_level)

    def add_host(self, name: str, *, spectator: bool = False) -> Host:
        host = Host(self, len(self.hosts), name, spectator=spectator)
        host.arrays_outlive_daemon = self.quirks.arrays_outlive_daemon
        self.hosts.append(host)
        return host

    def add_disk(self, path: str) -> Disk:
        disk = self.disks[path] = Disk(path)
        disk.data = [-self.rng.randrange(1, 1000) for _ in disk.data]
        return disk

    def set_node_specs(self, host: Host, lines: tuple[NodeSpec, ...]) -> None:
        host.node_specs = lines
        host.clusterips_digest = ",".join(f"{x.name}/{x.priority}/{x.spectator}" for x in lines)

    # --- the event queue ------------------------------------------------------------------

    def at_us(self, at_us: int, call: Callable[..., None], *args: Any) -> None:
        self._seq += 1
        heapq.heappush(self._heap, (at_us, self._seq, call, args))

    def after_us(self, delay_us: int, call: Callable[..., None], *args: Any) -> None:
        self._seq += 1
        heapq.heappush(self._heap, (self.now_us + delay_us, self._seq, call, args))

    def run_until(self, until_us: int, done: Callable[[], bool] | None = None) -> bool:
        """Run events until `until_us`. Return True early if `done`, polled every 50 ms, is true."""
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
        """Draw the latency of a disk write. One write in eight is slow."""
        draw = self.rng.random()
        return 50 + int(draw * 1000) if draw < 0.875 else int((draw - 0.87) * 300_000)

    # --- the true state of the world ------------------------------------------------------

    def disk_of(self, device: DeviceId) -> Disk | None:
        return next((d for d in self.disks.values() if d.device == device), None)

    def in_use(self, disk: Disk) -> bool:
        """Whether the disk is a member, even a faulty one, in the newest state of any array."""
        return any(state.member(disk.device) for state in self.check.newest_arrays())

    def is_dead(self, incarnation: Incarnation) -> bool:
        """Whether the incarnation has really ended, so that none of its writes can still land."""
        return incarnation in self.dead_at_us

    def is_provably_fenced(self, incarnation: Incarnation) -> bool:
        """Whether a fence provider could confirm that the incarnation is dead."""
        if not self.is_dead(incarnation):
            return False
        owner = self.incarnations[incarnation]
        restarted = (
            owner.up and owner.incarnation != incarnation
        )  # a restart proves that the old process ended
        return restarted or not self.manual_fencing or incarnation in self.manually_fenced

    def is_preempted(self, incarnation: Incarnation, disks: list[Disk | None]) -> bool:
        return all(disk is not None and incarnation in disk.preempted for disk in disks)

    def array(self, uuid: str) -> ArrayState | None:
        return self.check.newest_array(uuid)

    # --- hooks that hosts call, for statistics and the replay log -------------------------

    def on_event(self, host: Host, event: Event) -> None:
        """Observe an event just before the host's core handles it."""
        if type(event) is PeerUp:
            self.witnesses.connected(host, event.incarnation.node)
        self.check.failure_records.on_event(host, event)
        if self.replay_log is not None:
            self.replay_log.event(self, host, event)

    def on_effect(self, host: Host, effect: Effect) -> None:
        """Count and log an effect that a host runs, and trigger a fault that waits for it."""
        self.event_counts[type(effect).__name__] += 1
        if self.stage_trigger is not None and type(effect) in self.stage_trigger[0]:
            call, self.stage_trigger = self.stage_trigger[1], None
            self.after_us(self.rng.randrange(1, 4_000), call, host)
        if self.replay_log is not None:
            self.replay_log.effect(self, host, effect)

    def on_notification(self, host: Host, effect: Notify) -> None:
        self.event_counts["seen_" + effect.kind] += 1
        host.has_left_array = host.has_left_array or effect.kind == "array_left"
        if effect.kind == "md_hangs":
            self.after_us(1_000_000, host.reset)
        if self.replay_log is not None:
            self.replay_log.effect(self, host, effect)

    def log(self, host: Host | None, *what: object) -> None:
        """Add a line about a fault or a command to the replay log."""
        if self.replay_log is not None:
            self.replay_log.line(self, host, " ".join(str(one) for one in what))
