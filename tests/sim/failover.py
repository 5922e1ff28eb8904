"""Failover groups in the simulator: agents, commands, faults, and the checks of invariant 13.

The agents neither keep an array open nor notice a daemon's death. Only the core keeps them apart.
"""

from dataclasses import replace
from functools import partial
from random import Random

from mdcluster.core.effects import AllowServices
from mdcluster.core.model import failover as model
from mdcluster.core.model.changes import (
    ClearFailures,
    MoveFailover,
    SetDrained,
    SetExclusive,
    SetFailover,
    SetFailoverMode,
    SetReadonly,
    StartArray,
    StopArray,
)
from mdcluster.core.model.failover import Mode, Readiness, Stage
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.ids import CLUSTER_KEY
from mdcluster.core.rules.failover import lifecycle as rules
from mdcluster.core.rules.failover import places
from tests.sim import held_levels, site_worlds, ties
from tests.sim.faults import SECOND_US
from tests.sim.reservations import WRITE_SETTLE_US
from tests.sim.swarm import random_config
from tests.support.guest_host import GuestStorage
from tests.support.service_agent import ServiceAgent

SEED_MODULUS = 7
"""Seeds divisible by this number have failovers, unless another kind of run takes them first."""
TIE_SHARE, SITES_SHARE = 0.15, 0.2
POLL_US = 20_000
COMMANDS = ("configure", "move", "move", "drain", "set_mode", "clear_failures", *["change"] * 3)
ADDRESSES = ("192.0.2.1/24", "192.0.2.2/24", "2001:db8::1/64")
UNITS = ("a.service", "b.timer")
FAULTS = ("fail_units", *["block_stops"] * 2, "reboot_cleanly", "lose_agent", "lose_storage")
HINDRANCES = ("lose_carrier", "hold_open", "start_slowly", "make_readonly", "change_slowly")
MINIMUM_COUNTS = {f"failovers, {cause}": 0.02 for cause in model.Cause} | {"RebootHost": 0.01}
MINIMUM_COUNTS["failovers, went back"] = 0.005
MINIMUM_COUNTS["failovers, failed starts"] = 0.003
MINIMUM_COUNTS["failovers, changed"] = 0.02
MINIMUM_COUNTS["failovers, undone"] = 0.003


class Failovers:
    """Keeps the first arrays in a group, and runs `actions` at random in the fault phase."""

    def __init__(self, actions, run):
        self.run, self.world, self.rng, self.actions = run, run.world, run.rng, actions
        self.storage = GuestStorage()
        self.agents = {host: ServiceAgent(host.clock_ms, self.storage) for host in self.world.hosts}
        self._told = {}  # by host: its daemon's start, and the last event that this daemon got
        self._seen = {}
        self._readonly = set()  # the arrays that were read-only when a move was asked for
        self._failed_starts = set()  # each pair is a group and a node
        self._revisions = set()
        self.world.failovers = self
        others = run.extra_unsettled_reasons
        run.extra_unsettled_reasons = lambda: others() + self._unsettled_reasons()
        self._poll()
        self._administer()

    @property
    def cluster(self):
        entry = self.world.check.committed_newest.get(CLUSTER_KEY)
        return entry and entry.state

    @property
    def groups(self):
        return self.cluster.failovers if self.cluster else ()

    def on_power_loss(self, host):
        self.agents[host] = self.agents[host].rebooted()

    def carry_out(self, host, effect):
        if type(effect) is not AllowServices:
            self.world.on_effect(host, effect)
        self.agents[host].carry_out(effect)
        self._check_never_two()

    def _poll(self):
        self.world.after_us(POLL_US, self._poll)
        for host, agent in self.agents.items():
            if host.frozen or self.rng.random() < 0.5:
                continue
            if agent.readiness is not Readiness.ABSENT:
                self._work(host, agent)
            if host.up and self._told.get(host) != (host.starts, observed := agent.observed):
                self._told[host] = host.starts, observed
                host.deliver(observed)
            if agent.wants_reboot:
                self._power_cycle(host)
        self._check_never_two()
        self._check_arrays_in_use()
        self._check_readonly()
        self._check_failed_starts()
        self._count_moves()

    def _work(self, _host, agent):
        agent.work()

    def _power_cycle(self, host):
        host.crash(power=True)
        self.world.after_us(self.rng.randrange(SECOND_US // 3, 2 * SECOND_US), host.start_again)

    def servers(self, key):
        return [host for host, agent in self.agents.items() if agent.serves(key)]

    def _check_never_two(self):
        holders = {one.key: 1 + len(one.holdings) for one in self.groups}
        for key in self.world.workload.arrays:
            if len(servers := self.servers(key)) > holders.get(key, 1):
                self.world.check.fail(f"(13) {key} is served twice: {[x.name for x in servers]}")
        # The holders of one group take up a new order of its guests one after another.
        running = {replace(x, guests=(), libvirt=False) for _, x in self._running_services()}
        used = [
            name
            for services in running
            for name in (*services.arrays, *services.addresses, *services.units)
        ]
        if twice := [name for name in used if used.count(name) > 1]:
            self.world.check.fail(f"(13) {twice[0]} is served twice, by different groups")

    def _running_services(self):
        for host, agent in self.agents.items():
            yield from ((host, one) for key, one in agent.services.items() if agent.serves(key))

    def _check_arrays_in_use(self):
        """No command or change takes an array from the services of a live daemon."""
        for host, services in self._running_services():
            for state in filter(None, map(self.world.array, services.arrays)):
                others = [self.world.incarnations[one] for one in state.running]
                if self._is_owner(host) and others and host not in others:
                    self.world.check.fail(f"(13) {state.name} has left services on {host.name}")

    def _is_owner(self, host):
        views = (places.as_seen_by(group, host.node) for group in self.groups)
        return host.up and any(
            one.ownership
            and one.ownership.owner == host.core.env.me
            and rules.has_all_arrays(one.ownership, map(self.world.array, one.arrays))
            for one in views
        )

    def _check_readonly(self):
        for group in self.groups:
            stage = group.ownership and group.ownership.stage
            for state in filter(None, map(self.world.array, group.arrays)):
                if not state.running or state.sync_only:
                    continue
                if stage is Stage.RUNNING and group.target and state.readonly:
                    self._readonly.add(state.uuid)
                elif (
                    stage is Stage.STARTING and not state.readonly and state.uuid in self._readonly
                ):
                    self._readonly.remove(state.uuid)
                    if group.cause is model.Cause.COMMAND and not self._may_be_writable():
                        self.world.check.fail(f"(13) a move has made {state.name} writable")

    def _check_failed_starts(self):
        listed = {(group.key, one.node) for group in self.groups for one in group.failed_starts}
        self.world.event_counts["failovers, failed starts"] += len(listed - self._failed_starts)
        self._failed_starts = listed
        for group in self.groups:
            if group.ownership and group.ownership.stage is Stage.RUNNING:
                owner = self.cluster.voter(group.ownership.owner.node)
                whole = {one.node for one in group.failed_starts if not one.guest_bits}
                if owner and owner.name in whole:
                    self.world.check.fail(f"(13) a failed start outlasts a success: {group}")

    def _may_be_writable(self):
        changes = (one.change for one in self.world.workload.commands.values())
        return any(
            type(x) is SetFailoverMode or (type(x) is SetReadonly and not x.on) for x in changes
        )

    def _count_moves(self):
        for group in self.groups:
            if group.ownership and self._seen.get(group.key) != group.ownership.epoch:
                self._seen[group.key] = group.ownership.epoch
                self.world.event_counts[f"failovers, {group.cause}"] += 1
                self.world.event_counts["failovers, went back"] += bool(group.failed_move)
            if (ownership := group.ownership) and ownership.revision:
                revision = group.key, ownership.epoch, ownership.revision
                what = "undone" if group.failed_change else "changed"
                self.world.event_counts[f"failovers, {what}"] += revision not in self._revisions
                self._revisions.add(revision)

    def _unsettled_reasons(self):
        reasons = []
        for group in self.groups:
            started = [host for host, agent in self.agents.items() if group.key in agent.started]
            ownership = group.ownership
            runs = ownership and ownership.stage is Stage.RUNNING and not group.target
            runs = runs and not group.has_fault
            owners = {*places.holder_nodes(group)} if runs else None
            if started != self.servers(group.key) or {x.node for x in started} != owners:
                reasons.append(f"(13) {group.key} is not served by one owner: {group}")
            elif group.former_services or any(
                self.agents[host].services[group.key] != group.config.services for host in started
            ):
                reasons.append(f"(13) {group.key} does not run what is recorded: {group}")
        return reasons

    # --- the administrator ----------------------------------------------------------------

    def _administer(self):
        pause_us = self.rng.randrange(SECOND_US // 5, 2 * SECOND_US) if self.groups else 150_000
        self.world.after_us(pause_us, self._administer)
        if not self.run.in_fault_phase:
            self._end_maintenance()
        elif not self.groups:
            self.configure()
        elif self.actions:
            getattr(self, self.rng.choice(self.actions))()

    def _submit(self, change):
        commands = self.world.workload.commands.values()
        if not any(type(one.change) is type(change) for one in commands if not one.is_finished):
            self.world.workload.submit_command(change)

    def _end_maintenance(self):
        for group in self.groups:
            if group.mode not in (Mode.AUTOMATIC, Mode.REMOVED):
                self._submit(SetFailoverMode(group.key, Mode.AUTOMATIC))
        for host in self.agents:
            if host.up and host.core.io_lease.reboot_reason:
                self._power_cycle(host)
        for name in self.cluster.drained if self.cluster else ():
            self._submit(SetDrained(name, on=False))

    def _any_host(self):
        """Pick a host, with a bias towards the holders."""
        nodes = [node for x in self.groups if x.ownership for node in places.holder_nodes(x)]
        owners = [host for node in nodes for host in self.world.hosts if host.node == node]
        return self.rng.choice(self.world.hosts + 3 * owners)

    def configure(self):
        states = [x for x in map(self.world.array, self.world.workload.arrays[:2]) if x]
        for state in states:
            if not state.exclusive:
                self._submit(SetExclusive(state.uuid, True, self._any_host().node))
        if volumes := [model.Volume(state.uuid) for state in states if state.exclusive]:
            chosen = self.rng.sample(volumes, self.rng.randint(1, len(volumes)))
            preferred = (self._any_host().name,) * self.rng.randrange(2)
            services, reboots = self._services(tuple(chosen)), self.rng.random() < 0.75
            self._submit(SetFailover(model.FailoverConfig(services, (), preferred, reboots)))

    def _services(self, volumes):
        return model.Services(volumes)

    def change(self):
        """Give a running group other addresses, units and arrays. Its owner may fail to do so."""
        group, rng = self.rng.choice(self.groups), self.rng
        if not group.ownership:
            return
        spare = [x for x in map(self.world.array, self.world.workload.arrays[:2]) if x]
        spare = [one for one in spare if one.uuid != group.key and rng.random() < 0.5]
        for state in spare:
            if not state.exclusive:
                self._submit(SetExclusive(state.uuid, True, group.ownership.owner.node))
            elif not state.running:
                self._submit(StartArray(state.uuid, node=group.ownership.owner.node))
            elif rng.random() < 0.3:  # The stop races with the change.
                self._submit(StopArray(state.uuid, state.running[0].node))
        first, *more = rng.sample(ADDRESSES, rng.randrange(3)) or [""]
        services = model.Services(
            tuple(map(model.Volume, (group.key, *(one.uuid for one in spare)))),
            first,
            units=tuple(rng.sample(UNITS, rng.randrange(2))),
            more_addresses=tuple(more),
        )
        self.agents[self.world.incarnations[group.ownership.owner]].fails_changes = (
            rng.random() < 0.3
        )
        self._submit(SetFailover(replace(group.config, services=services)))

    def change_slowly(self):
        self.start_slowly()
        self.change()

    def move(self):
        target = self.rng.choice(self.world.hosts).name
        self._submit(MoveFailover(self.rng.choice(self.groups).key, target))

    def drain(self):
        name = self._any_host().name
        self._submit(SetDrained(name, name not in self.cluster.drained))

    def clear_failures(self):
        names = sorted(name for _, name in self._failed_starts) or [self._any_host().name]
        self._submit(ClearFailures(self.rng.choice(names)))

    def set_mode(self):
        group = self.rng.choice(self.groups)
        other = self.rng.choice((Mode.SUSPENDED, Mode.STOPPED, Mode.REMOVED))
        mode = other if group.mode is Mode.AUTOMATIC else Mode.AUTOMATIC
        self._submit(SetFailoverMode(group.key, mode))

    def make_readonly(self):
        self._submit(SetReadonly(self.rng.choice(self.rng.choice(self.groups).arrays), on=True))

    # --- faults ---------------------------------------------------------------------------

    def _for_a_while(self, name, value, usual, limit_us=4 * SECOND_US):
        host = self._any_host()
        self.world.log(host, "has an agent with", name, value)
        setattr(self.agents[host], name, value)
        for_us = self.rng.randrange(SECOND_US // 10, limit_us)
        self.world.after_us(for_us, setattr, self.agents[host], name, usual)
        return host

    def fail_units(self):
        self._for_a_while("fails", True, False)

    def block_stops(self):
        """Only a stop can be blocked, so the host is asked to give up its services."""
        host, group = self._for_a_while("cannot_stop", True, False), self.rng.choice(self.groups)
        target = self.rng.choice([x for x in self.world.hosts if x is not host] or [host])
        self._submit(MoveFailover(group.key, target.name))

    def start_slowly(self):
        self._for_a_while("step", "checking the file system", "")

    def lose_carrier(self):
        keys = tuple(group.key for group in self.groups)
        self._for_a_while("without_carrier", keys, (), 20 * SECOND_US)

    def lose_carrier_for_good(self):
        group = self.groups[0]
        if not any(agent.without_carrier for agent in self.agents.values()):
            for host in self.servers(group.key):
                self.agents[host].without_carrier = (group.key,)

    def hold_open(self, limit_us=40 * SECOND_US):
        """Open an array on its owner, as a backup does, and ask for a move."""
        group = self.rng.choice(self.groups)
        for host in self.servers(group.key):
            if array := host.md.arrays.get(self.rng.choice(group.arrays)):
                array.has_other_user, for_us = True, self.rng.randrange(limit_us // 4, limit_us)
                self.world.after_us(for_us, setattr, array, "has_other_user", False)
        self.move()

    def hold_open_for_good(self):
        self.hold_open(3600 * SECOND_US)

    def lose_agent(self):
        self._for_a_while("readiness", Readiness.ABSENT, Readiness.READY)

    def reboot_cleanly(self):
        host = self._any_host()
        self.agents[host].readiness = Readiness.LEAVING
        self.world.after_us(self.rng.randrange(SECOND_US // 4), host.shut_down)
        self.world.after_us(SECOND_US // 2, self._power_cycle, host)

    def lose_storage(self):
        host, for_us = self._any_host(), self.rng.randrange(SECOND_US, 6 * SECOND_US)
        self.world.log(host, "loses all storage")
        for disk in self.world.disks.values():
            disk.bad_reads.add(host.index)
            disk.bad_writes.add(host.index)
            self.world.after_us(for_us, disk.clear_faults)


class _SiteFaults(site_worlds.SiteFaults):
    """Site faults, after which the surviving site must serve the group."""

    def __init__(self, kinds, run):
        self._failovers = None
        super().__init__(kinds, run)
        self._failovers = Failovers((), run)

    def _inject_fault(self):
        if self._failovers and self._failovers.groups:
            super()._inject_fault()

    def _bound_us(self, kind):
        """A takeover also waits for the lost host's writes, and then for the missing members."""
        fence_us = 1000 * (self.world.timing.watchdog_fence_ms or 0) or WRITE_SETTLE_US
        return 10 * SECOND_US + fence_us + self._hang_us()

    def _expect_writes(self, site, workload):
        if self.run.in_fault_phase and not self._failovers.servers(self.uuid):
            self.world.check.fail(f"(13) no site serves {self._failovers.groups}")


def with_sites(config, *kinds):
    config.script = partial(_SiteFaults, kinds)
    return config


def hold_of(seed):
    """Return the held level for `failover_config`. Its ties and site losses follow a script."""
    if Random(f"tie {seed}").random() < TIE_SHARE:
        return held_levels.draw(seed, Feature.TIE_BREAK_BIDS, may_restart=False)
    has_sites = Random(f"failover {seed}").random() < SITES_SHARE
    return held_levels.draw(seed, may_restart=not has_sites)


def failover_config(seed):
    if (tie_rng := Random(f"tie {seed}")).random() < TIE_SHARE:
        return ties.tie_config(partial(Failovers, ()), tie_rng)
    rng = Random(f"failover {seed}")
    if rng.random() < SITES_SHARE:
        config = with_sites(site_worlds.site_config(seed), "power", "cut", "cut", "storage_cut")
    else:
        config = _with_random_actions(random_config(seed), rng)
    if rng.random() < 0.5:  # Only with a fence delay does the service lease outlast the I/O lease.
        config.timing = replace(config.timing, fence_delay_ms=2000)
    return config


def _with_random_actions(config, rng):
    actions = (*rng.sample(COMMANDS, rng.randrange(1, 5)), *rng.sample(FAULTS, rng.randrange(4)))
    actions += (*rng.sample(HINDRANCES, rng.randrange(3)),)
    config.script, config.arrays = partial(Failovers, actions), rng.choice((1, 2))
    config.fault_pause_us *= 2
    config.settle_limit_us += 60 * SECOND_US
    return config
