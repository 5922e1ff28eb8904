"""Commands for single guests, from the command line to the stored state, with the real rules.

A `Bench` stands in for the writer and for the other nodes' answers.
"""

import asyncio
import io
import json
import shlex
from dataclasses import replace
from types import SimpleNamespace

import pytest

from mdcluster.control.client import RefusedError
from mdcluster.control.dry_run import ChangePlan, DryRunData
from mdcluster.control.json_records import to_json
from mdcluster.control.protocol import Reply
from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import FailoverMoveArgs, GuestArgs, Verb
from mdcluster.core.model import failover as model
from mdcluster.core.model.failover import GuestState, GuestStatus, Stage
from mdcluster.core.model.places import GuestPlace
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.guests import guest_notes, with_guest_notes
from mdcluster.core.rules.failover.lifecycle import change_failover
from mdcluster.errors import RequestError
from mdcluster.failover.model.guests import GuestObstacle, MoveOutlook
from mdcluster.handlers.failover import commands, guest_power
from mdcluster.requests.failover import failover_change
from mdcluster.requests.names import find_array
from mdcluster.runtime import calls
from mdcluster.status import views
from mdcluster.status.request_options import request_options
from mdcluster.tools.cli import grammar
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.commands.changes import ChangeRunner
from mdcluster.tools.output import Output
from tests.unit.requests import kit

DATA = replace(kit.mirror(), name="data", exclusive=True, running=kit.INCARNATIONS[:1])
NODES = {f"n{at}": one for at, one in enumerate(kit.INCARNATIONS[:3])}
ODD = '-büro, "Bob\'s" (old)'


def run_of(node):
    return model.Ownership(NODES[node], (1,), Stage.RUNNING)


class Bench:
    """The owner is n0. `hosts` has each guest's node, and a guest needs 100 MiB."""

    def __init__(self, hosts, *, anchored=(), off=(), homes=None):
        guests = tuple(
            GuestPlace(
                f"uuid of {name}",
                None if node == "n0" else NODES[node].node,
                memory_mib=100,
                is_anchored=name in anchored,
                home=(homes or {}).get(name, ""),
            )
            for name, node in hosts.items()
        )
        failover = model.Failover(
            model.FailoverConfig(model.Services((model.Volume(DATA.uuid),), libvirt=True)),
            ownership=run_of("n0"),
            pool=(*hosts,),
            places=guests,
            holdings=tuple(model.Holding(run_of(x)) for x in sorted({*hosts.values()} - {"n0"})),
        )
        failover = with_guest_notes(failover, (GuestStatus(x, GuestState.OFF) for x in off))
        self.cluster = replace(kit.CLUSTER, level=10, failovers=(failover,))
        self.changes, self.switches, self.memory_mib = [], [], {}
        self.stuck, self.unstartable, self.is_deaf = {}, (), False

    @property
    def failover(self):
        return self.cluster.failovers[0]

    @failover.setter
    def failover(self, failover):
        self.cluster = replace(self.cluster, failovers=(failover,))

    def view(self):
        return replace(kit.view(DATA), cluster=self.cluster)

    def hosts(self):
        return {x.name: x.node for x in self.query(Verb.STATUS, None, None).failovers[0].guests}

    # --- the cluster ---------------------------------------------------------------------------

    async def propose(self, verb, args, *_):
        self.changes.append(change := failover_change(verb, args, self.view()))
        if isinstance(after := change_failover(self.cluster, change, {DATA.uuid: DATA}), Refusal):
            raise RequestError(after)
        self.cluster = after

    async def dry_run(self, verb, args, *_):
        failover_change(verb, args, self.view())
        return DryRunData("n0", (ChangePlan("Move", entry=("changed",)),))

    async def carry_out(self):
        """Move all that is to move, except the stuck guests. A drain's guests go to n2."""
        old, drained = self.failover, [NODES[x].node for x in self.cluster.drained]
        hosts = {}
        for name, place in places.places_by_name(old).items():
            host = places.node_of(old, place)
            target = place.target or ("n2" if host in drained else "")
            hosts[place.uuid] = NODES[target].node if target and name not in self.stuck else host
        is_drained = places.owner_node(old) in drained
        owner = old.next_owner or old.target or ("n2" if is_drained else "")
        ownership = run_of(owner) if owner else old.ownership
        others = (
            x for x, one in NODES.items() if one.node in hosts.values() and one != ownership.owner
        )
        new = replace(
            old, ownership=ownership, holdings=(*map(model.Holding, map(run_of, others)),)
        )
        new = places.with_places(
            new, lambda x: places.placed_on(new, places.without_wish(x), hosts[x.uuid])
        )
        problem = "it cannot leave" if {*drained} & {*hosts.values()} else ""
        failed = "it has failed" if self.stuck else ""
        self.failover = replace(new, target="", next_owner="", failed_move=failed, problem=problem)

    async def answer(self, node, call, argument, _):
        name = next(x for x, one in NODES.items() if one.node == node)
        match call:
            case calls.GUESTS_DEPARTURE:
                return MoveOutlook(guests=[GuestObstacle(*x) for x in self.stuck.items() if x[1]])
            case calls.GUESTS_MEMORY:
                return self.memory_mib.get(name, 0)
            case calls.FAILOVER_STATUS:
                failed = tuple(
                    GuestStatus(x, GuestState.UNSTARTED, "no disk") for x in self.unstartable
                )
                state = model.ServiceState.UP
                return model.ServiceStatus("", 1, state, guests=failed, turn=self.failover.turn)
            case calls.GUEST_POWER:
                self.switches.append((name, argument.guest, argument.is_on))
                if argument.is_forced or not self.is_deaf:
                    new = GuestStatus(
                        argument.guest, GuestState("running" if argument.is_on else "off")
                    )
                    notes = *guest_notes(self.failover).values(), new
                    self.failover = with_guest_notes(self.failover, notes)
        return None

    # --- the client ----------------------------------------------------------------------------

    def query(self, verb, args, _):
        if verb is Verb.STATUS:
            return views.status(self.view(), views.LocalState(0))
        try:
            return find_array([DATA], args.array) if args else SimpleNamespace(arrays=[DATA])
        except RequestError as error:
            raise RefusedError(verb, error.refusal) from None

    def call(self, verb, args, on_waiting, dry_run):
        node = SimpleNamespace(
            view_without_waits=self.view,
            array=lambda name: find_array([DATA], name),
            runtime=SimpleNamespace(remote_calls=SimpleNamespace(call=self.answer)),
            driver=SimpleNamespace(outlives_daemon=True),
            names=lambda: SimpleNamespace(writer="n0"),
            with_paths=str,
            next_event=self.carry_out,
        )
        proposals = SimpleNamespace(
            propose=self.propose,
            dry_run=self.dry_run,
            is_cached_or_stored=lambda _: False,
            warnings_of=lambda _: [],
        )
        handler = commands.FailoverCommands(node, proposals)
        handler._committed_view = lambda *_: asyncio.sleep(0, self.view())
        handler = guest_power.GuestPower(node) if isinstance(args, GuestArgs) else handler
        replies = []
        sink = ReplySink(1, lambda x: replies.append(x) if x.final else on_waiting(x))
        try:
            plan = asyncio.run((handler.plan if dry_run else handler.answer)(verb, args, sink))
        except RequestError as error:
            raise RefusedError(verb, error.refusal) from None
        reply = Reply(1, "done", "", plan) if dry_run else replies[-1]
        return reply._replace(data=to_json(reply.data))

    def mdcadm(self, *words):
        text = io.StringIO()
        output = Output(text, io.StringIO() if "--json" in words else text)
        return ChangeRunner(grammar.parse(words), self, output).run(), text.getvalue()


@pytest.fixture(autouse=True)
def _no_patience(monkeypatch):
    monkeypatch.setattr(commands, "_NO_CANDIDATE_TIMEOUT_S", 0)


@pytest.mark.parametrize(
    ("word", "guest"),
    [
        ("db", "db"),
        ("101", "101"),
        ("md0", "md0"),
        ("data/data", "data"),
        (f"/dev/md/data/{ODD}", ODD),
    ],
)
def test_one_guest_moves_by_any_name(word, guest):
    bench = Bench({"web": "n0", guest: "n0"})
    code, text = bench.mdcadm("--failover-move", word, "n1")
    assert (code, bench.hosts()) == (0, {"web": "n0", guest: "n1"})
    assert text.endswith(f"{guest} is running on n1.\n")


def test_an_arrays_name_wins_over_a_guests():
    bench = Bench({"web": "n2", "data": "n0"})
    assert bench.mdcadm("--failover-move", "data", "n1")[0] == 0
    assert bench.hosts() == {"web": "n1", "data": "n1"}


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (
            "--failover-move wbe n1",
            "no array or guest wbe in this cluster; did you mean the guest web?",
        ),
        ("--failover-stop dat", "its arrays are: data; its guests are: db and web"),
        ("--failover-move web data/dbb n1", "data has no guest dbb; did you mean db?"),
        ("--failover-resume data/x", "data has no guest x"),
        ("--failover-move logs/db n1", "there is no array logs"),
        ("--failover-move web db", "there is no node db"),
        ("--failover-move web data n1", "data is an array"),
        ("--failover-move web n1 --owner-only", "name its array, data"),
    ],
)
def test_a_mistake_changes_nothing(words, error):
    bench = Bench({"web": "n0", "db": "n0"})
    code, text = bench.mdcadm(*words.split())
    assert code == 1 and error in text
    assert not (bench.changes or bench.switches)


@pytest.mark.parametrize(
    "words",
    [
        "--failover-move web",
        "--failover-move data n1 --owner-only --cold",
        "--drain n0 --owner-only",
    ],
)
def test_a_malformed_command_is_a_usage_error(words):
    with pytest.raises(UsageError) as raised:
        grammar.parse(words.split())
    assert raised.value.exit_code == 2


def test_an_empty_list_of_guests_does_not_mean_all():
    args = FailoverMoveArgs("id", "data", "n1", guests=())
    with pytest.raises(RequestError, match="at least one guest"):
        failover_change(Verb.FAILOVER_MOVE, args, Bench({"db": "n0"}).view())


@pytest.mark.parametrize("words", ["--failover-move data n2", "--drain n0"])
def test_a_stuck_guest_is_announced_holds_back_only_itself_and_fails_the_command(words):
    bench = Bench({"web": "n0", "db": "n0"})
    bench.stuck = {"db": "db is paused"}
    code, text = bench.mdcadm(*words.split(), "--dry-run")
    assert code == 0 and not bench.changes
    assert "migrate from n0: web." in text and "Warning: db stays on n0: db is paused." in text
    code, text = bench.mdcadm(*words.split())
    assert (code, bench.hosts()) == (1, {"web": "n2", "db": "n0"})
    assert text.count("warning: db stays on n0: db is paused") == 1
    assert "db stays on n0: db is paused; fix that" in text.splitlines()[-1]


def test_a_failure_that_the_check_has_not_foreseen_has_the_writers_cause():
    bench = Bench({"web": "n0", "db": "n0"})
    bench.stuck = {"db": ""}
    code, text = bench.mdcadm("--failover-move", "web", "db", "n1", "--json")
    (result,) = json.loads(text)["results"]
    assert (code, result["code"], result["guests"]) == (1, "failed", ["web", "db"])
    assert result["text"].startswith("db stays on n0: it has failed")


@pytest.mark.parametrize(
    "words", ["--failover-move data n1", "--failover-move db n1", "--drain n0"]
)
def test_a_command_that_could_move_no_running_guest_is_refused(words):
    bench = Bench({"db": "n0", "template": "n0"}, off=["template"])
    bench.stuck = {"db": "db is paused"}
    code, text = bench.mdcadm(*words.split())
    assert code == 1 and "db is paused; nothing was changed" in text and not bench.changes


def test_only_the_guests_that_move_count_against_the_memory():
    bench = Bench({"web": "n0", "db": "n2", "mail": "n1", "template": "n0"}, off=["template"])
    bench.memory_mib = {"n1": 250}
    for guest in ("web", "db"):
        assert (
            "stays" not in bench.mdcadm("--failover-move", guest, "template", "n1", "--dry-run")[1]
        )
    _, text = bench.mdcadm("--failover-move", "data", "n1", "--cold", "--dry-run")
    assert "db stays on n2: on n1, db needs 100 MiB of memory, but 50 MiB are left" in text


def test_a_cold_move_is_not_advised_against_a_lack_of_memory():
    bench = Bench({"db": "n0"})
    bench.memory_mib = {"n1": 50}
    code, text = bench.mdcadm("--failover-move", "db", "n1")
    assert code == 1 and "db needs 100 MiB" in text and "--cold" not in text


def test_a_drain_may_divide_its_guests_between_small_hosts():
    bench = Bench({"web": "n0", "db": "n0"})
    bench.memory_mib = {"n1": 150, "n2": 150}
    assert "stays" not in bench.mdcadm("--drain", "n0", "--dry-run")[1]


def test_the_role_moves_alone_unless_an_anchored_guest_runs():
    bench = Bench({"web": "n0", "db": "n0"}, anchored=["db"])
    code, text = bench.mdcadm("--failover-move", "data", "n1", "--owner-only")
    assert code == 1 and "run mdcadm --failover-move data/db n1 --cold" in text
    bench = Bench({"web": "n0"})
    code, text = bench.mdcadm("--failover-move", "data", "n1", "--owner-only")
    assert (code, bench.hosts()) == (0, {"web": "n0"}) and "n1 is the owner of" in text
    assert bench.failover.ownership.owner == NODES["n1"]


def test_anchored_guests_move_only_cold_and_together():
    bench = Bench({"web": "n0", "db": "n0"}, anchored=["web", "db"])
    assert "db can run only on the owner" in bench.mdcadm("--failover-move", "db", "n1")[1]
    assert "name web too" in bench.mdcadm("--failover-move", "db", "n1", "--cold")[1]
    assert not bench.changes
    _, text = bench.mdcadm("--failover-move", "db", "web", "n1", "--cold", "--dry-run")
    assert "shut down on n0: web, db" in text and "the owner's role moves from n0 to n1" in text


def test_a_guest_that_cannot_start_after_its_move_fails_the_command():
    bench = Bench({"db": "n0"})
    bench.unstartable = ["db"]
    code, text = bench.mdcadm("--failover-move", "db", "n1", "--cold")
    assert code == 1 and "db has moved to n1, but cannot start: no disk" in text


def test_a_guest_is_stopped_and_started_on_its_own_host():
    bench = Bench({"web": "n0", "db": "n1"})
    assert bench.mdcadm("--failover-stop", "db", "--dry-run") == (
        0,
        "Would shut down the guest db.\n",
    )
    assert bench.mdcadm("--failover-stop", "db") == (0, "mdcadm: db is off on n1.\n")
    assert bench.mdcadm("--failover-resume", "db")[1].endswith("db is running on n1.\n")
    assert bench.switches == [("n1", "db", False), ("n1", "db", True)] and not bench.changes


def test_a_guest_that_ignores_its_button_is_turned_off_only_by_force(monkeypatch):
    monkeypatch.setattr(guest_power, "_SHUTDOWN_TIMEOUT_S", 0)
    bench = Bench({ODD: "n0"})
    bench.is_deaf = True
    code, text = bench.mdcadm("--failover-stop", "--", ODD)
    assert code == 1 and "has not shut down" in text
    code, text = bench.mdcadm(*shlex.split(text.partition("run mdcadm")[2]))
    assert code == 0 and "is off on n0" in text


def test_a_guest_of_a_stopped_failover_does_not_start():
    bench = Bench({"db": "n0"})
    bench.failover = replace(bench.failover, mode=model.Mode.STOPPED, ownership=None)
    code, text = bench.mdcadm("--failover-resume", "db")
    assert code == 1 and "run mdcadm --failover-resume data first" in text and not bench.switches


def advice_after_undrain(bench, node):
    _, text = bench.mdcadm("--undrain", node)
    return [shlex.split(x.partition("run mdcadm")[2]) for x in text.splitlines()[1:]]


def test_undrain_says_how_to_bring_each_guest_home():
    homes = {ODD: "n1", "web": "n0", "db": "n1", "mail": "n1"}
    bench = Bench({ODD: "n2", "web": "n2", "db": "n0", "mail": "n1"}, anchored=["db"], homes=homes)
    live, cold = advice_after_undrain(bench, "n1")
    assert cold == ["--failover-move", "data/db", "n1", "--cold"]
    assert bench.mdcadm(*live)[0] == 0
    assert bench.hosts() == {ODD: "n1", "web": "n2", "db": "n0", "mail": "n1"}


def test_undrain_advises_the_whole_move_for_guests_that_stay_together():
    bench = Bench({"web": "n0", "db": "n0"})
    bench.failover = replace(bench.failover, cause=model.Cause.DRAINED, former_owner="n1")
    assert advice_after_undrain(bench, "n1") == [["--failover-move", "data", "n1"]]
    assert advice_after_undrain(bench, "n2") == []


def test_the_history_quotes_the_guests():
    move = FailoverMoveArgs("id", "data", "n1", guests=("db", "win10 (old)"))
    assert request_options(Verb.FAILOVER_MOVE, move) == "--failover-move db 'win10 (old)'"
    stop = GuestArgs("id", "data", "a b", force=True)
    assert request_options(Verb.GUEST_STOP, stop) == "--failover-stop 'a b' --force"
