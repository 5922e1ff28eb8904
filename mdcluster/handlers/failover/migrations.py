"""The check of which guests could move, before a command moves them.

A silent node is no obstacle, since a move that fails stops nothing.
"""

import asyncio
import logging
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from mdcluster.core.model.cluster import ClusterState, Voter
from mdcluster.core.model.failover import Failover, Mode
from mdcluster.core.model.ids import NodeId
from mdcluster.core.model.places import GuestPlace
from mdcluster.core.rules.failover import places, room
from mdcluster.core.rules.failover.guests import guest_notes, has_guests
from mdcluster.core.rules.failover.lifecycle import is_candidate
from mdcluster.errors import MdclusterError
from mdcluster.failover.model.guests import MoveCheck, MoveOutlook
from mdcluster.runtime.calls import (
    GUESTS_ARRIVAL,
    GUESTS_DEPARTURE,
    GUESTS_MEMORY,
)
from mdcluster.runtime.remote import RemoteCall, RemoteCalls

log = logging.getLogger(__name__)

_TIMEOUT_S: Final = 60.0
_MEMORY_TIMEOUT_S: Final = 5.0


class Errand(NamedTuple):
    """What a command asks of one failover."""

    guests: tuple[str, ...]  # those that are to leave their hosts
    target: str  # '' means any other candidate
    is_cold: bool
    moves_role: bool


@dataclass
class Prospect:
    """The expected result of an `Errand`."""

    obstacle: str | None = None  # why guests that can only move together cannot move
    stays: dict[str, str] = field(default_factory=dict)  # the reason for each guest, by its name
    live_only: set[str] = field(default_factory=set)  # those of them that could move cold
    destinations: dict[str, str] = field(default_factory=dict)  # of the other guests
    anchors: dict[str, str] = field(default_factory=dict)  # why each keeps the owner's role
    warnings: list[str] = field(default_factory=list)

    def is_cramped(self, guest: str) -> bool:
        """Return whether the guest lacks memory on every target, so a cold move would fail too."""
        return guest in self.stays and guest not in self.live_only


def runs_guests_now(failover: Failover) -> bool:
    is_live = failover.ownership and places.is_live(failover.ownership)
    return bool(is_live and has_guests(failover) and failover.mode is Mode.AUTOMATIC)


def running_guests(failover: Failover) -> set[str]:
    notes = guest_notes(failover)
    return {x for x in places.places_by_name(failover) if x not in notes or notes[x].is_live}


class MoveChecker:
    """Checks one command. The guests of all its failovers compete for the targets' memory."""

    def __init__(
        self, calls: RemoteCalls, cluster: ClusterState, connected: Collection[NodeId]
    ) -> None:
        self._calls, self._cluster, self._connected = calls, cluster, connected
        self._free_mib: dict[str, int] | None = None

    async def check(self, failover: Failover, errand: Errand) -> Prospect:
        if not runs_guests_now(failover):
            return Prospect()
        if places.can_spread(failover):
            return await self._of_each(failover, errand)
        return Prospect(None if errand.is_cold else places.obstacle(failover.config.services))

    def _targets(self, failover: Failover, errand: Errand, source: NodeId | None) -> list[Voter]:
        return [
            one
            for one in self._cluster.voters
            if one.node != source and one.node in self._connected
            if errand.target in ("", one.name) and is_candidate(self._cluster, failover, one.name)
        ]

    def _name_of(self, node: NodeId | None) -> str:
        voter = self._cluster.voter(node) if node else None
        return voter.name if voter else ""

    async def _ask[A, R](
        self, node: NodeId | None, call: RemoteCall[A, R], argument: A, limit_s: float = _TIMEOUT_S
    ) -> R | None:
        if node is None or node not in self._connected:
            return None
        try:
            return await self._calls.call(node, call, argument, limit_s)
        except MdclusterError as error:
            log.warning("cannot check a move: %s", error)
            return None

    async def _of_each(self, failover: Failover, errand: Errand) -> Prospect:
        named, owner = places.places_by_name(failover), places.owner_node(failover)
        running, prospect = running_guests(failover), Prospect()
        bound = [x for x, one in named.items() if one.is_anchored and one.node is None]
        if errand.moves_role or {*bound} & {*errand.guests}:
            prospect.anchors = {
                x: f"{x} can run only on the owner, as it has a snapshot, a thin volume or the like"
                for x in bound
                if x in running and not (errand.is_cold and x in errand.guests)
            }
        for source in places.holder_nodes(failover):
            leaving = {
                x: named[x] for x in places.guests_on(failover, source) if x in errand.guests
            }
            held = _held_by_anchors(prospect.anchors, [x for x in bound if x in leaving])
            await self._of_source(failover, errand, source, leaving, held, prospect)
        if not (errand.moves_role or prospect.anchors) and {*bound} & {*prospect.destinations}:
            others = "".join(f", and so does {x}" for x in bound if x not in errand.guests)
            move = f"the owner's role moves from {self._name_of(owner)} to {errand.target} too"
            prospect.warnings.append(move + others)
        return prospect

    async def _of_source(
        self,
        failover: Failover,
        errand: Errand,
        source: NodeId,
        leaving: Mapping[str, GuestPlace],
        held: Mapping[str, str],
        prospect: Prospect,
    ) -> None:
        """Offer the guests to one target after another, so that each counts against only one."""
        if not leaving:
            return
        free, needs, running = (
            await self._free(),
            room.needs_mib(failover),
            running_guests(failover),
        )
        reasons = {name: list[str]() for name in leaving}
        for target in sorted(self._targets(failover, errand, source), key=lambda x: -free[x.name]):
            live = [name for name in reasons if name in running and not errand.is_cold]
            found = await self._obstacles(failover, source, target, live, prospect)
            for name in [*reasons]:
                need_mib, free_mib = needs[leaving[name].uuid], max(free[target.name], 0)
                if need_mib > free_mib:
                    lack = f"{name} needs {need_mib} MiB of memory, but {free_mib} MiB are left"
                    reasons[name].append(found.get(name) or f"on {target.name}, {lack}")
                elif why := found.get(name) or held.get(name):
                    reasons[name].append(why)
                    prospect.live_only.add(name)
                else:
                    free[target.name] -= need_mib
                    prospect.destinations[name] = target.name
                    del reasons[name]
        prospect.stays |= {x: "; ".join(dict.fromkeys(why)) for x, why in reasons.items() if why}

    async def _obstacles(
        self,
        failover: Failover,
        source: NodeId,
        target: Voter,
        guests: Collection[str],
        prospect: Prospect,
    ) -> dict[str, str]:
        """Return why each of these guests could not migrate live, by its name."""
        found = dict[str, str]()
        sides = (source, GUESTS_DEPARTURE, ""), (target.node, GUESTS_ARRIVAL, f"on {target.name}, ")
        for node, call, where in sides:
            # A guest that cannot leave must not use up the target's memory.
            if not (asked := [name for name in guests if name not in found]):
                break
            check = MoveCheck.of(failover, self._name_of(source), target.name, asked)
            outlook = await self._ask(node, call, check) or MoveOutlook()
            prospect.warnings += outlook.warnings
            for name in asked:
                own = "; ".join(one.text for one in outlook.guests if one.guest == name)
                if why := outlook.obstacle or own:
                    found[name] = where + why
        return found

    async def _free(self) -> dict[str, int]:
        if self._free_mib is None:
            voters = self._cluster.voters
            totals = await asyncio.gather(
                *(self._ask(x.node, GUESTS_MEMORY, None, _MEMORY_TIMEOUT_S) for x in voters)
            )
            memory_mib = {x.name: mib or 0 for x, mib in zip(voters, totals, strict=True)}
            self._free_mib = room.free_mib(self._cluster.failovers, memory_mib, self._name_of)
        return self._free_mib


def _held_by_anchors(anchors: Mapping[str, str], bound: Collection[str]) -> dict[str, str]:
    """Return why each of the anchored guests `bound` stays. They can move only together."""
    together = f"can move only together with {', '.join(anchors)}"
    return {x: anchors.get(x) or f"{x} {together}" for x in bound if anchors}
