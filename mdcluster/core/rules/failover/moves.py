"""The steps of a planned move of guests, or of the owner's role, between two holders.

    PREPARING -> OPENING -> SENDING -> SETTLING
                               +-HALTING-+

Each phase begins a new `Failover.turn`. An agent confirms the turn once it has finished with its
earlier duties, and the writer waits for that before it relies on the new one.

No moving guest executes on two hosts, and none continues from stale memory:

1. Nobody starts a moving guest. The source confirms that before the target admits it.
2. A guest arrives paused. Only the source resumes it, and only after it has seen its own QEMU end
   with that very migration. If libvirt loses its last reply, the source's QEMU goes on instead.
3. A holder whose duty is not `RECEIVE` kills each arrived guest that is still paused. The target
   confirms that before the move ends, so no later resume finds a stale copy.
4. In the end, a guest stays with the host that has its memory. If either host ends first, the other
   gets all moving guests.

Nobody changes a volume group meanwhile. The record has every step, so a new writer continues where
the last one stopped. A failed move stops no guest.
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Final, NamedTuple, assert_never

from mdcluster.core.model.failover import Cause, Failover, Holding, Mode, Ownership, Stage
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.model.places import GuestPlace, Move, MovePhase
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.lifecycle import clipped, is_candidate
from mdcluster.core.rules.failover.observations import (
    Holder,
    Scene,
    duty_error,
    facts_of,
    has_confirmed,
)

PATIENCE: Final = 30
"""The time limit of the phases PREPARING and OPENING, each in multiples of `retry_max_ms`."""


class Wish(NamedTuple):
    target: str  # '' means any other node
    is_cold: bool


def wish_of(failover: Failover, place: GuestPlace, scene: Scene) -> Wish | None:
    """Return where a command or a drain wants the guest, or None if it may stay."""
    if (node := places.node_of(failover, place)) is None:
        return None
    if places.has_wish(place):
        return Wish(place.target, place.is_cold)
    is_drained = not is_candidate(scene.cluster, failover, scene.name_of(node))
    return Wish("", failover.moves_cold) if is_drained else None


def owners_wish(failover: Failover, scene: Scene) -> str | None:
    """Return the node that is to become the owner, '' for any other, or None if the owner stays."""
    owner = places.owner_node(failover)
    anchored = (x.target for x in failover.places or () if x.is_anchored and x.node is None)
    if named := failover.next_owner or next(filter(None, anchored), "") or failover.target:
        return named
    is_drained = owner and not is_candidate(scene.cluster, failover, scene.name_of(owner))
    return "" if is_drained and not failover.failed_move else None


def with_holder(failover: Failover, node: Incarnation) -> Failover:
    """A holder that could not leave begins a new run, with the arrays that it still has."""
    if (former := places.holdings_by_node(failover).get(node.node)) is None:
        return places.with_holding(failover, Holding(Ownership(node, (), Stage.STARTING)))
    if former.ownership.stage is not Stage.RELEASING:
        return failover
    run = Ownership(node, (), Stage.STARTING, failover.restarts + 1)
    return places.with_holding(replace(failover, restarts=run.restarts), Holding(run))


def begun(failover: Failover, move: Move, target: Incarnation, uuids: Collection[str]) -> Failover:
    failover = replace(with_holder(failover, target), move=move)
    return places.with_places(failover, lambda one: replace(one, is_moving=one.uuid in uuids))


def given_up(failover: Failover, why: str) -> Failover:
    """Return the failover with `why` as the cause of a failed move, unless it has one already."""
    return replace(failover, failed_move=failover.failed_move or clipped(why))


def without_owners_wish(failover: Failover) -> Failover:
    def staying(place: GuestPlace) -> GuestPlace:
        return places.without_wish(place) if place.is_anchored and place.node is None else place

    return places.with_places(replace(failover, next_owner="", target=""), staying)


def trouble(cause: Cause, name: str, holder: Holder) -> str:
    """Return why a holder has left in the middle of a move, or '' if a command has stopped it."""
    failure = (
        holder.problem or f"on {name}, {holder.status.detail if holder.status else 'it failed'}"
    )
    return {
        Cause.HOST_LOST: f"{name} was lost",
        Cause.SHUTDOWN: f"{name} has shut down",
        Cause.STORAGE_LOST: f"{name} has lost its storage",
        Cause.SERVICE_FAILED: failure,
    }.get(cause, "")


def next_step(failover: Failover, scene: Scene) -> Failover:
    if (move := failover.move) is None:
        return failover
    holdings = places.holdings_by_node(failover)
    source, target = holdings[move.source].ownership, holdings[move.target].ownership
    if source.stage is Stage.RELEASING:
        may_have = move.phase not in (MovePhase.PREPARING, MovePhase.OPENING)
        return _ended(failover, scene, _moving(failover) if may_have and not move.is_cold else ())
    if not places.is_live(target):
        why = trouble(
            holdings[move.target].cause, scene.name_of(move.target), scene.holder(move.target)
        )
        failover = given_up(failover, why) if why else failover
        if target.stage is Stage.RELEASING:
            return _ended(failover, scene, (), has_failed=bool(why))
    return _next_phase(failover, move, scene)


def _next_phase(failover: Failover, move: Move, scene: Scene) -> Failover:
    source, target = scene.holder(move.source).status, scene.holder(move.target).status
    match move.phase:
        case MovePhase.PREPARING | MovePhase.OPENING:
            return _before_sending(failover, move, scene)
        case MovePhase.SENDING | MovePhase.HALTING if has_confirmed(failover, source):
            why = duty_error(failover, source)
            return _in_phase(given_up(failover, why) if why else failover, MovePhase.SETTLING)
        case MovePhase.SENDING:
            is_wanted = _is_wanted(failover, move, scene)
            return failover if is_wanted else _in_phase(failover, MovePhase.HALTING)
        case MovePhase.SETTLING if has_confirmed(failover, target):
            return _settled(failover, move, scene)
        case MovePhase.HALTING | MovePhase.SETTLING:
            return failover
        case _:
            assert_never(move.phase)


def _before_sending(failover: Failover, move: Move, scene: Scene) -> Failover:
    """No guest has left yet, so the move can simply be dropped."""
    if not _is_wanted(failover, move, scene):
        return _ended(failover, scene, ())
    is_opening = move.phase is MovePhase.OPENING
    awaited = [move.target] if is_opening else [move.source, places.owner_node(failover)]
    statuses = {node: scene.holder(node).status for node in awaited if node}
    why = next(filter(None, (duty_error(failover, one) for one in statuses.values())), "")
    slow = [node for node, one in statuses.items() if not has_confirmed(failover, one)]
    if slow and scene.is_late and not why:
        why = f"{scene.name_of(slow[0])} has not got ready"
    if why:
        return _ended(given_up(failover, why), scene, (), has_failed=True)
    if slow:
        return failover
    return _in_phase(failover, MovePhase.SENDING if is_opening else MovePhase.OPENING)


def _settled(failover: Failover, move: Move, scene: Scene) -> Failover:
    on_source = facts_of(failover, scene.holder(move.source))
    on_target = facts_of(failover, scene.holder(move.target))
    if on_source is None or on_target is None:
        return failover
    stayed = {uuid for uuid, one in on_source.items() if one.is_live} & _moving(failover)
    arrived = {uuid for uuid, one in on_target.items() if one.is_live} & _moving(failover)
    is_wanted = _is_wanted(failover, move, scene)
    if move.takes_ownership:
        why = duty_error(failover, scene.holder(move.source).status)
        if why or stayed or not is_wanted:
            why = why or "a guest has not shut down"
            failover = given_up(failover, why) if is_wanted else failover
            return _ended(failover, scene, (), has_failed=is_wanted)
        return _handed_over(_ended(failover, scene, _moving(failover)), move, scene)
    if stayed and is_wanted:
        failover = given_up(failover, f"a guest has stayed on {scene.name_of(move.source)}")
    moved = arrived | (_moving(failover) - stayed if is_wanted else set())
    return _ended(failover, scene, moved, has_failed=is_wanted)


def _handed_over(failover: Failover, move: Move, scene: Scene) -> Failover:
    cause = Cause.DRAINED if owners_wish(failover, scene) == "" else Cause.COMMAND
    failover = places.with_owner(failover, move.target)
    return replace(failover, cause=cause, former_owner=scene.name_of(move.source))


def _ended(
    failover: Failover, scene: Scene, moved: Collection[str], *, has_failed: bool = False
) -> Failover:
    """Return the failover without its move. The guests in `moved` are now the target's.

    If the move `has_failed`, the others do not try that target again until the next command.
    """
    move = failover.move
    assert move is not None
    name = scene.name_of(move.target)

    def ended(place: GuestPlace) -> GuestPlace:
        if not place.is_moving:
            return place
        place = replace(place, is_moving=False)
        if place.uuid in moved:
            place = replace(places.placed_on(failover, place, move.target), tried=())
            return replace(place, is_leaving=False)
        if not has_failed:
            return place
        place = places.with_tried(place, name)
        return places.without_wish(place) if place.target == name else place

    after = places.with_places(replace(failover, move=None), ended)
    if has_failed and move.takes_ownership:
        return without_owners_wish(after)
    # A second target has taken all that the first could not.
    was_retried = any(one.tried for one in failover.places or () if one.uuid in moved)
    is_cured = was_retried and not any(one.tried for one in after.places or ())
    return replace(after, failed_move="") if is_cured else after


def _moving(failover: Failover) -> set[str]:
    return {one.uuid for one in failover.places or () if one.is_moving}


def _in_phase(failover: Failover, phase: MovePhase) -> Failover:
    assert failover.move is not None
    return replace(failover, move=replace(failover.move, phase=phase))


def _is_wanted(failover: Failover, move: Move, scene: Scene) -> bool:
    holdings, name = places.holdings_by_node(failover), scene.name_of(move.target)
    are_live = all(places.is_live(holdings[x].ownership) for x in (move.source, move.target))
    if not (are_live and failover.mode is Mode.AUTOMATIC):
        return False
    if not is_candidate(scene.cluster, failover, name):
        return False
    if move.takes_ownership:
        return owners_wish(failover, scene) in ("", name)
    wanted = (Wish("", move.is_cold), Wish(name, move.is_cold))
    are_wanted = [
        name not in one.tried and wish_of(failover, one, scene) in wanted
        for one in failover.places or ()
        if one.is_moving
    ]
    # A migration that was called off might never end. The other guests then get a new move.
    return any(are_wanted) and (move.is_cold or all(are_wanted))
