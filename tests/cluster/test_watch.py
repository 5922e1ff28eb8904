"""--watch on a terminal during a resync, a restart of its daemon, and the loss of the writer."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.support.harness import TIMEOUT_S, Daemon
from tests.cluster.support.traced import PACED, VERY_SLOW, TracedCluster
from tests.terminal import Terminal
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster

IMAGE_MIB = 64


def command(daemon: Daemon, *words: str) -> list[str]:
    program = [sys.executable, "-m", "mdcluster.tools.mdcadm", "--watch", *words]
    return [*program, f"--socket={daemon.socket}"]


def test_a_resync_a_restart_and_a_lost_writer_are_seen(tmp_path: Path) -> None:
    with TracedCluster(tmp_path, settings=PACED) as cluster:
        cluster.start_all()
        writer = cluster.writer()
        follower = next(daemon for daemon in cluster.live_daemons if daemon is not writer)
        # The resync waits at 75 %, so that it cannot end before the screen has shown its progress.
        for daemon in cluster.live_daemons:
            daemon.set_fault("hold-copy", str(IMAGE_MIB * 3 // 4))
        with Terminal(command(follower)) as terminal:
            terminal.until_screen(lambda text: f"writer {writer.name}" in text)
            terminal.until_screen(lambda text: "Nodes: 3 of 3 alive" in text)
            cluster.create("r", [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)])
            terminal.until_screen(
                lambda text: "/dev/md/r  raid1  2/2" in text and "on 3 nodes" in text
            )
            terminal.until_screen(lambda text: "resync [=" in text and "KiB/s" in text)
            before = len(terminal.output)
            terminal.until_screen(lambda text: "resync [===========" in text)
            sent = terminal.output[before:]  # --watch must redraw only the lines that change.
            assert sent.count(b"Nodes: ") < max(sent.count(b"resync ["), 2)
            for daemon in cluster.live_daemons:
                (daemon.faults / "hold-copy").unlink()
            cluster.until_in_sync("r")
            terminal.until_screen(lambda text: "resync" not in text.partition("Events")[0])

            follower.kill()
            terminal.until_screen(lambda text: "RECONNECTING: " in text)
            follower.start()
            terminal.until_screen(
                lambda text: "RECONNECTING" not in text and "3 of 3 alive" in text
            )
            writer.kill()
            new = cluster.writer(other_than=writer.name)
            terminal.until_screen(lambda text: f"writer {new.name}, term" in text)
            terminal.until_screen(
                lambda text: "Nodes: 2 of 3 alive" in text and " fenced  " in text
            )
            terminal.press(b"q")
            assert terminal.wait_exit() == 0
            assert terminal.attributes() == terminal.initial_attributes


def test_json_lines_of_a_real_daemon_fit_their_schema(tmp_path: Path) -> None:
    with TracedCluster(tmp_path, settings=VERY_SLOW) as cluster:
        cluster.start_all()
        process = subprocess.Popen(command(cluster["a"], "--json"), stdout=subprocess.PIPE)
        assert process.stdout is not None
        documents = [json.loads(process.stdout.readline())]
        cluster.create("r", [cluster.image(f"m{leg}", 21) for leg in range(2)])
        while not any(array["sync"] for array in documents[-1]["arrays"]):
            documents.append(json.loads(process.stdout.readline()))
        cluster.set_sync_speed(0)
        while documents[-1]["arrays"][0]["sync"]:
            documents.append(json.loads(process.stdout.readline()))
        process.terminate()
        process.communicate(timeout=TIMEOUT_S)
        for document in documents:
            schemas.check("watch", document)
