"""The live migration of a failover whose guests have no places, as at feature level 9.

The nodes of release 0.9 follow these rules. Any other failover moves by `moves.py`.

    PREPARING -> OPENING -> SENDING -> SETTLING -> ENDING
                    ^          |        ^   |        ^
                    |          +-HALTING+   v        |
                    +-------------------- SPLIT -----+

Guests move only from the owner to the peer. To move them back, the two swap their roles. Every
phase gives each holder a `Duty`, and a new `Failover.turn`. An agent confirms the turn once it has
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
from typing import Final, assert_never

from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import (
    Cause,
    Duty,
    Failover,
    GuestState,
    GuestStatus,
    Migration,
    Mode,
    Ownership,
    Phase,
    ServiceState,
    ServiceStatus,
    Stage,
)
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.rules.failover import guests
from mdcluster.core.rules.failover import retries as policy
from mdcluster.core.rules.failover.lifecycle import clipped, is_candidate
from mdcluster.core.rules.failover.moves import trouble
from mdcluster.core.rules.failover.observations import Fate, Holder, duty_error, has_confirmed
from mdcluster.core.rules.failover.places import as_seen_by, obstacle
from mdcluster.core.rules.failover.remembered import without_failed_start

_LIVE_STAGES: Final = (Stage.STARTING, Stage.RUNNING)


@dataclass(frozen=True, slots=True)
class Facts:
    cluster: ClusterState
    name_of: Callable[[NodeId], str]
    owner: Holder
    peer: Holder
    is_late: bool  # The phase has exceeded `moves.PATIENCE`.


def moves_live(failover: Failover) -> bool:
    return failover.config.services.runs_guests and not failover.moves_cold


def begun(failover: Failover, peer: Incarnation) -> Failover:
    if why := obstacle(failover.config.services):
        return _failed(failover, why)
    return _in_phase(replace(failover, migration=Migration(peer)), Phase.PREPARING)


def duty_of(failover: Failover, node: NodeId) -> Duty:
    if (migration := failover.migration) is None:
        return Duty.ALONE
    if migration.peer.node != node:
        return Duty.SEND if migration.phase is Phase.SENDING else Duty.SHARE
    admits = migration.phase in (Phase.OPENING, Phase.SENDING, Phase.HALTING)
    return Duty.RECEIVE if admits else Duty.SHARE


def may_activate(failover: Failover, owner: ServiceStatus | None) -> bool:
    """Return whether the peer is due to get the arrays."""
    is_preparing = _migration(failover).phase is Phase.PREPARING
    return is_preparing and has_confirmed(failover, owner) and not duty_error(failover, owner)


def next_step(failover: Failover, facts: Facts) -> Failover:
    failover = _with_reports(failover, facts)
    if _migration(failover).holding is None:
        return _before_activation(failover, facts)
    if after := _peer_leaves(failover, facts.peer, facts):
        return after
    if after := _peer_leaves(_swapped(failover, facts), facts.owner, facts, was_owner=True):
        return after
    return _next_phase(failover, facts)


# --- the record ------------------------------------------------------------------------------


def _migration(failover: Failover) -> Migration:
    assert failover.migration is not None
    return failover.migration


def _ownership(failover: Failover) -> Ownership:
    assert failover.ownership is not None
    return failover.ownership


def _names(failover: Failover, facts: Facts) -> tuple[str, str]:
    """Return the names of the owner and the peer."""
    return facts.name_of(_ownership(failover).owner.node), facts.name_of(
        _migration(failover).peer.node
    )


def _in_phase(failover: Failover, phase: Phase) -> Failover:
    migration = replace(_migration(failover), phase=phase)
    failover = replace(failover, problem="", has_fault=False, step="")
    return replace(failover, migration=migration, turn=failover.turn + 1)


def _failed(failover: Failover, why: str) -> Failover:
    """Return the failover with its move given up until the next command.

    `why` is recorded as the reason, unless the failover has one already.
    """
    return replace(failover, target="", failed_move=failover.failed_move or clipped(why))


def _swapped(failover: Failover, facts: Facts) -> Failover:
    migration, ownership = _migration(failover), _ownership(failover)
    former = replace(migration, peer=ownership.owner, holding=ownership, cause=failover.cause)
    swapped = replace(as_seen_by(failover, migration.peer.node), migration=former)
    return replace(swapped, former_owner=facts.name_of(migration.peer.node))


def _with_peer_in(failover: Failover, stage: Stage) -> Failover:
    migration = _migration(failover)
    assert migration.holding is not None
    holding = replace(migration.holding, stage=stage)
    return replace(failover, migration=replace(migration, holding=holding))


def _dismissed(failover: Failover, cause: Cause, stage: Stage = Stage.STOPPING) -> Failover:
    """Return the failover in the phase ENDING, in which the peer stops and gives up the arrays."""
    failover = replace(failover, migration=replace(_migration(failover), cause=cause))
    return _in_phase(_with_peer_in(failover, stage), Phase.ENDING)


def _taken_over(failover: Failover, facts: Facts) -> Failover:
    """Record why the former owner, which is now the peer, has left."""
    failover = replace(
        failover, cause=_migration(failover).cause, former_owner=_names(failover, facts)[1]
    )
    return replace(failover, failed_move="", moves_cold=False)


def _handed_over(failover: Failover, facts: Facts) -> Failover:
    return _taken_over(_dismissed(_swapped(failover, facts), _planned_cause(failover)), facts)


def _planned_cause(failover: Failover) -> Cause:
    return Cause.COMMAND if failover.target else Cause.DRAINED


def _dropped(failover: Failover) -> Failover:
    failover = replace(
        failover, migration=None, turn=failover.turn + 1, problem="", has_fault=False
    )
    return (
        guests.without_guest_failures(failover)
        if _ownership(failover).stage is Stage.RELEASING
        else failover
    )


def _with_reports(failover: Failover, facts: Facts) -> Failover:
    migration, status = _migration(failover), facts.owner.status
    # Nobody starts a guest now, so a report that has one running which is off is the older report.
    off = guests.guests_off(failover) if migration.holding else ()
    if status and guests.is_current(failover, status):
        failover = guests.with_reported_guests(failover, status)
    # What the peer knows of a guest that it has sent away is older than the owner's report.
    on_owner = {one.name for one in status.guests if one.is_live} if status else set()
    reported = facts.peer.status.guests if facts.peer.status else ()
    notes = (
        *guests.guest_notes(failover).values(),
        *(one for one in reported if one.is_live or one.name not in on_owner),
        *(GuestStatus(name, GuestState.OFF) for name in (*off, *guests.guests_off(failover))),
    )
    failover = guests.with_guest_notes(failover, notes)
    if status and _ownership(failover).stage is not Stage.RELEASING:
        failover = policy.with_status(failover, status)
    if status and migration.phase is Phase.SENDING and not failover.problem:
        failover = replace(failover, step=clipped(status.step))
    return failover


# --- the departure of a holder ---------------------------------------------------------------


def _peer_leaves(
    failover: Failover, peer: Holder, facts: Facts, *, was_owner: bool = False
) -> Failover | None:
    """Return the failover after the peer's next step out of the migration, or None if none is due.

    To apply this to the owner, the caller swaps the two roles and sets `was_owner`. So the holder
    that stays ends up as the owner.
    """
    migration = _migration(failover)
    assert migration.holding is not None
    if migration.holding.stage is Stage.RELEASING:
        return _dropped(failover) if peer.fate is Fate.GONE else None
    is_live = migration.holding.stage in _LIVE_STAGES
    if peer.fate is Fate.CUT_OFF and (is_live or migration.cause is not Cause.STORAGE_LOST):
        after = _dismissed(failover, Cause.STORAGE_LOST)
    elif peer.fate is Fate.ENDED:
        after = _dismissed(failover, peer.cause if is_live else migration.cause, Stage.RELEASING)
    elif is_live and peer.fate is Fate.LAPSING:
        after = _dismissed(failover, peer.cause)
    elif is_live and failover.mode not in (Mode.AUTOMATIC, Mode.SUSPENDED):
        after = _dismissed(failover, Cause.COMMAND)
    elif is_live and peer.has_failed and (failover.mode is Mode.AUTOMATIC or not was_owner):
        after = _dismissed(failover, Cause.SERVICE_FAILED)
    else:
        return None
    if not is_live or _ownership(failover).stage not in _LIVE_STAGES:
        return after
    if was_owner:
        return _taken_over(after, facts)
    why = trouble(_migration(after).cause, _names(failover, facts)[1], peer)
    return _failed(after, why) if why else after


# --- the phases ------------------------------------------------------------------------------


def _before_activation(failover: Failover, facts: Facts) -> Failover:
    """Return the failover after the next step of a migration whose peer has not had all arrays yet.

    The migration goes on to OPENING once the peer has them. It ends if either node is in trouble or
    the move is no longer wanted. The usual rules then deal with the owner.
    """
    migration, (owner, name), peer = _migration(failover), _names(failover, facts), facts.peer
    if migration.phase is Phase.ENDING:
        return _dropped(failover) if peer.fate is Fate.GONE else _noting(failover, peer.problem)
    is_sound = facts.owner.fate is Fate.SOUND and not facts.owner.has_failed
    if not is_sound or _destination(failover, facts) != name or failover.moves_cold:
        return _in_phase(failover, Phase.ENDING)
    if peer.join_epochs:
        holding = Ownership(migration.peer, peer.join_epochs, Stage.STARTING, failover.restarts)
        failover = replace(failover, migration=replace(migration, holding=holding))
        return _in_phase(failover, Phase.OPENING)
    why = duty_error(failover, facts.owner.status) or peer.problem
    if peer.fate is not Fate.SOUND:
        why = trouble(peer.cause, name, peer)
    elif facts.is_late and not why:
        why = f"{name if has_confirmed(failover, facts.owner.status) else owner} has not got ready"
    return _in_phase(_failed(failover, why), Phase.ENDING) if why else failover


def _next_phase(failover: Failover, facts: Facts) -> Failover:
    owner, peer = facts.owner.status, facts.peer.status
    match phase := _migration(failover).phase:
        case Phase.OPENING:
            return _open(failover, facts)
        case Phase.SENDING | Phase.HALTING if has_confirmed(failover, owner):
            why = duty_error(failover, owner)
            return _in_phase(_failed(failover, why) if why else failover, Phase.SETTLING)
        case Phase.SENDING:
            return failover if _goes_on(failover, facts) else _in_phase(failover, Phase.HALTING)
        case Phase.SETTLING | Phase.SPLIT:
            is_settled = has_confirmed(failover, owner) and has_confirmed(failover, peer)
            return _settle(failover, facts) if is_settled else failover
        case Phase.ENDING:
            is_stuck = peer is not None and peer.state is ServiceState.STUCK
            return _noting(failover, peer.detail if peer and is_stuck else facts.peer.problem)
        case Phase.PREPARING | Phase.HALTING:
            return failover
        case _:
            assert_never(phase)


def _open(failover: Failover, facts: Facts) -> Failover:
    migration, (owner, name) = _migration(failover), _names(failover, facts)
    statuses = facts.owner.status, facts.peer.status
    if why := duty_error(failover, statuses[0]) or duty_error(failover, statuses[1]):
        failover = _failed(failover, why)
    elif _goes_on(failover, facts) and all(has_confirmed(failover, one) for one in statuses):
        return _in_phase(_both_running(failover, facts), Phase.SENDING)
    elif facts.is_late:
        slow = name if has_confirmed(failover, statuses[0]) else owner
        failover = _failed(failover, f"{slow} has not got ready")
    if _goes_on(failover, facts):
        return failover
    if migration.holding and migration.holding.stage is Stage.STARTING:  # It never had a guest.
        return _dismissed(failover, Cause.COMMAND)
    return _in_phase(failover, Phase.SETTLING)


def _both_running(failover: Failover, facts: Facts) -> Failover:
    """Return the failover with both holders marked as running, and their failed starts forgotten.

    Call this once both have confirmed their duties, which shows that both have started.
    """
    for name in _names(failover, facts):
        failover = without_failed_start(failover, name)
    failover = replace(
        failover, ownership=replace(_ownership(failover), stage=Stage.RUNNING), origin=""
    )
    return _with_peer_in(failover, Stage.RUNNING)


def _settle(failover: Failover, facts: Facts) -> Failover:
    """Return the failover after the next step, once no guest is in transit between the holders.

    A holder without guests leaves. If both have guests, the migration is tried again, is finished
    as a cold move, or waits in SPLIT.
    """
    (owner, peer), destination = _names(failover, facts), _destination(failover, facts)
    has_left, has_arrived = not _has_guests(facts.owner), _has_guests(facts.peer)
    if has_left and (has_arrived or destination == peer):
        return _handed_over(failover, facts)
    if not has_arrived:
        return _dismissed(failover, Cause.COMMAND)
    if destination and failover.moves_cold:
        return _stop_for(failover, destination, facts)
    if destination == peer:
        return _in_phase(failover, Phase.OPENING)
    if destination == owner:
        back = replace(
            _swapped(failover, facts), cause=failover.cause, former_owner=failover.former_owner
        )
        return _in_phase(back, Phase.OPENING)
    if destination:
        failover = _failed(
            failover, f"only {owner} and {peer} can take its guests while they are split"
        )
    return replace(failover, migration=replace(_migration(failover), phase=Phase.SPLIT))


def _stop_for(failover: Failover, destination: str, facts: Facts) -> Failover:
    """Return the failover set up for a cold move: each holder other than `destination` shuts its
    guests down, and `destination` then starts them."""
    owner, peer = _names(failover, facts)
    if destination == peer:
        return _handed_over(failover, facts)
    failover = replace(_dismissed(failover, Cause.COMMAND), moves_cold=False)
    return (
        failover if destination == owner else replace(_handed_over(failover, facts), origin=owner)
    )


def _destination(failover: Failover, facts: Facts) -> str:
    """Return the node on which the administrator wants the guests, or '' if they may stay."""
    if failover.mode is not Mode.AUTOMATIC or failover.failed_move:
        return ""
    able = [name for name in _names(failover, facts) if is_candidate(facts.cluster, failover, name)]
    return failover.target or (able[0] if len(able) == 1 else "")


def _goes_on(failover: Failover, facts: Facts) -> bool:
    return _destination(failover, facts) == _names(failover, facts)[1] and not failover.moves_cold


def _has_guests(holder: Holder) -> bool:
    return holder.status is not None and any(x.is_live for x in holder.status.guests)


def _noting(failover: Failover, problem: str) -> Failover:
    return failover if failover.has_fault else replace(failover, problem=clipped(problem))
