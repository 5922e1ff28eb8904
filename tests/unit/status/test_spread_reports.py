"""The reports on a failover whose guests run on several hosts."""

from dataclasses import replace

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.failover import guest_lines, restriction_text, summary
from mdcluster.control.json_records import to_json
from mdcluster.core.model import failover as model
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.failover import GuestState, GuestStatus, GuestSubstate, Stage
from mdcluster.core.model.places import GuestPlace, Move, MovePhase
from mdcluster.core.rules.failover import guests
from mdcluster.metrics.snapshot import metric_families
from mdcluster.status import views
from mdcluster.status.failover.cures import adapt_wait
from mdcluster.status.failover.reports import array_names, failover_differences, infos
from mdcluster.status.health import HealthAssessment
from mdcluster.status.speed import SyncSpeeds
from mdcluster.tools.live.watch_view import WatchState, snapshot_text
from mdcluster.tools.monitor.failovers import FailoverAlerts
from tests.unit.requests import kit
from tests.unit.tools import schemas

DATA = replace(kit.mirror(), name="data", exclusive=True, running=kit.INCARNATIONS[:3])
A, B, C = (one.node for one in DATA.running)
RUNS = [model.Ownership(one, (1,), Stage.RUNNING) for one in DATA.running]
SPREAD = model.Failover(
    model.FailoverConfig(model.Services((model.Volume(DATA.uuid),), libvirt=True)),
    ownership=RUNS[0],
    pool=("web", "db", "mail"),
    places=(GuestPlace("1"), GuestPlace("2", B), GuestPlace("3", C)),
    holdings=tuple(map(model.Holding, RUNS[1:])),
)


def placed(failover=SPREAD, **changes):
    pairs = zip(failover.pool, failover.places, strict=True)
    return replace(failover, places=tuple(replace(x, **changes.get(name, {})) for name, x in pairs))


STRANDED = replace(placed(db={"node": None, "is_stranded": True}), holdings=SPREAD.holdings[1:])
RESTARTED = placed(STRANDED, db={"node": C, "is_stranded": False})
MOVING = replace(placed(db={"is_moving": True}), move=Move(B, C, MovePhase.SENDING))


def view(failover):
    return replace(kit.view(DATA), cluster=replace(kit.CLUSTER, level=10, failovers=(failover,)))


def info(failover):
    return infos(view(failover))[0]


def status(failover):
    return views.status(view(failover), views.LocalState(0))


def waits(failover):
    return [x for x in status(failover).waiting if x.subject == "data"]


def health(failover):
    return HealthAssessment(view(failover), waits(failover), {}).rate_array(DATA).health


def history(before, after):
    clusters = view(before).cluster, view(after).cluster
    return "".join(text for _, text in failover_differences(*clusters, array_names(view(after))))


def alerts(*story, step_ms=1000):
    detector = FailoverAlerts(polls_again=True)
    return [
        (event, text)
        for number, (failover, lost) in enumerate(((SPREAD, ()), *story))
        for event, _, text in detector.on_poll(
            [info(failover)], number * step_ms, lost, first=not number
        )
    ]


def test_a_spread_failover_is_healthy_and_every_report_says_where_its_guests_run():
    assert summary(info(SPREAD)) == "running on n0, n1 and n2, owned by n0"
    assert guest_lines(info(SPREAD)) == ["on n0: web", "on n1: db", "on n2: mail"]
    assert (waits(SPREAD), health(SPREAD), alerts((SPREAD, ()))) == ([], "healthy", [])
    arrays = views.mdstat(view(SPREAD), views.LocalState(0), SyncSpeeds()).arrays
    assert "guests on n1: db" in snapshot_text(WatchState(status(SPREAD), arrays, {}, (), "", 0))
    samples = [x for family in metric_families(status(SPREAD), (), {}) for x in family.samples]
    hosts = {x.labels["guest"]: x.labels["host"] for x in samples if "host" in x.labels}
    assert hosts == {"web": "n0", "db": "n1", "mail": "n2"}
    assert [x.labels["holder"] for x in samples if "holder" in x.labels] == [*hosts.values()]
    schemas.check("cluster", to_json(status(MOVING)))


def test_a_move_names_only_its_own_guests():
    assert summary(info(MOVING)).endswith(", migrating db to n2")
    assert guest_lines(info(MOVING))[1] == "on n1: db (moving to n2)"
    assert [x.cause for x in waits(MOVING)] == ["moving"]
    moved = placed(db={"node": C, "home": "n2"})
    assert "guest db: n1 -> n2; guest db: home n2" in history(MOVING, moved)
    assert alerts((MOVING, ()), (moved, ())) == []


def test_a_move_holds_back_the_restart_of_only_its_own_guests():
    def ends(name):
        crashed = GuestStatus(name, GuestState.UNSTARTED, "", GuestSubstate.RESTARTING)
        return waits(guests.with_guest_notes(MOVING, [crashed]))[-1].ends

    assert ends("db").startswith("the migration has ended")
    assert ends("web") == "the failover has started it"


def test_the_cure_of_a_guest_names_its_own_host():
    crashed = guests.with_guest_notes(SPREAD, [GuestStatus("db", GuestState.CRASHED)])
    (wait,) = waits(crashed)
    assert wait.reason == "the guest db keeps crashing on n1"
    assert "virsh start db" in wait.ends and "n1" in wait.ends


def test_a_guest_without_a_host_is_down_if_that_lasts():
    assert guest_lines(info(STRANDED))[-1] == "on no node: db (waits for a host)"
    assert health(STRANDED) == "degraded"
    down = ("GuestDown", "the guest db waits for a host; see mdcadm --why")
    assert alerts((STRANDED, ()), (STRANDED, ()), step_ms=11_000) == [down]


def test_the_loss_of_a_holder_raises_one_alert_about_its_guests():
    moved = [("FailoverMoved", "db restarted on n2 after a fault on n1")]
    assert alerts((STRANDED, ()), (RESTARTED, ()), (RESTARTED, ())) == moved
    assert alerts((RESTARTED, {"n1"})) == moved
    assert alerts((SPREAD, {"n1"}), (SPREAD, ())) == []


def test_the_reports_say_which_guests_cannot_move_alone_and_why():
    anchored = info(placed(web={"is_anchored": True}, db={"home": "n2"}))
    assert guest_lines(anchored)[:2] == ["on n0: web (anchored)", "on n1: db (home: n2)"]
    assert restriction_text(anchored).startswith("web stays on the owner")
    assert restriction_text(info(SPREAD)) is None
    services = model.Services((model.Volume(DATA.uuid, "/srv"),), libvirt=True)
    mounted = replace(SPREAD, config=model.FailoverConfig(services))
    assert restriction_text(info(mounted)).endswith("/srv cannot be mounted on two hosts")


def test_a_holder_that_cannot_stop_is_the_one_to_look_at():
    stopping = model.Holding(replace(RUNS[2], stage=Stage.STOPPING))
    stuck = replace(SPREAD, holdings=(SPREAD.holdings[0], stopping), problem="it is busy")
    assert "still uses it on n2" in waits(stuck)[0].ends


def test_the_owners_end_is_no_outage_of_the_other_hosts_guests():
    ending = replace(RUNS[0], stage=Stage.STOPPING)
    lost = replace(SPREAD, ownership=ending, cause=model.Cause.HOST_LOST, former_owner="n0")
    assert summary(info(lost)) == "running on n1 and n2, stopping on n0 (n0 was lost)"
    assert [x.state for x in info(lost).guests] == ["stopping", "running", "running"]
    assert [x.cause for x in waits(lost)] == ["moving"]


def test_the_history_has_a_move_that_never_began():
    refused = replace(SPREAD, failed_move="n2 lacks the memory")
    assert history(SPREAD, refused) == "a move has failed: n2 lacks the memory"


def test_one_holders_restart_of_the_array_shuts_no_guest_down():
    cure = mdcadm("--stop", "data", "--local", node="n1").then("--activate", "data")
    wait = adapt_wait(WaitInfo("data", "", ends=Hint("you run ", cure)), view(SPREAD))
    assert wait.ends == "you run mdcadm --drain n1, then mdcadm --undrain n1"


def test_one_holders_fault_is_not_blamed_on_the_owner():
    (wait,) = waits(replace(SPREAD, problem="on n1, libvirt hangs", has_fault=True))
    assert wait.reason.endswith("owned by n0, with a fault: on n1, libvirt hangs")
    assert wait.ends == "that is fixed"
