"""A disk that hangs on the writer concerns only its own array, with real daemons."""

import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from mdcluster.control.verbs import NodeArgs, Verb

pytestmark = pytest.mark.cluster


def _has_closed_gate(daemon):
    return [line for line in daemon.trace() if line["what"] == "gate"][-1]["until_ms"] == 0


def test_another_array_is_re_added_and_recovers_while_the_writers_copy_hangs(admin):
    cluster = admin.cluster
    admin.create()
    others = [cluster.image(name, 13) for name in "xy"]
    admin("a", "-CR", "s", "-l1", "-n2", "--assume-clean", *others)
    admin("a", "s", "--fail", others[1])
    admin("a", "--transfer", "a")
    old_writer = cluster.traced("a")
    old_writer.set_fault("hold-copy", "0")
    admin("a", "r", "--fail", admin.legs[1], "--add", admin.legs[2])
    cluster.until((old_writer.faults / "copy-held").exists, "the copy hangs")

    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(cluster["b"].request, Verb.TRANSFER, NodeArgs(str(uuid.uuid4()), "b"))
        cluster.until(lambda: _has_closed_gate(old_writer), "the transfer has begun")
        admin("c", "s", "--re-add", others[1])
        done.result()
    cluster.until_in_sync("s")
    admin("c", "--release", "s")

    assert cluster.writer().name == "b"
    assert "a has not finished its earlier I/O on this array" in admin("b", "--why")
    assert not [
        line for line in cluster.traced("b").trace() if line.get("member") == admin.legs[2].name
    ]
    (old_writer.faults / "hold-copy").unlink()
    cluster.until_in_sync("r")
    admin.verify(*"abc")
