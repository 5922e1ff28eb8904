"""The parts of the forecast that no simulated loss checks: old facts, moves, promises, counts."""

from dataclasses import replace

import pytest

from mdcluster.core.events import NodeSpec
from mdcluster.core.model import failover as model
from mdcluster.core.model.cluster import ClusterState, FailedFence, Voter, Witness
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.rules.forecast.cables import VARIANTS, without_repeats
from mdcluster.core.rules.forecast.facts import (
    FACTS_EXPIRE_MS,
    FenceDefect,
    FenceMethod,
    Flaw,
    MemberDefect,
    NodeFacts,
    Provider,
    Situation,
)
from mdcluster.core.rules.forecast.forecast import double_losses, forecast, losses, planned_move
from mdcluster.core.rules.forecast.outcomes import Loss, LossKind, Obstacle, OutcomeCause, Verdict
from mdcluster.core.rules.forecast.promise import shortfalls
from mdcluster.core.rules.forecast.queues import (
    FAILURE_PER_ARRAY_MS,
    NOTICEABLE_PAUSE_MS,
    TAKEOVER_PER_FAILOVER_MS,
    takeovers_ms,
)
from mdcluster.core.timing import Timing
from tests.unit.core.samples import ARRAY, N1, N2, N3, A, B, running_array

NODES = {"a": N1, "b": N2, "c": N3}
SOUND = NodeFacts(fencing=(FenceMethod(Provider.AGENT),))
EXPIRED = replace(SOUND, age_ms=FACTS_EXPIRE_MS + 1)
OWNER_LOST = Loss(LossKind.HOST, "a")


def situation(*, candidates=("a", "b"), mode=model.Mode.AUTOMATIC, drained=(), **facts):
    """Return three nodes, of which a owns a failover and c is the writer. None means no facts."""
    config = model.FailoverConfig(model.Services((model.Volume(ARRAY),)), candidates)
    group = model.Failover(config, mode, model.Ownership(N1, (1,), model.Stage.RUNNING))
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
    assert after_owners_loss(given).cause == OutcomeCause(Obstacle.OLD_FACTS, (node,))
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
    assert after_owners_loss(given).cause == OutcomeCause(Obstacle.DRAINED, ("b",))


@pytest.mark.parametrize("target", ["", "b"])
def test_a_move_needs_no_fence(target):
    outcome = move(situation(a=NodeFacts(), b=NodeFacts(), c=NodeFacts()), target)
    assert (outcome.verdict, outcome.nodes, outcome.copies) == (Verdict.MOVES, ("b",), 2)


def test_a_move_to_the_owner_changes_nothing():
    assert move(situation(b=lacking(A, B)), "a").verdict is Verdict.CONTINUES


def test_a_move_names_the_copy_that_it_costs():
    outcome = move(situation(b=lacking(B)))
    assert (outcome.verdict, outcome.time_ms, outcome.copies) == (Verdict.MOVES, 3000, 1)
    assert outcome.cause == OutcomeCause(Obstacle.UNUSABLE_COPY, ("b",), (B,))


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


def test_a_defect_of_a_drained_node_is_maintenance_and_is_named():
    found = broken_promises(situation(drained=("b",), b=lacking(A, B)))
    assert found == {(Obstacle.DRAINED, True), (Obstacle.UNUSABLE_COPY, True)}


def test_a_drain_neither_hides_another_nodes_defect_nor_takes_the_blame():
    found = broken_promises(situation(drained=("b",), c=NodeFacts()))
    assert (Obstacle.NO_FENCE, False) in found and (Obstacle.DRAINED, False) not in found


def test_a_fence_that_has_failed_breaks_the_promise():
    given = situation()
    failed = (FailedFence("a", Provider.AGENT, "timed out"),)
    given = replace(given, cluster=replace(given.cluster, failed_fences=failed))
    cause = forecast(given)[OWNER_LOST][ARRAY].cause
    assert (cause.obstacle, cause.detail, cause.was_seen) == (Obstacle.NO_FENCE, "timed out", True)
    assert broken_promises(given) == {(Obstacle.NO_FENCE, False)}


def two_nodes(level=MAX_FEATURE_LEVEL, drained=(), **facts):
    """Return the owner a and the writer b, with a quorum disk, and each on one cable."""
    cabled = replace(SOUND, has_cable=True)
    given = situation(drained=drained, **({"a": cabled, "b": cabled, "c": None} | facts))
    voters, witness = given.cluster.voters[:2], Witness("w", "disk", 1, last_man_standing=False)
    cluster = replace(given.cluster, voters=voters, witness=witness, level=level)
    return replace(given, cluster=cluster, writer="b", alive=frozenset("ab"))


def network_rows(given):
    """Return the nodes that would serve after each loss of a network."""
    table = without_repeats(forecast(given, [*losses(given), *double_losses(given)]))
    shown = (loss for loss in table if loss.kind in (LossKind.HOST_LINK, *VARIANTS))
    return {f"{loss.kind} {loss.name}": "".join(table[loss][ARRAY].nodes) for loss in shown}


@pytest.mark.parametrize("level", [8, MAX_FEATURE_LEVEL])
def test_each_host_has_its_row_and_those_variants_that_end_differently(level):
    assert network_rows(two_nodes(level)) == {
        "host_link a": "a",
        "host_link b": "a",
        "host_cable a": "b",
        "host_uplink a": "b",
    }


def test_an_unplugged_owner_stays_if_the_standby_is_drained_but_may_lose_its_clients():
    assert "host_cable a" not in network_rows(two_nodes(drained=("b",)))
    on_cable = replace(SOUND, has_cable=True, on_cable=(ARRAY,))
    assert network_rows(two_nodes(drained=("b",), a=on_cable))["host_cable a"] == ""


BOX_LOST = Loss(LossKind.SITE_DISKS, "east")


def mirror(name, sites=("east", "west"), owner=N1):
    state = running_array(owner)
    members = tuple(
        replace(member, device=f"{name}-{at}", site=site)
        for at, (member, site) in enumerate(zip(state.members, sites, strict=True))
    )
    return replace(state, uuid=name, name=name, members=members, exclusive=True)


def mirrors(count):
    return [mirror(f"r{number}") for number in range(count)]


def failover(*states, successor="b"):
    services = model.Services(tuple(model.Volume(state.uuid) for state in states))
    ownership = model.Ownership(states[0].running[0], (1,) * len(states), model.Stage.RUNNING)
    owner = next(name for name, one in NODES.items() if one == ownership.owner)
    config = model.FailoverConfig(services, tuple(dict.fromkeys((owner, successor))))
    return model.Failover(config, model.Mode.AUTOMATIC, ownership)


def outcomes_of(loss, states, *groups, **changes):
    given = situation()
    cluster = replace(given.cluster, failovers=groups)
    given = replace(given, cluster=cluster, arrays={x.uuid: x for x in states}, **changes)
    return forecast(given, [loss])[loss]


@pytest.mark.parametrize("count", [1, 2, 128])
def test_each_further_array_that_loses_a_member_lengthens_the_pause_of_all(count):
    times = {one.time_ms for one in outcomes_of(BOX_LOST, mirrors(count)).values()}
    assert times == {5000 + (count - 1) * FAILURE_PER_ARRAY_MS}


def test_arrays_without_a_failure_to_commit_lengthen_no_pause():
    elsewhere, stranded = mirror("elsewhere", ("west", "west")), mirror("gone", ("east", "east"))
    stopped = replace(mirror("stopped"), running=())
    row = outcomes_of(BOX_LOST, [mirror("hit"), elsewhere, stranded, stopped])
    assert (row["hit"].time_ms, row["elsewhere"].verdict) == (5000, Verdict.CONTINUES)


def test_the_loss_of_one_disk_takes_no_longer_among_many_arrays():
    assert outcomes_of(Loss(LossKind.DISK, "r0-0"), mirrors(32))["r0"].time_ms == 5000


def test_without_a_retry_time_only_many_failures_make_a_pause():
    few, many = (outcomes_of(BOX_LOST, mirrors(n), path_retry_ms=None)["r0"] for n in (2, 128))
    assert (few.verdict, few.time_ms) == (Verdict.CONTINUES, 0)
    assert many.verdict is Verdict.PAUSES
    assert many.time_ms == 127 * FAILURE_PER_ARRAY_MS >= NOTICEABLE_PAUSE_MS


def takeover_delays(states, *groups):
    """Return how much later than a lone array each array moves after the loss of a."""
    lone_ms = after_owners_loss(situation()).time_ms
    row = outcomes_of(OWNER_LOST, states, *groups)
    return {x: one.time_ms - lone_ms for x, one in row.items() if one.verdict is Verdict.MOVES}


@pytest.mark.parametrize("count", [1, 2, 32])
def test_a_successor_starts_its_failovers_in_turn(count):
    states = mirrors(count)
    delays = takeover_delays(states, *map(failover, states))
    assert [*delays.values()] == [takeovers_ms(arrays=count, failovers=count)] * count


@pytest.mark.parametrize(
    ("arrays", "failovers", "expected_ms"),
    [(0, 0, 0), (1, 1, 0), (2, 1, 2224), (2, 2, 3824), (32, 1, 80_104), (32, 32, 129_704)],
)
def test_the_time_of_a_queue_of_takeovers(arrays, failovers, expected_ms):
    assert takeovers_ms(arrays, failovers) == expected_ms


def test_arrays_move_sooner_in_one_failover_than_in_one_each():
    states = mirrors(3)
    together = takeover_delays(states, failover(*states))
    apart = takeover_delays(states, *map(failover, states))
    assert {apart[x] - together[x] for x in apart} == {2 * TAKEOVER_PER_FAILOVER_MS}


def test_each_successor_waits_only_for_its_own_arrays():
    states = first, second, third, other = mirrors(4)
    groups = failover(first, second), failover(third), failover(other, successor="c")
    expected = dict.fromkeys(["r0", "r1", "r2"], takeovers_ms(arrays=3, failovers=2)) | {"r3": 0}
    assert takeover_delays(states, *groups) == expected


def test_arrays_that_do_not_move_delay_no_takeover():
    moving, without_candidate, without_failover = mirrors(3)
    staying = mirror("staying", owner=N2)
    groups = failover(moving), failover(without_candidate, successor="a"), failover(staying)
    states = [moving, without_candidate, without_failover, staying]
    assert takeover_delays(states, *groups) == {"r0": 0}


def with_blind_writer(flaw, *, b_has_witness):
    """Return a cluster whose writer c cannot write to A. Without the witness, b is unelectable."""
    b = replace(SOUND, witness_problem="" if b_has_witness else "timed out")
    given = situation(b=replace(b, members=lacking(B).members), c=lacking(A, flaw=flaw))
    witness = Witness("w", "etcd", 4, last_man_standing=True)
    return replace(given, cluster=replace(given.cluster, witness=witness))


@pytest.mark.parametrize("flaw", [Flaw.UNREACHABLE, Flaw.READ_ONLY])
@pytest.mark.parametrize("predict", [after_owners_loss, move])
def test_a_degraded_start_needs_a_writer_that_can_record_the_failure(predict, flaw):
    assert predict(with_blind_writer(flaw, b_has_witness=True)).verdict is Verdict.MOVES
    outcome = predict(with_blind_writer(flaw, b_has_witness=False))
    assert outcome.cause == OutcomeCause(Obstacle.UNUSABLE_COPY, ("c",), (A,))
    assert outcome.verdict is Verdict.STOPS


@pytest.mark.parametrize("flaw", [Flaw.UNREACHABLE, Flaw.READ_ONLY])
def test_a_lost_disk_stops_an_array_if_no_writer_can_record_that(flaw):
    given = with_blind_writer(flaw, b_has_witness=True)
    loss = Loss(LossKind.DISK, B)
    assert forecast(given, [loss])[loss][ARRAY].survives
    given = replace(given, facts=given.facts | {"a": replace(SOUND, witness_problem="timed out")})
    outcome = forecast(given, [loss])[loss][ARRAY]
    assert outcome.verdict is Verdict.STOPS
    assert outcome.cause == OutcomeCause(Obstacle.UNUSABLE_COPY, ("c",), (A,))
