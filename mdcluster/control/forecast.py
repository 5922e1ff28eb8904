"""Reply data of the `what_if` verb, and the forecast's part of the cluster's status.

Fields with a fixed set of values are strings, so that a client accepts those of a later release.
"""

from collections.abc import Sequence
from enum import StrEnum

from mdcluster.control.arrays import Health, WaitInfo
from mdcluster.control.named_tuples import NamedTuple
from mdcluster.core.model.cures import Cure


class ForecastState(StrEnum):
    AS_PROMISED = "as_promised"
    UNKNOWN = "unknown"  # a node's facts are missing or too old
    MAINTENANCE = "maintenance"  # worse than promised, but only by a drain or a suspension
    AT_RISK = "at_risk"


class ForecastStatus(NamedTuple):
    state: str  # a `ForecastState`
    stopped_by: tuple[str, ...] = ()  # the losses that would stop an array, promised or not
    maintenance: tuple[WaitInfo, ...] = ()  # the shortfalls that do not lower health


class GuestOutcomeInfo(NamedTuple):
    name: str
    fate: str  # stays, restarts or no_room
    node: str


class OutcomeInfo(NamedTuple):
    verdict: str  # continues, pauses, moves, unknown or stops
    time_ms: int = 0
    nodes: tuple[str, ...] = ()  # the successors, or the side of a cut that goes on
    site: str = ""  # the site of the side that goes on, after the loss of a link between sites
    copies: int = 0  # the in-sync copies that are left
    lost_copies: int = 0
    is_worst_case: bool = False  # the election of another writer would end better
    note: int = 0  # the number of its note in `WhatIfData.notes`, from 1; 0 means none
    guests: tuple[GuestOutcomeInfo, ...] = ()  # all that run now, if any of them loses its host


class LossRow(NamedTuple):
    """One row of the forecast's table: possible losses of one kind, such as of hosts, that would
    have the same outcomes for the arrays. Each loss is considered alone, not with the others."""

    kind: str  # a `LossKind`
    names: tuple[str, ...]  # of nodes, sites or disks; () also stands for all other disks
    label: str
    outcomes: tuple[OutcomeInfo | None, ...]  # by column; None if the arrays are not affected


class Note(NamedTuple):
    cause: str  # an `Obstacle`
    reason: str
    ends: str  # completes "this ends when ..."
    cures: tuple[Cure, ...] = ()
    breaks_promise: bool = False


class WhatIfData(NamedTuple):
    verdict: str  # survives, unknown or stops
    columns: tuple[tuple[str, ...], ...]  # the names of the arrays that share all outcomes
    rows: tuple[LossRow, ...]
    notes: tuple[Note, ...] = ()
    is_example: bool = False  # no array is in use, so the columns describe imaginary ones
    double_rows: tuple[LossRow, ...] = ()  # two losses at once, which do not count for `verdict`


def first_few(names: Sequence[str], conjunction: str = "and", limit: int = 3) -> str:
    """Join names, as in "a, b and c" or "a, b and 7 more"."""
    shown = [*names[: limit - 1], f"{len(names) - limit + 1} more"] if len(names) > limit else names
    return f" {conjunction} ".join(filter(None, (", ".join(shown[:-1]), *shown[-1:])))


def if_any_fails(losses: Sequence[str]) -> str:
    """Return a clause such as "if host a or b, or site east fails".

    Each text in `losses` names what may fail, and may have alternatives, as "host a or b" has.
    """
    shown = [*losses[:2], f"one of {len(losses) - 2} others"] if losses[3:] else losses
    has_lists = any(" or " in one for one in shown)
    return f"if {', or '.join(shown) if has_lists else first_few(shown, 'or')} fails"


def summary(forecast: ForecastStatus, health: Health | None) -> str:
    """Say in one line what would happen to the arrays if a part of the cluster failed.

    The words depend on the present `health`, so that a cluster with a fault does not sound well.
    """
    is_well = health in (None, Health.HEALTHY)
    if forecast.stopped_by:
        remark = {
            ForecastState.AT_RISK.value: " (worse than the set-up promises)",
            ForecastState.MAINTENANCE.value: " (during maintenance)",
        }.get(forecast.state, " (a limit of the set-up, not a fault)" if is_well else "")
        return f"{if_any_fails(forecast.stopped_by)}, an array stops{remark}"
    if forecast.state == ForecastState.UNKNOWN:
        return "unknown"
    if health is Health.BLOCKED:
        return "none while something is blocked; see mdcadm --why"
    if forecast.state != ForecastState.AS_PROMISED:
        return "if one more part fails, it can cost more copies than the set-up promises"
    return f"if {'any one' if is_well else 'one more'} part fails, the arrays survive"
