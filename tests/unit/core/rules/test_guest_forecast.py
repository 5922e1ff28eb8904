"""The forecast and the ties of failovers whose guests have places."""

from dataclasses import replace

import pytest

from mdcluster.control.json_records import to_json
from mdcluster.core.events import NodeSpec
from mdcluster.core.model import failover as model
from mdcluster.core.model.cluster import ClusterState, Voter, Witness
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.model.places import GuestPlace, Move, MovePhase
from mdcluster.core.rules.forecast import facts as node_facts
from mdcluster.core.rules.forecast.facts import Flaw, MemberDefect, NodeFacts, Situation
from mdcluster.core.rules.forecast.forecast import forecast
from mdcluster.core.rules.forecast.outcomes import Loss, LossKind, Obstacle, Verdict
from mdcluster.core.timing import Timing
from mdcluster.status.forecast import risks, table
from mdcluster.status.forecast.words import Words
from mdcluster.tools.render.forecast import what_if_text
from tests.unit.core.samples import ARRAY, A, B, C, D, running_array
from tests.unit.requests import kit
from tests.unit.tools import schemas

NODES = {name: Incarnation(f"node-{name}", "boot") for name in "abcde"}
METHOD = node_facts.FenceMethod(node_facts.Provider.RESERVATION)
SOUND = NodeFacts(fencing=(METHOD,), memory_mib=8000)


def pool(key=ARRAY, **guests):
    """Each guest is given as its host and its memory. The first one's host is the owner."""
    hosts = [*dict.fromkeys(host for host, _ in guests.values())]
    runs = [model.Ownership(NODES[host], (1,), model.Stage.RUNNING) for host in hosts]
    places = (
        GuestPlace(name, NODES[host].node if host != hosts[0] else None, memory_mib=mib)
        for name, (host, mib) in guests.items()
    )
    return model.Failover(
        model.FailoverConfig(model.Services((model.Volume(key),), libvirt=True)),
        ownership=runs[0],
        pool=tuple(guests),
        places=tuple(places),
        holdings=tuple(map(model.Holding, runs[1:])),
    )


def situation(*failovers, nodes="abc", writer="c", east="", **facts):
    def array(failover):
        runs = failover.ownership, *(one.ownership for one in failover.holdings)
        state = running_array(*(one.owner for one in runs))
        return replace(state, uuid=failover.key, name="vms", exclusive=True)

    voters = tuple(Voter(name, NODES[name].node) for name in nodes)
    cluster = ClusterState("uuid", "test", voters, level=MAX_FEATURE_LEVEL, failovers=failovers)
    if len(nodes) % 2 == 0:
        cluster = replace(
            cluster, witness=Witness("witness", "disk", votes=1, last_man_standing=False)
        )
    return Situation(
        cluster,
        {one.key: array(one) for one in failovers},
        tuple(NodeSpec(name, False, 100, "east" if name in east else "") for name in nodes),
        Timing(),
        writer,
        frozenset(nodes),
        dict.fromkeys(nodes, SOUND) | facts,
        path_retry_ms=5000,
        degraded_wait_ms=3000,
        arrays_outlive_daemon=True,
    )


def outcome(given, name, kind=LossKind.HOST, array=ARRAY):
    return forecast(given, [loss := Loss(kind, name)])[loss][array]


def fates(found):
    return {one.name: f"{one.fate} {one.node}" for one in found.guests}


SPREAD = pool(web=("a", 5000), db=("b", 5000), mail=("b", 1000))


def test_only_the_lost_hosts_guests_restart_and_each_where_it_fits():
    found = outcome(situation(SPREAD), "b")
    assert (found.verdict, found.nodes) == (Verdict.MOVES, ("a", "c"))
    assert fates(found) == {"web": "stays a", "db": "restarts c", "mail": "restarts a"}
    assert fates(outcome(situation(SPREAD), "a"))["web"] == "restarts c"
    assert outcome(situation(SPREAD), "c").guests == ()


def test_guests_that_fit_on_no_single_host_are_no_risk():
    given = situation(pool(web=("a", 5000), db=("a", 5000)), a=replace(SOUND, memory_mib=16000))
    assert fates(outcome(given, "a")) == {"web": "restarts b", "db": "restarts c"}
    assert risks.assess(given, Words(given, kit.view(), {})).problems == ()


def test_a_guest_without_room_is_named_in_the_table_and_in_the_health():
    given = situation(SPREAD, c=replace(SOUND, memory_mib=4000))
    words = Words(given, kit.view(), {})
    data = table.what_if(given, forecast(given, [Loss(LossKind.HOST, "b")]), words)
    schemas.check("what-if", to_json(data))
    text = what_if_text(data)
    assert data.verdict == "stops" and "some guests STOP (1)" in text
    assert "in vms: mail restarts on c; db has no room; web keeps running." in text
    reasons = [one.reason for one in risks.assess(given, words).problems]
    assert any(x.endswith("because no host would have the memory for db") for x in reasons)


def test_a_guest_that_is_off_needs_no_room():
    off = replace(SPREAD, guests=(model.GuestNote(1, model.GuestState.OFF),))
    found = outcome(situation(off, c=replace(SOUND, memory_mib=100)), "b")
    assert fates(found) == {"web": "stays a", "mail": "restarts a"}


def test_the_failovers_of_a_lost_site_share_the_survivors_memory():
    failovers = pool(one=("a", 5000)), pool("other", two=("b", 5000))
    given = situation(*failovers, nodes="abcde", east="ab")
    found = [outcome(given, "east", LossKind.SITE, x.key) for x in failovers]
    assert [*map(fates, found)] == [{"one": "restarts c"}, {"two": "restarts d"}]


def test_a_host_that_cannot_activate_the_arrays_gets_no_guest():
    blind = replace(SOUND, members=tuple(MemberDefect(x, Flaw.UNREACHABLE) for x in (A, B)))
    given = situation(SPREAD, nodes="abcde", writer="a", c=blind)
    assert fates(outcome(given, "b"))["db"] == "restarts d"


@pytest.mark.parametrize(
    ("changes", "obstacle"),
    [
        ({"a": replace(SOUND, failing=(model.Unfitness(ARRAY, "no bridge"),))}, Obstacle.UNFIT),
        ({"c": replace(SOUND, fencing=())}, Obstacle.NO_FENCE),
    ],
)
def test_a_restart_needs_a_fence_and_a_fit_host(changes, obstacle):
    assert outcome(situation(SPREAD, **changes), "b").cause.obstacle is obstacle


@pytest.mark.parametrize("phase", MovePhase)
@pytest.mark.parametrize("lost", "ab")
def test_a_move_is_no_risk(phase, lost):
    web, db, mail = SPREAD.places
    move = Move(NODES["b"].node, NODES["a"].node, phase)
    moving = replace(SPREAD, places=(web, db, replace(mail, is_moving=True)), move=move)
    found = outcome(situation(moving), lost)
    assert found.verdict is Verdict.MOVES and lost not in {one.node for one in found.guests}


@pytest.mark.parametrize("writer", "ab")
def test_the_side_with_more_guests_wins_a_tie_unless_it_lacks_the_memory_for_all(writer):
    def winner(**facts):
        given = situation(SPREAD, nodes="ab", writer=writer, a=big, **facts)
        return outcome(given, "a", LossKind.HOST_LINK).nodes

    big = replace(SOUND, memory_mib=16000)
    assert (winner(b=big), winner()) == (("b",), ("a",))


@pytest.mark.parametrize("writer", "abcd")
def test_a_bidder_counts_the_guests_of_the_nodes_that_it_needs_for_a_quorum(writer):
    guests = {name: (name[0], 100) for name in ("a1", "a2", "a3", "c1", "c2", "d1", "d2")}
    given = situation(pool(**guests), nodes="abcd", writer=writer, east="ab")
    given = replace(given, specs=tuple(replace(x, site=x.site or "west") for x in given.specs))
    found = fates(outcome(given, "east", LossKind.SITE_LINK))
    assert (found["c1"], found["d1"]) == ("stays c", "stays d")


def test_a_takeover_avoids_a_holder_on_which_a_start_has_failed():
    spread = pool(web=("a", 4000), db=("b", 1000), mail=("c", 1000))
    spread = replace(spread, places=tuple(replace(x, home="b") for x in spread.places))
    assert fates(outcome(situation(spread), "b"))["db"] == "restarts c"
    spread = replace(spread, failed_starts=(model.Failure("c", "no bridge", guest_bits=0b10),))
    assert fates(outcome(situation(spread), "b"))["db"] == "restarts a"


def flawed(device, flaw, **facts):
    return replace(SOUND, members=(MemberDefect(device, flaw),), **facts)


def with_deciding_witness(given):
    """Only a node that reaches the witness can then be elected."""
    witness = Witness("witness", "disk", votes=len(given.alive) + 1, last_man_standing=True)
    return replace(given, cluster=replace(given.cluster, witness=witness))


@pytest.mark.parametrize(("problem", "verdict"), [("", Verdict.MOVES), ("down", Verdict.STOPS)])
def test_a_new_holder_that_lacks_a_member_needs_a_writer_to_record_that(problem, verdict):
    given = situation(
        SPREAD,
        nodes="abcd",
        writer="d",
        a=replace(SOUND, witness_problem=problem),
        c=flawed(A, Flaw.UNREACHABLE, witness_problem=problem),
        d=flawed(B, Flaw.READ_ONLY, memory_mib=100),
    )
    assert outcome(with_deciding_witness(given), "b").verdict is verdict


@pytest.mark.parametrize(("device", "verdict"), [(A, Verdict.MOVES), (D, Verdict.STOPS)])
def test_a_takeover_counts_on_the_writer_that_another_array_brings_in(device, verdict):
    """If d cannot write to D, the role goes to a. Only c has the memory to take over from b."""
    small = {"memory_mib": 100}
    a = replace(SOUND, members=(MemberDefect(C, Flaw.UNREACHABLE), MemberDefect(B, Flaw.READ_ONLY)))
    given = situation(pool(web=("b", 5000)), pool("other", db=("a", 50)), nodes="abcd", writer="d")
    other = given.arrays["other"]
    members = tuple(replace(x, device=y) for x, y in zip(other.members, (C, D), strict=True))
    facts = {
        "a": replace(a, **small),
        "c": flawed(A, Flaw.UNREACHABLE, witness_problem="down"),
        "d": flawed(device, Flaw.READ_ONLY, **small),
    }
    arrays = given.arrays | {"other": replace(other, members=members)}
    given = replace(given, arrays=arrays, facts=given.facts | facts)
    assert outcome(with_deciding_witness(given), "b").verdict is verdict
