"""A model of the agent that runs a host's failover services, for scenarios and the simulator."""

import dataclasses

from mdcluster.core.effects import AllowServices, ControlServices, RebootHost
from mdcluster.core.events import ServicesObserved
from mdcluster.core.model.failover import Action, Readiness, ServiceState, ServiceStatus, Unfitness
from tests.support.guest_host import GuestHost, GuestStorage

AGENT_EFFECTS = (ControlServices, AllowServices, RebootHost)
NO_CARRIER = "eth0 has no carrier"


def replace(record, **changes):
    """Like `dataclasses.replace`, but cheap if nothing changes, as in nearly every poll."""
    for name, value in changes.items():
        if getattr(record, name) != value:
            return dataclasses.replace(record, **changes)
    return record


class ServiceAgent:
    """The agent of one boot of a host. Its owner calls `work` from time to time."""

    def __init__(self, clock_ms, storage=None):
        self.clock_ms = clock_ms
        self.readiness = Readiness.READY
        self.statuses = {}
        self.started = set()  # the groups of which some part may be running
        self.lease_until_ms = 0
        self.fails = False
        self.cannot_stop = False
        self.wants_reboot = False
        self.without_carrier = ()  # the groups whose address is on a dead link
        self.step = ""  # no start or change ends while this is set
        self.fails_changes = False
        self.orders = {}  # the latest `RUN` of each group
        self.services = {}  # of each started group
        self.guests = GuestHost(lambda: self.has_lease, storage or GuestStorage())

    @property
    def observed(self):
        unfit = tuple(Unfitness(group, NO_CARRIER) for group in self.without_carrier)
        statuses = tuple(map(self._shown, self.statuses.values()))
        return ServicesObserved(self.readiness, statuses, unfit, self.guests.memory_mib)

    def rebooted(self):
        """Return the agent of this host's next boot."""
        agent = ServiceAgent(self.clock_ms, self.guests.storage)
        agent.guests.memory_mib = self.guests.memory_mib
        return agent

    def _shown(self, status):
        if status.state is ServiceState.STARTING:
            return replace(status, step=self.step)
        has_fault = status.state is ServiceState.UP and status.group in self.without_carrier
        return replace(status, fault=NO_CARRIER) if has_fault else status

    @property
    def has_lease(self):
        return self.clock_ms() < self.lease_until_ms

    def serves(self, group):
        """Whether the address is up, or any unit can act."""
        return group in self.started and self.has_lease

    def carry_out(self, effect):
        if isinstance(effect, AllowServices):
            self.lease_until_ms = effect.until_ms
        elif isinstance(effect, RebootHost):
            self.wants_reboot = True
        else:
            self._take(effect.order)

    def _take(self, order):
        status, runs = self.statuses.get(order.group), order.action is Action.RUN
        if runs:
            self.orders[order.group] = order
        if status is None or status.epoch != order.epoch:
            assert not (runs and order.group in self.started), "a start overtakes a stop"
            state = ServiceState.STARTING if runs else ServiceState.STOPPING
            self.statuses[order.group] = ServiceStatus(
                order.group, order.epoch, state, revision=order.revision
            )
        elif not runs and status.state not in (ServiceState.DOWN, ServiceState.STUCK):
            self._set(status, ServiceState.STOPPING)
            if order.group in self.started:
                self.guests.begin_stop(order.group)

    def work(self, peers=None):
        """`peers` has the `GuestHost` of each node, by name."""
        for status in list(self.statuses.values()):
            if status.state in (ServiceState.STOPPING, ServiceState.STUCK):
                if self.cannot_stop and status.group in self.started:
                    self._set(status, ServiceState.STUCK, "the mount is busy")
                else:
                    self._stop(status)
            elif status.state in (ServiceState.STARTING, ServiceState.UP) and self.has_lease:
                if status.group not in self.started:
                    self.started.add(status.group)
                    self._run(self.orders[status.group])
                if self.fails:
                    self._set(status, ServiceState.FAILED, "a unit has failed")
                elif not self.step:
                    self._set(self._with_duty(self._changed(status), peers), ServiceState.UP)

    def _stop(self, status):
        if status.group in self.started:
            status = self._with_guests(status)
            facts = status.facts and tuple(replace(x, is_live=False) for x in status.facts)
            status = replace(status, facts=facts)
            self.guests.stop(status.group)
            self.started.remove(status.group)
            del self.services[status.group]
        self._set(status, ServiceState.DOWN)

    def _with_duty(self, status, peers):
        order = replace(self.orders[status.group], services=self.services[status.group])
        if (error := self.guests.work(order, peers)) is not None:
            kept = status.duty_error if order.turn == status.turn else ""
            status = replace(status, turn=order.turn, duty_error=error or kept)
        return self._with_guests(status)

    def _run(self, order):
        self.guests.open(order)
        self.services[order.group] = order.services

    def install(self, group, guest, name=""):
        """Do as virt-install does on the owner."""
        assert self.guests.pools[group].share.may_change, "the hook refuses a new guest"
        self.guests.define(group, guest, name or guest)
        self.guests.start(guest)
        self._report_guests(group)

    def rename(self, group, guest, name):
        self.guests.define(group, guest, name)
        self._report_guests(group)

    def undefine(self, group, guest):
        self.guests.undefine(group, guest)
        self._report_guests(group)

    def _report_guests(self, group):
        self.statuses[group] = self._with_guests(self.statuses[group])

    def _with_guests(self, status):
        guests = self.guests.statuses(status.group)
        if not (pool := self.guests.pools[status.group]).is_in_area:
            return replace(status, guests=guests)
        names, facts = tuple(pool.names.values()), self.guests.facts(status.group)
        return replace(status, guests=guests, pool=names, facts=facts)

    def _changed(self, status):
        if (order := self.orders[status.group]).revision <= status.revision:
            return status
        if self.fails_changes and order.services != self.services[status.group]:
            return replace(status, revision=order.revision, change_error="a new unit has failed")
        self._run(order)
        return replace(status, revision=order.revision, change_error="")

    def _set(self, status, state, detail=""):
        self.statuses[status.group] = replace(status, state=state, detail=detail)
