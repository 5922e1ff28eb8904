"""The writer's knowledge of a failover's holders, and its entry into the failover's record."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import Cause, Failover, GuestStatus, ServiceState, ServiceStatus
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.model.places import GuestFacts, GuestPlace
from mdcluster.core.rules.failover import guests, places


class Fate(Enum):
    SOUND = auto()
    CUT_OFF = auto()  # It has lost its storage, which another node still reaches.
    LAPSING = auto()  # It has lost an array, but its guests may still be running.
    ENDED = auto()  # Its services are down, or it is fenced and its lease has ended.
    GONE = auto()  # It has none of the arrays any more.


@dataclass(frozen=True, slots=True)
class Holder:
    """The writer's knowledge of one holder."""

    fate: Fate = Fate.SOUND
    status: ServiceStatus | None = None
    cause: Cause = Cause.HOST_LOST  # why it is lapsing or has ended
    problem: str = ""  # why it cannot activate or deactivate an array
    join_epochs: tuple[int, ...] = ()  # those of a new holder, once it has all arrays

    @property
    def has_failed(self) -> bool:
        return self.status is not None and self.status.state is ServiceState.FAILED

    @property
    def is_stuck(self) -> bool:
        """Whether a holder that is leaving cannot stop its services, or deactivate an array."""
        return bool(self.problem or (self.status and self.status.state is ServiceState.STUCK))


@dataclass(frozen=True, slots=True)
class Scene:
    """What the writer sees of the cluster, for one step of a failover with places."""

    cluster: ClusterState
    name_of: places.NameOf
    ready: Mapping[str, Incarnation]  # the candidates that could take guests now
    free_mib: Mapping[str, int]  # of those, and of the holders
    best_of: Callable[[Collection[str]], str]  # chooses among ready nodes, as for an owner
    doubted: Collection[str] = ()
    holders: Mapping[NodeId, Holder] = field(default_factory=dict)
    awaits_reports: bool = False  # A connected candidate has yet to report to this writer.
    awaits_agents: bool = False  # A connected candidate may be about to get ready.
    is_late: bool = False  # The move's phase has lasted too long.

    def holder(self, node: NodeId | None) -> Holder:
        return self.holders.get(node, Holder()) if node else Holder()


def has_confirmed(failover: Failover, status: ServiceStatus | None) -> bool:
    return status is not None and status.turn == failover.turn


def duty_error(failover: Failover, status: ServiceStatus | None) -> str | None:
    return status.duty_error if status and has_confirmed(failover, status) else None


def facts_of(failover: Failover, holder: Holder) -> dict[str, GuestFacts] | None:
    """Return a holder's facts by UUID, or None unless they are from the present turn."""
    status = holder.status
    if status is None or status.facts is None or not has_confirmed(failover, status):
        return None
    return {one.uuid: one for one in status.facts}


def with_reports(failover: Failover, scene: Scene) -> Failover:
    """Return the spread failover with the pool from its owner, and each guest from its holder."""
    if failover.places is None:  # After a stored migration, any guest may be on either holder.
        return failover
    owner = scene.holder(places.owner_node(failover)).status
    if owner and (listed := guests.listed_in(failover, owner)) is not None:
        failover = guests.with_pool(failover, {**_elsewhere(failover, scene, listed), **listed})

    def with_facts(place: GuestPlace) -> GuestPlace:
        known = facts_of(failover, scene.holder(places.node_of(failover, place))) or {}
        own = None if place.is_moving else known.get(place.uuid)
        return replace(place, is_anchored=own.is_anchored) if own else place

    named = places.places_by_name(failover).items()
    found = filter(None, (_status_of(failover, name, one, scene) for name, one in named))
    failover = guests.with_guest_notes(failover, (*guests.guest_notes(failover).values(), *found))
    return places.with_places(failover, with_facts)


def _elsewhere(
    failover: Failover, scene: Scene, listed: Mapping[str, GuestFacts]
) -> dict[str, GuestFacts]:
    """Return the guests that the owner no longer lists, but that another holder may still have.

    If such a guest were forgotten and then listed again, it would count as the owner's.
    """
    uuids, kept = {one.uuid for one in listed.values()}, dict[str, GuestFacts]()
    for name, place in places.places_by_name(failover).items():
        theirs = facts_of(failover, scene.holder(place.node))
        is_held = place.node is not None and (theirs is None or place.uuid in theirs)
        if place.uuid not in uuids and (is_held or place.is_moving):
            kept[place.uuid if name in listed else name] = GuestFacts(place.uuid, place.memory_mib)
    return kept


def _status_of(
    failover: Failover, name: str, place: GuestPlace, scene: Scene
) -> GuestStatus | None:
    """A moving guest's status is that of the host on which it lives, if there is one."""
    target = failover.move.target if failover.move and place.is_moving else None
    statuses = (scene.holder(node).status for node in (places.node_of(failover, place), target))
    found = [replace(one, name=name) for status in statuses for one in _about(place, status)]
    return min(found, key=lambda one: not one.is_live, default=None)


def _about(place: GuestPlace, status: ServiceStatus | None) -> list[GuestStatus]:
    """A holder may know the guest by a newer name than the record does."""
    if status is None:
        return []
    listed = zip(status.pool or (), status.facts or (), strict=False)
    names = [name for name, facts in listed if facts.uuid == place.uuid]
    return [one for one in status.guests if one.name in names]
