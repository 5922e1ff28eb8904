"""Every report shows each guest's state, and no advice shuts guests down without saying so."""

import shlex
from dataclasses import replace
from itertools import product
from unittest.mock import MagicMock, Mock

import pytest

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.failover import guest_lines, summary
from mdcluster.control.json_records import to_json
from mdcluster.core.model import changes
from mdcluster.core.model import failover as model
from mdcluster.core.model.cures import Hint, cures_of, mdcadm
from mdcluster.core.model.failover import Cause, GuestState, GuestStatus, GuestSubstate, Stage
from mdcluster.core.model.places import GuestPlace, Move, MovePhase
from mdcluster.core.rules.failover import guests, lifecycle, remembered, retries
from mdcluster.handlers.failover.commands import interruption
from mdcluster.metrics.snapshot import metric_families
from mdcluster.status import views
from mdcluster.status.failover.cures import adapt_wait, guest_name_refusal
from mdcluster.status.failover.reports import array_names, failover_differences, infos
from mdcluster.status.health import HealthAssessment
from mdcluster.status.speed import SyncSpeeds
from mdcluster.tools.commands import failover as failover_commands
from mdcluster.tools.live.watch_view import WatchState, snapshot_text
from mdcluster.tools.monitor.alerts import AlertDetector, ClusterPoll, MonitorOptions
from tests.unit.requests import kit

NAME = "win10 (old)"
DATA = replace(kit.mirror(), name="data", exclusive=True, running=kit.INCARNATIONS[:1])
OWNERSHIP = model.Ownership(kit.INCARNATIONS[0], (1,), Stage.RUNNING)
SERVICES = model.Services((model.Volume(DATA.uuid),), guests=("web", NAME))
RUNNING = model.Failover(model.FailoverConfig(SERVICES), ownership=OWNERSHIP)
TROUBLES = {
    "is paused": (GuestState.RUNNING, GuestSubstate.PAUSED),
    "has suspended itself": (GuestState.RUNNING, GuestSubstate.ASLEEP),
    "has stopped": (GuestState.RUNNING, GuestSubstate.ENDED),
    "is paused after an I/O error": (GuestState.IO_ERROR, None),
    "keeps crashing": (GuestState.CRASHED, None),
    "cannot start": (GuestState.UNSTARTED, None),
    "was not resumed after its migration": (GuestState.UNSTARTED, GuestSubstate.UNRESUMED),
}
STOPS = {"--failover-stop", "--failover-remove", "--deactivate", "--stop", "--cold"}


def noted(state=GuestState.RUNNING, substate=None, crashes=0, failover=RUNNING):
    status = GuestStatus(NAME, state, "the cause", substate, crashes)
    return guests.with_guest_notes(failover, [status])


def view(failover):
    return replace(kit.view(DATA), cluster=replace(kit.CLUSTER, level=10, failovers=(failover,)))


def poll(failover):
    seen, local = view(failover), views.LocalState(0)
    return ClusterPoll(views.status(seen, local), views.mdstat(seen, local, SyncSpeeds()).arrays)


def health(failover):
    return HealthAssessment(view(failover), poll(failover)[0].waiting, {}).rate_array(DATA).health


def watch(failover):
    return snapshot_text(WatchState(*poll(failover), {}, (), "", 0))


def history(before, after):
    clusters = view(before).cluster, view(after).cluster
    return "".join(text for _, text in failover_differences(*clusters, array_names(view(after))))


def metric(failover, name):
    samples = (x for family in metric_families(poll(failover)[0], (), {}) for x in family.samples)
    return {x.labels["guest"]: x.value for x in samples if x.name == f"mdcluster_guest_{name}"}


def alerts(*story):
    detector = AlertDetector(MonitorOptions(scan=True))
    polls = enumerate(map(poll, (RUNNING, *story)))
    return [x.event for number, one in polls for x in detector.on_poll(one, 11_000 * number)]


@pytest.mark.parametrize("text", TROUBLES)
def test_a_guest_that_does_not_execute_is_in_every_report(text):
    failover = noted(*TROUBLES[text])
    (wait,) = views.named_waits(view(failover))
    assert wait.reason == f"the guest {NAME} {text} on n0: the cause"
    assert guest_lines(*infos(view(failover))) == [f"web, {NAME} ({text}: the cause)"]
    assert f"{NAME} ({text}" in watch(failover)
    assert health(failover) == "degraded"
    assert history(RUNNING, failover).startswith(f"guest {NAME}: running -> ")
    assert history(RUNNING, failover).endswith(" (the cause)")
    assert history(failover, RUNNING).endswith(" -> running")
    assert metric(failover, "down") == {"web": 0, NAME: 1}
    assert alerts(failover, failover) == ["GuestDown"]
    assert all(shlex.split(str(cure))[2] == NAME for cure in cures_of(wait.ends))


def migrating(phase, failover):
    places = GuestPlace("1"), GuestPlace("2", is_moving=True)
    return replace(
        failover, pool=SERVICES.guests, places=places, move=Move("n0", "n1", phase=phase)
    )


def test_a_crash_is_reported_once_although_the_guest_runs_again():
    restarting = noted(GuestState.UNSTARTED, GuestSubstate.RESTARTING, crashes=1)
    once, twice = noted(crashes=1), noted(crashes=2)
    assert history(RUNNING, once) == f"the guest {NAME} has crashed on n0: the cause"
    assert history(once, RUNNING) == ""
    assert f"{NAME} (restarted after 2 crashes: the cause)" in watch(twice)
    assert (health(restarting), health(twice)) == ("degraded", "healthy")
    assert metric(twice, "crashes") == {"web": 0, NAME: 2}
    assert alerts(restarting, once, once, twice, RUNNING, once) == ["GuestCrashed"] * 3
    assert "GuestDown" in alerts(migrating(MovePhase.SENDING, restarting))


def test_guests_that_run_without_libvirt_are_neither_starting_nor_down():
    failover = noted(substate=GuestSubstate.UNWATCHED)
    (wait,) = views.named_waits(view(failover))
    assert "not watched" in wait.reason and wait.ends.startswith("libvirt answers on n0")
    assert health(failover) == "degraded"
    assert metric(failover, "down") == {"web": 0, NAME: 0}
    assert alerts(failover, failover) == ["FailoverStuck"]


def test_a_start_that_waits_for_libvirt_promises_no_move():
    ownership = replace(OWNERSHIP, stage=Stage.STARTING)
    failover = replace(RUNNING, ownership=ownership, problem="no libvirt", has_fault=True)
    assert [wait.ends for wait in views.named_waits(view(failover))] == ["that is fixed on n0"]


def test_the_reason_for_a_restart_does_not_stay_for_ever():
    failed = retries.with_failure(replace(RUNNING, cause=Cause.SERVICE_FAILED), "n1", "no DNS")
    moved, lost = replace(failed, former_owner="n1"), replace(RUNNING, cause=Cause.HOST_LOST)
    assert "(a service failed on n1: no DNS)" in summary(*infos(view(moved)))
    settled = [moved, *(replace(lost, former_owner=node) for node in ("n0", "n1"))]
    texts = [summary(*infos(view(retries.settled(one, "n0")))) for one in settled]
    assert texts == ["running on n0", "running on n0", "running on n0 (n1 was lost)"]


def test_a_deleted_guest_takes_its_failed_start_along():
    failed = [GuestStatus(name, GuestState.UNSTARTED, "no CPU") for name in SERVICES.guests]
    failover = remembered.with_failed_guests(RUNNING, "n1", failed)

    def starts(*pool):
        status = model.ServiceStatus(DATA.uuid, 1, model.ServiceState.UP, pool=pool)
        (info,) = infos(view(guests.with_reported_guests(failover, status)))
        return [(one.guests, "web" in one.detail) for one in info.failed_starts]

    assert starts("new", NAME, "web") == [((NAME, "web"), True)]
    assert starts("new", NAME) == [((NAME,), False)]
    assert starts("new") == []


def test_no_state_of_a_failover_has_a_cure_that_shuts_its_guests_down():
    notes = [RUNNING, *(noted(*one) for one in TROUBLES.values())]
    failovers = [*notes, *(migrating(phase, one) for phase, one in product(MovePhase, notes))]
    for failover, problem in product(failovers, ("", "busy")):
        seen = view(replace(failover, problem=problem))
        for wait in views.named_waits(seen):
            assert STOPS.isdisjoint(adapt_wait(wait, seen).ends.replace(",", " ").split()), wait


def test_a_cure_that_needs_a_stop_says_that_it_shuts_the_guests_down():
    cure = mdcadm("--stop", "data").then("--activate", "data")
    wait = adapt_wait(WaitInfo("data", "", ends=Hint("you run ", cure)), view(RUNNING))
    assert wait.ends.endswith("; --failover-stop shuts down the guests of data")
    assert adapt_wait(wait, view(RUNNING)) == wait


@pytest.mark.parametrize(
    ("change", "stops"),
    [
        (changes.StartArray(DATA.uuid, migrate=True), False),
        (changes.StartArray(DATA.uuid), False),
        (changes.StopArray(DATA.uuid), True),
        (changes.ReleaseArray(DATA.uuid), True),
        (changes.SetExclusive(DATA.uuid, False, ""), True),
    ],
)
def test_a_refusal_advises_a_stop_only_if_the_command_needs_one(change, stops):
    hint = lifecycle.command_refusal(view(RUNNING).cluster, DATA, change).hint
    assert bool(STOPS.intersection(hint.split())) == stops
    assert hint.endswith("that shuts down its guests") == stops


def test_a_change_during_the_start_is_told_to_wait():
    cluster = view(replace(RUNNING, ownership=replace(OWNERSHIP, stage=Stage.STARTING))).cluster
    config = model.FailoverConfig(replace(SERVICES, guests=("web",)))
    assert lifecycle.settings_refusal(cluster, config, {DATA.uuid: DATA}).hint == "wait for that"


def test_a_dry_run_names_the_guests_that_are_shut_down():
    (info,) = infos(view(noted(GuestState.OFF)))
    assert interruption(info, info.holders, is_cold=True).endswith(
        "on n0, and these guests are shut down: web"
    )
    assert interruption(info, info.holders, is_cold=False) == "the guests of data migrate from n0"


def test_a_move_warns_of_a_guest_that_has_not_started():
    runner = MagicMock(dry_run=False)
    runner.command.devices, runner.command.has = ["data", "n0"], lambda _: False
    data = to_json({"failovers": infos(view(noted(GuestState.UNSTARTED)))})
    runner.send.return_value = Mock(text="", data=data)
    failover_commands.move(runner)
    warning = f"warning: the guest {NAME} cannot start on n0: the cause; see mdcadm --why"
    runner.output.error.assert_called_once_with(warning)


def test_a_guests_name_leads_to_its_failover():
    refusal = guest_name_refusal(view(RUNNING), "web")
    assert refusal.cures == (mdcadm("--detail", "data"),)
    assert guest_name_refusal(view(RUNNING), "mail") is None
