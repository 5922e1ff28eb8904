"""The forecast's shortfalls as health problems, and a comparison of two forecasts."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from mdcluster.control.arrays import WaitInfo
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cures import cures_of
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.rules.failover.fitness import loads
from mdcluster.core.rules.forecast.facts import Situation
from mdcluster.core.rules.forecast.forecast import forecast
from mdcluster.core.rules.forecast.outcomes import (
    Loss,
    LossKind,
    Obstacle,
    Outcome,
    OutcomeCause,
    Shortfall,
    Verdict,
)
from mdcluster.core.rules.forecast.programs import missing_programs
from mdcluster.core.rules.forecast.promise import flawless, shortfalls
from mdcluster.status.forecast.words import Words

_DEVICES_NAMED_MAX: Final = 16
_NONE, _NEEDLESS_COPY, _STOP = range(3)


class Risks(NamedTuple):
    stopped_by: tuple[str, ...]
    is_unknown: bool
    problems: tuple[WaitInfo, ...]
    maintenance: tuple[WaitInfo, ...]


def assess(situation: Situation, words: Words) -> Risks | None:
    """Forecast what each single failure would do to each array, and summarize that for the health
    reports, in texts from `words`. Return None if no array is in use.

    An outcome that is unknown, because a node's checks have no recent result, does not count as a
    problem, since that is normal during an upgrade.
    """
    table = forecast(situation)
    verdicts = {loss: {one.verdict for one in row.values()} for loss, row in table.items()}
    if not any(verdicts.values()):
        return None
    found = [x for x in shortfalls(situation, table) if x.outcome.verdict is not Verdict.UNKNOWN]
    problems = _waits((x for x in found if not x.is_maintenance), WaitCause.FORECAST, words)
    return Risks(
        tuple(words.losses(loss for loss in table if Verdict.STOPS in verdicts[loss])),
        any(Verdict.UNKNOWN in one for one in verdicts.values()),
        (*_owners_without_program(situation, words), *problems),
        tuple(_waits((x for x in found if x.is_maintenance), WaitCause.MAINTENANCE, words)),
    )


def _owners_without_program(situation: Situation, words: Words) -> Iterator[WaitInfo]:
    """The forecast judges only the standbys, but an owner without its program may run nothing."""
    for one in missing_programs(situation.cluster, situation.facts):
        if one.node in loads(situation.cluster, one.failover):
            name = words.array(one.failover.key)
            text = f"{one.node} has {name}, but may not run its services: {one.detail}"
            ends = "you restore that setting, and move the failover or stop and resume it"
            yield WaitInfo(CLUSTER_KEY, text, 0, WaitCause.FORECAST.value, (one.node,), ends)


def _waits(found: Iterable[Shortfall], cause: WaitCause, words: Words) -> Iterator[WaitInfo]:
    for finding in words.findings((x.loss, x.array, x.outcome) for x in found).values():
        reason, ends = words.explain(finding)
        by = (*finding.cause.nodes, *[*finding.devices][:_DEVICES_NAMED_MAX])
        text = f"{words.consequence(finding)}, because {reason}"
        yield WaitInfo(CLUSTER_KEY, text, 0, cause.value, by, ends, cures_of(ends))


def worsenings(
    before: Situation, after: Situation, words: Words, told: Iterable[OutcomeCause] = ()
) -> list[str]:
    """Return a warning, in texts from `words`, for each harm that the loss of a host, disk or other
    part would do in `after`, but not in `before`.

    For each array, only the worst outcome of each kind of loss is compared, because a move merely
    shifts a risk from one host to another. An array that is in use only in `after` is compared with
    its forecast in a cluster with no faulty or drained nodes and no suspended failovers. The causes
    in `told` have been reported, and are left out.
    """
    table = forecast(after)
    if not any(_harm(outcome) for row in table.values() for outcome in row.values()):
        return []
    harm: dict[tuple[ArrayId, LossKind], int] = {}
    results = [*_results(before)]
    in_use = {array for _, array, _ in results}
    if any(not in_use.issuperset(row) for row in table.values()):
        results += (one for one in _results(flawless(after)) if one[1] not in in_use)
    for loss, array, outcome in results:
        harm[array, loss.kind] = max(harm.get((array, loss.kind), 0), _harm(outcome))
    worse = (
        (loss, array, outcome)
        for loss, row in table.items()
        for array, outcome in row.items()
        if _harm(outcome) > harm.get((array, loss.kind), _STOP)
        and not _ends_migration(before.arrays.get(array), outcome)
    )
    known = {*map(words.key, told)}
    findings = (one for key, one in words.findings(worse).items() if key not in known)
    return [
        f"this adds a risk: {words.consequence(x)}, because {words.explain(x)[0]}" for x in findings
    ]


def _ends_migration(before: ArrayState | None, outcome: Outcome) -> bool:
    """Return whether the array was exclusive `before` the change, and `outcome` is bad only because
    no failover would start the array on another node.

    An exclusive array depends on one node by design, and runs on two only while a virtual machine
    migrates. So the change that ends a migration adds no risk that deserves a warning.
    """
    has_one_node = outcome.cause is not None and outcome.cause.obstacle is Obstacle.NO_FAILOVER
    return has_one_node and before is not None and before.exclusive


def _harm(outcome: Outcome) -> int:
    """Rank an outcome as harmless (0), as the avoidable loss of a copy (1), or as a stop (2).

    An unknown outcome ranks as harmless. So does a stop for want of any other copy of the data,
    because the dry run and health already report that lack of redundancy.
    """
    if outcome.cause is None or outcome.cause.obstacle in (Obstacle.NO_COPY, Obstacle.OLD_FACTS):
        return _NONE
    return _STOP if outcome.verdict is Verdict.STOPS else _NEEDLESS_COPY


def _results(situation: Situation) -> Iterator[tuple[Loss, ArrayId, Outcome]]:
    return ((loss, *item) for loss, row in forecast(situation).items() for item in row.items())
