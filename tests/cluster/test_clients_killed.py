"""Clients that are killed during a change, which must then take effect on all nodes or on none.

SIGKILL comes at a random moment within the command's usual duration. Repeating the command, with
the same proposal ID or a new one, must not apply the change twice.
"""

import os
import random
import signal
import socket
import subprocess
import time
from pathlib import Path

import pytest

from mdcluster.control.arrays import ArrayDetail
from tests.cluster.support import fork_server
from tests.cluster.support.command_results import mdcadm, mdcadm_command
from tests.cluster.support.harness import TIMEOUT_S, Daemon
from tests.cluster.support.request_catcher import RequestCatcher, send_again
from tests.cluster.support.traced import FULL_SPEED, TracedCluster

pytestmark = pytest.mark.cluster

IMAGE_MIB = 13
SEED = 20240
ROUNDS = 3
"""How often the test kills a client for each pair of a command and its inverse."""
State = tuple[object, ...]


def state_of(array: ArrayDetail) -> State:
    """Return the parts of an array's state that only commands can change."""
    members = tuple((m.path, m.state.value == "faulty") for m in array.members)
    return array.raid_disks, array.readonly, bool(array.paused_s), bool(array.running), members


def agreed_state(cluster: TracedCluster) -> State:
    """Wait until all nodes have applied the same commit and no sync runs. Return the state."""

    def same() -> bool:
        found = [cluster.detail("r", daemon) for daemon in cluster.live_daemons]
        return all(a.sync is None and a.events == found[0].events for a in found)

    cluster.until(same, "all nodes tell the same")
    return state_of(cluster.detail("r"))


def run_and_kill(daemon: Daemon, after_s: float, *words: str) -> None:
    client = fork_server.start(mdcadm_command(daemon, *words))
    time.sleep(after_s)  # The sleep picks the moment of the kill, and waits for no condition.
    os.kill(client.pid, signal.SIGKILL)
    client.wait(TIMEOUT_S)
    client.stderr.close()


def run_timed(daemon: Daemon, *words: str) -> float:
    """Run a command that must succeed, and return its duration in seconds."""
    began_s = time.monotonic()
    said = mdcadm(daemon, *words)
    assert said.code == 0, said
    return time.monotonic() - began_s


@pytest.mark.soak
def test_all_or_nothing_at_any_moment(tmp_path: Path) -> None:
    rng = random.Random(SEED)
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        last = str(start_with_array(cluster)[1])
        for there, back in (
            (("--readonly", "r"), ("--readwrite", "r")),
            (("--pause", "r"), ("--resume", "r")),
            (("--stop", "r"), ("--assemble", "r")),
            (("r", "--fail", last), ("r", "--re-add", last)),
        ):
            before = agreed_state(cluster)
            took_s = run_timed(cluster.live_daemons[0], *there)
            after = agreed_state(cluster)
            for _ in range(ROUNDS):
                run_timed(rng.choice(cluster.live_daemons), *back)
                assert agreed_state(cluster) == before, back
                run_and_kill(rng.choice(cluster.live_daemons), rng.uniform(0, took_s), *there)
                assert agreed_state(cluster) in (before, after), there
                # The retry has a new proposal ID.
                run_timed(rng.choice(cluster.live_daemons), *there)
                assert agreed_state(cluster) == after, there
            run_timed(cluster.live_daemons[0], *back)
            assert agreed_state(cluster) == before, back


def test_both_changes_of_a_request_or_none(tmp_path: Path) -> None:
    """--grow --add makes two changes. Both must happen, even if the client dies between them."""
    rng = random.Random(SEED)
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        images = start_with_array(cluster)
        relay = RequestCatcher(cluster.base / "relay.sock")
        words = ("--grow", "r", "-n3", "--add", str(images[2]))
        asked = cluster.live_daemons[1]
        client = subprocess.Popen(mdcadm_command(asked, *words, socket_path=relay.path))
        line = relay.catch(client)
        before = agreed_state(cluster)
        send_and_disconnect(asked, line, rng.uniform(0.0, 0.05))
        if agreed_state(cluster) != before:
            cluster.until(lambda: agreed_state(cluster)[0] == 3, "what was begun is ended")
        for daemon in (asked, *cluster.live_daemons):
            assert send_again(daemon, line)[0] == "done"
            cluster.until_in_sync("r")
            array = cluster.detail("r", daemon)
            assert (array.raid_disks, len(array.members)) == (3, 3)


def test_a_request_whose_last_change_is_refused_changes_nothing(tmp_path: Path) -> None:
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        images = start_with_array(cluster)
        before = agreed_state(cluster)
        said = mdcadm(
            cluster.live_daemons[0], "--grow", "r", "-n1", "--force", "--add", str(images[2])
        )
        assert said.code == 1 and "members are in use" in said.message
        assert agreed_state(cluster) == before


def start_with_array(cluster: TracedCluster) -> list[Path]:
    """Start the cluster, and return three images. The first two form the in-sync array `r`."""
    cluster.start_all()
    images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(3)]
    cluster.create("r", images[:2])
    cluster.until_in_sync("r")
    return images


def send_and_disconnect(daemon: Daemon, line: bytes, after_s: float) -> None:
    """Send a request and disconnect after `after_s`, like a client that is killed."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        sock.connect(str(daemon.socket))
        sock.sendall(line)
        time.sleep(after_s)
