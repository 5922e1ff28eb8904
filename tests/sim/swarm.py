"""The random configuration of each seed, and the phases of a simulated run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from random import Random
from typing import TYPE_CHECKING

from mdcluster.core.events import Line, LinesChanged
from mdcluster.core.features import LEVEL
from mdcluster.core.rules.unowned import is_sync_due
from mdcluster.core.timing import WATCHDOG_PERIODS, Timing
from tests.sim import retiming
from tests.sim.checkers import Violation
from tests.sim.disks import BLOCKS
from tests.sim.faults import FAULTS, SECOND_US, Faults
from tests.sim.hosts import RESTART_MS, Core, Host
from tests.sim.network import Weather
from tests.sim.verbs import CHANGE_VOTERS, VERBS, draw_verbs
from tests.sim.workload import RAID10_SHAPES
from tests.sim.world import SIM_TIMING, WATCHDOG_TIMING, Quirks, World

if TYPE_CHECKING:
    from tests.sim.words import Words

RAID10 = 0.3
"""The share of seeds whose initial arrays are raid10."""
SLOW_STORES = 0.2
"""The share of seeds in which state directories are sometimes slow."""
WATCHDOGS = 0.2
"""The share of seeds in which the hosts have watchdogs."""


@dataclass(slots=True)
class Mix:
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
    weather: Weather = field(default_factory=Weather)
    faults: tuple[str, ...] = ()
    fault_pause_us: int = SECOND_US
    admin: tuple[str, ...] = ()
    admin_pause_us: int = SECOND_US
    fence_by_hand: bool = False
    drift: bool = False
    trouble_us: int = 10 * SECOND_US
    quiet_us: int = 25 * SECOND_US
    late_voter: bool = False
    timing: Timing = SIM_TIMING
    quirks: Quirks = field(default_factory=Quirks)
    dry_runs: bool = False
    bad_sectors: int | None = None  # the random seed for bad sectors, or None for no bad sectors
    overtaking: bool = False  # a host crash loses the newest bitmap bits
    script: Callable[[Run], None] | None = None
    setup: Callable[[Run], None] | None = None  # called before the first host starts


def random_mix(seed: int) -> Mix:
    """Draw the seed's configuration, without using the run's own random generator."""
    rng = Random(seed * 2_654_435_761 + 17)
    weather = Weather(
        delay_max_us=rng.choice((400, 1_000, 5_000, 20_000)),
        loss=rng.choice((0.0, 0.0, 0.0, 0.02, 0.1, 0.3)),
        duplicate=rng.choice((0.0, 0.0, 0.05, 0.2)),
        in_order=rng.random() < 0.6,
    )
    faults = tuple(rng.sample(FAULTS, rng.randrange(1, 8)))
    admin = draw_verbs(rng)
    if "lost_state" in faults:
        admin = tuple(kind for kind in admin if kind not in CHANGE_VOTERS)
    outlives = rng.random() < 0.4
    quirks = Quirks(
        local_fault=rng.choice(("fail", "fail", "leave")),
        copies_short=rng.choice((0.0, 0.0, 0.05, 0.3)),
        sweep_us=rng.choice((300_000, 1_000_000, 3_000_000)),
        keeps_needed=rng.random() < 0.5,
        outlives=outlives,
        fence_agent=outlives and rng.random() < 0.6,
    )
    late_rng = Random(seed * 40_503 + 5)  # a second generator keeps the draws of `rng` unchanged
    quirks.kernel_md = late_rng.random() < 0.6
    quirks.chunk_blocks = late_rng.choice((1, 1, 4, 8))
    quirks.serial_holds = late_rng.random() < 0.4
    quirks.window_max_blocks = late_rng.choice((32, 32, 4))
    quirks.jams = quirks.serial_holds and late_rng.random() < 0.5
    quirks.re_add_delay_ms = Random(f"re-add {seed}").choice((100, 700, *[None] * 6))
    mix = Mix(
        quirks=quirks,
        hosts=rng.choice((3, 3, 3, 4, 5)),
        spectators=int(rng.random() < 0.15),
        disks=rng.choice((2, 2, 3, 3)),
        spares=int(rng.random() < 0.25),
        arrays=rng.choice((1, 1, 1, 2)),
        assume_clean=rng.random() < 0.3,
        weather=weather,
        faults=faults,
        fault_pause_us=rng.choice((300_000, 700_000, 1_500_000, 3_000_000)),
        admin=admin,
        admin_pause_us=rng.choice((300_000, 500_000, 1_500_000)),
        fence_by_hand=rng.random() < 0.2,
        drift=rng.random() < 0.5,
        late_voter=rng.random() < 0.3 and "lost_state" not in faults,
        size_blocks=rng.choice((BLOCKS, BLOCKS, 16, 7)),
    )
    if late_rng.random() < WATCHDOGS:
        mix.timing = WATCHDOG_TIMING
        mix.quiet_us += (WATCHDOG_TIMING.watchdog_fence_ms + WATCHDOG_PERIODS * RESTART_MS) * 1000
    if "exclusive" in admin:
        mix.quiet_us += 60 * SECOND_US  # the writer role must move to each array's owner to sync
    if late_rng.random() < RAID10:
        mix.raid10 = late_rng.choice(RAID10_SHAPES)
    mix.dry_runs = late_rng.random() < 0.5
    mix.bitmap = "toggle_bitmap" not in admin or late_rng.random() < 0.7
    mix.faults += ("store_slow",) * (late_rng.random() < SLOW_STORES)
    quirks.stalls = late_rng.random() < 0.5
    quirks.block_bytes = 4096 if seed % 11 == 0 else 512
    mix.overtaking = quirks.kernel_md and Random(f"overtaking {seed}").random() < 0.6
    quirks.seems_idle = Random(f"seems idle {seed}").random() < 0.3
    mix.bad_sectors = seed
    if mix.overtaking:
        mix.quiet_us += 30 * SECOND_US  # repairs after crashes need more writer transfers
    return mix


class Run:
    """The simulation of one seed, from bootstrap until the cluster has settled."""

    def __init__(
        self,
        seed: int,
        core_factory: Callable[[Host], Core],
        mix: Mix | None = None,
        *,
        words: Words | None = None,
    ) -> None:
        self.mix = mix if mix is not None else random_mix(seed)
        self.world = World(
            seed,
            core_factory,
            self.mix.weather,
            timing=self.mix.timing,
            words=words,
            quirks=replace(self.mix.quirks),
        )
        self.world.workload.size_blocks = self.mix.size_blocks
        self.world.workload.dry_runs = self.mix.dry_runs
        self.world.workload.bitmap = self.mix.bitmap
        self.world.fence_by_hand = self.mix.fence_by_hand
        self.world.check.overtaking.on = self.mix.overtaking
        self.rng = self.world.rng
        self.faults = Faults(self.world, self.boot)
        self.also_waits: Callable[[], list[str]] = list  # a script's additions to `waits`
        self._people()
        if self.mix.setup is not None:
            self.mix.setup(self)

    @property
    def trouble(self) -> bool:
        return self.world.trouble

    def _people(self) -> None:
        mix, world = self.mix, self.world
        for index in range(mix.hosts + mix.late_voter):
            world.add_host(f"n{index}")
        for index in range(mix.spectators):
            world.add_host(f"s{index}", spectator=True)
        first = self._lines(mix.hosts)
        for host in world.hosts:
            world.set_lines(host, first)
            host.clock_offset_us = self.rng.randrange(SECOND_US, 1000 * SECOND_US)
            drift = world.timing.drift_ppm if mix.drift else 0
            host.rate_ppm = self.rng.randint(-drift, drift)
            host.persist_us = self.rng.choice((300, 1000, 5000))
            if world.timing.watchdog_ms:
                host.watchdog.rate_ppm = self.rng.randint(-drift, drift)

    def _lines(self, voters: int) -> tuple[Line, ...]:
        lines = [Line(f"n{i}", False, 100) for i in range(voters)]
        lines += [Line(f"s{i}", True, 100) for i in range(self.mix.spectators)]
        return tuple(lines)

    def go(self) -> World:
        """Run all phases: bootstrap, faults, healing and settling. This may raise `Violation`."""
        world, mix = self.world, self.mix
        for host in world.hosts[: mix.hosts] + [h for h in world.hosts if h.spectator]:
            world.after_us(self.rng.randrange(1, 300_000), host.boot)
        for _ in range(mix.arrays):
            world.after_us(self.rng.randrange(1, 2 * SECOND_US), self._create)
        trouble_at_us = 3 * SECOND_US
        end_us = trouble_at_us + mix.trouble_us
        world.workload.io_until_us = end_us + mix.quiet_us
        for host in world.hosts:
            world.workload.start_io(host)
        self._often()
        self._sweep()
        world.run_until(trouble_at_us)
        world.trouble = True
        if mix.script is not None:
            mix.script(self)
        if mix.bad_sectors is not None:
            world.check.medium.start(self, mix.bad_sectors)
        self._next_fault()
        self._next_wish()
        if mix.fence_by_hand:
            self._vouch()
        world.run_until(end_us)
        self._heal()
        self._settle()
        self._end()
        return world

    def _settle(self) -> None:
        world = self.world
        if not world.run_until(world.now_us + self.mix.quiet_us, self._settled):
            world.check.fail("(9) no progress: " + "; ".join(self.waits()))

    def _create(self) -> None:
        mix = self.mix
        self.world.workload.create(
            mix.disks, spares=mix.spares, assume_clean=mix.assume_clean, raid10=mix.raid10
        )

    def _often(self) -> None:
        self.world.after_us(300_000, self._often)
        self.world.check.periodic()

    def _sweep(self) -> None:
        self.world.after_us(self.world.quirks.sweep_us, self._sweep)
        self.world.workload.clean_bits()

    def _vouch(self) -> None:
        self.world.after_us(self.rng.randrange(300_000, 1_500_000), self._vouch)
        self.world.workload.vouch_for_the_dead()

    def _end(self) -> None:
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
            world.check.health.settled(state)
            for block, values in enumerate(world.check.copies(state)):
                if (uuid, block) not in world.workload.undefined and len({*values.values()}) > 1:
                    world.check.fail(f"(6) members differ at the end: block {block}: {values}")

    # --- healing and settling -------------------------------------------------------------

    def _heal(self) -> None:
        world = self.world
        world.trouble = False
        world.say(None, "all faults heal")
        world.network.weather = Weather()
        world.network.heal()
        world.witnesses.heal()
        world.at_stage = None
        world.quirks.copies_short = 0.0
        for disk in world.disks.values():
            disk.mend()
        full = self._lines(self.mix.hosts + self.mix.late_voter)
        if "roles" in self.mix.admin:
            full = self._other_roles(full)
        for host in world.hosts:
            host.store_full = False
            host.fsync_late_us = host.entry_cost_us = 0
            host.holds_late_us = host.answers_late_us = 0
            self.reload(host, full)
            if host.frozen:
                host.thaw()
            if not host.up:
                world.after_us(self.rng.randrange(1, 500_000), self.boot, host)
        if "timings" in self.mix.admin:
            retiming.configure(world.hosts, world.timing)
        self._admit()

    def _admit(self) -> None:
        """Every second, do an administrator's repairs, such as readmitting or restarting nodes."""
        self.world.after_us(SECOND_US, self._admit)
        self.world.workload.admit_again()
        self.world.workload.go_on()
        self.world.assembler.heal()
        for host in self.world.hosts:
            if host.up and host.gave_up:
                host.crash()
                self.world.after_us(SECOND_US // 2, self.boot, host)

    def _settled(self) -> bool:
        return not self.waits()

    def waits(self) -> list[str]:
        """Return the reasons why the cluster has not settled yet."""
        world = self.world
        waits = [f"{h.name} is down" for h in world.hosts if not h.up]
        waits += world.witnesses.waits() + self.also_waits()
        if not any(h.up and h.gate_open() for h in world.hosts):
            waits.append("no writer")
        waits += [
            f"{w.proposal} {w.change} is not settled: {w.answer} {w.text}"
            for w in world.workload.wishes.values()
            if not w.settled
        ]
        for uuid in world.workload.arrays:
            waits += self._array_waits(uuid)
        if "timings" in self.mix.admin:
            waits += retiming.waits(world)
        return waits

    def _array_waits(self, uuid: str) -> list[str]:
        state = self.world.array(uuid)
        if state is not None and state.released:
            return self.world.check.not_forgotten(uuid)
        if state is not None and (state.sync_only or is_sync_due(state, LEVEL)):
            return [f"{uuid} is to be synced without an owner: {state}"]
        if state is None or not state.active:
            return []
        waits = [f"{uuid} is still"] if state.still else []
        if state.sync is not None or state.resync_sectors is not None:
            waits.append(f"{uuid} resyncs: {state.sync}, {state.resync_sectors}")
        unrecorded = state.block_bytes != self.world.quirks.block_bytes
        waits += [f"{uuid} has not recorded its block size"] * unrecorded
        waits += [f"{uuid} is to be repaired"] * (
            state.repair_sectors is not None or bool(state.suspect)
        )
        waits += [f"{uuid} has deferred fences: {state.unfenced}"] * bool(state.unfenced)
        if state.former_sectors is not None:
            waits.append(f"{uuid} has two sizes: {state.former_sectors}, {state.size_sectors}")
        if any(slot.dirty for slot in state.slots):
            waits.append(f"{uuid} has dirty slots: {state.slots}")
        waits += [f"{uuid} lists {x.boot_id}, dead" for x in state.running if self.world.dead(x)]
        waits += self.world.check.superblocks_behind(state)
        waits += [f"{uuid} is being split"] * state.is_splitting
        waits += [f"{uuid} has a pending bitmap"] * (state.writes_bitmap != state.trusts_bitmap)
        for host in self.world.hosts:
            if host.spectator or not host.up:
                continue
            array = host.md.arrays.get(state.uuid)
            if not state.is_started_on(host.node):
                waits += [f"{uuid} still runs on {host.name}"] * (array is not None)
            elif array is None or host.life not in state.running:
                waits.append(f"{uuid} does not run on {host.name}")
            elif not array.clean or host.core.replica.failures_pending(state.uuid):
                waits.append(f"{uuid} holds writes of a failure on {host.name}")
            elif host.md.hold_all or array.hold != (0, 0):
                waits.append(f"{uuid} is held on {host.name}")
            applied = host.core.replica.states.get(uuid, state)
            late = (applied.unreadable, applied.suspect) != (state.unreadable, state.suspect)
            waits += [f"{host.name} has not applied the bad sectors"] * (late and array is not None)
        return waits

    # --- injecting faults and commands ----------------------------------------------------

    def boot(self, host: Host) -> None:
        if not host.up and host.lines:
            host.boot()

    def _next_fault(self) -> None:
        if not self.trouble or not self.mix.faults:
            return
        pause_us = self.mix.fault_pause_us
        self.world.after_us(self.rng.randrange(pause_us // 4, pause_us * 2), self._next_fault)
        kind = self.rng.choice(self.mix.faults)
        self.world.load["fault_" + kind] += 1
        getattr(self.faults, kind)()

    def _next_wish(self) -> None:
        if not self.trouble or not self.mix.admin:
            return
        pause_us = self.mix.admin_pause_us
        self.world.after_us(self.rng.randrange(pause_us // 4, pause_us * 2), self._next_wish)
        VERBS[self.rng.choice(self.mix.admin)](self)

    def reload_some(self) -> None:
        """Give some hosts a clusterips with another number of voters, so that the files differ."""
        voters = self.rng.randrange(2, self.mix.hosts + self.mix.late_voter + 1)
        lines = self._lines(max(voters, 2))
        self.world.load["reloads"] += 1
        for host in self.world.hosts:
            if self.rng.random() < 0.7:
                self.reload(host, lines)
        for host in self.world.hosts:
            if not host.boots and host.knows(host.name):
                self.world.after_us(self.rng.randrange(1, 300_000), self.boot, host)

    def change_roles(self) -> None:
        """Turn some voters into spectators, in the clusterips of most but not all hosts."""
        if not self.world.check.seen:
            return  # the cluster has not been bootstrapped yet
        lines = self._other_roles(self._lines(self.mix.hosts))
        self.world.load["roles"] += 1
        for host in self.world.hosts:
            if host.boots and self.rng.random() < 0.8:
                self.reload(host, lines)

    def _other_roles(self, lines: tuple[Line, ...]) -> tuple[Line, ...]:
        """Make random voters spectators. One founder stays, or the rest would bootstrap again."""
        first = [f"n{i}" for i in range(self.mix.hosts)]
        gone = self.rng.sample(first, self.rng.randrange(len(first)))
        history = self.world.check.cluster_history
        founders = [voter.name for voter in history[0].voters] if history else first
        if set(founders) <= set(gone):
            gone.remove(founders[0])
        return tuple(replace(x, spectator=x.spectator or x.name in gone) for x in lines)

    def reload(self, host: Host, lines: tuple[Line, ...]) -> None:
        """Give the host a new clusterips. Changing between voter and spectator needs a restart."""
        if host.lines == lines:
            return
        self.world.set_lines(host, lines)
        spectator = any(x.name == host.name and x.spectator for x in lines)
        if host.knows(host.name) and spectator != host.spectator:
            host.crash()
            self.world.after_us(self.rng.randrange(1, 2 * SECOND_US), self.boot, host)
        self.world.say(host, "reads clusterips:", " ".join(x.name for x in lines))
        if host.up:
            host.deliver(LinesChanged(host.lines, host.lines_digest))
        self.world.network.reconsider(host)


def run_seed(
    seed: int,
    core_factory: Callable[[Host], Core],
    mix: Mix | None = None,
    *,
    words: Words | None = None,
) -> tuple[World, str]:
    """Run one seed. Return the final world and the violation's text, or "" if there was none."""
    run = Run(seed, core_factory, mix, words=words)
    try:
        run.go()
    except Violation as violation:
        return run.world, str(violation)
    return run.world, ""
