"""Failover commands as people type them, the results that they wait for, and the reports."""

import json
import shlex
from dataclasses import replace

import pytest

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.verbs import FailoverArgs, Verb
from mdcluster.core.model import _failover as model
from mdcluster.core.model._failover import Cause, FailoverConfig, Mode, Services, Stage, Volume
from mdcluster.core.model.changes import MoveFailover
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.rules._failover import change_failover
from mdcluster.handlers._failover.candidates import arguments
from mdcluster.handlers._failover.goals import Goal
from mdcluster.metrics.snapshot import metric_families
from mdcluster.requests._failover.changes import new_config
from mdcluster.requests.errors import RequestError
from mdcluster.status import views
from mdcluster.status._failover.cures import adapt_wait
from mdcluster.status._failover.groups import infos
from mdcluster.status.health import HealthAssessment
from mdcluster.status.request_options import request_options
from mdcluster.status.speed import SyncSpeeds
from mdcluster.tools.cli import _failover, grammar
from mdcluster.tools.live.alerts import AlertDetector, ClusterPoll, MonitorOptions
from mdcluster.tools.live.watch_view import WatchState, snapshot_text
from mdcluster.wire.schema import STR_MAX_BYTES
from tests.support.largest_array import uuid
from tests.unit.requests import kit

DATA = replace(kit.mirror(), name="data", exclusive=True, running=kit.INCARNATIONS[:1])
LOGS = replace(DATA, name="logs", uuid=uuid(77))
PLAIN = FailoverConfig(Services((Volume(DATA.uuid),)))
FULL = (
    "--mount=/srv//data/ --mount-options=noatime --unit=pg@15.2 --unit a.service,b --reboot "
    "--address=192.0.2.10/255.255.255.0 --interface=eth0 --prefer=n1,n0 --with-array=logs:/srv/l"
)
GIVEN_UP = model.Group(PLAIN, Mode.FAILED, failures=(model.Failure("n1", "no socket"),) * 4)


def view(*groups, level=7):
    return replace(
        kit.view(DATA, LOGS), cluster=replace(kit.CLUSTER, level=level, failovers=groups)
    )


def owned(node, stage=Stage.RUNNING, **fields):
    return model.Group(
        PLAIN, ownership=model.Ownership(kit.INCARNATIONS[node], (node + 1,), stage), **fields
    )


def poll(group):
    seen, local = view(group), views.LocalState(0)
    return ClusterPoll(views.status(seen, local), views.mdstat(seen, local, SyncSpeeds()).arrays)


def typed(options):
    command = grammar.parse(["--failover", "/dev/md/data", *shlex.split(options)])
    return FailoverArgs("id", command.devices[0], **_failover.settings(command))


def test_values_are_stored_in_their_canonical_form():
    volumes = Volume(DATA.uuid, "/srv/data", "noatime"), Volume(LOGS.uuid, "/srv/l")
    units = "pg@15.2.service", "a.service", "b.service"
    services = Services(volumes, "192.0.2.10/24", "eth0", units)
    assert new_config(typed(FULL), view()) == FailoverConfig(services, (), ("n1", "n0"), True)


def test_a_repeated_command_changes_only_what_it_gives():
    old = new_config(typed(FULL), view())
    seen = view(model.Group(old))
    assert new_config(typed("--with-array=logs"), seen) == old
    assert new_config(typed("--no-reboot"), seen) == replace(old, reboots=False)
    cleared = typed("--mount= --unit= --address= --prefer= --with-array= --no-reboot")
    assert new_config(cleared, seen) == PLAIN


@pytest.mark.parametrize("options", [FULL, "--unit= --mount= --prefer= --no-reboot"])
def test_the_history_shows_options_that_mean_the_same(options):
    shown = request_options(Verb.FAILOVER, typed(options))
    assert typed(shown.removeprefix("--failover ")) == typed(options)


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ("--mount=//", "the host needs it"),
        ("--mount=/dev/md/data", "the host needs it"),
        ("--mount=srv", "absolute path"),
        ("--mount=/srv/..", "absolute path"),
        ("'--mount=/srv/a\nb'", "control characters"),
        ("--mount=/srv/\udcff", "control characters"),
        ("--mount-options=ro", "needs --mount"),
        ("--mount=/a/b --with-array=logs:/a", "would hide /a/b"),
        ("--with-array=data", "named twice"),
        ("--unit=--now", "name of a systemd unit"),
        ("--unit=getty@", "name an instance"),
        ("--address=192.0.2.10", "as in 192.0.2.10/24"),
        ("--address=192.0.2.0/24", "host address"),
        ("--address=db.example", "such as 192"),
        ("--interface=eth0", "needs --address"),
        ("--candidates=n0 --prefer=n1", "not among the candidates"),
        ("--prefer=nobody", "nobody"),
    ],
)
def test_a_bad_value_is_refused_with_advice(options, advice):
    with pytest.raises(RequestError, match=advice):
        new_config(typed(options), view())


def test_failover_needs_level_7():
    with pytest.raises(RequestError, match="needs feature level 7"):
        new_config(typed(""), view(level=6))


def test_a_large_group_is_checked_in_parts():
    volumes = tuple(Volume(uuid(n), f"/{n}" + '"' * 198, '"' * 200) for n in range(2))
    parts = arguments(Services(volumes, units=("a.service",)))
    assert max(map(len, parts)) <= STR_MAX_BYTES
    assert all(json.dumps(word) in "".join(parts) for word in (volumes[1].mount_point, "a.service"))


def test_a_move_is_done_only_once_the_services_run_on_its_node():
    def is_reached(group):
        return Goal(Verb.FAILOVER_MOVE, "n1", *infos(view(owned(0)))).is_reached(
            *infos(view(group))
        )

    steps = owned(0, target="n1"), model.Group(PLAIN), owned(1, Stage.STARTING), owned(1)
    assert list(map(is_reached, steps)) == [False, False, False, True]
    for group, text in ((owned(0), "stays on n0"), (owned(2), "on n2"), (GIVEN_UP, "no socket")):
        with pytest.raises(RequestError, match=text):
            is_reached(group)


@pytest.mark.parametrize(
    ("cure", "options"),
    [
        (mdcadm("--activate", "data"), "--failover-resume"),
        (mdcadm("--activate", "logs"), "--activate"),
        (mdcadm("--resume", "data"), "--resume"),
        (mdcadm("--deactivate", DATA.uuid), "--failover-stop --deactivate"),
        (mdcadm("--assemble", "--force", "data"), "--failover-stop --assemble --failover-resume"),
        (mdcadm("--stop", "data").then("--forget", "data"), "--failover-remove --stop --forget"),
    ],
)
def test_a_cure_has_no_command_that_the_failover_refuses(cure, options):
    wait = adapt_wait(WaitInfo("data", "", ends=Hint("you run ", cure)), view(owned(0)))
    assert [command[1] for command in wait.cures[0].commands] == options.split()
    assert wait.ends == f"you run {wait.cures[0]}"
    assert adapt_wait(wait, view(owned(0))) == wait


@pytest.mark.parametrize(
    ("group", "text", "health", "is_down"),
    [
        (owned(0), "running on n0", "healthy", False),
        (owned(0, Stage.STARTING), "starting on n0", "healthy", True),
        (model.Group(PLAIN, Mode.STOPPED), "stopped", "healthy", False),
        (owned(0, Stage.STOPPING, problem="busy"), "stopping on n0", "blocked", True),
        (GIVEN_UP, "stopped, given up", "blocked", True),
    ],
)
def test_watch_health_and_metrics_show_the_state(group, text, health, is_down):
    status, arrays = poll(group)
    assert f"failover: {text}\n" in snapshot_text(WatchState(status, arrays, {}, (), "", 0))
    assert HealthAssessment(view(group), status.waiting, {}).rate_array(DATA).health == health
    values = {x.name: x.value for one in metric_families(status, (), {}) for x in one.samples}
    assert values["mdcluster_failover_down"] == is_down


def test_the_monitor_reports_each_fault_once_and_no_planned_move():
    detector = AlertDetector(MonitorOptions(scan=True))
    lost, stuck = owned(2, cause=Cause.HOST_LOST), owned(2, Stage.STOPPING, problem="busy")
    story = lost, owned(1, cause=Cause.COMMAND), lost, lost, stuck, stuck, stuck, GIVEN_UP, GIVEN_UP
    alerts = [
        (number, alert.event)
        for number, group in enumerate(story)
        for alert in detector.on_poll(poll(group), 20_000 * number)
    ]
    assert alerts == [(2, "FailoverMoved"), (5, "FailoverStuck"), (7, "FailoverFailed")]


def test_advice_names_only_the_candidates():
    seen = view(model.Group(replace(PLAIN, nodes=("n0", "n1")), problem="none is ready"))
    assert views.named_waits(seen)[0].ends.startswith("n0 or n1 can take it")
    cluster = replace(seen.cluster, drained=("n2",))
    refusal = change_failover(cluster, MoveFailover(DATA.uuid, "n2"), {DATA.uuid: DATA})
    assert refusal == "data may run only on n0, n1"
