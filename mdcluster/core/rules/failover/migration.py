"""The writer's decisions in a live migration, during which a group has two holders.

    PREPARING -> OPENING -> SENDING -> SETTLING -> ENDING
                    ^          |        ^   |        ^
                    |          +-HALTING+   v        |
                    +-------------------- SPLIT -----+

Guests move only from the owner to the peer. To move them back, the two swap their roles. Every
phase gives each holder a `Duty`, and a new `Group.turn`. An agent confirms the turn once it has
finished with its earlier duties, and the writer waits for that before it relies on the new one.

No guest ever executes on two hosts, and none continues from stale memory:

1. Only a holder whose duty is `ALONE` starts guests. The owner confirms the end of that duty
   before the peer gets an array, and nobody has it again until one of the two has been dropped.
2. A holder is dropped under the rule of every takeover: it has reported its services down, or it
   is fenced and its service lease has ended. So the other may then start whatever is missing.
3. A guest arrives paused. Only the sender resumes it, and only after it has seen its own QEMU end
   with that very migration. If libvirt loses its last reply, the sender's QEMU goes on instead.
4. A holder whose duty is not `RECEIVE` admits no guest, and kills each arrived one that is still
   paused. The peer confirms that between any two attempts, so no later resume finds a stale copy.

The record has every step, so a new writer or a restarted daemon continues where the last stopped.
A failed migration stops no guest. It ends once either holder has none, and is `SPLIT` until then.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final, assert_never

from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import (
    Cause,
    Duty,
    Group,
    GuestState,
    Migration,
    Mode,
    Ownership,
    Phase,
    Services,
    ServiceState,
    ServiceStatus,
    Stage,
)
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.rules.failover import guests
from mdcluster.core.rules.failover import retries as policy
from mdcluster.core.rules.failover.lifecycle import clipped, is_candidate
from mdcluster.core.rules.failover.remembered import without_failed_start

PATIENCE: Final = 30
"""The time limit of the phases PREPARING and OPENING, each in multiples of `retry_max_ms`."""

_LIVE_STAGES: Final = (Stage.STARTING, Stage.RUNNING)
_LIVE_GUESTS: Final = (GuestState.RUNNING, GuestState.IO_ERROR)


class Fate(Enum):
    SOUND = auto()
    CUT_OFF = auto()  # It has lost its storage, which another node still reaches.
    LAPSING = auto()  # It has lost an array, but its guests may still be running.
    ENDED = auto()  # Its services are down, or it is fenced and its lease has ended.
    GONE = auto()  # It has none of the arrays any more.


@dataclass(frozen=True, slots=True)
class Holder:
    """The writer's knowledge of one of the two holders."""

    fate: Fate = Fate.SOUND
    status: ServiceStatus | None = None
    cause: Cause = Cause.HOST_LOST  # why it is lapsing or has ended
    problem: str = ""  # why it cannot activate or deactivate an array
    join_epochs: tuple[int, ...] = ()  # those of a new peer, once it has all arrays


@dataclass(frozen=True, slots=True)
class Facts:
    cluster: ClusterState
    name_of: Callable[[NodeId], str]
    owner: Holder
    peer: Holder
    is_late: bool  # The phase has exceeded `PATIENCE`.


def obstacle(services: Services) -> str:
    """Return why these services cannot be on two hosts at once, or ''."""
    if services.mounts:
        return f"{services.mount_points[0]} cannot be mounted on two hosts"
    if services.address:
        return f"two hosts cannot have the address {services.address}"
    return f"{services.units[0]} cannot run on two hosts" if services.units else ""


def moves_live(group: Group) -> bool:
    return bool(group.config.services.guests) and not group.moves_cold


def begun(group: Group, peer: Incarnation) -> Group:
    if why := obstacle(group.config.services):
        return _failed(group, why)
    return _in_phase(replace(group, migration=Migration(peer)), Phase.PREPARING)


def peer_view(group: Group) -> Group:
    """Return the group as if the migration's peer were its owner.

    Until the peer has all arrays, the result has no owner.
    """
    assert group.migration is not None
    return replace(group, ownership=group.migration.holding, cause=group.migration.cause)


def as_seen_by(group: Group, node: NodeId) -> Group:
    """Return the group with `node` as its owner if that node is the peer of a migration.

    Otherwise return the group unchanged. Both holders can thus follow an owner's rules.
    """
    is_peer = group.migration is not None and group.migration.peer.node == node
    return peer_view(group) if is_peer else group


def duty_of(group: Group, node: NodeId) -> Duty:
    if (migration := group.migration) is None:
        return Duty.ALONE
    if migration.peer.node != node:
        return Duty.SEND if migration.phase is Phase.SENDING else Duty.SHARE
    admits = migration.phase in (Phase.OPENING, Phase.SENDING, Phase.HALTING)
    return Duty.RECEIVE if admits else Duty.SHARE


def has_confirmed(group: Group, status: ServiceStatus | None) -> bool:
    return status is not None and status.turn == group.turn


def may_activate(group: Group, owner: ServiceStatus | None) -> bool:
    """Return whether the peer is due to get the arrays."""
    is_preparing = _migration(group).phase is Phase.PREPARING
    return is_preparing and has_confirmed(group, owner) and not _error(group, owner)


def next_step(group: Group, facts: Facts) -> Group:
    group = _with_reports(group, facts)
    if _migration(group).holding is None:
        return _before_activation(group, facts)
    if after := _peer_leaves(group, facts.peer, facts):
        return after
    if after := _peer_leaves(_swapped(group, facts), facts.owner, facts, was_owner=True):
        return after
    return _next_phase(group, facts)


# --- the record ------------------------------------------------------------------------------


def _migration(group: Group) -> Migration:
    assert group.migration is not None
    return group.migration


def _ownership(group: Group) -> Ownership:
    assert group.ownership is not None
    return group.ownership


def _names(group: Group, facts: Facts) -> tuple[str, str]:
    """Return the names of the owner and the peer."""
    return facts.name_of(_ownership(group).owner.node), facts.name_of(_migration(group).peer.node)


def _in_phase(group: Group, phase: Phase) -> Group:
    migration = replace(_migration(group), phase=phase)
    group = replace(group, problem="", has_fault=False, step="")
    return replace(group, migration=migration, turn=group.turn + 1)


def _failed(group: Group, why: str) -> Group:
    """Return the group with its move given up until the next command.

    `why` is recorded as the reason, unless the group has one already.
    """
    return replace(group, target="", failed_move=group.failed_move or clipped(why))


def _swapped(group: Group, facts: Facts) -> Group:
    migration, ownership = _migration(group), _ownership(group)
    former = replace(migration, peer=ownership.owner, holding=ownership, cause=group.cause)
    swapped = replace(peer_view(group), migration=former)
    return replace(swapped, former_owner=facts.name_of(migration.peer.node))


def _with_peer_in(group: Group, stage: Stage) -> Group:
    migration = _migration(group)
    assert migration.holding is not None
    holding = replace(migration.holding, stage=stage)
    return replace(group, migration=replace(migration, holding=holding))


def _dismissed(group: Group, cause: Cause, stage: Stage = Stage.STOPPING) -> Group:
    """Return the group in the phase ENDING, in which the peer stops and gives up the arrays."""
    group = replace(group, migration=replace(_migration(group), cause=cause))
    return _in_phase(_with_peer_in(group, stage), Phase.ENDING)


def _taken_over(group: Group, facts: Facts) -> Group:
    """Record why the former owner, which is now the peer, has left."""
    group = replace(group, cause=_migration(group).cause, former_owner=_names(group, facts)[1])
    return replace(group, failed_move="", moves_cold=False)


def _handed_over(group: Group, facts: Facts) -> Group:
    return _taken_over(_dismissed(_swapped(group, facts), _planned_cause(group)), facts)


def _planned_cause(group: Group) -> Cause:
    return Cause.COMMAND if group.target else Cause.DRAINED


def _dropped(group: Group) -> Group:
    group = replace(group, migration=None, turn=group.turn + 1, problem="", has_fault=False)
    return (
        guests.without_guest_failures(group)
        if _ownership(group).stage is Stage.RELEASING
        else group
    )


def _with_reports(group: Group, facts: Facts) -> Group:
    migration, status = _migration(group), facts.owner.status
    if status and guests.is_current(group, status):
        off = guests.guests_off(group) if migration.holding else ()
        group = guests.with_reported_guests(group, status)
        # Nobody starts a guest now, so a report that has one running is the older report.
        states = guests.guest_states(group) | dict.fromkeys(off, GuestState.OFF)
        group = guests.with_guest_states(group, states)
    if facts.peer.status:
        states = {one.name: one.state for one in facts.peer.status.guests}
        states |= dict.fromkeys(guests.guests_off(group), GuestState.OFF)
        group = guests.with_guest_states(group, guests.guest_states(group) | states)
    if status and _ownership(group).stage is not Stage.RELEASING:
        group = policy.with_status(group, status)
    if status and migration.phase is Phase.SENDING and not group.problem:
        group = replace(group, step=clipped(status.step))
    return group


# --- the departure of a holder ---------------------------------------------------------------


def _peer_leaves(
    group: Group, peer: Holder, facts: Facts, *, was_owner: bool = False
) -> Group | None:
    """Return the group after the peer's next step out of the migration, or None if none is due.

    To apply this to the owner, the caller swaps the two roles and sets `was_owner`. So the holder
    that stays ends up as the owner.
    """
    migration = _migration(group)
    assert migration.holding is not None
    if migration.holding.stage is Stage.RELEASING:
        return _dropped(group) if peer.fate is Fate.GONE else None
    is_live = migration.holding.stage in _LIVE_STAGES
    if peer.fate is Fate.CUT_OFF and (is_live or migration.cause is not Cause.STORAGE_LOST):
        after = _dismissed(group, Cause.STORAGE_LOST)
    elif peer.fate is Fate.ENDED:
        after = _dismissed(group, peer.cause if is_live else migration.cause, Stage.RELEASING)
    elif is_live and peer.fate is Fate.LAPSING:
        after = _dismissed(group, peer.cause)
    elif is_live and group.mode not in (Mode.AUTOMATIC, Mode.SUSPENDED):
        after = _dismissed(group, Cause.COMMAND)
    elif is_live and _has_failed(peer) and (group.mode is Mode.AUTOMATIC or not was_owner):
        after = _dismissed(group, Cause.SERVICE_FAILED)
    else:
        return None
    if not is_live or _ownership(group).stage not in _LIVE_STAGES:
        return after
    if was_owner:
        return _taken_over(after, facts)
    why = _trouble(_migration(after).cause, _names(group, facts)[1], peer)
    return _failed(after, why) if why else after


def _has_failed(holder: Holder) -> bool:
    return holder.status is not None and holder.status.state is ServiceState.FAILED


def _trouble(cause: Cause, name: str, holder: Holder) -> str:
    return {
        Cause.HOST_LOST: f"{name} was lost",
        Cause.SHUTDOWN: f"{name} has shut down",
        Cause.STORAGE_LOST: f"{name} has lost its storage",
        Cause.SERVICE_FAILED: f"on {name}, {holder.status.detail if holder.status else ''}",
    }.get(cause, "")


# --- the phases ------------------------------------------------------------------------------


def _before_activation(group: Group, facts: Facts) -> Group:
    """Return the group after the next step of a migration whose peer has not had all arrays yet.

    The migration goes on to OPENING once the peer has them. It ends if either node is in trouble or
    the move is no longer wanted. The usual rules then deal with the owner.
    """
    migration, (owner, name), peer = _migration(group), _names(group, facts), facts.peer
    if migration.phase is Phase.ENDING:
        return _dropped(group) if peer.fate is Fate.GONE else _noting(group, peer.problem)
    is_sound = facts.owner.fate is Fate.SOUND and not _has_failed(facts.owner)
    if not is_sound or _destination(group, facts) != name or group.moves_cold:
        return _in_phase(group, Phase.ENDING)
    if peer.join_epochs:
        holding = Ownership(migration.peer, peer.join_epochs, Stage.STARTING, group.restarts)
        group = replace(group, migration=replace(migration, holding=holding))
        return _in_phase(group, Phase.OPENING)
    why = _error(group, facts.owner.status) or peer.problem
    if peer.fate is not Fate.SOUND:
        why = _trouble(peer.cause, name, peer)
    elif facts.is_late and not why:
        why = f"{name if has_confirmed(group, facts.owner.status) else owner} has not got ready"
    return _in_phase(_failed(group, why), Phase.ENDING) if why else group


def _next_phase(group: Group, facts: Facts) -> Group:
    owner, peer = facts.owner.status, facts.peer.status
    match phase := _migration(group).phase:
        case Phase.OPENING:
            return _open(group, facts)
        case Phase.SENDING | Phase.HALTING if has_confirmed(group, owner):
            why = _error(group, owner)
            return _in_phase(_failed(group, why) if why else group, Phase.SETTLING)
        case Phase.SENDING:
            return group if _goes_on(group, facts) else _in_phase(group, Phase.HALTING)
        case Phase.SETTLING | Phase.SPLIT:
            is_settled = has_confirmed(group, owner) and has_confirmed(group, peer)
            return _settle(group, facts) if is_settled else group
        case Phase.ENDING:
            is_stuck = peer is not None and peer.state is ServiceState.STUCK
            return _noting(group, peer.detail if peer and is_stuck else facts.peer.problem)
        case Phase.PREPARING | Phase.HALTING:
            return group
        case _:
            assert_never(phase)


def _open(group: Group, facts: Facts) -> Group:
    migration, (owner, name) = _migration(group), _names(group, facts)
    statuses = facts.owner.status, facts.peer.status
    if why := _error(group, statuses[0]) or _error(group, statuses[1]):
        group = _failed(group, why)
    elif _goes_on(group, facts) and all(has_confirmed(group, one) for one in statuses):
        return _in_phase(_both_running(group, facts), Phase.SENDING)
    elif facts.is_late:
        slow = name if has_confirmed(group, statuses[0]) else owner
        group = _failed(group, f"{slow} has not got ready")
    if _goes_on(group, facts):
        return group
    if migration.holding and migration.holding.stage is Stage.STARTING:  # It never had a guest.
        return _dismissed(group, Cause.COMMAND)
    return _in_phase(group, Phase.SETTLING)


def _both_running(group: Group, facts: Facts) -> Group:
    """Return the group with both holders marked as running, and their failed starts forgotten.

    Call this once both have confirmed their duties, which shows that both have started.
    """
    for name in _names(group, facts):
        group = without_failed_start(group, name)
    group = replace(group, ownership=replace(_ownership(group), stage=Stage.RUNNING), origin="")
    return _with_peer_in(group, Stage.RUNNING)


def _settle(group: Group, facts: Facts) -> Group:
    """Return the group after the next step, once no guest is in transit between the holders.

    A holder without guests leaves. If both have guests, the migration is tried again, is finished
    as a cold move, or waits in SPLIT.
    """
    (owner, peer), destination = _names(group, facts), _destination(group, facts)
    has_left, has_arrived = not _has_guests(facts.owner), _has_guests(facts.peer)
    if has_left and (has_arrived or destination == peer):
        return _handed_over(group, facts)
    if not has_arrived:
        return _dismissed(group, Cause.COMMAND)
    if destination and group.moves_cold:
        return _stop_for(group, destination, facts)
    if destination == peer:
        return _in_phase(group, Phase.OPENING)
    if destination == owner:
        back = replace(_swapped(group, facts), cause=group.cause, former_owner=group.former_owner)
        return _in_phase(back, Phase.OPENING)
    if destination:
        group = _failed(group, f"only {owner} and {peer} can take its guests while they are split")
    return replace(group, migration=replace(_migration(group), phase=Phase.SPLIT))


def _stop_for(group: Group, destination: str, facts: Facts) -> Group:
    """Return the group set up for a cold move: each holder other than `destination` shuts its
    guests down, and `destination` then starts them."""
    owner, peer = _names(group, facts)
    if destination == peer:
        return _handed_over(group, facts)
    group = replace(_dismissed(group, Cause.COMMAND), moves_cold=False)
    return group if destination == owner else replace(_handed_over(group, facts), origin=owner)


def _destination(group: Group, facts: Facts) -> str:
    """Return the node on which the administrator wants the guests, or '' if they may stay."""
    if group.mode is not Mode.AUTOMATIC or group.failed_move:
        return ""
    able = [name for name in _names(group, facts) if is_candidate(facts.cluster, group, name)]
    return group.target or (able[0] if len(able) == 1 else "")


def _goes_on(group: Group, facts: Facts) -> bool:
    return _destination(group, facts) == _names(group, facts)[1] and not group.moves_cold


def _error(group: Group, status: ServiceStatus | None) -> str:
    return status.duty_error if status and has_confirmed(group, status) else ""


def _has_guests(holder: Holder) -> bool:
    return holder.status is not None and any(x.state in _LIVE_GUESTS for x in holder.status.guests)


def _noting(group: Group, problem: str) -> Group:
    return group if group.has_fault else replace(group, problem=clipped(problem))
