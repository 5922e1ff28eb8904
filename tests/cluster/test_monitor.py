"""--monitor on three nodes, which must send one alert per event, even across daemon restarts."""

import json
import os
import shlex
import socket
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from mdcluster.control.verbs import Verb
from tests.blocks import Block
from tests.cluster.support.command_results import create, mdcadm, mdcadm_command
from tests.cluster.support.harness import TIMEOUT_S, Daemon
from tests.cluster.support.traced import FULL_SPEED, TracedCluster
from tests.cluster.support.workload import write_now

pytestmark = pytest.mark.cluster


class Monitor:
    """One node's --monitor. It prints every event as JSON, and sends alerts to a logging script."""

    def __init__(self, daemon: Daemon, base: Path) -> None:
        self._shown = base / f"{daemon.name}.shown"
        self._sent = base / f"{daemon.name}.sent"
        program = base / f"{daemon.name}.sh"
        program.write_text(f'#!/bin/sh\necho "$@" >>{shlex.quote(str(self._sent))}\n')
        program.chmod(0o755)
        words = ("--monitor", "--scan", "--test", "--delay=1", "--json", f"--program={program}")
        self.command = mdcadm_command(daemon, *words)

    @contextmanager
    def running(self) -> Iterator[None]:
        with self._shown.open("wb") as out, subprocess.Popen(self.command, stdout=out) as process:
            try:
                yield
            finally:
                process.terminate()
                process.wait(TIMEOUT_S)

    def shown(self, event: str) -> bool:
        lines = self._shown.read_text().splitlines(keepends=True)
        return event in [json.loads(line)["event"] for line in lines if line.endswith("\n")]

    def sent(self) -> list[str]:
        return self._sent.read_text().splitlines() if self._sent.exists() else []


def test_one_alert_per_event_even_when_a_daemon_restarts(tmp_path: Path) -> None:
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster, ExitStack() as running:
        cluster.start_all()
        images = [cluster.image(f"m{leg}", 13) for leg in range(2)]
        assert create(cluster["a"], "r", *images).code == 0
        cluster.until_running("r", cluster.daemons)
        monitors = {d.name: Monitor(d, tmp_path) for d in cluster.live_daemons}
        writer = cluster.writer()
        # A follower repeats an alert if the writer's monitor may have started too late for it.
        running.enter_context(monitors[writer.name].running())
        cluster.until(monitors[writer.name].sent, "the writer's monitor runs")
        for name in monitors.keys() - {writer.name}:
            running.enter_context(monitors[name].running())

        def all_show(event: str, *names: str) -> None:
            seen = [monitors[name] for name in names or monitors]
            cluster.until(lambda: all(m.shown(event) for m in seen), f"{event} is shown")

        all_show("TestMessage")
        follower = next(d for d in cluster.live_daemons if d is not writer)
        cluster.change_member(Verb.FAIL, "r", str(images[1]))
        all_show("Fail")

        assert follower.stop() == 0
        all_show("NodeLost", writer.name)
        follower.start()
        cluster.until_running("r", cluster.daemons)
        all_show("NodeBack", writer.name)

        cluster.change_member(Verb.READD, "r", str(images[1]))
        all_show("SpareActive")
        cluster.stop_array("r")
        all_show("DeviceDisappeared")  # By now, each monitor has sent all earlier alerts.
        device, leg, name = "/dev/md/r", str(images[1]), "mdcluster"
        sent = Counter(line for m in monitors.values() for line in m.sent())
        others = ("Rebuild", "DeviceDisappeared")  # Whether these are sent depends on timing.
        told = {line: count for line, count in sent.items() if not line.startswith(others)}
        assert told == {
            f"TestMessage {device}": 3,
            f"Fail {device} {leg}": 1,
            f"NodeLost {name} {follower.name}": 1,
            f"NodeBack {name} {follower.name}": 1,
            f"SpareActive {device} {leg}": 1,
        }
        assert all(count == 1 for line, count in sent.items() if line not in told)
        assert {m for m in monitors if len(monitors[m].sent()) > 1} == {writer.name}


def test_a_follower_alerts_for_a_writer_without_a_monitor_and_knows_the_cause(
    tmp_path: Path,
) -> None:
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        images = [cluster.image(f"m{leg}", 13) for leg in range(2)]
        cluster.create("r", images, assume_clean=True)
        writer = cluster.writer()
        follower = next(d for d in cluster.live_daemons if d is not writer)
        monitor = Monitor(follower, tmp_path)
        with monitor.running():
            cluster.until(monitor.sent, "the test message is sent")
            assert mdcadm(writer, "/dev/md/r", "--fail", str(images[1])).code == 0
            cluster.until(lambda: f"Fail /dev/md/r {images[1]}" in monitor.sent(), "Fail is sent")

        def until_cause(daemon: Daemon, count: int, start: str) -> None:
            def shown() -> bool:
                found = cluster.detail("r", daemon).failures
                return any(x.recent == count and x.cause.startswith(start) for x in found)

            cluster.until(shown, f"{daemon.name} shows failure {count}")

        until_cause(follower, 1, "requested by ")
        cluster.change_member(Verb.READD, "r", str(images[1]))
        cluster.until_in_sync("r")
        (cluster.traced(writer.name).faults / f"eio-{images[1].name}").touch()
        images[1].unlink()  # so that the other nodes confirm the error
        write_now(cluster.sockets("r")[writer.name], Block(0, 0))
        for daemon in cluster.live_daemons:
            until_cause(daemon, 2, "seen by ")
        assert follower.stop() == 0
        follower.start()
        cluster.until_running("r", cluster.daemons)
        until_cause(follower, 2, "seen by ")


@pytest.mark.skipif(os.geteuid() != 0, reason="mounts take root")
def test_alerts_in_syslog(tmp_path: Path) -> None:
    """The monitor runs in its own mount namespace, where /dev/log leads to the test's socket."""
    with (
        TracedCluster(tmp_path, 1) as cluster,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as log,
    ):
        log.bind(str(tmp_path / "log"))
        log.settimeout(TIMEOUT_S)
        cluster.start_all()
        images = [cluster.image(f"m{leg}", 13) for leg in range(2)]
        assert create(cluster["a"], "r", *images).code == 0
        cluster.change_member(Verb.FAIL, "r", str(images[1]))
        words = mdcadm_command(cluster["a"], "--monitor", "--oneshot", "--syslog", "--test", "r")
        script = (  # The new /dev keeps /dev/shm, because `tmp_path` may be there.
            f"cd {shlex.quote(str(tmp_path))} && mkdir dev && mount -t tmpfs none dev && "
            "mkdir dev/shm && mount --bind /dev/shm dev/shm && mknod -m 666 dev/null c 1 3 && "
            f'ln -s "$PWD/log" dev/log && mount --rbind dev /dev && {shlex.join(words)}'
        )
        subprocess.run(["unshare", "--mount", "sh", "-c", script], timeout=TIMEOUT_S, check=True)
        said = [log.recv(4096).decode() for _ in range(2)]
    for line, (level, event) in zip(said, ((6, "TestMessage"), (2, "DegradedArray")), strict=True):
        assert line.startswith(f"<{3 << 3 | level}>"), "facility daemon, by severity"
        assert line.rstrip("\0").endswith(f": {event} event detected on md device /dev/md/r")
        assert " mdcadm[" in line
