"""Hidden defects. Each breaks an access of a takeover, and the trial of that access finds it."""

from collections import defaultdict
from dataclasses import replace

from mdcluster.core.events import SelfChecked
from mdcluster.core.model.changes import FailMember, MoveFailover, SetDrained, SetFailoverMode
from mdcluster.core.model.failover import Mode, Readiness, Unfitness
from mdcluster.core.model.ids import ZERO_VERSION
from mdcluster.core.rules.failover.lifecycle import is_candidate
from mdcluster.core.rules.forecast.accesses import Access
from mdcluster.core.rules.forecast.conditions import checks_of
from mdcluster.core.rules.forecast.facts import (
    Difference,
    FenceDefect,
    FenceMethod,
    Flaw,
    MemberDefect,
    NodeFacts,
    Provider,
    Remedy,
    Situation,
)

BREAKERS = {
    Access.WRITE_JOURNAL: ("full_journal",),
    Access.REACH_PEER: ("firewall",),
    Access.READ_WITNESS: ("lost_witness",),
    Access.WRITE_WITNESS: ("read_only_witness",),
    Access.READ_MEMBER: ("lost_lun", "lost_luns", "lost_idle_lun"),
    Access.WRITE_MEMBER: ("read_only_lun",),
    Access.IDENTIFY_MEMBER: ("twin", "clone"),
    Access.USE_DRIVER: ("broken_driver",),
    Access.RUN_FENCE_AGENT: ("broken_agent", "broken_switch"),
    Access.REGISTER_KEY: ("unreservable",),
    Access.REACH_SERVICE_AGENT: ("no_service_agent",),
    Access.FIND_SERVICE_PARTS: ("failing_unit", "spread_volume"),
    Access.REACH_CLIENTS: ("no_carrier",),
    Access.START_SERVICES: ("failed_start",),
}
"""The defects that break each access. A test checks that every access with a trial has some."""
VISIBLE = ("failed_member", "missing_method", "drained", "suspended")
"""These show in the state or in the settings, so they need no trial."""
KINDS = (*(kind for kinds in BREAKERS.values() for kind in kinds), *VISIBLE)
_FLAW_TRIALS = {
    Flaw.UNREACHABLE: Access.READ_MEMBER,
    Flaw.READ_ONLY: Access.WRITE_MEMBER,
    Flaw.TWIN: Access.IDENTIFY_MEMBER,
    Flaw.OLD_COPY: Access.IDENTIFY_MEMBER,
    Flaw.UNRESERVABLE: Access.REGISTER_KEY,
}


class Defects:
    """Each method that `KINDS` names adds a defect, and returns whether the set-up allows one.
    No node tries the access `untried`, so its defects are missing from the facts."""

    def __init__(self, cluster, rng, untried=None):
        self._cluster, self._rng, self._untried = cluster, rng, untried
        self._world, self._fencing = cluster.world, cluster.fencing
        self._members = defaultdict(list)  # by host
        self._added = []
        self._idle_luns = []
        self._without_witness = set()
        self._with_read_only_witness = set()
        self._with_full_journal = set()
        self._has_firewall = False
        self._unheard = defaultdict(tuple)  # by host
        self._unchecked_units = set()  # the hosts whose services fail although their checks pass
        self._with_spread_volume = None  # the owner

    def add_some(self, choices):
        """Add up to three defects, and return their kinds."""
        kinds, wanted = self._added, self._rng.choice((0, 1, 1, 1, 2, 2, 3))
        for kind in self._rng.sample(choices, len(choices)):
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
        """Add the defects that the commands of the set-up would have revealed."""
        for host in self._with_read_only_witness - {self._cluster.writer}:
            for storage in self._world.witnesses.storages.values():
                storage.read_only_for.add(host.index)
            host.core.witness._link.written_ms = None  # Its next trial is due.
        if self._with_read_only_witness:
            self._world.run_until(self._world.now_us + 6000 * self._world.timing.heartbeat_ms)
        for host, device in self._idle_luns:
            self._unmap(host, device)
        for host in self._with_full_journal:
            host.store_full = True
        if self._has_firewall:
            a, b = (host for host in self._world.hosts if host is not self._cluster.writer)
            self._world.network.cut_pairs({(a.index, b.index), (b.index, a.index)})
            self._unheard.update({a: (b.name,), b: (a.name,)})

    def read_only_lun(self):
        host, devices = self._host_and_members(is_user=False)
        if host:
            self._cluster.twins[host].add(device := self._any(devices))  # Its start fails too.
            self._world.disk_of(device).bad_writes.add(host.index)
            self._note(host, device, Flaw.READ_ONLY)
        return host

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

    def read_only_witness(self):
        if host := self._cluster.state.witness and self._any(self._world.hosts):
            self._with_read_only_witness.add(host)
        return host and host not in self._without_witness

    # --- hosts and links ------------------------------------------------------------------

    def full_journal(self):
        self._with_full_journal.add(self._any(self._world.hosts))
        return True

    def firewall(self):
        """The two followers lose their link to each other."""
        self._has_firewall = len(self._world.hosts) == 3
        return self._has_firewall

    def broken_driver(self):
        if host := self._standby():
            self._cluster.broken_drivers.add(host)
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

    def spread_volume(self):
        """The owner uses an array that is not recorded, so a start fails on every other host."""
        owners = {group.ownership.owner for group in self._cluster.state.failovers}
        if len(owners) != 1:
            return False
        self._with_spread_volume = owner = self._world.incarnations[owners.pop()]
        for host in (one for one in self._world.hosts if one is not owner):
            self._unchecked_units.add(host)
            self._cluster.agents.of[host].fails = True
        return True

    def failed_start(self):
        """A defect that no check finds has made a move fail."""
        cluster, host = self._cluster, self._standby()
        groups = cluster.state.failovers
        if (
            self._added
            or not host
            or not all(is_candidate(cluster.state, x, host.name) for x in groups)
        ):
            return False
        self._unchecked_units.add(host)
        cluster.agents.of[host].fails = True
        for group in groups if self._untried is not Access.START_SERVICES else ():
            cluster.command(MoveFailover(group.key, host.name))
        return True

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

    def tell_cores(self):
        situation = self.situation()
        for name, facts in situation.facts.items():
            checks = checks_of(situation.cluster, situation.arrays, facts)
            host = self._cluster.hosts[name]
            self._cluster.self_checks[host] = event = SelfChecked(checks)
            host.deliver(event)

    def _found(self, access, finding):
        return type(finding)() if access is self._untried else finding

    def _facts(self, host):
        cluster, found = self._cluster, self._found
        agent, keys = cluster.agents.of[host], [group.key for group in cluster.state.failovers]
        fails = agent.fails and host not in self._unchecked_units
        is_absent = agent.readiness is Readiness.ABSENT
        spread = keys if host is self._with_spread_volume else ()
        differences = tuple(Difference(x, "spread", Remedy.RECORD, (), True) for x in spread)
        return NodeFacts(
            fencing=tuple(self._method(host, one) for one in self._fencing.methods[host]),
            members=tuple(
                one for one in self._members[host] if _FLAW_TRIALS[one.flaw] is not self._untried
            ),
            witness_problem=found(Access.READ_WITNESS, "no answer")
            if host in self._without_witness
            else found(Access.WRITE_WITNESS, host.core.witness.problem),
            agent_problem=found(Access.REACH_SERVICE_AGENT, "it does not run" * is_absent),
            unfit=found(Access.REACH_CLIENTS, agent.observed.unfit),
            failing=found(
                Access.FIND_SERVICE_PARTS, tuple(Unfitness(x, "no unit") for x in keys if fails)
            ),
            journal_problem=found(Access.WRITE_JOURNAL, "no space" * host.store_full),
            driver_problem=found(Access.USE_DRIVER, "no md" * (host in cluster.broken_drivers)),
            unheard=found(Access.REACH_PEER, self._unheard[host]),
            has_cable=True,
            on_cable=cluster.on_cable,
            differences=found(Access.FIND_SERVICE_PARTS, differences),
        )

    def _method(self, host, provider):
        method, settle_ms = FenceMethod(provider), self._world.timing.write_settle_ms
        if provider is Provider.AGENT:
            dead = (x for x in self._world.hosts if (host, x) in self._fencing.dead_switches)
            defects = tuple(FenceDefect(one.name, "off") for one in dead)
            return FenceMethod(provider, settle_ms, self._found(Access.RUN_FENCE_AGENT, defects))
        waits = provider is Provider.RESERVATION and not self._fencing.aborts
        return replace(method, action_ms=settle_ms) if waits else method
