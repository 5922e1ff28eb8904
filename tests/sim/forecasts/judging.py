"""The criteria for one forecast, and for a run of many seeds."""

from collections import Counter
from dataclasses import dataclass, field

from mdcluster.core.rules.forecast.facts import Provider
from mdcluster.core.rules.forecast.outcomes import LossKind, Obstacle, Verdict
from tests.sim.excuses import Excuse, over_their_caps
from tests.sim.forecasts.cluster import WRITE_INTERVAL_US
from tests.sim.forecasts.defects import KINDS
from tests.sim.forecasts.trial import ANY, Favourite, run_trial

# Unit tests have these.
UNREACHED_OBSTACLES = (Obstacle.NOT_A_VOTER, Obstacle.OLD_FACTS, Obstacle.NO_ROOM)
TOLERANCE, TOLERANCE_MS = 0.2, 2000
WRONG_SURVIVAL, WRONG_TIME, VIOLATION = "wrong survivals", "wrong times", "violations"
WRONG_STOP = Excuse.AVOIDED_STOP.counter
SLOWER_ELECTION = Excuse.SLOWER_ELECTION.counter
REPEATED_ELECTION = Excuse.REPEATED_ELECTION.counter
SURVIVALS, STOPS = "survivals", "forecast stops"
MINIMUM_COUNTS = {
    **{f"loss of {kind}": 0.015 for kind in LossKind},
    **{f"defect {kind}": 0.012 for kind in KINDS},
    **{f"forecast {verdict}": 0.1 for verdict in ("continues", "pauses", "moves", "stops")},
    **{f"moves with {provider}": 0.007 for provider in Provider},
    **{f"obstacle {one}": 0.005 for one in Obstacle if one not in UNREACHED_OBSTACLES},
}
"""The least averages per seed. They are rounded down, so a short run is judged on fewer."""


@dataclass
class Score:
    counts: Counter = field(default_factory=Counter)
    errors: list = field(default_factory=list)

    def blame(self, kind, text):
        self.counts[kind] += 1
        self.errors.append(f"{kind}: {text}")


def score(seed, draw=ANY):
    try:
        return judge(run_trial(seed, draw=draw))
    except Exception as error:  # noqa: BLE001 - report the seed; a replay shows the traceback
        result = Score(Counter(["seeds"]))
        result.blame(VIOLATION, repr(error))
        return result


def judge(trial):
    names = ["seeds", f"loss of {trial.loss.kind}", *(f"defect {x}" for x in trial.defects)]
    result = Score(Counter(names))
    for uuid, (outcome, fate) in trial.arrays.items():
        result.counts.update(_names(trial.setup, outcome))
        kind = _error(outcome, fate)
        if kind == WRONG_TIME and (excuse := _excuse(trial, uuid)):
            result.counts[excuse] += 1
        elif kind:
            result.blame(kind, f"{uuid}, {trial.loss}, {trial.defects}: {outcome}, but {fate}")
    return result


def _excuse(trial, uuid):
    """Return the counter for a wrong time that only the course of the election explains, or ''."""
    outcome, fate = trial.arrays[uuid]
    if fate.time_ms < outcome.time_ms:
        excuse = SLOWER_ELECTION if outcome.is_worst_case else ""
    else:
        excuse = REPEATED_ELECTION if trial.has_repeated_election else ""
    return excuse if excuse and _holds_with_some_winner(trial, uuid) else ""


def _holds_with_some_winner(trial, uuid):
    favourites = (Favourite(x.name, early) for early in (False, True) for x in trial.setup.specs)
    others = (run_trial(trial.seed, favourite=one, draw=trial.draw) for one in favourites)
    fates = (other.arrays[uuid][1] for other in others if other.loss == trial.loss)
    return any(not _error(trial.arrays[uuid][0], one) for one in fates)


def _names(setup, outcome):
    yield f"forecast {outcome.verdict.name.lower()}"
    if outcome.is_worst_case:
        yield f"worst cases, {outcome.verdict.name.lower()}"
    if outcome.survives:
        yield SURVIVALS
    else:
        yield f"obstacle {outcome.cause.obstacle}"
    if outcome.verdict is Verdict.MOVES:
        yield from (f"moves with {provider}" for provider in setup.fencing)


def _error(outcome, fate):
    if not outcome.survives:
        return WRONG_STOP if fate.nodes else ""
    if not fate.nodes or fate.copies < outcome.copies:
        return WRONG_SURVIVAL
    is_as_told = (fate.nodes, fate.has_moved) == (outcome.nodes, outcome.verdict is Verdict.MOVES)
    if not (is_as_told or outcome.is_worst_case):
        return WRONG_SURVIVAL
    # A pause is seen only from the next write on.
    unseen_ms = 0 if fate.has_moved else WRITE_INTERVAL_US // 1000
    tolerance_ms = max(TOLERANCE * fate.time_ms, TOLERANCE_MS)
    is_near = -tolerance_ms <= outcome.time_ms - fate.time_ms <= tolerance_ms + unseen_ms
    return "" if is_near else WRONG_TIME


def summary(counts):
    names = (SURVIVALS, WRONG_SURVIVAL, STOPS, WRONG_TIME, VIOLATION)
    return ", ".join(f"{counts[name]} {name}" for name in ("seeds", *names))


def failures(counts):
    """Return why a run with these counts fails, or is void."""
    found = [
        f"FAILED: {counts[x]} {x}" for x in (VIOLATION, WRONG_SURVIVAL, WRONG_TIME) if counts[x]
    ]
    found += [f"FAILED, {text}" for text in over_their_caps(counts)]
    for name, share in MINIMUM_COUNTS.items():
        if counts[name] < (least := int(share * counts["seeds"])):
            found.append(f"VOID: {counts[name]} times {name}, expected {least}")
    return found
