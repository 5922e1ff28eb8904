"""Changing the timings of a running cluster."""

import time

import pytest

from mdcluster.control.verbs import ReloadArgs, Verb
from tests.blocks import scattered_blocks
from tests.cluster.support.traced import TracedCluster, assert_one_open_write_gate
from tests.cluster.support.workload import Workload, verify_everywhere

pytestmark = pytest.mark.cluster


def edit(daemon, lease_ms):
    before = daemon.config.read_text().partition("[timing]")[0]
    heartbeat_ms = min(lease_ms // 4, 250)
    daemon.config.write_text(
        f"{before}[timing]\nlease_ms = {lease_ms}\nheartbeat_ms = {heartbeat_ms}\n"
    )


def until_lease(cluster, old_ms, new_ms):
    change = f"lease_ms {old_ms} -> {new_ms}"
    for daemon in cluster.live_daemons:
        daemon.until_line(lambda line: change in line.get("what", ""), change)


def test_timings_change_once_every_file_agrees_and_can_be_reset(tmp_path):
    with TracedCluster(tmp_path) as cluster:
        cluster.start_all()
        made = cluster.create("data", [cluster.image(name, 8) for name in ("d0", "d1")])
        blocks = scattered_blocks(60, made.size_sectors // 8, 3, 1)
        writer = cluster.writer()
        term = writer.status().term
        second, last = (daemon for daemon in cluster.live_daemons if daemon is not writer)
        with Workload(cluster.sockets("data"), blocks, pause_s=0.05) as load:
            for daemon in (second, writer):
                edit(daemon, 1500)
                daemon.request(Verb.RELOAD, ReloadArgs("reload"))
            cluster.until(
                lambda: (
                    ("timing", (last.name,)) in [(w.cause, w.by) for w in writer.status().waiting]
                ),
                "the writer waits for the last file",
            )
            edit(last, 1500)
            last.stop()
            last.start()  # A restart reads the new timings, just as a reload does.
            until_lease(cluster, 2000, 1500)
            load.await_progress(cluster.daemons)
        assert writer.status().term == term
        time.sleep(0.5)  # A lease from before the change can be this much longer.
        assert writer.status().lease_ms_left <= 1500
        verify_everywhere(cluster.sockets("data"), blocks)

        for daemon in cluster.live_daemons:
            daemon.kill()
            edit(daemon, 1800)
            words = daemon.command("--reset-timing")
            daemon.command = words.copy
        cluster.start_all()
        until_lease(cluster, 1500, 1800)
        assert_one_open_write_gate(cluster.live_daemons)
