"""`mdcadm --why` has one entry per cause."""

import pytest

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.status import WhyData
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.writer.waits import fencing_hint
from mdcluster.status.wait_ages import with_cures
from mdcluster.tools.render.causes import group_by_cause
from mdcluster.tools.render.cluster import why_text

DISK = "8a2d4b1c-0f3e-4a5b-9c6d-7e8f90a1b2c3"


def fencing(array, node="c"):
    text = f"{node} is not fenced yet: agent: no answer"
    return with_cures(WaitInfo(array, text, 3000, "fencing", (node,), fencing_hint(node)))


def unanswered(array, node="c"):
    text = f"{node} does not answer, and is not fenced yet"
    return with_cures(WaitInfo(array, text, 0, "answer", (node,), fencing_hint(node)))


FROZEN = (
    WaitInfo("data", "c has not applied the change", 5000, "apply", ("c",), "it has"),
    fencing("data"),
    fencing("logs"),
    WaitInfo("data", "writes on a wait", 4000, "unreleased", ("a",), "all have applied it"),
    unanswered("old"),
)


def test_a_frozen_node_is_one_entry_with_one_cure():
    assert why_text(WhyData(FROZEN, "a", "a")) == (
        "c is not fenced yet: agent: no answer\n"
        "    for 5.0 s; ends when the node answers or is fenced; only if its host is powered off "
        "(or data may be corrupted):\n"
        "        mdcadm --fence-ack c\n"
        "    affects data, logs, old\n"
        "    - data: c has not applied the change\n"
        "    - data: writes on a wait\n"
    )


def test_other_causes_keep_their_entries():
    degraded = WaitInfo("data", "the array is degraded", 0, "degraded", (), "you add a disk")
    slow = WaitInfo("logs", "b has not applied the change", 0, "apply", ("b",), "it has")
    causes = group_by_cause((*FROZEN, degraded, slow, fencing("data", "d")), has_writer=True)
    assert [one.root for one in causes] == [fencing("data"), degraded, slow, fencing("data", "d")]


def test_a_lost_quorum_is_one_entry_that_does_not_advise_fencing():
    waits = (
        WaitInfo("a", "all writes are suspended", 0, "lease", (), "the writer renews the lease"),
        WaitInfo("cluster", "no quorum", 0, "writer", ("b", "c"), "another voter can be reached"),
        unanswered("data", "b"),
        unanswered("data", "c"),
    )
    assert why_text(WhyData(waits, "a", "")) == (
        "cluster: no quorum\n"
        "    waiting on b, c; ends when another voter can be reached\n"
        "    - a: all writes are suspended\n"
    )


def test_a_disk_that_several_nodes_miss_is_one_entry():
    waits = [
        WaitInfo("r", f"{x} is missing sdb", 0, "member", (x, DISK), "it is back") for x in "ab"
    ]
    assert why_text(WhyData(tuple(waits), "a", "a")) == (
        "r: a is missing sdb\n    waiting on a; ends when it is back\n    - r: b is missing sdb\n"
    )


@pytest.mark.parametrize("writer", ["a", ""])
@pytest.mark.parametrize("by", [(), ("c",), ("a", DISK)])
@pytest.mark.parametrize("cause", [cause for cause in WaitCause if cause != WaitCause.ANSWER])
def test_no_wait_is_lost_and_no_uuid_is_shown(cause, by, writer):
    waits = (*FROZEN, WaitInfo("data", "something else", 0, cause, by, "later"))
    text = why_text(WhyData(waits, "a", writer))
    assert text.count("something else") == 1 and DISK not in text
