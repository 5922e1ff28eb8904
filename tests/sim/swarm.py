"""The random configuration of each seed, and the phases of a simulated run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from random import Random
from typing import TYPE_CHECKING

from mdcluster.core.events import ClusteripsChanged, NodeSpec
from mdcluster.core.model.syncs import ScrubPhase
from mdcluster.core.rules.sync.unowned import is_sync_due
from mdcluster.core.timing import WATCHDOG_TIMEOUTS_TO_RESET, Timing
from tests.sim import large_clusters, retiming
from tests.sim.checkers import Violation
from tests.sim.disks import BLOCKS
from tests.sim.excuses import Excuse
from tests.sim.faults import FAULTS, SECOND_US, Faults
from tests.sim.held_levels import HeldLevel, Hold
from tests.sim.hosts import RESTART_MS, Core, Host
from tests.sim.network import NetworkQuality
from tests.sim.verbs import CHANGE_VOTERS, VERBS, draw_verbs
from tests.sim.workload import RAID10_SHAPES
from tests.sim.world import SIM_TIMING, WATCHDOG_TIMING, Quirks, World

if TYPE_CHECKING:
    from tests.sim.replay_log import ReplayLog

RAID10_SHARE = 0.3
"""The share of seeds whose initial arrays are raid10."""
SLOW_STORE_SHARE = 0.2
"""The share of seeds in which state directories are sometimes slow."""
WATCHDOG_SHARE = 0.2
"""The share of seeds in which the hosts have watchdogs."""


@dataclass(slots=True)
class RunConfig:
    """The configuration of one run. Each run uses only some faults and commands (swarm testing)."""

    hosts: int = 3
    spectators: int = 0
    disks: int = 2
    raid10: tuple[int, int, int] | None = None  # one of `RAID10_SHAPES`; overrides `disks`
    spares: int = 0
    arrays: int = 1
    assume_clean: bool = False
    bitmap: bool = True
    size_blocks: int = BLOCKS
    network_quality: NetworkQuality = field(default_factory=NetworkQuality)
    faults: tuple[str, ...] = ()
    fault_pause_us: int = SECOND_US
    admin_actions: tuple[str, ...] = ()
    admin_pause_us: int = SECOND_US
    manual_fencing: bool = False
    drift: bool = False
    fault_phase_us: int = 10 * SECOND_US
    settle_limit_us: int = 25 * SECOND_US
    late_voter: bool = False
    timing: Timing = SIM_TIMING
    quirks: Quirks = field(default_factory=Quirks)
    dry_runs: bool = False
    bad_sector_seed: int | None = (
        None  # the random seed for bad sectors, or None for no bad sectors
    )
    crash_loses_bits: bool = False  # a host crash loses the newest bitmap bits
    hold: Hold | None = None
    script: Callable[[Run], None] | None = None
    setup: Callable[[Run], None] | None = None  # called before the first host starts


def random_config(seed: int) -> RunConfig:
    """Draw the seed's configuration, without using the run's own random generator."""
    rng = Random(seed * 2_654_435_761 + 17)
    network_quality = NetworkQuality(
        delay_max_us=rng.choice((400, 1_000, 5_000, 20_000)),
        loss=rng.choice((0.0, 0.0, 0.0, 0.02, 0.1, 0.3)),
        duplicate=rng.choice((0.0, 0.0, 0.05, 0.2)),
        in_order=rng.random() < 0.6,
    )
    faults = tuple(rng.sample(FAULTS, rng.randrange(1, 8)))
    admin = draw_verbs(rng)
    if "lost_state" in faults:
        admin = tuple(kind for kind in admin if kind not in CHANGE_VOTERS)
    arrays_outlive_daemon = rng.random() < 0.4
    quirks = Quirks(
        local_fault=rng.choice(("fail", "fail", "leave")),
        short_step_probability=rng.choice((0.0, 0.0, 0.05, 0.3)),
        bit_clear_interval_us=rng.choice((300_000, 1_000_000, 3_000_000)),
        keeps_needed_bits=rng.random() < 0.5,
        arrays_outlive_daemon=arrays_outlive_daemon,
        fence_agent=arrays_outlive_daemon and rng.random() < 0.6,
    )
    late_rng = Random(seed * 40_503 + 5)  # a second generator keeps the draws of `rng` unchanged
    quirks.kernel_md = late_rng.random() < 0.6
    quirks.chunk_blocks = late_rng.choice((1, 1, 4, 8))
    quirks.serial_suspend = late_rng.random() < 0.4
    quirks.window_max_blocks = late_rng.choice((32, 32, 4))
    quirks.range_move_blocks_md = quirks.serial_suspend and late_rng.random() < 0.5
    quirks.re_add_delay_ms = Random(f"re-add {seed}").choice((100, 700, *[None] * 6))
    config = RunConfig(
        quirks=quirks,
        hosts=rng.choice((3, 3, 3, 4, 5)),
        spectators=int(rng.random() < 0.15),
        disks=rng.choice((2, 2, 3, 3)),
        spares=int(rng.random() < 0.25),
        arrays=rng.choice((1, 1, 1, 2)),
        assume_clean=rng.random() < 0.3,
        network_quality=network_quality,
        faults=faults,
        fault_pause_us=rng.choice((300_000, 700_000, 1_500_000, 3_000_000)),
        admin_actions=admin,
        admin_pause_us=rng.choice((300_000, 500_000, 1_500_000)),
        manual_fencing=rng.random() < 0.2,
        drift=rng.random() < 0.5,
        late_voter=rng.random() < 0.3 and "lost_state" not in faults,
        size_blocks=rng.choice((BLOCKS, BLOCKS, 16, 7)),
    )
    if late_rng.random() < WATCHDOG_SHARE:
        config.timing = WATCHDOG_TIMING
        config.settle_limit_us += (
            WATCHDOG_TIMING.watchdog_fence_ms + WATCHDOG_TIMEOUTS_TO_RESET * RESTART_MS
        ) * 1000
    if "exclusive" in admin:
        config.settle_limit_us += (
            60 * SECOND_US
        )  # the writer role must move to each array's owner to sync
    if late_rng.random() < RAID10_SHARE:
        config.raid10 = late_rng.choice(RAID10_SHAPES)
    config.dry_runs = late_rng.random() < 0.5
    config.bitmap = "toggle_bitmap" not in admin or late_rng.random() < 0.7
    config.faults += ("store_slow",) * (late_rng.random() < SLOW_STORE_SHARE)
    quirks.sync_stop_blocks_md = late_rng.random() < 0.5
    quirks.block_bytes = 4096 if seed % 11 == 0 else 512
    config.crash_loses_bits = quirks.kernel_md and Random(f"overtaking {seed}").random() < 0.6
    quirks.reports_no_writes = Random(f"seems idle {seed}").random() < 0.3
    quirks.shares_disks = Random(f"one disk {seed}").random() < 0.25
    config.bad_sector_seed = seed
    if large_clusters.is_large(seed):  # Slots are read only in arrays that need no sync.
        config.arrays, config.assume_clean = 2, True
    if config.crash_loses_bits:
        config.settle_limit_us += 30 * SECOND_US  # repairs after crashes need more writer transfers
    return config


class Run:
    """The simulation of one seed, from bootstrap until the cluster has settled."""

    def __init__(
        self,
        seed: int,
        core_factory: Callable[[Host], Core],
        config: RunConfig | None = None,
        *,
        replay_log: ReplayLog | None = None,
    ) -> None:
        self.config = config if config is not None else random_config(seed)
        self.world = World(
            seed,
            core_factory,
            self.config.network_quality,
            timing=self.config.timing,
            replay_log=replay_log,
            quirks=replace(self.config.quirks),
        )
        self.world.workload.size_blocks = self.config.size_blocks
        self.world.workload.dry_runs = self.config.dry_runs
        self.world.workload.bitmap = self.config.bitmap
        self.world.manual_fencing = self.config.manual_fencing
        self.world.check.lost_bits.enabled = self.config.crash_loses_bits
        self.rng = self.world.rng
        self.faults = Faults(self.world, self.boot)
        self.extra_unsettled_reasons: Callable[[], list[str]] = (
            list  # a script's additions to `unsettled_reasons`
        )
        self._add_hosts()
        if self.config.hold is not None:
            self.world.held_level = HeldLevel(self.world, self.config.hold)
        if self.config.setup is not None:
            self.config.setup(self)

    @property
    def in_fault_phase(self) -> bool:
        return self.world.in_fault_phase

    def _add_hosts(self) -> None:
        config, world = self.config, self.world
        for index in range(config.hosts + config.late_voter):
            world.add_host(f"n{index}")
        for index in range(config.spectators):
            world.add_host(f"s{index}", spectator=True)
        first = self._node_specs(config.hosts)
        for host in world.hosts:
            world.set_node_specs(host, first)
            host.clock_offset_us = self.rng.randrange(SECOND_US, 1000 * SECOND_US)
            drift = world.timing.drift_ppm if config.drift else 0
            host.rate_ppm = self.rng.randint(-drift, drift)
            host.persist_us = self.rng.choice((300, 1000, 5000))
            if world.timing.watchdog_ms:
                host.watchdog.rate_ppm = self.rng.randint(-drift, drift)

    def _node_specs(self, voters: int) -> tuple[NodeSpec, ...]:
        lines = [NodeSpec(f"n{i}", False, 100) for i in range(voters)]
        lines += [NodeSpec(f"s{i}", True, 100) for i in range(self.config.spectators)]
        return tuple(lines)

    def simulate(self) -> World:
        """Run all phases: bootstrap, faults, healing and settling. This may raise `Violation`."""
        world, config = self.world, self.config
        for host in world.hosts[: config.hosts] + [h for h in world.hosts if h.spectator]:
            world.after_us(self.rng.randrange(1, 300_000), host.boot)
        for _ in range(config.arrays):
            world.after_us(self.rng.randrange(1, 2 * SECOND_US), self._create)
        trouble_at_us = 3 * SECOND_US
        end_us = trouble_at_us + config.fault_phase_us
        world.workload.io_until_us = end_us + config.settle_limit_us
        for host in world.hosts:
            world.workload.start_io(host)
        self._check_periodically()
        self._clear_bits_periodically()
        world.run_until(trouble_at_us)
        world.in_fault_phase = True
        if config.script is not None:
            config.script(self)
        if world.held_level:
            world.held_level.begin_upgrade()
        if config.bad_sector_seed is not None:
            world.check.bad_sectors.start(self, config.bad_sector_seed)
        self._next_fault()
        self._next_admin_action()
        if config.manual_fencing:
            self._confirm_fences_periodically()
        world.run_until(end_us)
        self._heal()
        self._settle()
        self._final_checks()
        return world

    def _settle(self) -> None:
        world = self.world
        if not world.run_until(world.now_us + self.config.settle_limit_us, self._settled):
            world.check.fail("(9) no progress: " + "; ".join(self.unsettled_reasons()))

    def _create(self) -> None:
        config = self.config
        self.world.workload.create(
            config.disks,
            spares=config.spares,
            assume_clean=config.assume_clean,
            raid10=config.raid10,
        )

    def _check_periodically(self) -> None:
        self.world.after_us(300_000, self._check_periodically)
        self.world.check.periodic()

    def _clear_bits_periodically(self) -> None:
        self.world.after_us(self.world.quirks.bit_clear_interval_us, self._clear_bits_periodically)
        self.world.workload.clear_idle_bits()

    def _confirm_fences_periodically(self) -> None:
        self.world.after_us(
            self.rng.randrange(300_000, 1_500_000), self._confirm_fences_periodically
        )
        self.world.workload.confirm_dead_hosts()

    def _final_checks(self) -> None:
        """Stop the applications' I/O, then check that all copies of each block are equal."""
        world = self.world
        world.workload.io_until_us = 0
        world.run_until(world.now_us + SECOND_US)
        # A late `Abandon` may just have unblocked some writes, so wait for those too.
        arrays = [array for host in world.hosts if host.md_up for array in host.md.arrays.values()]
        world.run_until(world.now_us + SECOND_US, lambda: not any(a.in_flight for a in arrays))
        if not self._settled():  # a proposal can still commit after its node died or refused it
            self._settle()
        world.check.periodic()
        for uuid in world.workload.arrays:
            state = world.array(uuid)
            if state is None or not state.active:
                continue
            world.check.health.check_settled(state)
            for block, values in enumerate(world.check.copies(state)):
                if len({*values.values()}) > 1:
                    what = f"(6) members differ at the end: block {block}: {values}"
                    if (uuid, block) not in world.workload.undefined:
                        world.check.fail(what)
                    world.check.excuses.grant(Excuse.FAILED_WRITE, (uuid, block), what)

    # --- healing and settling -------------------------------------------------------------

    def _heal(self) -> None:
        world = self.world
        world.in_fault_phase = False
        world.log(None, "all faults heal")
        world.network.quality = NetworkQuality()
        world.network.heal()
        world.witnesses.heal()
        world.stage_trigger = None
        world.quirks.short_step_probability = 0.0
        for disk in world.disks.values():
            disk.clear_faults()
        full = self._node_specs(self.config.hosts + self.config.late_voter)
        if "roles" in self.config.admin_actions:
            full = self._with_random_spectators(full)
        for host in world.hosts:
            host.store_full = False
            host.fsync_delay_us = host.entry_cost_us = 0
            host.suspend_delay_us = host.superblock_reply_delay_us = 0
            self.reload(host, full)
            if host.frozen:
                host.thaw()
            if not host.up:
                world.after_us(self.rng.randrange(1, 500_000), self.boot, host)
        if "timings" in self.config.admin_actions:
            retiming.configure(world.hosts, world.timing)
        self._repair_periodically()

    def _repair_periodically(self) -> None:
        """Every second, do an administrator's repairs, such as readmitting or restarting nodes."""
        self.world.after_us(SECOND_US, self._repair_periodically)
        self.world.workload.readmit_voters()
        self.world.workload.end_maintenance()
        self.world.assembler.heal()
        for host in self.world.hosts:
            if host.up and host.has_left_array:
                host.crash()
                self.world.after_us(SECOND_US // 2, self.boot, host)

    def _settled(self) -> bool:
        return not self.unsettled_reasons()

    def unsettled_reasons(self) -> list[str]:
        """Return the reasons why the cluster has not settled yet."""
        world = self.world
        waits = [f"{h.name} is down" for h in world.hosts if not h.up]
        waits += world.witnesses.unsettled_reasons() + self.extra_unsettled_reasons()
        if world.held_level:
            waits += world.held_level.unsettled_reasons()
        if not any(h.up and h.is_write_gate_open() for h in world.hosts):
            waits.append("no writer")
        waits += [
            f"{w.proposal} {w.change} is not settled: {w.answer} {w.text}"
            for w in world.workload.commands.values()
            if not w.is_finished
        ]
        for uuid in world.workload.arrays:
            waits += self._array_unsettled_reasons(uuid)
        if "timings" in self.config.admin_actions:
            waits += retiming.unsettled_reasons(world)
        return waits

    def _array_unsettled_reasons(self, uuid: str) -> list[str]:
        state = self.world.array(uuid)
        if state is not None and state.released:
            return self.world.check.release_leftovers(uuid)
        if state is not None and (state.sync_only or is_sync_due(state)):
            return [f"{uuid} is to be synced without an owner: {state}"]
        if state is None or not state.active:
            return []
        waits = [f"{uuid} is still"] if state.sync_blocked else []
        if state.sync is not None or state.resync_sectors is not None:
            waits.append(f"{uuid} resyncs: {state.sync}, {state.resync_sectors}")
        is_due = state.scrub and state.scrub.phase is ScrubPhase.DUE
        waits += [f"{uuid} has {state.scrub}"] * bool(
            is_due and 1 < len(state.in_sync) == state.raid_disks
        )
        unrecorded = state.block_bytes != self.world.quirks.block_bytes
        waits += [f"{uuid} has not recorded its block size"] * unrecorded
        waits += [f"{uuid} is to be repaired"] * (
            state.repair_sectors is not None or bool(state.suspect_ranges)
        )
        waits += [f"{uuid} has deferred fences: {state.deferred_fences}"] * bool(
            state.deferred_fences
        )
        if state.old_size_sectors is not None:
            waits.append(f"{uuid} has two sizes: {state.old_size_sectors}, {state.size_sectors}")
        if any(slot.dirty for slot in state.slots):
            waits.append(f"{uuid} has dirty slots: {state.slots}")
        waits += [f"{uuid} lists {x.boot_id}, dead" for x in state.running if self.world.is_dead(x)]
        waits += self.world.check.superblocks_behind(state)
        waits += [f"{uuid} is being split"] * state.is_splitting
        waits += [f"{uuid} has a pending bitmap"] * (state.writes_bitmap != state.trusts_bitmap)
        for host in self.world.hosts:
            if host.spectator or not host.up:
                continue
            array = host.md.arrays.get(state.uuid)
            if not state.is_started_on(host.node):
                waits += [f"{uuid} still runs on {host.name}"] * (array is not None)
            elif array is None or host.incarnation not in state.running:
                waits.append(f"{uuid} does not run on {host.name}")
            elif not array.clean or host.core.replica.failures_pending(state.uuid):
                waits.append(f"{uuid} holds writes of a failure on {host.name}")
            elif host.md.all_suspended or array.suspended_range != (0, 0):
                waits.append(f"{uuid} is held on {host.name}")
            applied = host.core.replica.states.get(uuid, state)
            late = (applied.unreadable, applied.suspect_ranges) != (
                state.unreadable,
                state.suspect_ranges,
            )
            waits += [f"{host.name} has not applied the bad sectors"] * (late and array is not None)
        return waits

    # --- injecting faults and commands ----------------------------------------------------

    def boot(self, host: Host) -> None:
        if not host.up and host.node_specs:
            host.boot()

    def _next_fault(self) -> None:
        if not self.in_fault_phase or not self.config.faults:
            return
        pause_us = self.config.fault_pause_us
        self.world.after_us(self.rng.randrange(pause_us // 4, pause_us * 2), self._next_fault)
        kind = self.rng.choice(self.config.faults)
        self.world.event_counts["fault_" + kind] += 1
        getattr(self.faults, kind)()

    def _next_admin_action(self) -> None:
        if not self.in_fault_phase or not self.config.admin_actions:
            return
        pause_us = self.config.admin_pause_us
        self.world.after_us(
            self.rng.randrange(pause_us // 4, pause_us * 2), self._next_admin_action
        )
        VERBS[self.rng.choice(self.config.admin_actions)](self)

    def reload_some(self) -> None:
        """Give some hosts a clusterips with another number of voters, so that the files differ."""
        voters = self.rng.randrange(2, self.config.hosts + self.config.late_voter + 1)
        lines = self._node_specs(max(voters, 2))
        self.world.event_counts["reloads"] += 1
        for host in self.world.hosts:
            if self.rng.random() < 0.7:
                self.reload(host, lines)
        for host in self.world.hosts:
            if not host.boots and host.has_in_clusterips(host.name):
                self.world.after_us(self.rng.randrange(1, 300_000), self.boot, host)

    def change_roles(self) -> None:
        """Turn some voters into spectators, in the clusterips of most but not all hosts."""
        if not self.world.check.seen:
            return  # the cluster has not been bootstrapped yet
        lines = self._with_random_spectators(self._node_specs(self.config.hosts))
        self.world.event_counts["roles"] += 1
        for host in self.world.hosts:
            if host.boots and self.rng.random() < 0.8:
                self.reload(host, lines)

    def _with_random_spectators(self, lines: tuple[NodeSpec, ...]) -> tuple[NodeSpec, ...]:
        """Make random voters spectators. One founder stays, or the rest would bootstrap again."""
        first = [f"n{i}" for i in range(self.config.hosts)]
        gone = self.rng.sample(first, self.rng.randrange(len(first)))
        history = self.world.check.cluster_history
        founders = [voter.name for voter in history[0].voters] if history else first
        if set(founders) <= set(gone):
            gone.remove(founders[0])
        return tuple(replace(x, spectator=x.spectator or x.name in gone) for x in lines)

    def reload(self, host: Host, lines: tuple[NodeSpec, ...]) -> None:
        """Give the host a new clusterips. Changing between voter and spectator needs a restart."""
        if host.node_specs == lines:
            return
        self.world.set_node_specs(host, lines)
        spectator = any(x.name == host.name and x.spectator for x in lines)
        if host.has_in_clusterips(host.name) and spectator != host.spectator:
            host.crash()
            self.world.after_us(self.rng.randrange(1, 2 * SECOND_US), self.boot, host)
        self.world.log(host, "reads clusterips:", " ".join(x.name for x in lines))
        if host.up:
            host.deliver(ClusteripsChanged(host.node_specs, host.clusterips_digest))
        self.world.network.update_connections(host)


def run_seed(
    seed: int,
    core_factory: Callable[[Host], Core],
    config: RunConfig | None = None,
    *,
    replay_log: ReplayLog | None = None,
) -> tuple[World, str]:
    """Run one seed. Return the final world and the violation's text, or "" if there was none."""
    run = Run(seed, core_factory, config, replay_log=replay_log)
    try:
        with large_clusters.limits_for(seed):
            run.simulate()
    except Violation as violation:
        return run.world, str(violation)
    return run.world, ""
