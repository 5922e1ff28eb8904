"""The fifth question: where the guests of the lost hosts would restart, and whether they fit.

The answer comes from the writer's own steps (`failover/holders.py`), with the nodes' facts in place
of their reports. Failovers that lose a host at once are taken in the cluster's order. The writer
may take another order, and then choose other hosts.
"""

from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from mdcluster.core.model.failover import Failover, Ownership, Stage
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.model.places import GuestPlace
from mdcluster.core.rules.failover import holders, places, retries, room
from mdcluster.core.rules.failover.fitness import has_doubts
from mdcluster.core.rules.failover.guests import guests_off
from mdcluster.core.rules.failover.observations import Fate, Holder, Scene
from mdcluster.core.rules.forecast.index import Index
from mdcluster.core.rules.forecast.outcomes import GuestFate, GuestOutcome

_STEPS_MAX: Final = 3
"""The writer needs at most so many steps to end a move, choose an owner and place the guests."""


class Restarts(NamedTuple):
    after: Failover
    guests: tuple[GuestOutcome, ...]  # all but those that are off

    @property
    def hosts(self) -> tuple[str, ...]:
        """The nodes that would have to start a guest."""
        return tuple(sorted({x.node for x in self.guests if x.fate is not GuestFate.STAYS}))


class GuestPlacement:
    """The places of all failovers' guests after a loss that leaves the nodes in `survivors`."""

    def __init__(self, index: Index, survivors: Collection[str]) -> None:
        self._index, self._survivors = index, survivors
        self._failovers = {one.key: one for one in index.situation.cluster.failovers}

    def keep(self, restarts: Restarts) -> None:
        """Count these guests against their new hosts' memory from now on."""
        self._failovers[restarts.after.key] = restarts.after

    def too_small(self, failover: Failover) -> list[str]:
        """Return the nodes that the writer would try last as the failover's new owner."""
        if any(one.home for one in failover.places or ()):
            return []
        return room.too_small(failover, self._free_mib(failover))

    def with_new_owner(self, failover: Failover, owner: str, barred: Collection[str]) -> Restarts:
        """Place all guests anew. The `barred` nodes cannot activate the arrays."""
        node, epochs = Incarnation(self._index.ids[owner], ""), (1,) * len(failover.arrays)
        idle = places.gathered(replace(failover, ownership=None, holdings=(), move=None))
        owned = replace(idle, ownership=Ownership(node, epochs, Stage.STARTING))
        after = holders.with_first_places(owned, self._scene(owned, barred, self._free_mib(idle)))
        return Restarts(after, (*self._outcomes(failover, after),))

    def with_holders_left(self, failover: Failover, barred: Collection[str]) -> Restarts:
        """Place the guests of the lost holders, while another holder keeps its own."""
        lost = (x for x in places.holder_nodes(failover) if self._name(x) not in self._survivors)
        ended, after = dict.fromkeys(lost, Holder(Fate.ENDED)), failover
        for _ in range(_STEPS_MAX):
            scene = self._scene(after, barred, self._free_mib(after, after))
            after = holders.next_step(after, replace(scene, holders=ended))
            if all(self._host(after, one) in self._survivors for one in after.places or ()):
                break
        return Restarts(after, (*self._outcomes(failover, after),))

    def _name(self, node: NodeId) -> str:
        return self._index.names.get(node, node)

    def _host(self, failover: Failover, place: GuestPlace) -> str:
        return self._name(node) if (node := places.node_of(failover, place)) else ""

    def _free_mib(self, without: Failover, *instead: Failover) -> dict[str, int]:
        memory = {name: self._index.facts[name].memory_mib for name in self._survivors}
        others = (one for key, one in self._failovers.items() if key != without.key)
        return room.free_mib((*others, *instead), memory, self._name)

    def _scene(self, failover: Failover, barred: Collection[str], free: dict[str, int]) -> Scene:
        index, cluster = self._index, self._index.situation.cluster
        known = {x: one.ownership.owner for x, one in places.holdings_by_node(failover).items()}
        ready = {
            name: known.get(index.ids[name], Incarnation(index.ids[name], ""))
            for name in retries.eligible_nodes(cluster, failover, sorted(self._survivors))
            if name not in barred and not index.facts[name].agent_problem
        }
        doubted = [name for name in ready if has_doubts(failover, name, index.reported(name))]
        return Scene(cluster, self._name, ready, free, min, doubted)

    def _outcomes(self, before: Failover, after: Failover) -> Iterator[GuestOutcome]:
        free, needs, off = self._free_mib(before), room.needs_mib(before), guests_off(before)
        old, new = places.places_by_name(before), places.places_by_name(after)
        hosts = {name: self._host(after, one) for name, one in new.items() if name not in off}
        staying = {x for x in hosts if self._host(before, old[x]) in self._survivors}
        for name in sorted(hosts, key=lambda one: one not in staying):
            host, fate = hosts[name], GuestFate.STAYS if name in staying else GuestFate.RESTARTS
            if name in staying or (host in free and needs[new[name].uuid] <= max(free[host], 0)):
                free[host] -= needs[new[name].uuid]
            else:
                fate = GuestFate.NO_ROOM
            yield GuestOutcome(name, fate, host)
