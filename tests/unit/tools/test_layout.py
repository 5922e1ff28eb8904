"""The order and layout of messages: the cause first, and commands that can be pasted."""

import io
import shlex

import pytest

from mdcluster.control.arrays import Health, WaitInfo
from mdcluster.control.status import WhyData
from mdcluster.core.model.cures import Hint, mdcadm, run_first
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.refusal_texts import parse_refusal
from mdcluster.core.writer.waits import fencing_hint
from mdcluster.handlers.health_monitor import with_paths_in_advice
from mdcluster.requests.names import replace_uuids_with_paths, reworded
from mdcluster.status.wait_ages import with_cures
from mdcluster.tools.layout import message_lines
from mdcluster.tools.output import Output
from mdcluster.tools.render.cluster import cluster_text, why_text
from mdcluster.tools.render.detail import detail_text
from mdcluster.tools.render.health import health_problems
from tests.unit.control.samples import DETAIL, STATUS

DISK = "8a2d4b1c-0f3e-4a5b-9c6d-7e8f90a1b2c3"
SILENT = with_cures(WaitInfo("data", "c does not answer", 0, "answer", ("c",), fencing_hint("c")))


def lines_of(text, width=40):
    return list(message_lines(text, text.cures, width, "x: ", "  "))


def test_text_wraps_and_commands_stay_whole():
    add = mdcadm("data", "--add", "/dev/disk/by-id/wwn-0x6001405a").then("--wait", "data")
    stop = run_first("--stop", "data", node="b")
    text = Hint("it has the last copy of some data; add a mirror: ", add, "; or ", stop, "; sorry")
    assert lines_of(text) == [
        "x: it has the last copy of some data;",
        "  add a mirror:",
        "      mdcadm data --add /dev/disk/by-id/wwn-0x6001405a",
        "      mdcadm --wait data",
        "  or first run:",
        "      mdcadm --stop data  # on b",
        "  sorry",
    ]


def test_a_text_that_was_cut_before_its_command_is_kept():
    text = Hint.received("busy; run mdcadm --wa", (mdcadm("--wait", "data"),))
    assert lines_of(text) == ["x: busy; run mdcadm --wa"]


@pytest.mark.parametrize("path", ["/dev/sdb", "/my $lun", "/it's; x", "/a,b", r"/a\x20b", "/ü"])
def test_a_shell_takes_the_path_in_a_command_as_one_word(path):
    cure = mdcadm("r", "--fail", DISK).then("r", "--remove", DISK)
    refusal = Refusal(Code.BUSY, f"{DISK} is busy", Hint("run ", cure, ", or wait"))
    shown = reworded(refusal, lambda text: replace_uuids_with_paths(text, (), {DISK: path}, {}))
    text, received = shown.text, parse_refusal(shown.code, str(shown), shown.cures).text
    assert lines_of(received) == lines_of(text)
    cause, fail, remove, rest = lines_of(text, 0)
    assert (cause, rest, shown.cures) == (f"x: {path} is busy; run:", "  or wait", (cure,))
    assert shlex.split(fail) == ["mdcadm", "r", "--fail", path]
    assert shlex.split(remove) == ["mdcadm", "r", "--remove", path]


def test_a_command_for_another_node_gets_no_path_of_this_one():
    text = run_first("r", "--fail", DISK, node="b")
    assert replace_uuids_with_paths(text, (), {DISK: "/dev/sdb"}, {}) == text


def test_without_a_writer_each_report_begins_with_that_and_offers_no_change():
    no_quorum = WaitInfo("cluster", "no quorum", 0, "writer", ("b", "c"), "a voter returns")
    degraded = with_cures(WaitInfo("data", "1 of 2", 0, "degraded", (), run_first("r", "--add")))
    rating = {"health": Health.BLOCKED, "problems": (SILENT, degraded, no_quorum)}
    status = STATUS._replace(writer="", waiting=(no_quorum,), **rating)
    for report in (
        cluster_text(status, Output(io.StringIO(), io.StringIO())),
        str(list(health_problems(status))),
        detail_text(DETAIL._replace(**rating)),
        why_text(WhyData(status.problems)),
    ):
        assert report.index("no quorum") < report.index("data: ") and "mdcadm" not in report


def test_a_problem_is_one_row_except_on_a_terminal():
    array = DETAIL._replace(health=Health.DEGRADED, problems=(SILENT,))
    assert f"Problem : data: c does not answer; this ends when {SILENT.ends}\n" in detail_text(
        array
    )
    lines = detail_text(array, width=80).splitlines()
    assert max(map(len, lines)) <= 80 and "mdcadm --fence-ack c" in map(str.strip, lines)


@pytest.mark.parametrize(("paths", "word"), [({DISK: "/my lun"}, "'/my lun'"), ({}, DISK)])
def test_the_command_of_a_wait_has_the_path_if_this_node_finds_the_disk(paths, word):
    wait = with_cures(WaitInfo("r", "slow", 0, "member", (), run_first("r", "--fail", DISK)))
    data = with_paths_in_advice(WhyData((wait,), "a", "a"), paths)
    assert why_text(data).splitlines()[-1].strip() == f"mdcadm r --fail {word}"
    assert data.waiting[0].cures == wait.cures


def test_prose_that_spells_a_command_stays_prose():
    wait = mdcadm("--wait", "r")
    text = Refusal(Code.BUSY, Hint(f"{wait} timed out; repeat ", wait)).prefixed("r").text
    assert lines_of(text, 0) == [f"x: r: {wait} timed out; repeat:", f"      {wait}"]
