"""Failovers with real daemons and agents, whose services are a start and a stop program."""

import asyncio
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest

from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from tests import released
from tests.cluster.support.commands import assert_succeeded, create, mdcadm, refusal
from tests.cluster.support.failovers import Failover
from tests.cluster.support.mixed_releases import CURRENT_PYTHON, ReleaseDaemon
from tests.nbd_client import NbdClient

pytestmark = pytest.mark.cluster


def test_the_services_follow_moves_kills_and_stops(tmp_path):
    with Failover(tmp_path) as cluster:
        cluster.start_all()
        assert not [*tmp_path.glob("?/run/failover*")], "a cluster without a group has no agent"
        cluster.command("--failover", "r", "--prefer=a,b,c")
        cluster.until_runs_on("a")

        killed = cluster.agent_pid("a")
        os.kill(killed, signal.SIGKILL)
        cluster.until(lambda: cluster.agent_pid("a") not in (0, killed), "a new agent runs")
        cluster.until_runs_on("a")
        cluster.command("--failover-move", "r", "b")
        cluster.until_runs_on("b")

        cluster["b"].kill()
        cluster.until_runs_on("a")
        assert cluster.group().cause == "host_lost"
        cluster.until(lambda: not cluster.agent_pid("b"), "the agent ends without its daemon")
        cluster["b"].start()
        cluster.writer()
        cluster.command("--drain", "b")

        assert cluster["a"].stop() == 0
        assert "a" not in cluster.running()
        cluster.until_runs_on("c")
        cluster.command("--failover-remove", "r")
        assert cluster.running() == ""
        cluster.until(lambda: not cluster.agent_pid("b"), "the agent ends without a group")


def test_services_that_outlast_their_daemon_and_agent_do_not_start_elsewhere(tmp_path):
    def problems():
        return " ".join(one.reason for one in cluster["c"].status().problems)

    with Failover(tmp_path) as cluster:
        cluster.start_all()
        cluster.command("--failover", "r", "--prefer=a,b")
        cluster.until_runs_on("a")
        os.kill(agent := cluster.agent_pid("a"), signal.SIGSTOP)
        cluster["a"].kill()
        os.kill(agent, signal.SIGKILL)
        cluster.until(lambda: "no failover agent runs" in problems(), "the fence waits")
        assert cluster.running() == cluster.group().owner == "a"
        cluster["a"].start()
        cluster.until(lambda: cluster.group().cause == "host_lost", "the services have stopped")
        cluster.until_runs_on()


CHANGING_PROGRAM = """#!/bin/sh
cd "${0%/*}"
rm -f "running/$MDCLUSTER_NODE"
test "$MDCLUSTER_ACTION" = start || exit 0
test "$MDCLUSTER_UNITS" != bad || exit 3
ls running >>twice
for device in $MDCLUSTER_DEVICES; do test -S "$device" || exit 4; done
echo $MDCLUSTER_ARRAYS $MDCLUSTER_UNITS >"running/$MDCLUSTER_NODE"
while test -e "hold-$MDCLUSTER_NODE"; do : >held; sleep 0.05; done
"""


def test_a_running_failover_changes_and_survives_kills_in_the_middle(tmp_path):
    def services(node):
        """Return the arrays and units that run, which must be those of the record."""
        cluster.until_runs_on(node)
        cluster.until(lambda: not cluster.group().is_changing, "the change has ended")
        group, words = cluster.group(), (tmp_path / "running" / node).read_text().split()
        units = [unit.removesuffix(".service") for unit in group.units]
        assert words == [*(one.array for one in group.volumes), *units]
        return " ".join(words)

    def change_and_kill(kill, *options):
        (tmp_path / "held").unlink(missing_ok=True)
        (tmp_path / "hold-a").touch()
        with ThreadPoolExecutor() as pool:
            command = pool.submit(cluster.command, "--failover", "r", *options)
            try:
                cluster.until((tmp_path / "held").exists, "the new services are starting")
                assert cluster.group().is_changing
                kill()
            finally:
                (tmp_path / "hold-a").unlink()
            command.result()

    with Failover(tmp_path) as cluster:
        cluster.program.write_text(CHANGING_PROGRAM)
        cluster.start_all()
        images = [cluster.image(x, 8) for x in "vw"]
        create(cluster, "b", "s", images, "--assume-clean", "--exclusive")
        assert_succeeded(mdcadm(cluster, "b", "--deactivate", "s"))
        cluster.command("--failover", "r", "--prefer=a,b,c")
        epoch = cluster.group().epoch

        cluster.command("--failover", "r", "--with-array=s")
        assert services("a") == "r s"
        assert "is undone" in refusal(
            cluster, "c", "--failover", "r", "--with-array=", "--unit=bad"
        )
        assert services("a") == "r s"
        cluster.command("--failover", "r", "--with-array=")
        assert services("a") == "r"
        change_and_kill(lambda: os.kill(cluster.agent_pid("a"), signal.SIGKILL), "--unit=one")
        assert (services("a"), cluster.group().epoch) == ("r one", epoch)

        change_and_kill(cluster["a"].kill, "--with-array=s", "--unit=two")
        assert services("b") == "r s two"


def test_programs_that_fail(tmp_path):
    # The pauses between the tries are multiples of `retry_max_ms`.
    with Failover(tmp_path, timeout_ms=10_000, timing="[timing]\nretry_max_ms = 500") as cluster:
        cluster.start_all()
        cluster.program.chmod(0o644)
        assert "not an executable file" in refusal(cluster, "c", "--failover", "r")
        cluster.program.chmod(0o755)

        (tmp_path / "fail-start").touch()
        assert "start_program has exited with code 3" in refusal(cluster, "c", "--failover", "r")
        cluster.until(lambda: cluster.group().earlier_failures, "the tries go on")
        assert mdcadm(cluster, "c", "--cluster", "--test").returncode
        (tmp_path / "fail-start").unlink()
        cluster.until(lambda: cluster.group().state == "running", "it starts without a command")
        cluster.program.chmod(0o644)
        assert "the failover of r: " in mdcadm(cluster, "c", "--doctor", "--json").stdout
        cluster.program.chmod(0o755)
        cluster.command("--failover-move", "r", "a")
        cluster.until_runs_on("a")

        (tmp_path / "fail-stop").touch()
        with ThreadPoolExecutor() as pool:
            pool.submit(mdcadm, cluster, "c", "--failover-move", "r", "b")
            cluster.until(lambda: "stop_program" in cluster.group().problem, "the stop is stuck")
            assert cluster.running() == cluster.group().owner == "a"
            (tmp_path / "fail-stop").unlink()
        cluster.until_runs_on("b")
    assert cluster.running() == ""


def test_a_failed_move_goes_back_and_a_suspended_outage_is_reported(tmp_path):
    async def move_during_a_backup():
        socket = cluster["a"].socket.parent / "nbd/r.sock"
        async with await NbdClient.connect(socket):
            return refusal(cluster, "c", "--failover-move", "r", "b")

    def problems():
        return " ".join(one.reason for one in cluster["c"].status().problems)

    with Failover(tmp_path) as cluster:
        cluster.start_all()
        cluster.command("--failover", "r", "--prefer=a,b")
        assert "runs on a again" in asyncio.run(move_during_a_backup())
        assert cluster.running() == "a"

        cluster.command("--failover-suspend", "r")
        (tmp_path / "fail-stop").touch()
        cluster["a"].kill()
        try:
            cluster.until(lambda: "have not stopped" in problems(), "the fence waits for the stop")
            assert cluster.running() == cluster.group().owner == "a"
        finally:
            (tmp_path / "fail-stop").unlink()
        cluster.until(lambda: "suspended (a was lost)" in problems(), "the outage is reported")
        cluster.command("--failover-resume", "r")
        assert cluster.running() == "b"


def test_services_that_are_paused_or_unwatched_are_not_healthy(tmp_path):
    def is_reported(text):
        status = cluster["c"].status()
        return status.health == "blocked" and any(text in one.reason for one in status.problems)

    with Failover(tmp_path) as cluster:
        cluster.start_all()
        cluster.command("--failover", "r", "--prefer=a")
        files = cluster.mailbox("a").directory
        # Each directory makes a write fail, as in a full /run.
        for name, text in (("lease.new", "cannot be written"), ("lock", "no failover agent")):
            cluster.until(partial(replace_by_directory, files / name), "the file is replaced")
            try:
                if name == "lock":
                    os.kill(cluster.agent_pid("a"), signal.SIGKILL)
                cluster.until(partial(is_reported, text), "the health shows it")
            finally:
                (files / name).rmdir()
            cluster.until_runs_on("a")
        assert not cluster.group().failures


def replace_by_directory(path):
    with suppress(FileExistsError):  # The daemon is writing it.
        if path.suffix != ".new":
            path.unlink()
        path.mkdir()
    return path.is_dir()


class MixedFailover(Failover):
    def _daemon(self, name, port):
        plain = super()._daemon(name, port)
        return ReleaseDaemon(name, plain.base, plain.clusterips, port)


def test_a_failover_of_the_last_release_moves_throughout_an_upgrade(tmp_path):
    def upgrade(node, owner):
        assert cluster[node].stop() == 0
        # A preferred node that is back before the next election would get the failover again.
        cluster.until(lambda: cluster.running() == owner, f"it runs on {owner}")
        cluster[node].python = CURRENT_PYTHON
        cluster[node].start()
        cluster.writer()

    def move(node):
        cluster.until(
            lambda: not mdcadm(cluster, "a", "--failover-move", "r", node).returncode, "it moves"
        )
        cluster.until_runs_on(node)

    old = released.install(tmp_path / "old", released.PREVIOUS)
    with MixedFailover(tmp_path) as cluster:
        for daemon in cluster.daemons.values():
            daemon.python = old
        cluster.start_all()
        cluster.command("--failover", "r", "--prefer=a,b,c")
        upgrade("a", owner="b")
        for writer in "ca":
            cluster.command("--transfer", writer)
            for node in "ab":
                move(node)
        for node in "bc":
            upgrade(node, owner="a")
        cluster.until(lambda: cluster["c"].status().feature_level == MAX_FEATURE_LEVEL, "the level")
        cluster.until_runs_on("a")
        move("c")
