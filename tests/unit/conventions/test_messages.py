"""Rules for messages to people, checked for every change, request and wait that the source has."""

import ast
import re
from dataclasses import replace
from types import SimpleNamespace
from typing import get_args, get_type_hints

import pytest

from mdcluster.config.settings import Settings
from mdcluster.control.event_kinds import format_fields
from mdcluster.control.verbs import (
    ARGS,
    ChangeArgs,
    MemberStep,
    Scope,
    SyncActionName,
    Verb,
)
from mdcluster.core.model.array import MemberState, SyncKind
from mdcluster.core.model.changes import Change, DryRunPlan, FailMember, PlannedChange
from mdcluster.core.model.features import tag_of
from mdcluster.daemon.checks import bundle
from mdcluster.runtime import observe
from mdcluster.status.differences import DisplayNames
from mdcluster.status.dry_run import describe_plan
from mdcluster.status.request_options import request_options
from mdcluster.tools.cli.table import OPTIONS
from mdcluster.tools.output import waiting_text
from mdcluster.tools.render import dry_run
from tests.unit.conventions import syntax
from tests.unit.requests import kit

CLASS_NAME = re.compile(r"[A-Z][a-z]+[A-Z]|_")
DISK = "8a2d4b1c-0f3e-4a5b-9c6d-7e8f90a1b2c3"


@pytest.mark.parametrize("change", get_args(Change), ids=tag_of)
def test_a_change_is_described_without_its_class_name(change):
    tag = tag_of(change)
    step = {"change": tag, "entry": ["paused: no -> yes"]}
    plan = dry_run.verbose_text({"writer": "a", "changes": [step, step]}, "pause it")
    for text in (format_fields({"change": tag, "why": "it is busy"}), plan):
        assert tag not in text and not CLASS_NAME.search(text)


def test_syncs_have_the_names_of_the_manual():
    names = [format_fields({"sync": kind.value}) for kind in SyncKind]
    assert names == ["resync", "recovery", "bitmap resync", "check", "repair"]


SAMPLES = {
    str: "x",
    int: 8,
    bool: True,
    Scope: Scope.NODE,
    SyncActionName: SyncActionName.CHECK,
    tuple[str, ...]: ("x",),
    tuple[MemberStep, ...]: (MemberStep(Verb.ATTACH, "x"), MemberStep(Verb.REPLACE, "y", "x")),
}


@pytest.mark.parametrize("verb", [verb for verb in Verb if issubclass(ARGS[verb], ChangeArgs)])
def test_a_request_is_recorded_with_every_value_as_options_of_mdcadm(verb):
    cls, hints = ARGS[verb], get_type_hints(ARGS[verb])
    samples = {name: SAMPLES.get(x) or SAMPLES[get_args(x)[0]] for name, x in hints.items()}
    plain = cls(**{name: samples[name] for name in cls._fields if name not in cls._field_defaults})
    for name in cls._field_defaults:
        changed = plain._replace(**{name: samples[name]})
        assert request_options(verb, changed) != request_options(verb, plain), name
    options = re.findall(r"--([^ =]+)", request_options(verb, cls(**samples)))
    assert options and set(options) <= set(OPTIONS)


def test_events_name_members_and_keep_their_uuids_for_programs():
    published = []

    class Sink:
        def wanted(self, kind):
            return True

        def publish(self, kind, **fields):
            published.append(fields)

    stream = observe.EventStream(Sink(), "a", {DISK: "/dev/sdb"}.get)
    stream.receive("member_failed", {"device": DISK, "why": f"{DISK} is gone, see /run/{DISK}"})
    (fields,) = published
    assert fields["device"] == DISK
    del fields["time"], fields["on"]
    assert format_fields(fields) == f"/dev/sdb, /dev/sdb is gone, see /run/{DISK}"


def plan_of_failure(state, *roles):
    """Return the dry run that fails the members in `roles`, on a node that finds no member."""
    changes, steps = [], []
    for role in roles:
        lost = next(member for member in state.members if member.role == role)
        failed = replace(lost, state=MemberState.FAULTY, role=-1)
        after = replace(state, members=tuple(failed if m is lost else m for m in state.members))
        changes.append(FailMember(state.uuid, lost.device, ""))
        steps.append(PlannedChange(state, after, "", (), ()))
        state = after
    return describe_plan(changes, DryRunPlan(tuple(steps)), DisplayNames("a", {}, {}, ("a",)))


@pytest.mark.parametrize(
    ("level", "disks", "gone", "roles", "warning"),
    [
        (1, 2, (), (1,), "loses its redundancy"),
        (1, 3, (), (1,), "2 copies remain"),
        (1, 3, (), (1, 2), "loses its redundancy"),
        (10, 4, (), (0,), "loses its redundancy"),
        (10, 4, (0,), (2,), "loses its redundancy"),
    ],
)
def test_a_dry_run_warns_of_lost_redundancy(level, disks, gone, roles, warning):
    state = kit.mirror()
    members = tuple(
        replace(state.members[0], device=f"{DISK[:-1]}{role}", number=role, role=role)
        for role in range(disks)
        if role not in gone
    )
    state = replace(state, level=level, layout=0x102, raid_disks=disks, members=members)
    plan = plan_of_failure(state, *roles)
    (risk,) = plan.risks
    assert warning in risk
    assert DISK[:-1] not in str(plan) and f"member {roles[0]}: in sync" in str(plan)


def test_waiting_is_not_said_twice():
    assert waiting_text("waiting for a writer") == "waiting for a writer"
    assert waiting_text("a sync is being paused") == "waiting: a sync is being paused"


def test_no_message_has_a_plural_in_brackets():
    pattern = re.compile(r'"[^"\n]* [a-z-]+\(s\)[^"\n]*"')
    assert [found for text in syntax.sources().values() for found in pattern.findall(text)] == []


def _reasons_of_waits():
    """Yield the beginning of each literal that a function may use as the reason of a wait."""
    for source in (x for x in syntax.sources().values() if re.search(r"\bWait(Info)?\(", x)):
        for function in syntax.nodes(source, ast.FunctionDef):
            nodes = list(ast.walk(function))
            calls = [x for x in nodes if isinstance(x, ast.Call)]
            calls = [x for x in calls if getattr(x.func, "id", "") in ("Wait", "WaitInfo")]
            values = [argument for call in calls for argument in call.args[1:3]]
            assigned = (x for x in nodes if calls and isinstance(x, ast.Assign))
            values += [x.value for x in assigned if getattr(x.targets[0], "id", "") == "text"]
            for value in values:
                first = value.values[0] if isinstance(value, ast.JoinedStr) else value
                if isinstance(first, ast.Constant) and isinstance(first.value, str):
                    yield first.value


def test_the_reason_of_a_wait_does_not_begin_with_a_verb():
    """It is printed after a name and a colon, where "data: is degraded" is no sentence."""
    reasons = list(_reasons_of_waits())
    assert len(reasons) > 30
    assert [text for text in reasons if re.match(r"(is|has|does|may|runs) ", text)] == []


async def test_the_report_has_the_log_file_of_a_daemon_without_journald(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(bundle, "_STDERR", tmp_path / "log")
    config = SimpleNamespace(running=Settings(), loaded=Settings())
    files = bundle.SupportBundle(lambda: config, None, None)
    assert (await files.file("daemon.log")).lines == ()
    (tmp_path / "log").write_text("started\nstopped\n")
    assert (await files.file("daemon.log")).lines == ("started", "stopped")
