"""Three nodes' monitors and their daemons' report stores, on a simulated clock."""

import asyncio
from types import SimpleNamespace

import pytest

from mdcluster.control.access import Caller
from mdcluster.control.client import RefusedError
from mdcluster.control.errors import ProtocolError
from mdcluster.control.json_records import STR_MAX, from_json, to_json
from mdcluster.control.monitors import Channel, MonitorsData
from mdcluster.control.server import ReplySink
from mdcluster.control.status import NodeInfo, NodeRole
from mdcluster.control.verbs import MonitorsArgs, Verb
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.handlers import monitor_reports
from mdcluster.runtime.calls import MONITORS
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.tools.commands.doctor import _monitor_advice
from mdcluster.tools.monitor import backlog, courier, retries
from mdcluster.tools.monitor.alerts import Alert, ClusterPoll, MonitorOptions
from mdcluster.tools.monitor.delivery import AlertChannels, AlertSender
from mdcluster.tools.monitor.reminders import INTERVAL_MS, Reminders
from tests.unit.control.samples import MDSTAT, STATUS

FAIL, DEGRADED = Alert("Fail", "/dev/md/r", "/dev/sdb"), Alert("DegradedArray", "/dev/md/r")
ALL, PROGRAM = MonitorOptions(scan=True), AlertChannels(program="true")
NODES = tuple(NodeInfo(name, name, NodeRole.VOTER, True) for name in "abc")
ROOT = Caller("root", "root")


class World:
    """Node c is the writer. `sent` has one node name per delivery."""

    def __init__(self, runner):
        self.runner, self.now_ms, self.writer = runner, 1, "c"
        self.calls, self.daemons, self.monitors = {}, {}, {}
        self.sent, self.broken, self.warnings = "", "", []
        for name in "abc":
            self.start_daemon(name)
            self.start(name)

    def start_daemon(self, name):
        self.calls[name] = RemoteCalls(name, lambda to, x: not self.calls[to].receive(name, x))
        view = SimpleNamespace(name=name, up=set("abc"), me=SimpleNamespace(node=name))
        self.daemons[name] = monitor_reports.MonitorReports(self.calls[name], lambda: view)

    def downgrade_daemon(self, name):
        self.calls[name].stop_serving(MONITORS)
        del self.daemons[name]

    def ask(self, name, args, caller=ROOT):
        if name not in self.daemons:
            raise RefusedError(Verb.MONITORS, Refusal(Code.FAILED, "unknown verb"))
        replies = []
        self.runner.run(self.daemons[name].answer(args, ReplySink(1, replies.append, caller)))
        return from_json(MonitorsData, to_json(replies[0].data), "reply")

    def start(self, name, channels=PROGRAM, **setup):
        def deliver(_channel, _alert):
            if name in self.broken:
                return retries.DeliveryFailure("no relay")
            self.sent += name
            return None

        sender = AlertSender(channels, name, str, None)
        sender.deliver = deliver
        self.start_with(name, sender, **setup)

    def start_with(self, name, sender, options=ALL, caller=ROOT, everywhere=False):
        client = SimpleNamespace(query=lambda _verb, args, _type: self.ask(name, args, caller))
        self.monitors[name] = courier.Courier(
            sender, client, options, self.warnings.append, everywhere=everywhere
        )

    def poll(self, *alerts, on="abc", reminders=(), after_ms=5000):
        self.now_ms += after_ms
        for name in filter(self.monitors.__contains__, on):
            status = STATUS._replace(node=name, writer=self.writer, nodes=NODES)
            self.monitors[name].on_poll(status, list(alerts), list(reminders))

    def settle(self):
        for _ in range(10):
            self.poll()
        assert not any(monitor.is_busy for monitor in self.monitors.values())
        return self.sent

    def senders_of_an_alert(self):
        self.settle()
        self.poll(FAIL)
        return self.settle()

    def advice(self):
        found = _monitor_advice(self.ask("a", MonitorsArgs(collect=True)).nodes)
        return {"".join(one.nodes): one.text.partition(";")[0] for one in found}


@pytest.fixture
def world(monkeypatch):
    made = SimpleNamespace(now_ms=1)
    for module in (courier, monitor_reports):
        monkeypatch.setattr(module, "boottime_ms", lambda: made.now_ms)
    with asyncio.Runner() as runner:
        made = World(runner)
        yield made


def test_normally_only_the_writer_sends_and_its_successor_does_not_repeat(world):
    assert world.senders_of_an_alert() == "c"
    world.writer = "b"
    assert (world.settle(), world.advice()) == ("c", {})


@pytest.mark.parametrize("early", ["abc", "c"], ids=["all saw it", "only the writer saw it"])
def test_a_handover_right_after_an_alert_does_not_repeat_it(world, early):
    world.settle()
    here = FAIL._replace(member_uuid="d1")
    there = here._replace(member="/dev/sdc")
    world.poll(there, on=early.replace("c", ""), after_ms=0)
    world.poll(here, on="c", after_ms=0)
    world.writer = "b"
    world.poll(there, on="".join(set("abc") - set(early)), after_ms=1000)
    assert world.settle() == "c"


def test_a_new_writer_waits_for_a_delivery_that_has_just_begun(world):
    world.settle()
    world.writer = "b"
    world.poll(FAIL, on="ab")
    world.writer = "c"
    world.poll(FAIL, on="c", after_ms=0)
    world.writer = "b"
    assert world.settle() == "c"


@pytest.mark.parametrize("second", [FAIL, FAIL._replace(member="/dev/sdc")], ids=["same", "other"])
def test_a_further_failure_after_a_handover_is_sent(world, second):
    world.settle()
    world.poll(FAIL)
    world.writer = "b"
    world.poll(second, after_ms=1000)
    assert world.settle() == "cb"


def test_a_new_writer_sends_what_the_former_one_could_not(world):
    world.settle()
    world.broken = "c"
    world.poll(FAIL)
    world.writer = "b"
    world.poll()
    world.poll()
    assert world.sent == "b"


def test_a_flood_of_alerts_still_fits_a_report(world):
    reports, ask = [], world.ask
    world.ask = lambda name, args, caller: reports.append(args.report) or ask(name, args, caller)
    world.start("c", AlertChannels("true", "root", syslog=True))
    world.poll(*(FAIL._replace(device=f"/dev/md/{number}") for number in range(500)), on="c")
    world.poll(on="c", after_ms=50_000)
    assert STR_MAX // 2 < max(map(len, reports)) < STR_MAX - 1000


@pytest.mark.parametrize(("absent", "sender"), [("c", "a"), ("ac", "b"), ("a", "c")])
def test_the_first_monitor_in_line_sends(world, absent, sender):
    for name in absent:
        del world.monitors[name]
    assert world.senders_of_an_alert() == sender
    assert world.advice() == {absent: "no monitor reports to the daemon"}


@pytest.mark.parametrize(
    ("setup", "advice"),
    [
        ({"channels": AlertChannels(syslog=True)}, "only logs"),
        ({"channels": AlertChannels(mail="root", sendmail=("/nonexistent",))}, "is missing"),
        ({"options": MonitorOptions(frozenset("r"))}, "only the arrays"),
    ],
)
def test_a_monitor_with_another_job_does_not_stand_in(world, setup, advice):
    world.start("c", **setup)
    assert world.senders_of_an_alert() == "ac"
    assert advice in world.advice()["c"]


@pytest.mark.parametrize(("read_only", "senders"), [("c", "ac"), ("abc", "c")])
def test_a_read_only_user_cannot_silence_root(world, read_only, senders):
    for name in read_only:
        world.start(name, caller=None)
    assert world.senders_of_an_alert() == senders


def test_everywhere_does_not_wait(world):
    world.start("b", everywhere=True)
    assert world.senders_of_an_alert() == "bc"


@pytest.mark.parametrize("old", ["a", "c"])
def test_an_old_daemon_causes_duplicates_rather_than_a_loss(world, old):
    world.downgrade_daemon(old)
    assert world.senders_of_an_alert() == "ca"


def test_a_failed_delivery_passes_to_the_next_node_and_is_retried(world):
    world.broken = "c"
    assert world.senders_of_an_alert() == "a"
    assert world.advice() == {"c": "the monitor cannot deliver: no relay"}
    world.poll(reminders=[DEGRADED], on="ab")
    assert world.sent == "aa"
    world.broken = ""
    assert (world.settle(), world.advice()) == ("aac", {})


def test_retries_slow_down_and_end(world):
    world.broken = "c"
    world.poll(FAIL, on="c")
    world.poll(on="c", after_ms=retries.FIRST_DELAY_MS - 1)
    assert world.warnings == ["Fail on /dev/md/r: no relay; trying again in 10 s"]
    for _ in range(20):
        world.poll(on="c", after_ms=retries.DELAY_MAX_MS)
    delays_s = [int(text.split()[-2]) for text in world.warnings[:-1]]
    assert delays_s == [10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600]
    assert world.warnings[-1].endswith("giving up")


@pytest.mark.parametrize("restarts", [False, True])
def test_the_writers_monitor_dies_before_it_sends(world, restarts):
    world.settle()
    del world.monitors["c"]
    world.poll(FAIL)
    if restarts:
        world.start("c")
    assert world.settle() == "a"


def test_the_writers_monitor_misses_an_alert_while_its_daemon_restarts(world):
    world.settle()
    world.poll(FAIL, on="ab")
    world.monitors["c"].on_poll(None, [], [])
    world.start_daemon("c")
    world.poll(on="c")
    assert world.settle() == "a"


def test_without_a_writer_one_node_sends(world):
    world.writer = ""
    assert world.senders_of_an_alert() == "a"


def test_a_monitor_that_overflows_does_not_claim_to_have_delivered(world, monkeypatch):
    monkeypatch.setattr(backlog, "ALERTS_MAX", 2)
    world.settle()
    world.poll(FAIL, on="ab")
    world.poll(FAIL, DEGRADED, DEGRADED, on="c")
    assert world.settle() == "cca"


def test_a_lasting_state_is_left_to_the_writer(world):
    world.settle()
    world.start("a")
    world.poll(DEGRADED, on="a")
    for name in "abc":
        world.poll(reminders=[DEGRADED], on=name)
    assert world.settle() == "c"


@pytest.mark.parametrize("text", ["{", "[" * 8000, "{}"], ids=len)
def test_a_bad_report_is_refused(world, text):
    with pytest.raises(ProtocolError, match="report"):
        world.ask("a", MonitorsArgs(text))


@pytest.mark.parametrize(
    ("channel", "event", "code", "by_default", "on_request"),
    [
        (Channel.PROGRAM, "Fail", 0, None, None),
        (Channel.PROGRAM, "NewArray", 1, None, None),
        (Channel.PROGRAM, "Fail", 1, None, 3),
        (Channel.PROGRAM, "NewArray", 75, 12, 12),
        (Channel.PROGRAM, "Fail", 127, None, 12),
        (Channel.PROGRAM, "Fail", -9, 12, 12),
        (Channel.MAIL, "Fail", 1, 12, 12),
    ],
)
def test_exit_codes(channel, event, code, by_default, on_request):
    for retry, attempts in ((False, by_default), (True, on_request)):
        failure = retries.exit_failure(channel, event, "program", code, retry_on_error=retry)
        assert (failure and failure.attempts_max) == attempts


@pytest.mark.parametrize("retry", [False, True])
def test_a_program_that_ends_with_a_false_test_is_repeated_only_on_request(world, retry):
    channels, output = AlertChannels(program="false"), SimpleNamespace(error=world.warnings.append)
    for name in "abc":
        world.start_with(name, AlertSender(channels, name, str, output, retry_on_error=retry))
    world.senders_of_an_alert()
    world.settle()
    assert ["code 1;" in text for text in world.warnings] == [True] * (9 if retry else 1)
    assert bool(world.advice()) == retry


def test_each_lasting_fault_is_repeated_daily():
    well = ClusterPoll(STATUS._replace(writer="a", nodes=NODES, waiting=()), ())
    degraded = well._replace(arrays=MDSTAT.arrays[:1])
    alone = well.status._replace(writer="", nodes=(NODES[0], NODES[1]._replace(alive=False)))
    worse, reminders = degraded._replace(status=alone), Reminders(ALL._replace(test=True))
    for days, poll, events in (
        (0, degraded, ""),
        (0.5, worse, ""),
        (0.9, None, ""),
        (1, worse, "DegradedArray"),
        (1.5, worse, "NoWriter NodeLost"),
        (2, degraded, "DegradedArray"),
        (2.5, well, ""),
        (3, degraded, ""),
        (4, None, ""),
        (5, None, "DaemonLost"),
    ):
        now_ms = int(days * INTERVAL_MS)
        due = reminders.on_poll(poll, now_ms) if poll else reminders.on_poll_failed("no", now_ms)
        assert [alert.event for alert in due] == events.split(), days
