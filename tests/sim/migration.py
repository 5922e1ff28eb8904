"""Failovers with guests, which move between up to five hosts. A fault may strike at any step."""

from dataclasses import replace
from functools import cached_property, partial
from random import Random

from mdcluster.core.effects import ControlServices
from mdcluster.core.model import failover as model
from mdcluster.core.model.changes import Evacuate, MoveFailover, MoveGuests, SetDrained, SetFailover
from mdcluster.core.model.failover import GuestState
from mdcluster.core.model.places import MovePhase
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.guests import guest_names
from tests.sim.failover import COMMANDS, FAULTS, HINDRANCES, SEED_MODULUS, Failovers
from tests.sim.faults import SECOND_US
from tests.sim.guest_checks import GuestChecks, failed_guest_starts, keys_by_name
from tests.sim.swarm import random_config
from tests.support import guest_host

GUEST_TURNS = (2, 5, 9)
"""Of each ten seeds with failovers, these have guests. A draw could leave a short run without."""
GUESTS = ("web", "db", "mail", "dns", "git", "wiki")
GUEST_SIZES_MIB, HOST_SIZES_MIB = (1024, 1024, 2048, 4096), (2048, 4096, 8192, 32768)
GUEST_STEPS = (guest_host.COPYING, guest_host.ARRIVED, guest_host.GONE, guest_host.SHUTTING_DOWN)
TAKEOVER, JOINING, LEAVING = "takeover", "a holder joins", "a holder leaves"
STEPS = (*MovePhase, *GUEST_STEPS, TAKEOVER, JOINING, LEAVING)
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
PLACE_ACTIONS = (
    *("move_owner", "evacuate", "snapshot", "snapshot", "move_guests_cold", "keep_volume_open"),
    *("drain", "add_address"),
)
GUEST_FAULTS = ("fail_guest_start", "crash_guest")
MINIMUM_COUNTS = {f"strikes, {step}": 0.001 for step in STEPS}
MINIMUM_COUNTS |= {"guests, resumed": 0.1, "guests, shut down": 0.02, "guests, reply lost": 0.004}
MINIMUM_COUNTS |= {"moves, over": 0.15, "moves, of the role": 0.05}
MINIMUM_COUNTS |= {"guests, failed starts": 0.005, "guests, crashed": 0.005}
MINIMUM_COUNTS |= {"guests, pool changes": 0.005, "guests, anchored": 0.005}
MINIMUM_COUNTS |= {"guests, bystanders": 0.02, "guests, taken over": 0.01}
MINIMUM_COUNTS |= {"failovers, 3 holders": 0.02, "failovers, 4 holders": 0.002}


class Migrations(Failovers):
    """`strikes` are the faults that hit a host when a move or a takeover reaches a step."""

    def __init__(self, actions, strikes, run, *, manages_pool=False):
        self._strikes, self._manages_pool = strikes, manages_pool
        self._record = ()
        self._failed_guests = set()  # each pair is a guest and a node
        self._counts = run.world.event_counts
        super().__init__(actions, run)
        for agent in self.agents.values():
            agent.guests.memory_mib = self.rng.choice(HOST_SIZES_MIB)
        self._keep_moving()

    @cached_property
    def checks(self):
        return GuestChecks(self)

    def _services(self, volumes):
        names = GUESTS[: self.rng.choice((1, 2, 3, 4, 6))]
        names = tuple(f"{x}-{volumes[0].array}" for x in names)
        for name in names:
            self.storage.memory_mib.setdefault(name, self.rng.choice(GUEST_SIZES_MIB))
        return model.Services(volumes, guests=names)

    # --- the checks -----------------------------------------------------------------------

    def carry_out(self, host, effect):
        if type(effect) is ControlServices:
            self.checks.on_order(host, effect.order)
        super().carry_out(host, effect)

    def _work(self, host, agent):
        if self.groups is not self._record and self.groups != self._record:
            self._on_record()
        peers = {one.name: other.guests for one, other in self.agents.items()}
        agent.work(peers)
        if agent.started and (why := guest_host.execute(peers)):
            self.world.check.fail(f"(13) {why}")
        steps, agent.guests.log = agent.guests.log, []
        for step, guest in steps:
            self._on_step(host, step, guest)

    def _on_step(self, host, step, guest):
        self.world.log(host, "guest", guest, step)
        self._counts[f"guests, {step}"] += 1
        self.checks.on_step(host, step, guest)
        if step in GUEST_STEPS:
            self._maybe_strike(step)

    def _on_record(self):
        before, self._record = {one.key: one for one in self._record}, self.groups
        self.checks.on_record(self.groups)
        failed = {pair for group in self.groups for pair in failed_guest_starts(group)}
        self._counts["guests, failed starts"] += len(failed - self._failed_guests)
        self._failed_guests = failed
        for group in self.groups:
            for step in self._new_steps(before.get(group.key, group), group):
                self._maybe_strike(step)

    def _new_steps(self, old, new):
        if (old.move and old.move.phase) != (phase := new.move and new.move.phase):
            self._counts[f"moves, {phase or 'over'}"] += 1
            yield from [phase] * bool(phase)
        self._counts["moves, of the role"] += bool(
            old.move and old.move.takes_ownership and not new.move
        )
        if len(new.holdings) > len(old.holdings):
            self._counts[f"failovers, {len(new.holdings) + 1} holders"] += 1
            yield JOINING
        if _leaving_count(new) > _leaving_count(old):
            yield LEAVING
        if _stranded_count(new) > _stranded_count(old):
            yield TAKEOVER

    def _poll(self):
        super()._poll()
        for group in self.groups:
            count = 1 + len(group.holdings)
            for state in filter(None, map(self.world.array, group.arrays)):
                if len(self._holders(state)) > count:
                    self.world.check.fail(f"(13) too many nodes hold the arrays of {group}")

    def _holders(self, state):
        """The checkers learn of a committed stop only when it is applied, but md stops earlier."""
        hosts = (host for host in self.agents if host.incarnation in state.running)
        return [host for host in hosts if host.md_up and state.uuid in host.md.arrays]

    def _unsettled_reasons(self):
        return super()._unsettled_reasons() or self.checks.unsettled_reasons()

    # --- the administrator ----------------------------------------------------------------

    def _keep_moving(self):
        self.world.after_us(self.rng.randrange(SECOND_US // 5, SECOND_US), self._keep_moving)
        for group in self.groups:
            if self.run.in_fault_phase and self._manages_pool and self.rng.random() < 0.5:
                self.manage_pool()
            if self.run.in_fault_phase and self._is_at_rest(group):
                is_whole = group.places is None or self.rng.random() < 0.15
                (self.move if is_whole else self.move_guests)()

    def _is_at_rest(self, group):
        return self.servers(group.key) and not group.move

    def move_guests(self, *, cold=False):
        group = self.rng.choice(self.groups)
        if names := guest_names(group):
            chosen = self.rng.sample(names, min(len(names), self.rng.choice((1, 1, 1, 2, 3))))
            target = self.rng.choice(self.world.hosts).name
            self._submit(MoveGuests(group.key, tuple(chosen), target, cold))

    def move_guests_cold(self):
        self.move_guests(cold=True)

    def move_owner(self):
        target = self.rng.choice(self.world.hosts).name
        self._submit(MoveFailover(self.rng.choice(self.groups).key, target, owner_only=True))

    def evacuate(self):
        self._submit(Evacuate(self._any_host().name))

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

    def add_address(self):
        """Add or remove an address, with which the failover cannot spread."""
        group = self.rng.choice(self.groups)
        address = "" if group.config.services.address else "192.0.2.1/24"
        services = replace(group.config.services, address=address)
        self._submit(SetFailover(replace(group.config, services=services)))

    def _any_pool(self):
        """Return a group's key, the agent of one of its hosts and its `Pool`, or only `None`s."""
        key = self.rng.choice(self.groups).key
        agents = [self.agents[host] for host in self.servers(key) if not host.frozen]
        agents = [one for one in agents if one.statuses[key].state is model.ServiceState.UP]
        agent = self.rng.choice(agents) if agents else None
        return (key, agent, agent.guests.pools[key]) if agent else (None, None, None)

    def switch_guest(self):
        """Shut a guest down from inside, or start one with virsh if the hook permits that."""
        _, agent, pool = self._any_pool()
        if not (agent and (at_home := [x for x in pool.names if x in agent.guests.states])):
            return
        guests = agent.guests
        if (guest := self.rng.choice(at_home)) in guests.executing():
            guests.states[guest] = GuestState.OFF
            self.checks.on_shutdown(guest)
            self._counts["guests, shut down"] += 1
        elif guests.states[guest] is GuestState.OFF and guests.can_start(pool, guest):
            self.checks.on_switch_on(guest)
            guests.start(guest)

    def manage_pool(self):
        """Install a guest on the owner, or rename or delete one on any holder."""
        key, agent, pool = self._any_pool()
        if not (agent and pool.is_in_area):
            return
        mine = [x for x in pool.names if x in agent.guests.states and pool.may_start(x)]
        name, draw = f"new{self._counts['guests, pool changes']}", self.rng.random()
        if pool.share.may_change and draw < 0.5:
            self.storage.memory_mib[name] = self.rng.choice(GUEST_SIZES_MIB)
            agent.install(key, name)
        elif not mine:
            return
        elif draw < 0.75:  # libvirt renames only a guest that is off.
            guest = self.rng.choice(mine)
            agent.guests.states[guest] = GuestState.OFF
            agent.guests.restarting.discard(guest)
            self.checks.on_shutdown(guest)
            agent.rename(key, guest, name)
        else:
            self.checks.on_deletion(guest := self.rng.choice(mine))
            agent.undefine(key, guest)
        self._counts["guests, pool changes"] += 1

    def snapshot(self):
        """Make or remove a snapshot of a guest on the owner, which anchors the guest."""
        _, agent, pool = self._any_pool()
        may_change = agent and pool.is_in_area and pool.share.may_change
        if may_change and (mine := [*filter(pool.may_start, pool.names)]):
            self.storage.anchored ^= {self.rng.choice(mine)}
            self._counts["guests, anchored"] += 1

    def keep_volume_open(self):
        guests = self.agents[self._any_host()].guests
        guests.has_open_volume = True
        self.world.after_us(3 * SECOND_US, setattr, guests, "has_open_volume", False)
        self.move_owner()

    def _any_guest(self, group):
        return {self.rng.choice(keys)} if (keys := [*keys_by_name(group).values()]) else set()

    def _hinder_guest(self, how):
        group = self.rng.choice(self.groups)
        for agent in self.agents.values():
            setattr(agent.guests, how, self._any_guest(group))
            self.world.after_us(3 * SECOND_US, setattr, agent.guests, how, set())
        self.move()

    def refuse_guest(self):
        self._hinder_guest("refuses")

    def lose_reply(self):
        self._hinder_guest("loses_reply")

    def fail_guest_start(self):
        """For a while, one guest cannot start on a host, to which its group is asked to move."""
        group, host = self.rng.choice(self.groups), self.rng.choice(self.world.hosts)
        if guest_names(group):
            guests = self.agents[host].guests
            guests.unstartable = self._any_guest(group)
            self.world.after_us(4 * SECOND_US, setattr, guests, "unstartable", set())
            self._submit(MoveFailover(group.key, host.name, True))

    def crash_guest(self):
        guests = self.agents[self._any_host()].guests
        if running := sorted(guests.executing()):
            guests.crash(self.rng.choice(running))
            self._counts["guests, crashed"] += 1

    # --- faults at a step -----------------------------------------------------------------

    def _maybe_strike(self, step):
        if not (self._strikes and self.run.in_fault_phase and self.rng.random() < 0.12):
            return
        group = self.rng.choice(self.groups)
        nodes = [*places.holder_nodes(group)] if group.ownership else []
        nodes += [group.move.source, group.move.target] * 2 if group.move else []
        hosts = [host for node in nodes for host in self.world.hosts if host.node == node]
        self._strike(self.rng.choice([*hosts, self.rng.choice(self.world.hosts)]), step)

    def _strike(self, host, step):
        strike = self.rng.choice(self._strikes)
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
            commands += self.move_guests, self.move_owner, self.evacuate
            self.rng.choice(commands)()


def _leaving_count(group):
    stages = (model.Stage.STOPPING, model.Stage.RELEASING)
    return sum(one.ownership.stage in stages for one in group.holdings)


def _stranded_count(group):
    return sum(place.is_stranded for place in group.places or ())


def has_guests(seed):
    """Return whether a seed with failovers has guests."""
    return seed // SEED_MODULUS % 10 in GUEST_TURNS


def guest_config(seed):
    rng = Random(f"migrations {seed}")
    actions = ("move", *rng.sample(COMMANDS, rng.randrange(3)))
    actions += (*rng.sample(ACTIONS, rng.randint(1, 3)), *rng.sample(FAULTS, rng.randrange(2)))
    actions += (*rng.sample(HINDRANCES, rng.randrange(2)),)
    actions += (*Random(f"guest faults {seed}").sample(GUEST_FAULTS, seed % 3),)
    actions += (*rng.sample(PLACE_ACTIONS, rng.randint(1, 4)),)
    config = random_config(seed)
    config.hosts = min(config.hosts + rng.randrange(3), 5 - config.late_voter)
    strikes = rng.sample(STRIKES, rng.randint(1, 4))
    config.script = partial(Migrations, actions, strikes, manages_pool=seed % 2 == 1)
    config.arrays = rng.choice((1, 2))
    config.fault_pause_us *= 4
    config.fault_phase_us = 15 * SECOND_US
    config.settle_limit_us += 60 * SECOND_US
    if rng.random() < 0.5:
        config.timing = replace(config.timing, fence_delay_ms=2000)
    return config
