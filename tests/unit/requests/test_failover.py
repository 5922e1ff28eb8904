"""Failover commands as people type them, the results that they wait for, and the reports."""

import asyncio
import json
import shlex
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.failover import settings_of
from mdcluster.control.json_records import from_json
from mdcluster.control.verbs import ArrayModeArgs, FailoverArgs, FailoverMoveArgs, NodeArgs, Verb
from mdcluster.core.model import failover as model
from mdcluster.core.model.changes import MoveFailover
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.failover import Cause, FailoverConfig, Mode, Services, Stage, Volume
from mdcluster.core.model.features import required_level
from mdcluster.core.model.reasons import Code
from mdcluster.core.rules.failover import retries as policy
from mdcluster.core.rules.failover.lifecycle import change_failover
from mdcluster.core.timing import Timing
from mdcluster.errors import MdclusterError, RequestError
from mdcluster.failover.model.mount_warnings import mount_warnings
from mdcluster.failover.model.stacks import StorageStack
from mdcluster.handlers.failover.candidates import address_claims, portions
from mdcluster.handlers.failover.commands import FailoverCommands
from mdcluster.handlers.failover.configuring import Checked, Configurator
from mdcluster.handlers.failover.goals import Goal
from mdcluster.metrics.snapshot import metric_families
from mdcluster.requests.failover import arrays_to_search, failover_change, new_config
from mdcluster.runtime.calls import FAILOVER_ADDRESS_CHECK, FAILOVER_CHECK
from mdcluster.status import views
from mdcluster.status.failover.cures import adapt_wait
from mdcluster.status.failover.reports import infos
from mdcluster.status.health import HealthAssessment
from mdcluster.status.request_options import request_options
from mdcluster.status.speed import SyncSpeeds
from mdcluster.tools.cli import failover, grammar
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.live.watch_view import WatchState, snapshot_text
from mdcluster.tools.monitor.alerts import AlertDetector, ClusterPoll, MonitorOptions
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
STACK = StorageStack(
    (model.Layer(model.LayerKind.LUKS, "secret"), model.Layer(model.LayerKind.LVM, "vg")),
    (model.FileSystem("vg-a", "/srv/a", "noatime"), model.FileSystem("vg-b", "/srv/b")),
)
STACKED = FailoverConfig(replace(PLAIN.services, layers=STACK.layers, mapped=STACK.mapped))
GIVEN_UP = model.Failover(PLAIN, Mode.FAILED, failures=(model.Failure("n1", "no socket"),) * 4)


def view(*groups, level=7):
    return replace(
        kit.view(DATA, LOGS), cluster=replace(kit.CLUSTER, level=level, failovers=groups)
    )


def owned(node, stage=Stage.RUNNING, **fields):
    return model.Failover(
        PLAIN, ownership=model.Ownership(kit.INCARNATIONS[node], (node + 1,), stage), **fields
    )


LOST = model.Failover(PLAIN, cause=Cause.HOST_LOST, former_owner="n0")
MOVED = owned(1, cause=Cause.COMMAND, former_owner="n0")
NO_CARRIER = owned(0, problem="no carrier", has_fault=True)


def poll(group):
    seen, local = view(group), views.LocalState(0)
    return ClusterPoll(views.status(seen, local), views.mdstat(seen, local, SyncSpeeds()).arrays)


def typed(options):
    command = grammar.parse(["--failover", "/dev/md/data", *shlex.split(options)])
    return FailoverArgs("id", command.devices[0], **failover.settings(command))


def test_values_are_stored_in_their_canonical_form():
    volumes = Volume(DATA.uuid, "/srv/data", "noatime"), Volume(LOGS.uuid, "/srv/l")
    units = "pg@15.2.service", "a.service", "b.service"
    services = Services(volumes, "192.0.2.10/24", "eth0", units)
    assert new_config(typed(FULL), view()) == FailoverConfig(services, (), ("n1", "n0"), True)


def test_a_repeated_command_changes_only_what_it_gives():
    old = new_config(typed(FULL), view())
    seen = view(model.Failover(old))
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
        ("--with-array=logs,more", "takes one array"),
        ("--mount=auto", "nothing is mounted"),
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


@pytest.mark.parametrize("name", ["candidates", "mount", "mount-options"])
def test_a_second_value_of_an_option_is_refused(name):
    with pytest.raises(UsageError, match=f"--{name} given twice"):
        typed(f"--{name}=a --{name}=b")


def test_the_last_of_several_preferences_counts():
    assert new_config(typed("--prefer=n0,n2 --prefer=n1"), view()).preferred == ("n1",)
    assert "--prefer=b" in grammar.parse(["-E", "/dev/x", "--prefer=a", "--prefer=b"]).to_argv()


def mounted(state, point, *nodes):
    return model.Failover(FailoverConfig(Services((Volume(state.uuid, point),)), nodes))


def warned(options, *groups):
    seen = view(*groups)
    return [*mount_warnings(new_config(typed(options), seen), seen)]


@pytest.mark.parametrize(
    ("option", "point", "warning"),
    [
        ("--mount=", "/var/log", "the host itself uses"),
        ("--with-array=logs:", "/etc/systemd/system", "the host itself uses"),
    ],
)
def test_an_unlikely_mount_point_is_accepted_with_one_warning(option, point, warning):
    config = new_config(typed(option + point), view())
    assert config.services.mount_points == (point,)
    (text,) = warned(option + point)
    assert point in text and warning in text
    assert warned(f"{option}{point} --reboot", model.Failover(config)) == []


@pytest.mark.parametrize("option", ["--mount=/srv/a,/srv/b", "--with-array=logs:/l,more:/m"])
def test_a_list_in_place_of_a_mount_point_is_refused(option):
    with pytest.raises(RequestError, match=r"is a list.*repeat --with-array"):
        new_config(typed(option), view())


def test_a_directory_with_a_comma_is_accepted_if_it_is_in_use():
    stored = mounted(DATA, "/srv/a,b")
    assert new_config(typed("--reboot"), view(stored)).services == stored.config.services
    found = STACK._replace(mapped=(model.FileSystem("vg-a", "/srv/a,b"),))
    assert new_config(typed("--mount=/srv/a,b"), view(), found).services.mapped == found.mapped


@pytest.mark.parametrize("point", ["/srv", "/srv/a/b"])
def test_nested_mount_points_need_separate_candidates(point):
    logs = mounted(LOGS, "/srv/a", "n0", "n1")
    assert warned(f"--mount={point} --candidates=n2", logs) == []
    with pytest.raises(RequestError, match=r"hide the other on n0, n1; .*separate --candidates"):
        warned(f"--mount={point}", logs)


@pytest.mark.parametrize("candidates", ["n1,n2", ""])
def test_new_candidates_may_not_let_nested_mounts_meet(candidates):
    groups = mounted(LOGS, "/srv/a", "n1"), mounted(DATA, "/srv", "n2")
    with pytest.raises(RequestError, match="hide the other on n1;"):
        warned(f"--candidates={candidates}", *groups)


def test_a_former_candidate_counts_until_the_failover_has_left_it():
    logs = replace(owned(0), config=mounted(LOGS, "/srv/a", "n1").config)
    with pytest.raises(RequestError, match="hide the other on n0;"):
        warned("--mount=/srv --candidates=n0", logs)


@pytest.mark.parametrize("options", ["--reboot", "--candidates=n0,n1"])
def test_a_stored_pair_of_nested_mounts_can_be_changed_and_separated_in_steps(options):
    assert warned(options, mounted(LOGS, "/srv/a"), mounted(DATA, "/srv")) == []


def test_the_same_mount_point_is_refused_but_not_a_similar_one():
    assert warned("--mount=/srv/ab", mounted(LOGS, "/srv/a")) == []
    with pytest.raises(RequestError, match="belongs to the failover of logs"):
        warned("--mount=/srv/a", mounted(LOGS, "/srv/a"))


async def test_only_a_new_address_is_probed_and_a_silent_daemon_is_passed_over():
    config = new_config(typed("--address=192.0.2.10/24 --candidates=n0,n1"), view())
    answers = [MdclusterError("it is not connected"), ["it is in use"]]
    probe = AsyncMock(side_effect=answers)

    async def call(_node, method, *_):
        return await probe() if method is FAILOVER_ADDRESS_CHECK else []

    calls = Mock(call=call)
    assert await address_claims(calls, view(model.Failover(config)).cluster, config, ()) == {}
    found = await address_claims(calls, view().cluster, config, ())
    assert found == {"192.0.2.10": ["n1: it is in use"]}


@pytest.mark.parametrize("mount", ["auto", "/srv/b/"])
def test_one_command_takes_the_whole_stack(mount):
    assert new_config(typed(f"--mount={mount}"), view(), STACK) == STACKED
    assert required_level(STACKED) == 8
    shown = settings_of(*infos(view(model.Failover(STACKED))))
    assert shown["Layers"] == "LUKS secret, LVM vg (on data)"
    assert shown["Mounts"] == "vg-a on /srv/a (noatime), vg-b on /srv/b"


def test_a_stack_is_left_to_the_units_unless_one_of_its_mounts_is_named():
    assert arrays_to_search(typed("--with-array=logs"), view()) == []
    assert not new_config(typed("--mount=/srv/c --with-array=logs"), view(), STACK).services.layers


def test_a_stored_stack_outlasts_other_changes():
    seen = view(model.Failover(STACKED))
    remounted = STACK._replace(mapped=tuple(replace(x, mount_options="ro") for x in STACK.mapped))
    for options, found in (("", None), ("--mount=/srv/a", None), ("--mount=auto", remounted)):
        assert new_config(typed(options), seen, found) == STACKED
    changed = new_config(typed("--mount=/srv/b --mount-options=nodev"), seen).services
    assert [one.mount_options for one in changed.mounts] == ["noatime", "nodev"]
    with pytest.raises(RequestError, match="must be found anew"):
        new_config(typed("--mount="), seen)
    plain = StorageStack(direct=(model.FileSystem("data", "/srv/d"),))
    assert new_config(typed("--mount=auto"), seen, plain) == mounted(DATA, "/srv/d").config


def test_a_stack_that_cannot_move_is_refused():
    with pytest.raises(RequestError, match="also uses sda"):
        new_config(typed("--mount=auto"), view(), STACK._replace(problems=("also uses sda",)))
    twin = model.Failover(FailoverConfig(Services((Volume(LOGS.uuid),), layers=STACK.layers[1:])))
    with pytest.raises(RequestError, match="volume group vg belongs to the failover of logs"):
        new_config(typed("--mount=auto"), view(twin), STACK)


def test_a_failover_needs_no_stored_level():
    assert new_config(typed("--guest=web"), view(level=2)).services.guests == ("web",)


def arguments(services):
    return [*map(FAILOVER_CHECK.argument.write, portions(services))]


def test_a_large_group_is_checked_in_parts():
    volumes = tuple(Volume(uuid(n), f"/{n}" + '"' * 198, '"' * 200) for n in range(2))
    parts = arguments(replace(STACKED.services, volumes=volumes, units=("a.service",)))
    assert max(map(len, parts)) <= STR_MAX_BYTES
    for word in (volumes[1].mount_point, "a.service", "secret", "vg-b"):
        assert json.dumps(word) in "".join(parts)


def test_the_check_understands_this_release_and_the_last():
    assert from_json(Services, json.loads(*arguments(STACKED.services)), "") == STACKED.services
    assert from_json(Services, {"volumes": [{"array": DATA.uuid}]}, "") == PLAIN.services


def test_a_move_is_done_only_once_the_services_run_on_its_node():
    def is_reached(group):
        return Goal(Verb.FAILOVER_MOVE, "n1", *infos(view(owned(0)))).is_reached(
            *infos(view(group))
        )

    steps = owned(0, target="n1"), model.Failover(PLAIN), owned(1, Stage.STARTING), owned(1)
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
        (model.Failover(PLAIN, Mode.STOPPED), "stopped", "healthy", False),
        (owned(0, Stage.STOPPING, problem="busy"), "stopping on n0", "blocked", True),
        (GIVEN_UP, "stopped, given up", "blocked", True),
        (owned(0, Stage.STARTING, step="checking"), "starting on n0, checking", "healthy", True),
        (NO_CARRIER, "running on n0, not serving", "blocked", True),
        (model.Failover(PLAIN, Mode.SUSPENDED), "stopped, suspended", "healthy", False),
        (replace(LOST, mode=Mode.SUSPENDED), "stopped, suspended (n0 was lost)", "blocked", True),
        (LOST, "waiting for a node (n0 was lost)", "blocked", True),
        (MOVED, "running on n1 (moved from n0 by a command)", "healthy", False),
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


@pytest.mark.parametrize("group", [NO_CARRIER, replace(LOST, mode=Mode.SUSPENDED)])
def test_the_monitor_reports_an_outage_within_15_s(group):
    detector = AlertDetector(MonitorOptions(scan=True))
    polls = (owned(0), 0), (group, 1000), (group, 12_000)
    alerts = [x.event for one, now_ms in polls for x in detector.on_poll(poll(one), now_ms)]
    assert alerts == ["FailoverStuck"]


def test_a_start_that_takes_over_a_minute_is_not_healthy():
    seen = view(owned(0, Stage.STARTING, step="checking"))
    waits = [wait._replace(since_ms=61_000) for wait in views.named_waits(seen)]
    report = HealthAssessment(seen, waits, {}).rate_array(DATA)
    assert report.health == "degraded" and "checking" in report.problems[0].reason


def test_the_tries_last_a_quarter_of_an_hour():
    group, paused_ms = model.Failover(PLAIN, cause=Cause.SERVICE_FAILED), 0
    while not policy.gives_up(group):
        paused_ms += policy.pause_ms(group, Timing())
        group = policy.with_failure(group, "n0", "no DNS")
    assert paused_ms == 916_000


@pytest.mark.parametrize("stage", [Stage.RUNNING, Stage.STARTING])
def test_other_users_refuse_a_move_or_drain_unless_it_is_forced(monkeypatch, stage):
    node = Mock(view_without_waits=lambda: view(owned(0, stage)), array=lambda _: DATA)
    node.runtime.remote_calls.call = call = AsyncMock(return_value=["sh (pid 7) uses /srv"])
    proposals = Mock(is_cached_or_stored=lambda _: False, propose=AsyncMock(side_effect=EOFError))

    def is_proposed(verb, args):
        with pytest.raises((EOFError, RequestError)) as ended:
            asyncio.run(FailoverCommands(node, proposals).answer(verb, args, Mock()))
        assert ended.type is EOFError or "on n0: sh (pid 7)" in str(ended.value)
        return ended.type is EOFError

    move = FailoverMoveArgs("id", "data", "n1")
    assert not is_proposed(Verb.FAILOVER_MOVE, move)
    assert not is_proposed(Verb.DRAIN, NodeArgs("id", "n0"))
    assert is_proposed(Verb.DRAIN, NodeArgs("id", "n1"))
    assert is_proposed(Verb.FAILOVER_MOVE, move._replace(force=True))
    assert is_proposed(Verb.FAILOVER_MOVE, move._replace(node="n0"))
    monkeypatch.setattr(Configurator, "check", AsyncMock(return_value=Checked()))
    change = FailoverArgs("id", "data", candidates=("n1",))
    assert not is_proposed(Verb.FAILOVER, change)
    assert is_proposed(Verb.FAILOVER, change._replace(candidates=("n0", "n1")))
    assert is_proposed(Verb.FAILOVER, change._replace(force=True))
    call.side_effect = MdclusterError("its daemon does not support this")
    assert is_proposed(Verb.FAILOVER_MOVE, move)


@pytest.mark.parametrize(("verb", "node"), [(Verb.FAILOVER_MOVE, "n1"), (Verb.DRAIN, "n0")])
def test_a_command_says_why_the_services_came_back(verb, node):
    with pytest.raises(RequestError, match="runs on n0 again: it is open"):
        Goal(verb, node, None).is_reached(*infos(view(owned(0, failed_move="it is open"))))


@pytest.mark.parametrize(
    ("drained", "condition"),
    [(("n0",), "you cancel the drain"), (("n1", "n0"), "you have finished work on n1")],
)
def test_a_drain_that_cannot_finish_says_when_to_undrain(drained, condition):
    (info,) = infos(view(owned(0, problem="no other candidate is ready")))
    text = str(Goal(Verb.DRAIN, "n0", None).error(Code.FAILED, info, drained))
    assert "n0 is marked as drained, but the failover of data is running on n0" in text
    assert f"{condition} and run mdcadm --undrain {drained[0]}" in text


def test_advice_names_only_the_candidates():
    seen = view(model.Failover(replace(PLAIN, nodes=("n0", "n1")), problem="none is ready"))
    assert views.named_waits(seen)[0].ends.startswith("n0 or n1 can take it")
    cluster = replace(seen.cluster, drained=("n2",))
    refusal = change_failover(cluster, MoveFailover(DATA.uuid, "n2"), {DATA.uuid: DATA})
    assert str(refusal) == "data may run only on n0, n1"


def test_a_guests_name_keeps_its_spaces_and_its_doubled_commas():
    names = "101", "-büro, 2nd floor,", " win10 (old) ", "db"
    args = typed("'--guest=101,-büro,, 2nd floor,,' '--guest= win10 (old) , db'")
    assert new_config(args, view(level=9), StorageStack()).services.guests == names


def test_the_guests_names_have_a_limit_of_their_own():
    def guests(size_bytes):
        names = ",".join(f"{number:0{size_bytes}}" for number in range(model.GUESTS_MAX))
        return new_config(typed(f"--guest={names}"), view(level=9), StorageStack()).services.guests

    assert len(guests(64)) == model.GUESTS_MAX
    with pytest.raises(RequestError, match="name only the guests that must start first"):
        guests(65)


def test_guests_take_the_open_volume_group_and_outlast_other_changes():
    found, seen = StorageStack(STACK.layers[1:]), view(level=9)
    args = typed("--guest=web --guest=db,web")
    assert arrays_to_search(args, seen) == [DATA]
    config = new_config(args, seen, found)
    assert (config.services.guests, config.services.layers) == (("web", "db"), found.layers)
    assert not new_config(args, seen, StorageStack()).services.layers

    seen = view(model.Failover(config), level=9)
    assert new_config(typed("--prefer=n1"), seen).services == config.services
    unordered = replace(config.services, guests=(), libvirt=True)
    assert new_config(typed("--guest="), seen).services == unordered
    assert new_config(typed("--libvirt"), view(level=10), found).services == unordered


def test_the_reports_name_a_guest_in_trouble_but_not_one_that_is_off():
    config = FailoverConfig(replace(PLAIN.services, guests=("web", "db", "mail")))
    off, crashed = (
        model.GuestNote(1, model.GuestState.OFF),
        model.GuestNote(2, model.GuestState.CRASHED),
    )
    calm = replace(owned(0), config=config, guests=(off,))
    troubled = replace(calm, guests=(off, crashed))
    for group, health in ((calm, "healthy"), (troubled, "degraded")):
        status, arrays = poll(group)
        assert HealthAssessment(view(group), status.waiting, {}).rate_array(DATA).health == health
    shown = snapshot_text(WatchState(status, arrays, {}, (), "", 0))
    assert "guests: web, db (off), mail (keeps crashing)\n" in shown
    samples = (x for one in metric_families(status, (), {}) for x in one.samples)
    down = {x.labels["guest"]: x.value for x in samples if x.name == "mdcluster_guest_down"}
    assert down == {"web": 0, "db": 0, "mail": 1}


@pytest.mark.parametrize(
    ("verb", "args"),
    [
        (Verb.FAILOVER_RESUME, ArrayModeArgs("p", "data")),
        (Verb.FAILOVER_MOVE, FailoverMoveArgs("p", "data", "n0")),
    ],
)
def test_guests_in_sets_do_not_start_beside_a_voter_that_cannot_fetch_them(verb, args):
    def change(definitions, version, up=kit.NODES[1:]):
        seen = view(model.Failover(PLAIN, Mode.STOPPED, definitions=definitions))
        seen = replace(seen, versions=((kit.NODES[1], version),), up=frozenset(up))
        return failover_change(verb, args, seen)

    with pytest.raises(RequestError, match="upgrade n1 first"):
        change("digest", "0.10.0")
    assert change("digest", "0.11.0") == change("", "0.10.0") == change("digest", "0.10.0", ())
