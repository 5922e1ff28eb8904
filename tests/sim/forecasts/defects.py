"""Hidden defects. Each changes the simulated world, and is listed in the facts of its node."""

from collections import defaultdict
from dataclasses import replace

from mdcluster.core.model._failover import Mode, Readiness, Unfitness
from mdcluster.core.model.changes import FailMember, SetDrained, SetFailoverMode
from mdcluster.core.model.ids import ZERO_VERSION
from mdcluster.core.rules._forecast.facts import (
    FenceDefect,
    FenceMethod,
    Flaw,
    MemberDefect,
    NodeFacts,
    Provider,
    Situation,
)

KINDS = (
    *("lost_lun", "lost_luns", "lost_idle_lun", "twin", "clone", "failed_member"),
    *("broken_agent", "broken_switch", "unreservable", "missing_method", "lost_witness"),
    *("no_service_agent", "failing_unit", "no_carrier", "drained", "suspended"),
)


class Defects:
    """Each method that `KINDS` names adds a defect, and returns whether the set-up allows one."""

    def __init__(self, cluster, rng):
        self._cluster, self._rng = cluster, rng
        self._world, self._fencing = cluster.world, cluster.fencing
        self._members = defaultdict(list)  # by host
        self._idle_luns = []
        self._without_witness = set()

    def add_some(self):
        """Add up to three defects, and return their kinds."""
        kinds, wanted = [], self._rng.choice((0, 1, 1, 1, 2, 2, 3))
        for kind in self._rng.sample(KINDS, len(KINDS)):
            if len(kinds) < wanted and getattr(self, kind)():
                kinds.append(kind)
        return kinds

    def _any(self, choices):
        choices = list(choices)
        return self._rng.choice(choices) if choices else None

    # --- disks ----------------------------------------------------------------------------

    def _host_and_members(self, *, is_user):
        cluster = self._cluster
        pairs = (
            (host, [member.device for member in state.in_sync])
            for state in cluster.arrays.values()
            for host in self._world.hosts
            if (host in cluster.users(state)) == is_user
        )
        return self._any(pairs) or (None, [])

    def _note(self, host, device, flaw):
        self._world.log(host, "has a defect:", device, flaw)
        self._members[host].append(MemberDefect(device, flaw))

    def _unmap(self, host, device, flaw=Flaw.UNREACHABLE):
        if any(one.device == device for one in self._members[host]):
            return False
        disk = self._world.disk_of(device)
        disk.bad_reads.add(host.index)
        disk.bad_writes.add(host.index)
        self._note(host, device, flaw)
        return True

    def lost_lun(self):
        host, devices = self._host_and_members(is_user=False)
        return host and self._unmap(host, self._any(devices))

    def lost_luns(self):
        host, devices = self._host_and_members(is_user=False)
        return sum(self._unmap(host, device) for device in devices)

    def lost_idle_lun(self):
        """A node that runs the array loses a member, and has no I/O that would show it."""
        host, devices = self._host_and_members(is_user=True)
        self._idle_luns.append((host, self._any(devices)))
        return True

    def end_idleness(self):
        for host, device in self._idle_luns:
            self._unmap(host, device)

    def twin(self):
        host, devices = self._host_and_members(is_user=False)
        if host:
            self._cluster.twins[host].add(device := self._any(devices))
            self._note(host, device, Flaw.TWIN)
        return host

    def clone(self):
        host, devices = self._host_and_members(is_user=False)
        if is_added := host and self._unmap(host, device := self._any(devices), Flaw.OLD_COPY):
            self._world.assembler.clones[host.index, device] = ZERO_VERSION
        return is_added

    def failed_member(self):
        if self._members:
            return False  # The commit would reveal the other defects.
        state = self._any(self._cluster.arrays.values())
        self._cluster.command(FailMember(state.uuid, self._any(state.in_sync).device, "by hand"))
        return True

    # --- fencing and the witness ----------------------------------------------------------

    def _host_with(self, provider):
        return self._any(x for x, methods in self._fencing.methods.items() if provider in methods)

    def broken_agent(self):
        if host := self._host_with(Provider.AGENT):
            self._fencing.dead_switches.update((host, other) for other in self._world.hosts)
        return host

    def broken_switch(self):
        if host := self._host_with(Provider.AGENT):
            self._fencing.dead_switches.update((other, host) for other in self._world.hosts)
        return host

    def unreservable(self):
        if host := self._host_with(Provider.RESERVATION):
            device = self._any(self._any(self._cluster.arrays.values()).in_sync).device
            self._fencing.unreservable.add((host, device))
            self._note(host, device, Flaw.UNRESERVABLE)
        return host

    def missing_method(self):
        """A node's settings lack a method. Other nodes learn of it in the next term."""
        provider = self._rng.choice((Provider.AGENT, Provider.RESERVATION))
        if host := self._host_with(provider):
            methods = tuple(one for one in self._fencing.methods[host] if one is not provider)
            self._fencing.methods[host] = methods
            host.core.reconfigure(uses_reservations=Provider.RESERVATION in methods)
            other = next(one for one in self._world.hosts if one is not self._cluster.writer)
            self._cluster.transfer_to(other)
        return host

    def lost_witness(self):
        if host := self._cluster.state.witness and self._any(self._world.hosts):
            self._without_witness.add(host)
            for storage in self._world.witnesses.storages.values():
                storage.unreachable_from.add(host.index)
        return host

    # --- failovers ------------------------------------------------------------------------

    def _standby(self):
        """Return a host that owns no group, so that its defects move none."""
        groups = self._cluster.state.failovers
        owners = {group.ownership.owner for group in groups}
        return self._any(x for x in self._world.hosts if groups and x.incarnation not in owners)

    def _change_agent(self, name, value):
        if host := self._standby():
            setattr(self._cluster.agents.of[host], name, value)
            self._cluster.agents.work(host)
        return host

    def no_service_agent(self):
        return self._change_agent("readiness", Readiness.ABSENT)

    def failing_unit(self):
        return self._change_agent("fails", True)

    def no_carrier(self):
        keys = tuple(group.key for group in self._cluster.state.failovers)
        return self._change_agent("without_carrier", keys)

    def drained(self):
        if host := self._standby():
            self._cluster.command(SetDrained(host.name, on=True))
        return host

    def suspended(self):
        if group := self._rng.random() < 0.3 and self._any(self._cluster.state.failovers):
            self._cluster.command(SetFailoverMode(group.key, Mode.SUSPENDED))
        return group

    # --- what the nodes know --------------------------------------------------------------

    def situation(self):
        cluster, setup = self._cluster, self._cluster.setup
        return Situation(
            cluster.state,
            cluster.arrays,
            setup.specs,
            setup.timing,
            cluster.writer.name,
            frozenset(cluster.hosts),
            {host.name: self._facts(host) for host in self._world.hosts},
            setup.path_retry_ms,
            setup.degraded_wait_ms,
            not setup.is_embedded,
        )

    def _facts(self, host):
        agent, groups = self._cluster.agents.of[host], self._cluster.state.failovers
        return NodeFacts(
            fencing=tuple(self._method(host, one) for one in self._fencing.methods[host]),
            members=tuple(self._members[host]),
            witness_problem="no answer" * (host in self._without_witness),
            agent_problem="it does not run" * (agent.readiness is Readiness.ABSENT),
            unfit=agent.observed.unfit,
            failing=tuple(Unfitness(group.key, "no unit") for group in groups if agent.fails),
        )

    def _method(self, host, provider):
        method, settle_ms = FenceMethod(provider), self._world.timing.write_settle_ms
        if provider is Provider.AGENT:
            dead = (x for x in self._world.hosts if (host, x) in self._fencing.dead_switches)
            return FenceMethod(provider, settle_ms, tuple(FenceDefect(x.name, "off") for x in dead))
        waits = provider is Provider.RESERVATION and not self._fencing.aborts
        return replace(method, action_ms=settle_ms) if waits else method
