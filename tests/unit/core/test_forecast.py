"""The parts of the forecast that no simulated loss checks: old facts, moves and promises."""

from dataclasses import replace

import pytest

from mdcluster.core.events import NodeSpec
from mdcluster.core.model import _failover as model
from mdcluster.core.model.cluster import ClusterState, Voter
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.rules._forecast.facts import (
    FACTS_EXPIRE_MS,
    FenceDefect,
    FenceMethod,
    Flaw,
    MemberDefect,
    NodeFacts,
    Provider,
    Situation,
)
from mdcluster.core.rules._forecast.forecast import forecast, planned_move
from mdcluster.core.rules._forecast.outcomes import Cause, Loss, LossKind, Obstacle, Verdict
from mdcluster.core.rules._forecast.promise import shortfalls
from mdcluster.core.timing import Timing
from tests.unit.core.samples import ARRAY, N1, N2, N3, A, B, running_array

NODES = {"a": N1, "b": N2, "c": N3}
SOUND = NodeFacts(fencing=(FenceMethod(Provider.AGENT),))
EXPIRED = replace(SOUND, age_ms=FACTS_EXPIRE_MS + 1)
OWNER_LOST = Loss(LossKind.HOST, "a")


def situation(*, candidates=("a", "b"), mode=model.Mode.AUTOMATIC, drained=(), **facts):
    """Return three nodes, of which a owns a failover and c is the writer. None means no facts."""
    config = model.FailoverConfig(model.Services((model.Volume(ARRAY),)), candidates)
    group = model.Group(config, mode, model.Ownership(N1, (1,), model.Stage.RUNNING))
    voters = tuple(Voter(name, one.node) for name, one in NODES.items())
    cluster = ClusterState("uuid", "test", voters, level=MAX_FEATURE_LEVEL)
    return Situation(
        replace(cluster, failovers=(group,), drained=drained),
        {ARRAY: replace(running_array(N1), exclusive=True)},
        tuple(NodeSpec(name, False, 100) for name in NODES),
        Timing(),
        "c",
        frozenset(NODES),
        {name: one for name, one in (dict.fromkeys(NODES, SOUND) | facts).items() if one},
        path_retry_ms=5000,
        degraded_wait_ms=3000,
        arrays_outlive_daemon=True,
    )


def lacking(*devices, flaw=Flaw.UNREACHABLE):
    return replace(SOUND, members=tuple(MemberDefect(device, flaw) for device in devices))


def after_owners_loss(given):
    return forecast(given, [OWNER_LOST])[OWNER_LOST][ARRAY]


def move(given, target=""):
    return planned_move(given, given.cluster.failovers[0], target)


def broken_promises(given):
    found = shortfalls(given, forecast(given))
    return {(one.outcome.cause.obstacle, one.is_maintenance) for one in found}


@pytest.mark.parametrize("facts", [EXPIRED, None])
@pytest.mark.parametrize("node", "bc")
def test_no_survival_rests_on_old_facts(node, facts):
    given = situation(**{node: facts})
    assert after_owners_loss(given).cause == Cause(Obstacle.OLD_FACTS, (node,))
    surviving = [loss for loss, row in forecast(given).items() if row[ARRAY].survives]
    assert surviving == [Loss(LossKind.HOST, node)]


def test_facts_last_until_they_expire():
    given = situation(b=replace(SOUND, age_ms=FACTS_EXPIRE_MS))
    assert after_owners_loss(given).verdict is Verdict.MOVES


def test_an_expired_defect_is_not_reported():
    given = situation(b=replace(lacking(A, B), age_ms=FACTS_EXPIRE_MS + 1))
    assert after_owners_loss(given).verdict is Verdict.UNKNOWN


def test_a_stop_needs_no_facts():
    given = situation(drained=("b",), b=EXPIRED, c=EXPIRED)
    assert after_owners_loss(given).cause == Cause(Obstacle.DRAINED, ("b",))


@pytest.mark.parametrize("target", ["", "b"])
def test_a_move_needs_no_fence(target):
    outcome = move(situation(a=NodeFacts(), b=NodeFacts(), c=NodeFacts()), target)
    assert (outcome.verdict, outcome.nodes, outcome.copies) == (Verdict.MOVES, ("b",), 2)


def test_a_move_to_the_owner_changes_nothing():
    assert move(situation(b=lacking(A, B)), "a").verdict is Verdict.CONTINUES


def test_a_move_names_the_copy_that_it_costs():
    outcome = move(situation(b=lacking(B)))
    assert (outcome.verdict, outcome.time_ms, outcome.copies) == (Verdict.MOVES, 3000, 1)
    assert outcome.cause == Cause(Obstacle.UNUSABLE_COPY, ("b",), (B,))


@pytest.mark.parametrize(
    ("facts", "obstacle"),
    [
        (lacking(A, B), Obstacle.UNUSABLE_COPY),
        (lacking(A, flaw=Flaw.TWIN), Obstacle.UNUSABLE_COPY),
        (lacking(A, flaw=Flaw.READ_ONLY), Obstacle.UNUSABLE_COPY),
        (lacking(A, flaw=Flaw.OLD_COPY), Obstacle.UNUSABLE_COPY),
        (replace(SOUND, agent_problem="it does not run"), Obstacle.UNFIT),
        (replace(SOUND, failing=(model.Unfitness(ARRAY, "no such unit"),)), Obstacle.UNFIT),
    ],
)
def test_only_a_drain_passes_over_a_node_that_would_strand_the_service(facts, obstacle):
    given = situation(candidates=(), b=facts)
    outcome = move(given, "b")
    assert (outcome.verdict, outcome.cause.obstacle) == (Verdict.STOPS, obstacle)
    assert move(given).nodes == ("c",)


def test_a_move_to_a_node_with_old_facts_is_unknown():
    assert move(situation(b=EXPIRED), "b").verdict is Verdict.UNKNOWN
    assert move(situation(c=EXPIRED), "b").verdict is Verdict.MOVES


@pytest.mark.parametrize(
    "given",
    [
        situation(),
        situation(candidates=("a",)),
        situation(a=NodeFacts(), b=NodeFacts(), c=NodeFacts()),
        situation(a=NodeFacts(), b=replace(lacking(A, B), fencing=()), c=NodeFacts()),
        replace(situation(), alive=frozenset("ac")),
    ],
    ids=["sound", "one candidate", "no fencing", "a defect but no fencing", "a node is down"],
)
def test_what_was_never_promised_is_no_shortfall(given):
    assert broken_promises(given) == set()


@pytest.mark.parametrize(
    ("given", "obstacle"),
    [
        (situation(b=lacking(A, B)), Obstacle.UNUSABLE_COPY),
        (situation(b=lacking(B)), Obstacle.UNUSABLE_COPY),
        (situation(c=NodeFacts()), Obstacle.NO_FENCE),
        (
            situation(
                c=NodeFacts(fencing=(FenceMethod(Provider.AGENT, 0, (FenceDefect("a", "x"),)),))
            ),
            Obstacle.NO_FENCE,
        ),
        (situation(candidates=("a", "renamed")), Obstacle.NOT_A_VOTER),
        (situation(b=EXPIRED), Obstacle.OLD_FACTS),
    ],
)
def test_a_hidden_defect_breaks_the_promise(given, obstacle):
    assert broken_promises(given) == {(obstacle, False)}


def test_a_longer_pause_breaks_no_promise():
    slow = NodeFacts(fencing=(FenceMethod(Provider.AGENT, action_ms=60_000),))
    assert broken_promises(situation(a=slow, b=slow)) == set()
    assert broken_promises(situation(c=slow)) == set()


def test_maintenance_is_told_from_a_defect():
    assert broken_promises(situation(drained=("b",))) == {(Obstacle.DRAINED, True)}
    assert broken_promises(situation(mode=model.Mode.SUSPENDED)) == {(Obstacle.SUSPENDED, True)}
    assert broken_promises(situation(drained=("b",), b=lacking(A, B))) == {
        (Obstacle.DRAINED, False)
    }
