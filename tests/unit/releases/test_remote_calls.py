"""The remote calls and the agent's questions are the same as in the previous release.

The texts below are those of that release. Its code checks the names and the records' JSON.
"""

import asyncio
import json
import subprocess

import pytest

from mdcluster.control.checkup import Checkup, Diagnostics, Finding, MemberPaths, Setting
from mdcluster.control.json_records import to_json
from mdcluster.control.member_io import MemberCounters, NodeCounters
from mdcluster.control.monitors import Coverage, Delivery, MonitorReport, NodeMonitors
from mdcluster.control.storage_test import StorageTestOp, StorageTestStep
from mdcluster.core.model.failover import Layer, LayerKind, Services, Unfitness, Volume
from mdcluster.core.rules.forecast.facts import NodeFacts
from mdcluster.failover.model import questions, records
from mdcluster.failover.model.guests import (
    Draft,
    GuestRequest,
    MoveCheck,
    MoveOutlook,
    PowerRequest,
    PreparedGuests,
    SetOffer,
)
from mdcluster.failover.model.questions import Question
from mdcluster.failover.model.records import Mailbox, Spec, Transient, json_line
from mdcluster.failover.model.stacks import StorageStack
from mdcluster.members.marks import Mark, MarkRequest
from mdcluster.runtime import calls
from mdcluster.runtime.calls import ChangesPart, WriteRequest
from mdcluster.runtime.remote import CallReply, CallRequest, RemoteCall, RemoteCalls
from tests import released
from tests.support.failover_rig import until

SERVICES = Services((Volume("r", "/srv/é"),), units=("db",))
SERVICES_TEXT = (
    '{"volumes":[{"array":"r","mount_point":"/srv/é","mount_options":""}],"units":["db"]}'
)
DRAFT = Draft(SERVICES, "n0", ("n0", "n1"), True)
CHECKUP = Checkup(
    "a", 1, "v", (Setting("k", "v"),), (Finding("e", "t", "x"),), (MemberPaths("r", "u", 2),)
)
MONITORS = NodeMonitors(
    "a", (MonitorReport("m", "", 9, (Coverage("mail", 2, 1, "", (Delivery("k", 1),)),)),)
)
DRAFT_TEXT = json.dumps(to_json(DRAFT))
CHECK = MoveCheck("r", "a", "b", 5)
CHECK_TEXT = '{"failover": "r", "source": "a", "target": "b", "guest_bits": 5}'
OUTLOOK_TEXT = '{"obstacle": null, "guests": [], "warnings": []}'
POWER = PowerRequest("r", "web", is_on=True)
POWER_TEXT = '{"failover": "r", "guest": "web", "is_on": true, "is_forced": false}'
IN_OLD_CODE = object()
"""Stands for the JSON of a record, which the previous release must write in the same way."""

# Each row has a call, an argument and its text, and a result and its JSON.
EXCHANGES = [
    (calls.CHECKUP, None, "", CHECKUP, IN_OLD_CODE),
    (calls.DIAGNOSTICS, "host.txt", "host.txt", Diagnostics(("x",)), IN_OLD_CODE),
    (
        calls.MEMBER_IO,
        None,
        "",
        NodeCounters("a", (MemberCounters("r", "m", 1, 0.5, 0),)),
        IN_OLD_CODE,
    ),
    (calls.MONITORS, True, "privileged", MONITORS, IN_OLD_CODE),
    (calls.MONITORS, False, "", MONITORS, IN_OLD_CODE),
    (calls.SYNC_SPEED, 0, "0", None, "null"),
    (calls.SYNC_SPEED, None, "", None, "null"),
    (calls.FALL_SILENT, 30, "30", None, "null"),
    (
        calls.STORAGE_TEST,
        StorageTestStep("u", StorageTestOp.END),
        '{"run": "u", "op": "end"}',
        True,
        "true",
    ),
    (calls.MARK_MEMBER, MarkRequest("r", "m"), "r m", Mark(1, 2, 3), "[1, 2, 3]"),
    (calls.MARK_MEMBER, MarkRequest("r", "m"), "r m", None, "null"),
    (calls.MEMBER_ERROR, "m", "m", "gone", '"gone"'),
    (calls.MEMBER_ERROR, "m", "m", None, '""'),
    (calls.FORECAST_FACTS, 10, "10", NodeFacts(5, unfit=(Unfitness("r", "x"),)), IN_OLD_CODE),
    (calls.FORECAST_FACTS, 0, "0", None, "null"),
    (calls.FORECAST_FACTS_CHANGED, None, "", None, "null"),
    (calls.FORECAST_DISK, "/dev/x", "/dev/x", False, "false"),
    (calls.FAILOVER_CHECK, SERVICES, SERVICES_TEXT, ["x"], '["x"]'),
    (calls.FAILOVER_ADDRESS_CHECK, SERVICES, SERVICES_TEXT, [], "[]"),
    (calls.FAILOVER_LAYER_CHECK, SERVICES, SERVICES_TEXT, [], "[]"),
    (calls.FAILOVER_PROGRAM_CHECK, None, "", [], "[]"),
    (calls.FAILOVER_NFS_CHECK, ["/a", "/b"], "/a\n/b", [], "[]"),
    (
        calls.FAILOVER_STACK,
        ["r", "s"],
        "r\ns",
        StorageStack((Layer(LayerKind.LVM, "vg"),)),
        IN_OLD_CODE,
    ),
    (calls.FAILOVER_USERS, "r", "r", ["sh"], '["sh"]'),
    (
        calls.FORECAST_SOME_FACTS,
        calls.PartialRenewal(3, "r"),
        '{"wait_s": 3, "failover": "r"}',
        None,
        "null",
    ),
    (calls.MAY_ASSEMBLE, "r", "r", True, "true"),
    (calls.GUESTS_SAFEGUARDS, None, "", ["x"], '["x"]'),
    (calls.GUESTS_PREPARE, DRAFT, DRAFT_TEXT, PreparedGuests(((),)), '{"problems": [[]]}'),
    (calls.GUESTS_DRAFT, "t", "t", DRAFT, DRAFT_TEXT),
    (calls.GUESTS_NEW, "t", "t", ["<domain/>"], '["<domain/>"]'),
    (calls.GUESTS_CHECK, "t", "t", ["x"], '["x"]'),
    (calls.GUESTS_PROBLEMS, "r", "r", ["x"], '["x"]'),
    (
        calls.GUEST_AREA_WRITE,
        WriteRequest("r", "t", 9),
        '{"array": "r", "token": "t", "size_bytes": 9}',
        [],
        "[]",
    ),
    (calls.GUEST_AREA_CHANGES, ChangesPart("t", 0), '{"token": "t", "offset_bytes": 0}', "", '""'),
    (calls.GUESTS_DEPARTURE, CHECK, CHECK_TEXT, MoveOutlook(), OUTLOOK_TEXT),
    (calls.GUESTS_ARRIVAL, CHECK, CHECK_TEXT, MoveOutlook(), OUTLOOK_TEXT),
    (calls.GUESTS_MEMORY, None, "", 64, "64"),
    (
        calls.SHUTDOWN_STATE,
        None,
        "",
        calls.ShutdownState(True, False),
        '{"has_begun": true, "has_services": false}',
    ),
    (calls.GUEST_POWER, POWER, POWER_TEXT, None, '""'),
    (calls.FAILOVER_STATUS, "r", "r", None, "null"),
    (calls.GUESTS_RUNNING_XML, GuestRequest("r", "a b"), "r/a b", "<domain/>", '"<domain/>"'),
]
# Their callers tolerate a refusal, or use them only at this release's feature level.
NEW_EXCHANGES = [
    (
        calls.GUESTS_FROM_SETS,
        GuestRequest("r", "web"),
        '{"failover": "r", "guest": "web"}',
        SetOffer(),
        '{"rank": [], "uuid": "", "bundle": [], "is_in_committed_set": false}',
    ),
]
OLD_CLASSES = {
    Checkup: "control.checkup Checkup",
    Diagnostics: "control.checkup Diagnostics",
    NodeCounters: "control.member_io NodeCounters",
    NodeMonitors: "control.monitors NodeMonitors",
    NodeFacts: "core.rules.forecast.facts NodeFacts",
    StorageStack: "failover.model.stacks StorageStack",
}
REWRITE = """
import importlib, json, sys
from mdcluster.control.json_records import from_json, to_json
for line in sys.stdin:
    module, name, text = line.split(" ", 2)
    kind = getattr(importlib.import_module(f"mdcluster.{module}"), name)
    print(json.dumps(to_json(from_json(kind, json.loads(text), name))))
"""

SPEC = Spec((records.VolumeSpec("r"),))
SPEC_TEXT = (
    '{"volumes": [{"array": "r", "mount_point": "", "mount_options": ""}], "address": "", '
    '"interface": "", "units": [], "layers": [], "more_addresses": [], "guests": [], '
    '"libvirt": false}'
)
# The answers are those of an agent without failovers. None stands for this host's problems.
QUESTIONS = [
    (questions.PROBLEMS, SPEC, SPEC_TEXT, None),
    (questions.FATAL_PROBLEMS, SPEC, SPEC_TEXT[:-1] + ', "only_fatal": true}', None),
    (questions.ADDRESS_CLAIMS, SPEC, f'{{"claims": {SPEC_TEXT}}}', [[]]),
    (
        questions.DEPARTURE,
        questions.GuestsMove("r", "b", ("web",)),
        '{"departure": {"failover": "r", "peer": "b", "guests": ["web"]}}',
        [MoveOutlook()],
    ),
    (questions.LOCK_GROUPS, "r", '{"lock": "r"}', None),
    (questions.POWER, POWER, f'{{"power": {POWER_TEXT}}}', None),
    (questions.OTHER_USERS, "r", '{"users": "r"}', [[]]),
    (questions.TRANSIENT, "r", '{"transient": "r"}', [Transient()]),
]
# An agent of the previous release gives an answer that cannot be read, which the daemon reports.
NEW_QUESTIONS = {questions.SEAL}


@pytest.fixture(scope="module")
def old_tree(tmp_path_factory):
    return tmp_path_factory.mktemp("old")


@pytest.fixture(scope="module")
def old_python(old_tree):
    return released.install(old_tree, released.PREVIOUS)


def declared(module, kind):
    return {one for one in vars(module).values() if isinstance(one, kind)}


def all_calls():
    return declared(calls, RemoteCall)


async def exchange(call, argument, result):
    """Make the call, and return the argument's text and the result's JSON as they were sent."""
    sent = {}

    def link(me):
        def send(node, message):
            sent[type(message)] = message
            nodes[node].receive(me, message)
            return True

        return RemoteCalls(me, send)

    async def handler(_caller, received):
        assert received == argument
        return result

    nodes = {name: link(name) for name in "ab"}
    nodes["b"].serve(call, handler)
    assert await nodes["a"].call("b", call, argument, 60) == result
    assert sent[CallRequest].method == call.name
    return sent[CallRequest].argument, b"".join(sent[CallReply].chunks).decode()


def test_each_call_and_question_has_a_row():
    assert {row[0] for row in EXCHANGES + NEW_EXCHANGES} == all_calls()
    assert {row[0] for row in QUESTIONS} | NEW_QUESTIONS == declared(questions, Question)


@pytest.mark.usefixtures("old_python")
def test_the_previous_release_knows_each_name(old_tree):
    source = "".join(path.read_text() for path in old_tree.rglob("*.py"))
    names = [call.name for call in all_calls()]
    assert len({*names}) == len(names)
    new = {name for name in names if f'"{name}"' not in source}
    assert new == {row[0].name for row in NEW_EXCHANGES}


def test_arguments_and_results_are_sent_as_before(old_python):
    of_records = []
    for call, argument, text, result, reply in EXCHANGES + NEW_EXCHANGES:
        sent = asyncio.run(exchange(call, argument, result))
        for value, expected, actual in zip((argument, result), (text, reply), sent, strict=True):
            if expected is IN_OLD_CODE:
                of_records.append((type(value), actual))
            else:
                assert actual == expected, call.name
    lines = "".join(f"{OLD_CLASSES[kind]} {text}\n" for kind, text in of_records)
    rewritten = subprocess.check_output([*old_python, "-c", REWRITE], input=lines, text=True)
    assert rewritten.splitlines() == [text for _, text in of_records]


async def test_an_agent_of_the_previous_release_answers_each_question(old_python, tmp_path_factory):
    mailbox = Mailbox(tmp_path_factory.mktemp("run"))
    mailbox.create()
    command = *old_python, "-m", "mdcluster.daemon.failover_agent", mailbox.run_dir
    agent = await asyncio.create_subprocess_exec(*command)
    try:
        await until(mailbox.socket.exists)
        _, as_daemon = await asyncio.open_unix_connection(mailbox.socket)
        as_daemon.write(b"\n")  # This keeps the agent running.
        for question, argument, text, expected in QUESTIONS:
            request = json_line(question.request.write(argument))
            assert request == f"{text}\n".encode()
            assert question.request.read(json.loads(request)) == argument
            reader, writer = await asyncio.open_unix_connection(mailbox.socket)
            writer.write(request)
            answer = question.answer.read(json.loads(line := await reader.read()))
            writer.close()
            assert json_line(question.answer.write(answer)) == line
            assert expected in (None, [answer])
        as_daemon.close()
    finally:
        agent.kill()
        await agent.wait()


def test_the_agents_report_keeps_the_key_of_a_resident_guest(tmp_path):
    (mailbox := Mailbox(tmp_path)).create()
    guest = records.GuestProgress("web", detail='"is_resident": "is_home":', is_resident=True)
    job = records.Job("r", 1, records.Action.RUN)
    report = records.Report((records.Progress(job, records.HostSetup(), guests=(guest,)),))
    mailbox.write(report)
    stored = json.loads((mailbox.directory / "report").read_text())["runs"][0]["guests"][0]
    assert stored["is_home"] is True and mailbox.report() == report
