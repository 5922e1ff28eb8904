"""Pauses, slow disks and many arrays, which must cause no needless fencing or elections."""

import json
import os
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from mdcluster.control.verbs import CreateArgs, Verb
from tests.cluster.support.command_results import mdcadm
from tests.cluster.support.fence_agent import AGENT
from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.traced import PACED, TracedCluster

pytestmark = pytest.mark.cluster


def waits(daemon, cause):
    found = json.loads(mdcadm(daemon, "--why", "--json").out)["waiting"]
    return [wait for wait in found if wait["cause"] == cause]


def test_a_pause_of_five_seconds_fences_nobody(tmp_path):
    """A slow machine makes the pause longer, so the delay is longer too. The scenario
    `fence-delay.txt` checks that the shipped delay is enough."""
    agent = tmp_path / "fence_process"
    agent.write_text(AGENT)
    agent.chmod(0o700)
    nodes = "".join(f"[fence.agent.nodes.{x}]\nplug = '{tmp_path}/{x}.pid'\n" for x in "abc")
    settings = f"[fence.agent]\ncommand = '{agent}'\n{nodes}"
    settings += f"[timing]\nfence_delay_ms = {TIMEOUT_S * 1000}\n"
    with TracedCluster(tmp_path, settings=settings) as cluster:
        for daemon in cluster.daemons.values():
            daemon.start()
            (tmp_path / f"{daemon.name}.pid").write_text(str(daemon.pid))
        paused = cluster.writer()
        cluster.create("r", [cluster.image(f"m{leg}", 13) for leg in range(2)])
        paused.freeze()
        time.sleep(5)
        paused.thaw()
        cluster.change_member(Verb.FAIL, "r", str(cluster.images / "m1"))
        assert cluster.serving("r") == set("abc")


def test_slow_journals_elect_a_writer_and_are_named(tmp_path):
    with TracedCluster(tmp_path) as cluster:
        for name in "abc":
            (cluster.traced(name).faults / "slow-journal").write_text("400")
        cluster.start_all()
        term = cluster.writer().status().term
        cluster.create("r", [cluster.image(f"m{leg}", 13) for leg in range(2)])
        assert cluster.writer().status().term == term
        named = {w["subject"]: w["reason"] for w in waits(cluster["a"], "state_directory")}
        for daemon in cluster.live_daemons:
            assert str(daemon.state_dir / "journal") in named[daemon.name]


@pytest.mark.soak
def test_the_writer_of_64_arrays_is_replaced_once(tmp_path):
    """MDCLUSTER_TEST_NODES=16 runs the large case, which takes minutes."""
    nodes = int(os.environ.get("MDCLUSTER_TEST_NODES", "3"))
    with (
        ThreadPoolExecutor(1) as pool,
        TracedCluster(tmp_path, nodes) as cluster,
    ):
        for daemon in cluster.daemons.values():
            (daemon.faults / "short-scan").touch()  # Each --create would scan all earlier members.
            daemon.start()
        writer = cluster.writer()
        term = writer.status().term
        for name in (f"r{number}" for number in range(64)):
            paths = tuple(str(cluster.image(f"{name}-{leg}", 13)) for leg in range(2))
            args = CreateArgs(str(uuid.uuid4()), name, 1, 2, paths, assume_clean=True)
            writer.request(Verb.CREATE, args)
        for daemon in cluster.live_daemons:
            (daemon.faults / "short-scan").unlink()
        assert writer.status().term == term
        writer.kill()
        failed = pool.submit(cluster.change_member, Verb.FAIL, "r7", str(cluster.images / "r7-1"))
        heir = cluster.writer()
        term = heir.status().term
        failed.result(TIMEOUT_S)
        for number in range(64):
            heir.until_event("sync_finished", array=f"r{number}")
        assert heir.status().term == term
        events = {line["event"] for daemon in cluster.live_daemons for line in daemon.log_lines}
        assert "superblock_failed" not in events


def test_every_node_explains_a_range_that_a_silent_writer_left_suspended(tmp_path):
    with TracedCluster(tmp_path, settings=PACED.replace("16384", "2048")) as cluster:
        cluster.start_all()
        images = [cluster.image(f"m{leg}", 64) for leg in range(2)]
        cluster.create("r", images)
        silent = cluster.traced(cluster.writer().name)
        silent.freeze_at("copy", 0)
        others = [daemon for daemon in cluster.live_daemons if daemon is not silent]
        cluster.writer_among(others).until_event("node_evicted", name=silent.name)
        for daemon in others:
            cluster.until(lambda d=daemon: waits(d, "fencing"), "the fencing is reported")
            suspended = waits(daemon, "suspended")[0]
            assert suspended["subject"] == "r" and "sectors" in suspended["reason"]
            assert suspended["by"] == [silent.name] and suspended["since_ms"] > 0
            assert "fenced" in suspended["ends"]
