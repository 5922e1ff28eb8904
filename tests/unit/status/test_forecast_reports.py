"""The forecast's table, its health problems and alerts, and its background checks."""

import asyncio
import re
import threading
from dataclasses import replace
from types import SimpleNamespace

import pytest

from mdcluster.control.arrays import Health
from mdcluster.control.forecast import ForecastStatus, summary
from mdcluster.control.verbs import WhatIfArgs
from mdcluster.core.config import NodeConfig
from mdcluster.core.events import NodeSpec
from mdcluster.core.model.changes import (
    SetDrained,
    SetExclusive,
    StartArray,
    StopArray,
    TransferWriter,
)
from mdcluster.core.model.cluster import ClusterState, Voter, Witness
from mdcluster.core.model.failover import Failover, FailoverConfig, Services, Volume
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.forecast.facts import (
    Difference,
    FenceDefect,
    FenceMethod,
    Flaw,
    MemberDefect,
    NodeFacts,
    Provider,
    Remedy,
    Situation,
)
from mdcluster.core.rules.forecast.forecast import forecast, planned_move
from mdcluster.core.rules.forecast.programs import with_missing_programs
from mdcluster.core.timing import Timing
from mdcluster.daemon.trials.periodic import PeriodicCheck
from mdcluster.errors import RequestError
from mdcluster.failover.agent import check
from mdcluster.failover.agent.check import host_problems
from mdcluster.handlers.forecast import monitor
from mdcluster.handlers.forecast.lookout import Lookout
from mdcluster.requests.change_request import ChangeRequest
from mdcluster.status.forecast import risks, situations, table
from mdcluster.status.forecast.words import Words
from mdcluster.tools.monitor.alerts import (
    UNHEALTHY_ALERT_MS,
    AlertDetector,
    ClusterPoll,
    MonitorOptions,
)
from mdcluster.tools.monitor.reminders import INTERVAL_MS, Reminders
from mdcluster.tools.render.forecast import what_if_text
from tests.support.failover_host import FakeHost
from tests.support.failover_rig import SPEC, SYSTEMD
from tests.support.remote_calls import LinkedCalls
from tests.unit.control.samples import STATUS
from tests.unit.core.samples import ARRAY, N1, N2, N3, A, running_array
from tests.unit.requests import kit

SITES = {"alpha": "east", "beta": "west"}
SOUND = NodeFacts(fencing=(FenceMethod(Provider.RESERVATION),))
WEST_DISK = "1 of a failover"


def two_sites(**facts):
    """Return alpha and beta with a witness, a shared mirror, and a failover on alpha."""
    voters, witness = tuple(Voter(x, x) for x in SITES), Witness("w", "disk", 1, False)
    cluster = ClusterState("uuid", "prod", voters, level=8, witness=witness)
    specs = tuple(NodeSpec(name, False, 100, site) for name, site in SITES.items())
    facts = dict.fromkeys(SITES, SOUND) | facts
    empty = Situation(
        cluster, {}, specs, Timing(), "alpha", frozenset(SITES), facts, 5000, 3000, True
    )
    return situations.with_examples(empty)


def without_west_disk():
    return two_sites(beta=replace(SOUND, members=(MemberDefect(WEST_DISK, Flaw.UNREACHABLE),)))


def words(situation):
    view = SimpleNamespace(cluster=situation.cluster)
    return Words(situation, view, {WEST_DISK: "/dev/mapper/west-1"})


def what_if(situation):
    return table.what_if(situation, forecast(situation), words(situation))


@pytest.mark.parametrize(
    ("providers", "reason"),
    [
        ((), "has no automatic fencing method"),
        ((Provider.PROCESS,), "is fenced only when its daemon exits"),
        ((Provider.AGENT,), "the fence agent could not reach a site"),
    ],
)
def test_a_note_says_why_no_fencing_method_would_work(providers, reason):
    facts = NodeFacts(fencing=tuple(FenceMethod(one, 0) for one in providers))
    (note,) = what_if(two_sites(alpha=facts, beta=facts)).notes
    assert reason in note.reason and "or a watchdog in [fence]" in note.ends


def problems_with_programs(alpha, beta, units=()):
    situation = two_sites(
        alpha=replace(SOUND, has_programs=alpha), beta=replace(SOUND, has_programs=beta)
    )
    (failover,) = situation.cluster.failovers
    config = FailoverConfig(replace(failover.config.services, units=units))
    cluster = replace(situation.cluster, failovers=(replace(failover, config=config),))
    facts = with_missing_programs(cluster, situation.facts)
    situation = replace(situation, cluster=cluster, facts=facts)
    return [wait.reason for wait in risks.assess(situation, words(situation)).problems]


def test_a_standby_or_an_owner_that_lacks_the_start_program_of_another_is_a_problem():
    (standby,), (owner,) = problems_with_programs(True, False), problems_with_programs(False, True)
    assert "beta could not run the services: its settings lack the [failover] start_pr" in standby
    assert owner.startswith("alpha has a failover, but may not run its services")


@pytest.mark.parametrize(
    "case", [(True, True), (False, False), (True, None), (True, False, ("db.service",))]
)
def test_equal_or_unknown_settings_and_a_failover_with_units_are_no_problem(case):
    assert problems_with_programs(*case) == []


def test_a_stop_has_a_note_with_its_cause_and_cure():
    data = what_if(without_west_disk())
    row = next(row for row in data.rows if row.label == "site east")
    assert data.verdict == "stops" and data.columns == (("a failover",), ("a shared mirror",))
    assert [one.verdict for one in row.outcomes] == ["stops", "pauses"]
    note = data.notes[row.outcomes[0].note - 1]
    assert (note.reason, note.breaks_promise) == ("beta cannot read /dev/mapper/west-1", True)
    text = what_if_text(data)
    assert f"STOPS ({row.outcomes[0].note})" in text and "you map it to beta" in text
    assert "The times leave out the start of the services." in text


@pytest.mark.parametrize(("prevents_start", "verdict"), [(False, "moves"), (True, "stops")])
def test_a_difference_from_the_record_is_a_defect_with_one_cure(prevents_start, verdict):
    key, more = "a failover", ("a shared mirror",)
    difference = Difference(key, "it has more", Remedy.RECORD, more, prevents_start)
    situation = two_sites(alpha=replace(SOUND, differences=(difference,)))
    data = what_if(situation)
    outcome = next(row for row in data.rows if row.label == "host alpha").outcomes[0]
    note = data.notes[outcome.note - 1]
    assert (outcome.verdict, note.breaks_promise) == (verdict, True)
    assert [cure.commands for cure in note.cures] == [
        (("mdcadm", "--failover", key, "--mount=auto", "--with-array=a shared mirror"),)
    ]
    move = planned_move(situation, situation.cluster.failovers[0])
    assert (move.survives, move.cause.detail) == (not prevents_start, "it has more")


def with_500_arrays():
    situation = without_west_disk()
    shared, arrays = situation.arrays["a shared mirror"], dict(situation.arrays)
    for name in (f"vm{number}" for number in range(500)):
        members = tuple(replace(m, device=f"{name}-{m.role}") for m in shared.members)
        arrays[name] = replace(shared, uuid=name, name=name, members=members)
    return replace(situation, arrays=arrays)


def test_500_arrays_fit_a_screen():
    data = what_if(with_500_arrays())
    assert sorted(map(len, data.columns)) == [1, 501]
    lines = what_if_text(data, 120).splitlines()
    assert len(lines) <= 24 and max(map(len, lines)) <= 120


async def test_500_arrays_are_assessed_outside_the_event_loop(monkeypatch):
    situation, threads, done = with_500_arrays(), [], threading.Event()

    def assess(*_):
        threads.append(threading.current_thread())
        done.set()

    def settings():
        return NodeConfig(kit.INCARNATIONS[0], "n0", Timing(), 0), Timing()

    watching = monitor.ForecastMonitor(None, SimpleNamespace(serving_voters=dict), settings)
    watching.situation, watching.words = lambda: situation, words
    monkeypatch.setattr("mdcluster.scheduling.tasks.sleep_aligned", lambda _: asyncio.sleep(0))
    monkeypatch.setattr(risks, "assess", assess)
    assert watching.problems() == () and not threads
    running = asyncio.create_task(watching.run())
    await asyncio.to_thread(done.wait)
    running.cancel()
    assert threading.current_thread() not in threads


def test_the_examples_keep_their_disks_and_services_out_of_a_third_site():
    given = two_sites()
    given = replace(
        given,
        cluster=replace(given.cluster, voters=(*given.cluster.voters, Voter("gamma", "gamma"))),
        specs=(*given.specs, NodeSpec("gamma", False, 100, "third")),
        alive=given.alive | {"gamma"},
        writer="gamma",
    )
    shown = situations.with_examples(given)
    assert {m.site for one in shown.arrays.values() for m in one.members} == {"east", "west"}
    assert situations.owner_of(shown, shown.cluster.failovers[0]) == "alpha"


def test_the_summary_keeps_the_kinds_of_losses_apart():
    status = ForecastStatus("as_promised", ("the link to east or west", "host a"))
    assert summary(status, Health.HEALTHY) == (
        "if the link to east or west, or host a fails, an array stops "
        "(a limit of the set-up, not a fault)"
    )


@pytest.mark.parametrize(
    ("health", "stopped_by", "text"),
    [
        (Health.HEALTHY, (), "if any one part fails, the arrays survive"),
        (Health.DEGRADED, (), "if one more part fails, the arrays survive"),
        (Health.BLOCKED, (), "none while something is blocked; see mdcadm --why"),
        (Health.DEGRADED, ("host a",), "if host a fails, an array stops"),
    ],
)
def test_the_summary_agrees_with_the_health(health, stopped_by, text):
    assert summary(ForecastStatus("as_promised", stopped_by), health) == text


def test_a_risk_begins_with_the_loss():
    situation = without_west_disk()
    (problem,) = risks.assess(situation, words(situation)).problems
    assert problem.reason.startswith("if site east fails, a failover stops, because beta")


async def test_a_drain_during_an_election_is_reviewed_after_it():
    given, seen = two_sites(beta=replace(SOUND, agent_problem="no agent")), [None]

    async def elect():
        seen.append(given)

    node = SimpleNamespace(
        runtime=SimpleNamespace(remote_calls=LinkedCalls("", {})),
        view_without_waits=lambda: given,
        next_event=elect,
    )
    exchange = SimpleNamespace(renew_all=lambda _: asyncio.sleep(0))
    watching = SimpleNamespace(
        situation_for_review=lambda: seen[-1], words=words, exchange=exchange
    )
    drain = SimpleNamespace(change=SetDrained("alpha", True))
    with pytest.raises(RequestError, match="could not start on another node"):
        await Lookout(node, watching).review([drain], force=False)


def monitor_with_a_suspect():
    """Return a monitor, for which n2 is suspect until the next event."""
    views = [replace(kit.view(), suspects=frozenset(kit.NODES[2:3]))]

    async def answer():
        views.append(kit.view())

    node = SimpleNamespace(view_without_waits=lambda: views[-1], next_event=answer)
    config = NodeConfig(kit.INCARNATIONS[0], "n0", Timing(), 0)
    exchange = SimpleNamespace(facts=dict)
    return monitor.ForecastMonitor(node, exchange, lambda: (config, config.timing))


def test_a_late_heartbeat_does_not_change_the_review_of_a_command():
    watching = monitor_with_a_suspect()
    assert watching.situation_for_review().alive - watching.situation().alive == {"n2"}


async def test_the_table_waits_for_a_late_heartbeat():
    watching, replies = monitor_with_a_suspect(), []
    watching.words = lambda situation: Words(situation, kit.view(), {})
    sink = SimpleNamespace(caller=None, done=lambda _, data: replies.append(data))
    await watching.what_if(WhatIfArgs(name="n2"), sink)
    assert replies[0].rows[0].label == "host n2"


def three_nodes(*running, exclusive=False, **facts):
    """Return a, b and the writer c, with one array."""
    voters = tuple(Voter(name, one.node) for name, one in zip("abc", (N1, N2, N3), strict=True))
    state = running_array(N1, N2, N3)
    for node in {N1, N2, N3}.difference(running):
        state = apply_change(state, StopArray(ARRAY, node.node), others=())
    return replace(
        two_sites(),
        cluster=ClusterState("uuid", "prod", voters, level=8),
        arrays={ARRAY: replace(state, name="r", exclusive=exclusive)},
        specs=tuple(NodeSpec(name, False, 100) for name in "abc"),
        writer="c",
        alive=frozenset("abc"),
        facts=dict.fromkeys("abc", SOUND) | facts,
    )


async def warnings_of(situation, change):
    node = SimpleNamespace(
        runtime=SimpleNamespace(remote_calls=LinkedCalls("", {})),
        view_without_waits=lambda: situation,
    )
    watching = SimpleNamespace(situation_for_review=lambda: situation, words=words)
    return await Lookout(node, watching).review([ChangeRequest(change)], force=False)


ACTIVATE_B = StartArray(ARRAY, node=N2.node, exclusive=True)
LACKS_A = replace(SOUND, members=(MemberDefect(A, Flaw.UNREACHABLE),))


@pytest.mark.parametrize(
    ("situation", "change", "warning"),
    [
        (three_nodes(N1, N2), StopArray(ARRAY, N2.node), "host a.* r stops, because nothing would"),
        (
            three_nodes(N1, N2),
            SetExclusive(ARRAY, True, N2.node),
            "host b.* r stops, because nothing",
        ),
        (three_nodes(exclusive=True, b=LACKS_A), ACTIVATE_B, "r .*, because b cannot read"),
        (three_nodes(N1, N2, N3), StopArray(ARRAY, N2.node), ""),
        (three_nodes(N1, N2), StopArray(ARRAY), ""),
        (three_nodes(exclusive=True), ACTIVATE_B, ""),
        (three_nodes(N1, N2, exclusive=True), StopArray(ARRAY, N1.node), ""),
    ],
)
async def test_a_change_of_an_array_warns_only_if_the_forecast_gets_worse(
    situation, change, warning
):
    found = "; ".join(await warnings_of(situation, change))
    assert re.search(warning or "^$", found), found


@pytest.mark.parametrize(
    ("alive", "node", "is_needed"), [("abc", "a", False), ("ac", "a", True), ("ac", "b", False)]
)
async def test_a_drain_warns_if_the_quorum_needs_the_host(alive, node, is_needed):
    given = replace(three_nodes(N1, N3), alive=frozenset(alive))
    warning = "if you stop a now, the cluster loses its quorum, because b is down"
    assert await warnings_of(given, SetDrained(node, True)) == ([warning] if is_needed else [])
    assert await warnings_of(given, SetDrained(node, False)) == []


async def test_a_transfer_warns_if_the_next_writer_could_not_fence():
    method = FenceMethod(Provider.RESERVATION, 0, (FenceDefect("", "no key"),))
    broken = NodeFacts(fencing=(method,))
    given = three_nodes(N1, exclusive=True, b=broken)
    group = Failover(FailoverConfig(Services((Volume(ARRAY),))))
    given = situations.with_owner(given, group, "a")
    (warning,) = await warnings_of(given, TransferWriter(N2.node))
    assert "r stops, because b could not fence a: no key" in warning
    assert await warnings_of(three_nodes(N1, N2), TransferWriter(N2.node)) == []


async def test_a_change_of_one_of_500_arrays_forecasts_only_that_and_the_failovers(monkeypatch):
    seen = []
    monkeypatch.setattr(risks, "worsenings", lambda before, *_: seen.extend(before.arrays) or [])
    given = with_500_arrays()
    given = replace(given, arrays={**given.arrays, ARRAY: running_array(N1, N2)})
    await warnings_of(given, StopArray(ARRAY, N1.node))
    assert seen == ["a failover", ARRAY]


def test_only_defects_are_problems():
    def assess(situation):
        return risks.assess(situation, words(situation))

    unfenced = assess(two_sites(alpha=NodeFacts(), beta=NodeFacts()))
    assert unfenced.stopped_by and not unfenced.problems
    unknown = assess(replace(two_sites(), facts={"alpha": SOUND}))
    assert unknown.is_unknown and not unknown.problems
    (problem,) = assess(without_west_disk()).problems
    assert "a failover stops, because beta cannot read /dev/mapper/west-1" in problem.reason


def test_a_removed_node_makes_the_forecast_worse_and_a_move_does_not():
    before = two_sites()
    moved = situations.with_owner(before, before.cluster.failovers[0], "beta")
    assert risks.worsenings(before, moved, words(moved)) == []
    alone = situations.with_nodes(before, before.specs[:1])
    assert any(" stop, because " in text for text in risks.worsenings(before, alone, words(alone)))


def test_a_risk_raises_an_alert_and_maintenance_a_daily_reminder():
    situation, options = without_west_disk(), MonitorOptions(scan=True)
    well = STATUS._replace(writer="a", nodes=(), waiting=(), problems=(), health=Health.HEALTHY)
    problems = risks.assess(situation, words(situation)).problems
    poll = ClusterPoll(well._replace(health=Health.DEGRADED, problems=problems), ())
    detector = AlertDetector(options)
    assert detector.on_poll(ClusterPoll(well, ()), 0) == detector.on_poll(poll, 0) == []
    (alert,) = detector.on_poll(poll, UNHEALTHY_ALERT_MS)
    assert alert.event == "Unhealthy" and "you map it to beta" in alert.extra

    situation = two_sites()
    drained = replace(situation, cluster=replace(situation.cluster, drained=("beta",)))
    found = risks.assess(drained, words(drained))
    state = ForecastStatus("maintenance", found.stopped_by, found.maintenance)
    poll, reminders = ClusterPoll(well._replace(forecast=state), ()), Reminders(options)
    assert not (
        found.problems or AlertDetector(options).on_poll(poll, 0) or reminders.on_poll(poll, 0)
    )
    (reminder,) = reminders.on_poll(poll, INTERVAL_MS)
    assert reminder.event == "Waiting" and "mdcadm --undrain beta" in reminder.extra


async def test_a_check_runs_after_a_change_and_its_hang_delays_no_other():
    subject, gate = ["old"], asyncio.Event()

    async def hang(found):
        await gate.wait()
        return found

    hanging = PeriodicCheck(lambda: subject[0], hang)
    quick = PeriodicCheck(lambda: subject[0], lambda found: asyncio.sleep(0, found))
    first = hanging.start()
    await quick.start()
    assert (hanging.result, quick.result) == (None, "old")
    subject[0] = "new"
    second = hanging.start()
    assert second is not first and hanging.start() is second
    gate.set()
    await second
    assert hanging.result == "new"


async def test_a_start_at_boot_is_a_hazard_but_a_missing_unit_is_fatal(tmp_path):
    fake = FakeHost(tmp_path)
    fake.write("etc/fstab", "/dev/md/data /srv/data ext4 defaults 0 0\n")
    fake.units["db.service"]["LoadState"] = "not-found"
    found = await host_problems(fake.host, SYSTEMD, SPEC, [])
    assert [text.split()[0] for text in found] == ["/etc/fstab", "there"]
    assert await host_problems(fake.host, SYSTEMD, SPEC, [], only_fatal=True) == found[1:]


async def test_repeated_checks_of_a_hanging_mount_point_take_one_thread(tmp_path, monkeypatch):
    fake, gate, calls = FakeHost(tmp_path), threading.Event(), []

    def hang(*_):
        calls.append(gate)
        gate.wait()
        yield from ()

    monkeypatch.setattr(check, "_file_problems", hang)
    monkeypatch.setattr(check, "_FILES_DEADLINE_MS", 1)
    for _ in range(40):
        (problem,) = await host_problems(fake.host, SYSTEMD, SPEC, [])
        assert "hangs" in problem
    gate.set()
    await fake.host.check_threads.wait_idle()
    assert len(calls) == 1
