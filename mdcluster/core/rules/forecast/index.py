"""Look-up tables over a `Situation`, which all losses of one forecast share."""

from collections.abc import Iterable
from functools import cached_property

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.checks import Checks
from mdcluster.core.model.ids import ArrayId, DeviceId, Incarnation
from mdcluster.core.rules.failover.fitness import Condition
from mdcluster.core.rules.forecast.conditions import (
    checks_of,
    reported_condition,
    with_failed_fences,
)
from mdcluster.core.rules.forecast.facts import (
    FACTS_EXPIRE_MS,
    Flaw,
    MemberDefect,
    NodeFacts,
    Situation,
)
from mdcluster.core.rules.standing import surveyed_arrays


class Index:
    def __init__(self, situation: Situation) -> None:
        cluster = situation.cluster
        self.situation = situation
        self.ids = {voter.name: voter.node for voter in cluster.voters if voter.node}
        self.names = {node: name for name, node in self.ids.items()}
        self.sites = dict.fromkeys(self.ids, "") | {x.name: x.site for x in situation.specs}
        self.alive = situation.alive.intersection(self.ids)
        fresh = {x: one for x, one in situation.facts.items() if one.age_ms <= FACTS_EXPIRE_MS}
        self.without_facts = self.alive.difference(fresh)
        self.facts = {x: with_failed_fences(cluster, fresh.get(x, NodeFacts())) for x in self.alive}
        self.in_use = {
            uuid: state
            for uuid, state in situation.arrays.items()
            if state.running and not (state.sync_only or state.released)
        }
        self.failovers = {
            array: failover
            for failover in cluster.failovers
            if all(one in self.in_use for one in failover.arrays)
            for array in failover.arrays
        }
        self._defects: dict[str, dict[DeviceId, list[MemberDefect]]] = {x: {} for x in self.alive}
        for name, facts in self.facts.items():
            for defect in facts.members:
                self._defects[name].setdefault(defect.device, []).append(defect)
        self.defective = frozenset[DeviceId]().union(*self._defects.values())
        self._reported: dict[str, Condition] = {}

    def name_of(self, incarnation: Incarnation) -> str:
        return self.names.get(incarnation.node, incarnation.node)

    def defects(self, node: str, devices: Iterable[DeviceId], *flaws: Flaw) -> list[MemberDefect]:
        if not (known := self._defects[node]):
            return []
        return [one for device in devices for one in known.get(device, ()) if one.flaw in flaws]

    def are_linked(self, one: str, other: str) -> bool:
        """Return whether two live nodes hear each other. The writer hears every live node.

        A link counts as broken only if both nodes say so. Both would notice a break, so a report
        from only one of them is out of date.
        """
        is_cut = other in self.facts[one].unheard and one in self.facts[other].unheard
        return not is_cut or self.situation.writer in (one, other)

    @cached_property
    def checks(self) -> dict[str, Checks]:
        """What each live node's checks say that it can do, such as start arrays or fence others, by
        the node's name. A node whose results are missing or have expired passes all checks."""
        cluster, arrays = self.situation.cluster, self.situation.arrays
        return {
            name: Checks() if name in self.without_facts else checks_of(cluster, arrays, facts)
            for name, facts in self.facts.items()
        }

    def reported(self, node: str) -> Condition:
        if node not in self._reported:
            facts, checks = self.facts[node], self.checks[node]
            self._reported[node] = reported_condition(self.situation.cluster, node, facts, checks)
        return self._reported[node]

    @cached_property
    def surveyed(self) -> list[ArrayState]:
        return surveyed_arrays(self.situation.cluster, self.situation.arrays)

    @cached_property
    def array_of_active(self) -> dict[DeviceId, ArrayId]:
        """The array of each writable member that has a RAID slot, among the arrays in `in_use`."""
        states = self.in_use.values()
        return {m.device: state.uuid for state in states for m in state.writable if m.role >= 0}

    @cached_property
    def disks_by_site(self) -> dict[str, set[DeviceId]]:
        found: dict[str, set[DeviceId]] = {}
        for state in self.situation.arrays.values():
            for member in state.writable:
                found.setdefault(member.site, set()).add(member.device)
        return {site: disks for site, disks in found.items() if site}
