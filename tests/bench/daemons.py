"""Benchmarks of an idle daemon's CPU and memory use, and of the run time of short commands."""

import os
import subprocess
import time
from pathlib import Path
from shutil import which

from tests.bench.figures import Figure, percentile, progress
from tests.bench.lab import clean_environment, lab, script_path
from tests.cluster.support.harness import Daemon

RSS_TARGET_MIB = 50
CPU_TARGET_PERCENT = 1.0
DETAIL_TARGET_MS = 60
FAIL_TARGET_MS = 80
IDLE_S = 6.0
SETTLE_S = 2.0
COMMANDS = 30
IMAGE_MIB = 16


def idle(base: Path, nodes: int) -> list[Figure]:
    """Measure the CPU and memory use of daemons that run one unused array."""
    with lab(base, nodes) as cluster:
        cluster.create_array(
            "r", [cluster.image(f"i{leg}", IMAGE_MIB) for leg in range(2)], clean=True
        )
        progress(f"{nodes} nodes idle for {SETTLE_S + IDLE_S:g} s")
        time.sleep(SETTLE_S)  # Let the start-up work finish.
        before = {daemon.name: _cpu_s(daemon) for daemon in cluster.live_daemons}
        began_s = time.monotonic()
        time.sleep(IDLE_S)
        passed_s = time.monotonic() - began_s
        percents = {
            daemon.name: 100 * (_cpu_s(daemon) - before[daemon.name]) / passed_s
            for daemon in cluster.live_daemons
        }
        rss_mib = {daemon.name: _rss_mib(daemon) for daemon in cluster.live_daemons}
        writer = cluster.writer().name
    part, note = f"{nodes} nodes", f"over {IDLE_S:g} s, one array"
    follower = max(value for name, value in percents.items() if name != writer)
    return [
        Figure(part, "RSS of a daemon, worst", max(rss_mib.values()), "MiB", RSS_TARGET_MIB),
        Figure(
            part, "CPU of the idle writer", percents[writer], "%", CPU_TARGET_PERCENT, note=note
        ),
        Figure(part, "CPU of an idle follower", follower, "%", CPU_TARGET_PERCENT, note=note),
    ]


def _cpu_s(daemon: Daemon) -> float:
    """Return the CPU time of the daemon's current threads (`schedstat` is in nanoseconds)."""
    tasks = Path(f"/proc/{daemon.pid}/task")
    spent_ns = 0
    for task in tasks.iterdir():
        spent_ns += int((task / "schedstat").read_text().split()[0])
    return spent_ns / 1e9


def _rss_mib(daemon: Daemon) -> float:
    text = Path(f"/proc/{daemon.pid}/status").read_text()
    line = next(line for line in text.splitlines() if line.startswith("VmRSS:"))
    return int(line.split()[1]) / 1024


def client(base: Path) -> list[Figure]:
    """Time short commands from exec to exit, alternating with a bare interpreter and with mdadm.

    There is no kernel array here, so mdadm only examines a member, which is less work.
    """
    taken: dict[str, list[float]] = {}

    def take(what: str, command: list[str]) -> None:
        taken.setdefault(what, []).append(_run_ms(command))

    with lab(base, 3) as cluster:
        images = [cluster.image(f"i{leg}", IMAGE_MIB) for leg in range(3)]
        cluster.create_array("r", images, clean=True)
        follower = cluster.others(cluster.writer())[0]
        mdcadm = [script_path("mdcadm"), "--socket", str(follower.socket)]
        leg = str(images[2])
        _run_ms([*mdcadm, "--detail", "r"])  # This untimed run fills the byte code cache.
        for number in range(COMMANDS):
            progress(f"commands, round {number + 1} of {COMMANDS}")
            take("detail", [*mdcadm, "--detail", "r"])
            take("fail", [*mdcadm, "r", "--fail", leg])
            cluster.re_add("r", leg)
            take("examine", [*mdcadm, "--examine", leg])
            take("python", [script_path("python"), "-c", "pass"])
            if mdadm := which("mdadm", path="/usr/sbin:/sbin:/usr/bin:/bin"):
                take("mdadm", [mdadm, "--examine", leg])
    return [
        *_exec_to_exit("mdcadm --detail", taken["detail"], DETAIL_TARGET_MS),
        *_exec_to_exit("mdcadm --fail", taken["fail"], FAIL_TARGET_MS),
        *_exec_to_exit("mdcadm --examine of a member", taken["examine"])[:1],
        *_exec_to_exit("mdadm --examine of the same", taken.get("mdadm", []))[:1],
        *_exec_to_exit("python -c pass", taken["python"])[:1],
    ]


def _exec_to_exit(what: str, took_ms: list[float], aim_ms: float | None = None) -> list[Figure]:
    if not took_ms:
        return []
    note = f"n={len(took_ms)}, exec to exit"
    return [
        Figure("client", f"{what}, p50", percentile(took_ms, 0.5), "ms", aim_ms, note=note),
        Figure("client", f"{what}, p99", percentile(took_ms, 0.99), "ms", note=note),
    ]


def _run_ms(command: list[str]) -> float:
    began_s = time.monotonic()
    pid = os.posix_spawn(
        command[0],
        command,
        clean_environment(),
        file_actions=[(os.POSIX_SPAWN_OPEN, fd, "/dev/null", os.O_WRONLY, 0) for fd in (1, 2)],
    )
    _, status = os.waitpid(pid, 0)
    took_ms = (time.monotonic() - began_s) * 1000
    if os.waitstatus_to_exitcode(status):
        raise subprocess.CalledProcessError(os.waitstatus_to_exitcode(status), command)
    return took_ms
