"""Elections among real daemons that die or freeze, and the errors that prevent a daemon's start."""

import contextlib
import os
import resource
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from mdcluster.control.verbs import NodeArgs, ReloadArgs, Verb
from mdcluster.runtime.journal.store import NEW_JOURNAL_HEADER
from tests.cluster.support import fork_server
from tests.cluster.support.admin import InProcessMdcadm
from tests.cluster.support.harness import DAEMON, TIMEOUT_S, Cluster, free_ports, until_readable
from tests.cluster.support.traced import FULL_SPEED, TracedCluster

pytestmark = pytest.mark.cluster

FULL_JOURNAL_BYTES = len(NEW_JOURNAL_HEADER) + 102
"""A journal size with room for the start-up records, but not for a persisted term and vote."""


def run_failing_daemon(command: list[str]) -> tuple[int, str]:
    """Run a daemon that is expected not to start, and return its exit code and stderr."""
    done = fork_server.run(command)
    return done.returncode, done.stderr


def test_one_writer_and_another_when_it_is_killed(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_all()
        first = cluster.writer()
        term = first.status().term
        first.kill()
        second = cluster.writer(other_than=first.name)
        assert second.status().term > term
        first.start()
        assert cluster.writer().status().term >= second.status().term
        first.until_text("start 2")


def test_a_frozen_writer_wakes_up_as_a_follower(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_all()
        first = cluster.writer()
        others = [daemon for daemon in cluster.live_daemons if daemon is not first]
        first.freeze()
        cluster.writer_among(others)
        first.thaw()
        first.until_event("stalled")
        assert cluster.writer(other_than=first.name) in others


def test_each_writer_stops_cleanly(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_all()
        first = cluster.writer()
        assert first.stop() == 0
        assert "stopped cleanly" in first.log_text
        second = cluster.writer(other_than=first.name)
        assert second.stop() == 0
        (last,) = cluster.live_daemons
        assert last.stop() == 0


def test_an_administrator_moves_the_writer(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_all()
        first = cluster.writer()
        target = next(daemon for daemon in cluster.live_daemons if daemon is not first)
        target.request(Verb.TRANSFER, NodeArgs("move-1", target.name))
        assert cluster.writer(other_than=first.name) is target


def test_a_second_daemon_is_refused_and_the_first_not_disturbed(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_all()
        daemon = cluster["a"]
        code, said = run_failing_daemon(daemon.command())
        assert code == 2
        assert f"pid {daemon.pid}" in said
        assert "in use" in said
        assert len(said.splitlines()) == 1
        assert daemon.status().node == "a"


def test_a_port_in_use_is_named(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        daemon = cluster["a"]
        with socket.create_server(("127.0.0.1", daemon.port)):
            code, said = run_failing_daemon(daemon.command())
        assert code == 4
        assert f"127.0.0.1:{daemon.port}" in said
        assert "another mdclusterd" in said
        cluster.start_all()


@pytest.mark.parametrize(
    ("file", "content", "words"),
    [
        ("clusterips", "300.0.0.1 a\n", ("clusterips:1:1:",)),
        ("clusterips", "127.0.0.1:1 b\n127.0.0.1:2 c\n", ("no line", "'a'")),
        ("mdcluster.toml", "[timing]\nlease_ms = 1\n", ("mdcluster.toml", "lease_ms")),
        ("mdcluster.toml", "[timings]\n", ("unknown section", "timing")),
    ],
)
def test_configuration_errors_prevent_the_start(
    tmp_path: Path, file: str, content: str, words: tuple[str, ...]
) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        daemon = cluster["a"]
        (cluster.clusterips if file == "clusterips" else daemon.config).write_text(content)
        code, said = run_failing_daemon(daemon.command())
        assert code == 1
        for word in words:
            assert word in said
        assert "Traceback" not in said
        assert not daemon.state_dir.exists()


def test_a_damaged_journal_is_refused_and_left_alone(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        daemon = cluster["a"]
        cluster.start_all()
        daemon.kill()
        journal = daemon.state_dir / "journal"
        data = bytearray(journal.read_bytes())
        data[40] ^= 1
        journal.write_bytes(bytes(data))
        code, said = run_failing_daemon(daemon.command())
        assert code == 3
        assert "is damaged at byte" in said
        assert journal.read_bytes() == bytes(data)


def test_check_gives_a_verdict_and_starts_nothing(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        daemon = cluster["a"]
        done = fork_server.run(daemon.command("--check"))
        assert done.stdout.endswith("Verdict: mdclusterd can start.\n")
        assert (done.returncode, done.stderr) == (0, "")
        with daemon.clusterips.open("a") as file:
            file.write(f"nowhere.invalid:7000 z\n{socket.gethostname()}:7001 y\n")
            file.write(f"{socket.gethostbyname(socket.gethostname())}:7001 x\n")
        code, said = run_failing_daemon(daemon.command("--check"))
        assert code == 4
        assert "other nodes cannot reach the loopback address 127.0.0.1" in said
        assert "warning: host name 'nowhere.invalid' cannot be resolved" in said
        assert "warning: y and x both have the address" in said
        assert not daemon.state_dir.exists()
        version = subprocess.run(
            [*DAEMON, "--version"], capture_output=True, text=True, timeout=TIMEOUT_S, check=True
        )
        assert version.stdout.startswith("mdclusterd 0.")


def test_a_full_state_directory_costs_the_vote_and_is_reported(tmp_path: Path) -> None:
    """A node that cannot persist its vote is not elected, says why, and leaves no torn record."""
    with Cluster(tmp_path, nodes=1) as cluster:
        daemon = cluster["a"]
        daemon.start(file_max_bytes=FULL_JOURNAL_BYTES)
        line = daemon.until_event("state_directory_failed")
        assert "File too large" in line["why"]
        assert daemon.status().writer == ""
        waiting = daemon.status().waiting
        assert any(w.cause == "state_directory" for w in waiting), waiting
        daemon.kill()
        assert (daemon.state_dir / "journal").stat().st_size <= FULL_JOURNAL_BYTES
        cluster.start_all()
        assert not any("cut off" in line.get("text", "") for line in daemon.log_lines)


def test_a_first_start_without_room_for_a_journal_costs_nothing(tmp_path: Path) -> None:
    """The failed start stores a node identity but no vote, so the next start can succeed."""
    with Cluster(tmp_path, nodes=1) as cluster:
        daemon = cluster["a"]
        daemon.start(file_max_bytes=80)
        daemon.until_line(lambda line: "File too large" in str(line), "why it ends")
        assert daemon.process is not None and daemon.process.wait(TIMEOUT_S) == 3
        cluster.start_all()
        assert cluster.writer() is daemon


def test_a_state_directory_that_has_room_again_is_used_again(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        daemon = cluster["a"]
        daemon.start(file_max_bytes=FULL_JOURNAL_BYTES)
        daemon.until_event("state_directory_failed")
        resource.prlimit(daemon.pid, resource.RLIMIT_FSIZE, (1 << 40, resource.RLIM_INFINITY))
        daemon.until_event("state_directory_recovered")
        assert cluster.writer() is daemon


def send_garbage(port: int, garbage: bytes) -> None:
    """Send `garbage`, and wait until the daemon disconnects, which it may do during the send."""
    with socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_S) as sock:
        with contextlib.suppress(OSError):
            sock.sendall(garbage)
            sock.shutdown(socket.SHUT_WR)
        assert until_readable(sock)


def test_garbage_on_the_port_changes_nothing(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_all()
        writer = cluster.writer()
        term = writer.status().term
        for garbage in (b"GET / HTTP/1.0\r\n\r\n", os.urandom(70_000), b"\xff" + bytes(63)):
            send_garbage(writer.port, garbage)
        assert cluster.writer() is writer
        assert writer.status().term == term
        writer.until_text("refused (")


def test_a_changed_file_is_read_on_request_and_a_bad_one_is_not_used(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_all()
        daemon = cluster["b"]
        good = cluster.clusterips.read_text()
        cluster.clusterips.write_text(good + "999.1.1.1 x\n")
        daemon.signal(signal.SIGHUP)
        daemon.until_line(lambda line: "not reloaded" in line.get("text", ""), "the mistake")
        assert cluster.writer().alive
        cluster.clusterips.write_text(good + f"127.0.0.1:{free_ports(1)[0]} x spectator\n")
        daemon.request(Verb.RELOAD, ReloadArgs("reload-1"))
        daemon.until_line(lambda line: "4 nodes" in line.get("text", ""), "the new file")
        cluster.writer()


def test_a_reload_changes_the_speed_of_a_running_resync(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    slow = FULL_SPEED.replace("[resync]", "[resync]\nspeed_max_kib = 16")
    with TracedCluster(tmp_path, settings=slow) as cluster:
        cluster.start_all()
        cluster.create("r", [cluster.image(f"m{leg}", 24) for leg in range(2)])
        writer = cluster.until_synced_to("r", 1)
        text = writer.config.read_text().replace('level = "debug"', 'level = "info"')
        writer.config.write_text(text.replace("speed_max_kib = 16\n", ""))
        assert cluster.detail("r").sync is not None
        code, _, err = InProcessMdcadm(capsys)(writer, "--reload")
        assert code == 0 and "restart this daemon to apply the changes to log" in err
        cluster.until_in_sync("r")


@pytest.mark.soak
def test_the_first_writer_may_be_killed_as_soon_as_the_harness_names_it(tmp_path):
    """Slow journals widen the gap between the first election and the first commit."""
    with TracedCluster(tmp_path) as cluster:
        for name in cluster.daemons:
            (cluster.traced(name).faults / "slow-journal").write_text("300")
        cluster.start_all()
        first = cluster.writer()
        first.kill()
        assert cluster.writer(other_than=first.name).status().uuid
