"""Guests in a calm cluster, in which one host at a time is struck. Two more rules hold there:

* No guest on any other host is stopped.
* The struck host's guests overfill no survivor while another one has room for them.
"""

from collections import Counter
from functools import partial
from random import Random

from mdcluster.core.effects import ControlServices
from mdcluster.core.model.failover import Action, Readiness
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.lifecycle import is_candidate
from tests.sim.faults import SECOND_US
from tests.sim.guest_checks import off_guests
from tests.sim.migration import Migrations
from tests.sim.swarm import RunConfig
from tests.sim.world import Quirks
from tests.support.guest_host import key_of

SHARE = 0.25
RECOVERY_US = 2 * SECOND_US
"""All hosts must have been well for this long before the next one is struck."""
STRIKES = ("cut_power", "cut_power", "kill_daemon", "isolate", "freeze", "kill_agent")
ACTIONS = ("move_guests", "move_owner", "evacuate", "switch_guest", "manage_pool", "snapshot")


class Bystanders(Migrations):
    def __init__(self, actions, strikes, run):
        self._victim, self._unwell_us = None, 0
        self._refugees = set()  # the victim's guests
        self._least_mib, self._most_mib = {}, {}  # each host's load since the strike
        super().__init__(actions, strikes, run)

    def _keep_moving(self):
        super()._keep_moving()
        for host in self.agents:
            if host.up and host.core.io_lease.reboot_reason:
                self._power_cycle(host)

    def _poll(self):
        super()._poll()
        if not all(map(self._is_well, self.agents)) or self._is_taking_over():
            self._unwell_us = self.world.now_us

    def _is_well(self, host):
        is_ready = host.up and self.agents[host].readiness is Readiness.READY
        return is_ready and not (host.frozen or host.core.io_lease.reboot_reason)

    def _is_taking_over(self):
        return any(
            group.places is None
            or any(place.is_stranded for place in group.places)
            or any(
                self.world.is_dead(one.ownership.owner)
                for one in places.holdings_by_node(group).values()
            )
            for group in self.groups
        )

    def strike_a_holder(self):
        if holders := self.servers(self.rng.choice(self.groups).key):
            self._strike(self.rng.choice(holders), "at rest")

    def _strike(self, host, step):
        if self.world.now_us < self._unwell_us + RECOVERY_US:
            return
        self._victim, self._unwell_us = host, self.world.now_us + 4 * SECOND_US
        self._refugees = {
            key_of(place.uuid)
            for group in self.groups
            for place in group.places
            if places.node_of(group, place) == host.node and not (place.is_moving or place.target)
        }
        self._least_mib, self._most_mib = self._loads_mib(), self._loads_mib()
        self._counts["guests, bystanders"] += sum(
            len(agent.guests.executing()) for one, agent in self.agents.items() if one is not host
        )
        super()._strike(host, step)

    def carry_out(self, host, effect):
        is_stop = type(effect) is ControlServices and effect.order.action is not Action.RUN
        live = is_stop and self.checks.live_guests(host, effect.order.group)
        if live and host is not self._victim:
            self.world.check.fail(f"(13) the bystander {host.name} must stop {live}")
        super().carry_out(host, effect)

    def _placed_guests(self):
        for group in self.groups:
            off = off_guests(group)
            for place in group.places or ():
                if (guest := key_of(place.uuid)) not in off:
                    yield guest, places.node_of(group, place)
                    if place.is_moving and group.move:
                        yield guest, group.move.target

    def _loads_mib(self, without=()):
        loads = Counter()
        for guest, node in self._placed_guests():
            loads[node] += self.storage.memory_mib[guest] * (guest not in without)
        return loads

    def _on_record(self):
        super()._on_record()
        # No takeover starts a guest that is off. Where a user starts it later is no rule's choice.
        self._refugees -= {guest for group in self.groups for guest in off_guests(group)}
        if self._refugees:
            self._least_mib &= self._loads_mib(without=self._refugees)
            self._most_mib |= self._loads_mib()

    def _on_step(self, host, step, guest):
        super()._on_step(host, step, guest)
        if step != "started" or guest in self.storage.anchored or host is self._victim:
            self._refugees.discard(guest)
        elif guest in self._refugees:
            self._check_room(host, guest)

    def _check_room(self, host, guest):
        here = [x for x in self._refugees if self.agents[host].guests.is_live(x)]
        sizes_mib = [self.storage.memory_mib[x] for x in here]
        self._counts["guests, taken over"] += 1
        if self._least_mib[host.node] + sum(sizes_mib) <= self.agents[host].guests.memory_mib:
            return
        group = next(x for x in self.groups if guest in self.storage.areas[x.key])
        for other, agent in self.agents.items():
            free_mib = agent.guests.memory_mib - self._most_mib[other.node]
            is_able = other is not self._victim and is_candidate(self.cluster, group, other.name)
            if is_able and free_mib >= max(sizes_mib):
                why = f"{here} overfill {host.name}, but {other.name} has room"
                self.world.check.fail(f"(13) {why}")


def is_calm(seed):
    """Return whether a seed with guests is one of these."""
    return Random(f"calm {seed}").random() < SHARE


def bystander_config(seed):
    rng = Random(f"bystanders {seed}")
    actions = ("strike_a_holder", *rng.sample(ACTIONS, rng.randint(1, 3)))
    return config_with(actions, rng.sample(STRIKES, rng.randint(1, 3)), rng.choice((3, 4, 5)))


def config_with(actions, strikes, hosts):
    return RunConfig(
        script=partial(Bystanders, actions, strikes),
        hosts=hosts,
        assume_clean=True,
        quirks=Quirks(arrays_outlive_daemon=True, fence_agent=True),
        fault_phase_us=20 * SECOND_US,
        settle_limit_us=85 * SECOND_US,
    )
