"""A model of the agent that runs a host's failover services, for scenarios and the simulator."""

from dataclasses import replace

from mdcluster.core.effects import AllowServices, ControlServices, RebootHost
from mdcluster.core.events import ServicesObserved
from mdcluster.core.model.failover import Action, Readiness, ServiceState, ServiceStatus, Unfitness
from tests.support.guest_host import GuestHost

AGENT_EFFECTS = (ControlServices, AllowServices, RebootHost)
NO_CARRIER = "eth0 has no carrier"


class ServiceAgent:
    """The agent of one boot of a host. Its owner calls `work` from time to time."""

    def __init__(self, clock_ms):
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
        self.guests = GuestHost(lambda: self.has_lease)
        self.definitions = {}  # of each group, as it was started or as the user has edited them

    @property
    def observed(self):
        unfit = tuple(Unfitness(group, NO_CARRIER) for group in self.without_carrier)
        return ServicesObserved(
            self.readiness, tuple(map(self._shown, self.statuses.values())), unfit
        )

    def _shown(self, status):
        status = replace(status, definitions=self.definitions.get(status.group, ""))
        if (services := self.services.get(status.group)) and services.libvirt:
            status = replace(status, pool=services.guests)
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
            self.guests.admitted -= {*self._guests_of(order.group)}

    def _guests_of(self, group):
        return self.services[group].guests if group in self.services else ()

    def work(self, peers=None):
        """`peers` has the `GuestHost` of each node, by name."""
        for status in list(self.statuses.values()):
            if status.state in (ServiceState.STOPPING, ServiceState.STUCK):
                if self.cannot_stop and status.group in self.started:
                    self._set(status, ServiceState.STUCK, "the mount is busy")
                else:
                    self._set(self._with_guests(status), ServiceState.DOWN)
                    self.guests.stop(self._guests_of(status.group))
                    self.started.discard(status.group)
                    self.services.pop(status.group, None)
            elif status.state in (ServiceState.STARTING, ServiceState.UP) and self.has_lease:
                if status.group not in self.started:
                    self.started.add(status.group)
                    self._run(self.orders[status.group])
                if self.fails:
                    self._set(status, ServiceState.FAILED, "a unit has failed")
                elif not self.step:
                    self._set(self._with_duty(self._changed(status), peers), ServiceState.UP)

    def _with_duty(self, status, peers):
        order = replace(self.orders[status.group], services=self.services[status.group])
        if (error := self.guests.work(order, peers, is_new=order.turn != status.turn)) is not None:
            kept = status.duty_error if order.turn == status.turn else ""
            status = replace(status, turn=order.turn, duty_error=error or kept)
        return self._with_guests(status)

    def _run(self, order):
        services = order.services
        if services.libvirt:  # The list is only an order, and `services.guests` becomes the pool.
            pool = self._guests_of(order.group) if order.group in self.services else order.guests
            first = (x for x in services.guests if x in pool)
            services = replace(services, guests=tuple(dict.fromkeys((*first, *sorted(pool)))))
        self.guests.stop({*self._guests_of(order.group)} - {*services.guests})
        self.services[order.group] = services
        self.definitions[order.group] = order.definitions

    def install(self, group, name):
        """Do as virt-install does on the owner."""
        services = self.services[group]
        self.services[group] = replace(services, guests=(*services.guests, name))
        self.guests.start(name)
        self.statuses[group] = self._with_guests(self.statuses[group])

    def undefine(self, group, name):
        services = self.services[group]
        self.services[group] = replace(
            services, guests=(*(x for x in services.guests if x != name),)
        )
        self.guests.stop([name])

    def _with_guests(self, status):
        return replace(status, guests=self.guests.statuses(self._guests_of(status.group)))

    def _changed(self, status):
        if (order := self.orders[status.group]).revision <= status.revision:
            return status
        if self.fails_changes and order.services != self.services[status.group]:
            return replace(status, revision=order.revision, change_error="a new unit has failed")
        self._run(order)
        return replace(status, revision=order.revision, change_error="")

    def _set(self, status, state, detail=""):
        self.statuses[status.group] = replace(status, state=state, detail=detail)
