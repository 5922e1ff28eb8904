"""Builds the settled cluster of a `Setup`, and records when its arrays take writes."""

from collections import defaultdict
from dataclasses import replace

from mdcluster.core.effects import AllowServices, ControlServices
from mdcluster.core.events import CarrierChanged, Prepared
from mdcluster.core.model import failover as model
from mdcluster.core.model.changes import SetExclusive, SetFailover, TransferWriter
from mdcluster.core.model.ids import ZERO_VERSION
from mdcluster.core.rules.forecast.facts import Provider
from mdcluster.core.rules.standing import site_ranks
from tests.sim.cores import node_core
from tests.sim.error_gates import GatedArray, GatedShell
from tests.sim.faults import SECOND_US
from tests.sim.forecasts.fencing import Fencing
from tests.sim.network import NetworkQuality
from tests.sim.shell import ArrayShell
from tests.sim.swarm import Run, RunConfig
from tests.sim.witness_worlds import with_witness
from tests.sim.workload import Workload
from tests.sim.world import Quirks
from tests.support.service_agent import ServiceAgent

WRITE_INTERVAL_US = 600_000
SETTLE_LIMIT_US = 20 * SECOND_US


class _Applications(Workload):
    """Each host keeps one write in flight to each array that it has."""

    def __init__(self, world):
        super().__init__(world)
        self.acked_us = defaultdict(list)  # by host and array

    def write_everywhere(self):
        busy = {(uuid, index) for (uuid, _), index in self.outstanding.items()}
        for host in self.world.hosts:
            for array in host.md.arrays.values() if host.md_up else ():
                if array.visible_blocks and (array.uuid, host.index) not in busy:
                    self._write(host, array)

    def _random_block(self, host, array):
        """Give each host pairs of blocks, so that it reaches all disks of a raid10. Prefer a lost
        disk, since writes to the other disks need not wait."""
        count = len(self.world.hosts)
        blocks = [one for one in range(array.visible_blocks) if one // 2 % count == host.index]
        lost = [x for x in array.members if not (x.faulty or x.disk.is_writable_by(host.index))]
        waiting = [one for one in blocks if any(x in lost for x in array.members_with_copy(one))]
        return (waiting or blocks)[super()._random_block(host, array) % len(waiting or blocks)]

    def keep_writing(self):
        self.world.after_us(WRITE_INTERVAL_US, self.keep_writing)
        self.write_everywhere()

    def write_ended(self, array, write, *, acked):
        super().write_ended(array, write, acked=acked)
        if acked:
            self.acked_us[array.host, array.uuid].append(self.world.now_us)


class _Agents:
    """The hosts' service agents. They take the place of `World.failovers`."""

    groups = ()  # The checkers look at these only for migrations, and no group here has guests.

    def __init__(self, world):
        self._world = world
        self.of = {host: ServiceAgent(host.clock_ms) for host in world.hosts}
        self.started_us = {}  # by host and group: the last order to run it
        self._told = {}

    def on_power_loss(self, host):
        old, new = self.of[host], ServiceAgent(host.clock_ms)
        new.readiness, new.fails, new.without_carrier = (
            old.readiness,
            old.fails,
            old.without_carrier,
        )
        self.of[host] = new

    def carry_out(self, host, effect):
        agent, had_lease = self.of[host], self.of[host].has_lease
        agent.carry_out(effect)
        if type(effect) is ControlServices and effect.order.action is model.Action.RUN:
            self.started_us[host, effect.order.group] = self._world.now_us
        if type(effect) is not AllowServices or not had_lease:
            host.later(10_000, self.work, host)

    def work(self, host):
        agent = self.of[host]
        if agent.readiness is not model.Readiness.ABSENT:
            agent.work()
        if self._told.get(host) != (host.starts, agent.observed):
            self._told[host] = host.starts, agent.observed
            host.deliver(agent.observed)
        if agent.wants_reboot:
            host.reset()

    def serving(self, key):
        """Return the hosts at which clients reach the group's services."""
        return [
            host
            for host, agent in self.of.items()
            if agent.serves(key)
            and agent.statuses[key].state is model.ServiceState.UP
            and key not in agent.without_carrier
        ]


class _SeesTwins:
    """A shell that opens no member of an array while it sees two disks with one UUID. It also
    starts no array if its host is among the `broken_drivers`."""

    twins = frozenset()
    broken_drivers = frozenset()

    def _apply_to_md(self, state):
        is_start = self.host.incarnation in state.running and self.md(state.uuid) is None
        if is_start and self.host in self.broken_drivers:
            return "the driver cannot start an array"
        return super()._apply_to_md(state)

    def _prepare(self, effect):
        if any(claim.device in self.twins and self.find(claim.device) for claim in effect.claims):
            self.done(effect, Prepared(effect.op, "two disks have the UUID", (), ()))
        else:
            super()._prepare(effect)

    def _verify_claim(self, claim):
        if (self.host.index, claim.device) in self.world.assembler.clones:
            return ZERO_VERSION, ""
        return super()._verify_claim(claim)


class _BusyArray(GatedArray):
    """An array with I/O on all members. Under a single write, their outages would begin in turn."""

    def _gate_holds_request(self, leg):
        held = {one: GatedArray._gate_holds_request(self, one) for one in (*self.members, leg)}
        return held[leg]


class _KernelShell(_SeesTwins, GatedShell):
    array_class = _BusyArray


class _EmbeddedShell(_SeesTwins, ArrayShell):
    pass


class Cluster:
    def __init__(self, seed, setup, replay_log=None):
        is_kernel = not setup.is_embedded
        quirks = Quirks(kernel_md=is_kernel, arrays_outlive_daemon=is_kernel)
        config = RunConfig(
            hosts=len(setup.specs),
            drift=True,
            timing=setup.timing,
            quirks=replace(quirks, path_retry_ms=setup.path_retry_ms),
            network_quality=NetworkQuality(delay_max_us=(1000, 10_000)[seed % 2]),
        )
        self.setup, self._run = setup, Run(seed, self._core, config, replay_log=replay_log)
        self.world = world = self._run.world
        self.hosts = {host.name: host for host in world.hosts}
        self.twins = {host: set() for host in world.hosts}
        self.broken_drivers = set()
        self.self_checks = {}  # each host's `SelfChecked`, which it gets again after a reboot
        self._has_addresses_on_cable = seed % 3 > 0
        self.applications = world.workload = _Applications(world)
        self.agents = world.failovers = _Agents(world)
        self.fencing = world.reservations = Fencing(world, setup)
        world.make_shell = self._shell
        sites = (site for array in setup.arrays for site in array.sites)
        self.disk_sites = {f"dev-{at}": site for at, site in enumerate(sites, 1) if site}

    def _shell(self, host):
        shell = (_EmbeddedShell if self.setup.is_embedded else _KernelShell)(host)
        shell.twins, shell.broken_drivers = self.twins[host], self.broken_drivers
        return shell

    def _core(self, host):
        core, setup = node_core(host), self.setup
        core.reconfigure(
            uses_reservations=Provider.RESERVATION in self.fencing.methods[host],
            path_retry_ms=setup.path_retry_ms,
            degraded_wait_ms=setup.degraded_wait_ms,
            member_sites=self.disk_sites,
            unowned_sync_delay_ms=5000,
        )
        host.later(1000, self.agents.work, host)
        if host in self.self_checks:
            host.later(1000, host.deliver, self.self_checks[host])
        return core

    @property
    def state(self):
        return self.world.check.newest_cluster()

    @property
    def arrays(self):
        return {uuid: self.world.array(uuid) for uuid in self.applications.arrays}

    @property
    def writer(self):
        return next((x for x in self.world.hosts if x.up and x.is_write_gate_open()), None)

    @property
    def on_cable(self):
        """The failovers whose clients use the same link as the cluster."""
        return tuple(x.key for x in self.state.failovers if self._has_addresses_on_cable)

    def unplug(self, host):
        host.deliver(CarrierChanged(False))
        agent = self.agents.of[host]
        agent.without_carrier = tuple({*agent.without_carrier, *self.on_cable})
        self.agents.work(host)
        self.fencing.dead_switches.update((host, other) for other in self.world.hosts)
        for storage in self.world.witnesses.storages.values():
            if self.setup.witness == "etcd":
                storage.unreachable_from.add(host.index)

    def users(self, state):
        return [self.world.incarnations[one] for one in state.running]

    def start(self):
        world, setup = self.world, self.setup
        if setup.witness:
            with_witness(self._run, setup.last_man_standing, setup.witness)
        for host in world.hosts:
            world.set_node_specs(host, setup.specs)
            host.boot()
        world.run_until(SETTLE_LIMIT_US, lambda: self.writer)
        self.settle()
        for array in setup.arrays:
            self.applications.create(array.disks, assume_clean=True, raid10=array.raid10)
        self.settle()
        for uuid, array in zip(self.arrays, setup.arrays, strict=True):
            if array.owner:
                self.command(SetExclusive(uuid, True, self.hosts[array.owner].node))
        for group in setup.groups:
            volumes = tuple(model.Volume(self.applications.arrays[at]) for at in group.arrays)
            services = model.Services(volumes)
            config = model.FailoverConfig(
                services, group.candidates, group.preferred, group.reboots
            )
            self.command(SetFailover(config))

    def choose_writer(self, rng):
        """Give the role to any node that would keep it."""
        ranks = site_ranks(self.setup.specs, self.arrays.values())
        best = [name for name, rank in ranks.items() if rank == max(ranks.values())]
        self.transfer_to(self.hosts[rng.choice(best)])

    def rig_elections(self, favourite):
        timing = self.setup.timing
        first_ms = timing.election_min_ms if favourite.is_early else timing.election_max_ms
        for host in self.world.hosts:
            timeout_ms = first_ms if host.name == favourite.name else 2 * timing.election_max_ms
            host.core.election._timeout_ms = lambda timeout_ms=timeout_ms: timeout_ms
        self._rig_ties(favourite.name)

    def _rig_ties(self, favourite):
        """The writer finds the favourite's bid renewed at each access, and sees no other bid."""
        tie_break, latest = self.writer.core._tie_break, {}
        judge = tie_break.judge

        def judge_favourite(renewed, *more):
            latest.update((record.name, record) for record in renewed if record.name == favourite)
            judge(list(latest.values()), *more)

        tie_break.judge = judge_favourite

    def age_the_term(self):
        """A settled cluster's writer is past the time in which a new one keeps its role."""
        self.writer.core.term.reconciler._next_transfer_ms = self.writer.clock_ms()

    def transfer_to(self, host):
        self.command(TransferWriter(host.node))

    def command(self, change):
        """Run a command until it is done. A stop is sometimes refused, as the array is open."""
        for _ in range(10):
            proposal = self.applications.submit_command(change, at=self.writer)
            self.settle()
            if (command := self.applications.commands[proposal]).answer == "done":
                return
        self.world.check.fail(f"{change} is refused: {command.text}")

    def settle(self):
        world = self.world
        if not world.run_until(world.now_us + SETTLE_LIMIT_US, lambda: not self._waits()):
            world.check.fail(f"(9) no progress: {'; '.join(self._waits())}")

    def _waits(self):
        if not (self.state and all(self.arrays.values())):
            return ["the cluster or an array is missing"]
        # A writer that lacks a member cannot update its superblock.
        behind = {
            x for one in self.arrays.values() for x in self.world.check.superblocks_behind(one)
        }
        waits = [reason for reason in self._run.unsettled_reasons() if reason not in behind]
        members = (member for state in self.arrays.values() for member in state.members)
        waits += [x.device for x in members if x.site != self.disk_sites.get(x.device, "")]
        for group in self.state.failovers:
            runs = group.ownership and group.ownership.stage is model.Stage.RUNNING
            waits += [f"{group} does not run"] * (not runs or not self.agents.serving(group.key))
        return waits
