"""Failover groups with guests, which migrate amid faults. A fault may strike at any step."""

from dataclasses import replace
from functools import partial
from random import Random

from mdcluster.core.model import failover as model
from mdcluster.core.model.changes import MoveFailover, SetDrained, SetFailover
from mdcluster.core.model.failover import GuestState, Phase
from mdcluster.core.rules.failover.guests import failed_guests, guest_names, guest_notes, guests_off
from tests.sim.failover import COMMANDS, FAULTS, HINDRANCES, Failovers
from tests.sim.faults import SECOND_US
from tests.sim.swarm import random_config
from tests.support import guest_host

GUESTS_SHARE = 0.3
"""This share of the seeds with failovers has guests."""
GUESTS = ("web", "db", "mail")
STEPS = (*Phase, guest_host.COPYING, guest_host.ARRIVED, guest_host.GONE)
STRIKES = (
    "cut_power",
    "kill_daemon",
    "isolate",
    "freeze",
    "kill_agent",
    "cut_ssh",
    "hand_over",
    "interfere",
)
ACTIONS = ("switch_guest", "refuse_guest", "lose_reply", "move_cold", "drain_cold")
GUEST_FAULTS = ("fail_guest_start", "crash_guest")
MINIMUM_COUNTS = {f"strikes, {step}": 0.001 for step in STEPS}
MINIMUM_COUNTS |= {"guests, resumed": 0.1, "guests, shut down": 0.02, "guests, reply lost": 0.004}
MINIMUM_COUNTS |= {"migrations, over": 0.15, "migrations, split": 0.01}
MINIMUM_COUNTS |= {"guests, failed starts": 0.005, "guests, crashed": 0.005}
MINIMUM_COUNTS |= {"guests, pool changes": 0.005}


class Migrations(Failovers):
    """`strikes` are the faults that hit a holder when a migration reaches a step."""

    def __init__(self, actions, strikes, run):
        self._strikes = strikes
        self._off = set()  # the guests that were shut down on purpose, as the cluster knows
        self._phases = {}
        self._failed_guests = set()  # each pair is a guest and a node
        self._counts = run.world.event_counts
        super().__init__(actions, run)
        self._keep_moving()

    def _services(self, volumes):
        names = GUESTS[: self.rng.choice((1, 2, 3, 3))]
        return model.Services(volumes, guests=tuple(f"{x}-{volumes[0].array}" for x in names))

    # --- the checks -----------------------------------------------------------------------

    def _work(self, host, agent):
        peers = {one.name: other.guests for one, other in self.agents.items()}
        agent.work(peers)
        if why := guest_host.execute(peers):
            self.world.check.fail(f"(13) {why}")
        steps, agent.guests.log = agent.guests.log, []
        for step, guest in steps:
            self.world.log(host, "guest", guest, step)
            self._counts[f"guests, {step}"] += 1
            if step == "started":
                self._check_start(host, guest)
            elif step in STEPS:
                self._maybe_strike(step)
        self._follow_groups()

    def _check_start(self, host, guest):
        for group in self.groups:
            if guest not in guest_names(group):
                continue
            if guest in self._off:
                self.world.check.fail(f"(13) {host.name} starts {guest}, which is off")
            if len(self._servers(group.key)) > 1:
                self.world.check.fail(f"(13) {host.name} starts {guest} beside another holder")

    def _follow_groups(self):
        listed = {name for group in self.groups for name in guest_names(group)}
        self._off &= listed
        failed = {pair for group in self.groups for pair in _failed_guest_starts(group)}
        self._counts["guests, failed starts"] += len(failed - self._failed_guests)
        self._failed_guests = failed
        for group in self.groups:
            self._off |= {x for x in guests_off(group) if not self._runs_anywhere(x)}
            phase = group.migration and group.migration.phase
            if self._phases.get(group.key) != phase:
                self._phases[group.key] = phase
                self._counts[f"migrations, {phase or 'over'}"] += 1
                self._maybe_strike(phase)
            states = filter(None, map(self.world.array, group.arrays))
            if not phase and any(len(self._holders(state)) > 1 for state in states):
                self.world.check.fail(f"(13) two nodes hold the arrays of {group}")

    def _holders(self, state):
        """The checkers learn of a committed stop only when it is applied, but md stops earlier."""
        hosts = (host for host in self.agents if host.incarnation in state.running)
        return [host for host in hosts if host.md_up and state.uuid in host.md.arrays]

    def _runs_anywhere(self, guest):
        return any(x.guests.states.get(guest) is GuestState.RUNNING for x in self.agents.values())

    def _unsettled_reasons(self):
        reasons = super()._unsettled_reasons()
        for group in self.groups:
            wanted = {*guest_names(group)} - {*guests_off(group)}
            running = {x for agent in self.agents.values() for x in agent.guests.executing()}
            if group.migration or wanted != running & {*guest_names(group)}:
                reasons.append(f"(13) the guests do not run as recorded: {running} in {group}")
            if any(one.substate or one.has_failed_to_start for one in guest_notes(group).values()):
                reasons.append(f"(13) a guest's trouble outlasts its start: {group}")
            for host, agent in self.agents.items():
                if {(x, host.name) for x in agent.guests.executing()} & _failed_guest_starts(group):
                    reasons.append(f"(13) a guest's failed start outlasts its success: {group}")
        return reasons

    # --- the administrator ----------------------------------------------------------------

    def _keep_moving(self):
        self.world.after_us(self.rng.randrange(SECOND_US // 5, SECOND_US), self._keep_moving)
        for group in self.groups:
            if group.migration and group.migration.phase is Phase.SPLIT:
                self._reunite(group)
            elif self.run.in_fault_phase and self._servers(group.key) and not group.migration:
                self.move()

    def _reunite(self, group):
        """Retry the migration of a split group, or move it back, or move it cold."""
        holders = [
            self.world.incarnations[x] for x in (group.ownership.owner, group.migration.peer)
        ]
        cold = self.rng.random() < 0.3
        target = self.rng.choice(self.world.hosts if cold else holders)
        self._submit(MoveFailover(group.key, target.name, cold))

    def move_cold(self):
        group = self.rng.choice(self.groups)
        has_guests = group.config.services.runs_guests
        self._submit(MoveFailover(group.key, self.rng.choice(self.world.hosts).name, has_guests))

    def drain_cold(self):
        self._submit(SetDrained(self._any_host().name, True, cold=True))

    def change(self):
        group = self.rng.choice(self.groups)
        services = self._services(group.config.services.volumes)
        order = services.guests[:: self.rng.choice((1, -1))]
        services = replace(services, guests=order, libvirt=group.config.services.libvirt)
        self._submit(SetFailover(replace(group.config, services=services)))

    def switch_guest(self):
        """Shut a guest down from inside, or start one with virsh if the hook permits that."""
        group = self.rng.choice(self.groups)
        for host in self._servers(group.key):
            agent = self.agents[host]
            status, order = agent.statuses[group.key], agent.orders[group.key]
            names = [x for x in agent.services[group.key].guests if x in agent.guests.states]
            if not names or host.frozen or status.state is not model.ServiceState.UP:
                continue
            if (name := self.rng.choice(names)) in agent.guests.executing():
                agent.guests.states[name] = GuestState.OFF
                self._counts["guests, shut down"] += 1
            elif order.duty is model.Duty.ALONE and agent.guests.states[name] is GuestState.OFF:
                agent.guests.start(name)
                self._off.discard(name)

    def manage_pool(self):
        """Install or delete a guest. The first time, make the failover follow libvirt."""
        group = self.rng.choice(self.groups)
        if not (services := group.config.services).libvirt:
            self._submit(
                SetFailover(replace(group.config, services=replace(services, libvirt=True)))
            )
        for host in self._servers(group.key):
            agent = self.agents[host]
            status, order = agent.statuses[group.key], agent.orders[group.key]
            is_alone = order.duty is model.Duty.ALONE and order.turn == status.turn
            is_up = status.state is model.ServiceState.UP and not host.frozen
            if not (is_alone and is_up and agent.services[group.key].libvirt):
                continue
            self._counts["guests, pool changes"] += 1
            if (names := agent.services[group.key].guests) and self.rng.random() < 0.4:
                agent.undefine(group.key, self.rng.choice(names))
            else:
                agent.install(group.key, f"new{self._counts['guests, pool changes']}")

    def _hinder_guest(self, how):
        names = guest_names(self.rng.choice(self.groups))
        for agent in self.agents.values() if names else ():
            setattr(agent.guests, how, {self.rng.choice(names)})
            self.world.after_us(3 * SECOND_US, setattr, agent.guests, how, set())
        self.move()

    def refuse_guest(self):
        self._hinder_guest("refuses")

    def lose_reply(self):
        self._hinder_guest("loses_reply")

    def fail_guest_start(self):
        """For a while, one guest cannot start on a host, to which its group is asked to move."""
        group, host = self.rng.choice(self.groups), self.rng.choice(self.world.hosts)
        if names := guest_names(group):
            guests = self.agents[host].guests
            guests.unstartable = {self.rng.choice(names)}
            self.world.after_us(4 * SECOND_US, setattr, guests, "unstartable", set())
            self._submit(MoveFailover(group.key, host.name, True))

    def crash_guest(self):
        guests = self.agents[self._any_host()].guests
        if running := sorted(guests.executing()):
            guests.crash(self.rng.choice(running))
            self._counts["guests, crashed"] += 1

    # --- faults at a step -----------------------------------------------------------------

    def _maybe_strike(self, step):
        groups = [group for group in self.groups if group.migration]
        if not (self._strikes and groups and self.run.in_fault_phase and self.rng.random() < 0.15):
            return
        group, strike = self.rng.choice(groups), self.rng.choice(self._strikes)
        holder = self.rng.choice((group.ownership.owner, group.migration.peer))
        host = self.world.incarnations[holder]
        self.world.log(host, "at the step", step, strike)
        self._counts[f"strikes, {step}"] += 1
        self.world.after_us(0, getattr(self, f"_{strike}"), host)

    def _later(self, *action):
        self.world.after_us(self.rng.randrange(SECOND_US // 50, 4 * SECOND_US), *action)

    def _cut_power(self, host):
        self._power_cycle(host)

    def _kill_daemon(self, host):
        host.crash()
        self._later(host.start_again)

    def _isolate(self, host):
        """Cut the cluster's links, which leaves ssh working."""
        others = [one.index for one in self.world.hosts if one is not host]
        pairs = {pair for x in others for pair in ((host.index, x), (x, host.index))}
        self.world.network.cut_pairs(pairs)
        self._later(self.world.network.heal_pairs, pairs)

    def _freeze(self, host):
        host.freeze()
        self._later(host.thaw)

    def _kill_agent(self, host):
        if (agent := self.agents[host]).readiness is model.Readiness.READY:
            agent.readiness = model.Readiness.ABSENT
            self._later(setattr, agent, "readiness", model.Readiness.READY)

    def _cut_ssh(self, host):
        self.agents[host].guests.has_ssh = False
        self._later(setattr, self.agents[host].guests, "has_ssh", True)

    def _hand_over(self, _host):
        self.world.workload.transfer_writer()

    def _interfere(self, _host):
        if self.groups:
            commands = self.move, self.move_cold, self.drain, self.set_mode, self.change
            self.rng.choice(commands)()


def _failed_guest_starts(group):
    return {(name, one.node) for one in group.failed_starts for name in failed_guests(group, one)}


def guest_config(seed):
    """Return the run of a seed with failovers if it has guests, or else None."""
    if (rng := Random(f"guests {seed}")).random() >= GUESTS_SHARE:
        return None
    actions = ("move", *rng.sample(COMMANDS, rng.randrange(3)))
    actions += (*rng.sample(ACTIONS, rng.randint(1, 3)), *rng.sample(FAULTS, rng.randrange(2)))
    actions += (*rng.sample(HINDRANCES, rng.randrange(2)),)
    actions += (*Random(f"guest faults {seed}").sample(GUEST_FAULTS, seed % 3),)
    actions += ("manage_pool",) * 2 * (seed % 2)
    config = random_config(seed)
    config.script = partial(Migrations, actions, rng.sample(STRIKES, rng.randint(1, 4)))
    config.arrays = rng.choice((1, 2))
    config.fault_pause_us *= 4
    config.fault_phase_us = 15 * SECOND_US
    config.settle_limit_us += 60 * SECOND_US
    if rng.random() < 0.5:
        config.timing = replace(config.timing, fence_delay_ms=2000)
    return config
