"""The time from the writer's death until hundreds of arrays are resynced, and where it goes."""

import os
import time
from collections import Counter
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.daemon.resources import REALTIME_PRIORITY
from mdcluster.handlers import clone_monitor
from tests.bench import scale
from tests.bench.figures import Figure, progress
from tests.bench.lab import BenchLab
from tests.blocks import scattered_blocks
from tests.cluster.support.harness import Daemon, WaitTimeoutError
from tests.cluster.support.two_nodes import QuorumDisk
from tests.cluster.support.workload import write_now
from tests.etcd import Etcd

WRITTEN_ARRAYS = 10
TARGET_S = 10.0
SCAN_S = 4.0
POLL_S = 0.2
BUSY_CPU_SHARE = 0.2


def three_nodes(base: Path, arrays: int) -> list[Figure]:
    base.mkdir()
    return _measure(base, 3, "", arrays)


def with_disk(base: Path, arrays: int) -> list[Figure]:
    base.mkdir()
    return _measure(base, 2, QuorumDisk(base / "quorum").settings, arrays)


def with_etcd(base: Path, arrays: int) -> list[Figure]:
    base.mkdir()
    with Etcd(base / "server") as etcd:
        # A real etcd has its own host. Here, the daemons' real-time threads would starve it.
        for thread in os.listdir(f"/proc/{etcd.process.pid}/task"):
            with suppress(PermissionError):
                priority = os.sched_param(REALTIME_PRIORITY + 1)
                os.sched_setscheduler(int(thread), os.SCHED_RR, priority)
        return _measure(base, 2, f"[quorum]\netcd = '{etcd.url}'\n", arrays)


def _measure(base: Path, nodes: int, settings: str, arrays: int) -> list[Figure]:
    settings += "[log]\nlevel = 'debug'\n"  # Only this level has the commits.
    with BenchLab(base, nodes, settings=settings) as cluster:
        cluster.start_all()
        scale._grow(cluster, arrays)
        daemons = cluster.live_daemons
        cluster.until(lambda: all(d.status().quorum.alive == 3 for d in daemons), "3 votes")
        _avoid_scan_of_new_disks()
        figures = _kill_writer(cluster, f"{base.name}: {nodes} nodes x {arrays}", arrays)
        for daemon in cluster.live_daemons:
            daemon.kill()  # A clean stop would commit every array again.
        return figures


def _avoid_scan_of_new_disks() -> None:
    """The daemons scan all disks once after some were added, which is no part of a failover."""
    left_s = -time.monotonic() % clone_monitor.INTERVAL_S
    if left_s < 1.5 * TARGET_S:
        time.sleep(left_s + SCAN_S)


def _kill_writer(cluster: BenchLab, part: str, arrays: int) -> list[Figure]:
    progress(f"{part}: failover")
    old = cluster.writer()
    others, term = cluster.others(old), old.status().term
    for number in range(WRITTEN_ARRAYS):
        socket = old.base / f"run/nbd/r{number * arrays // WRITTEN_ARRAYS}.sock"
        write_now(socket, scattered_blocks(60, 1024, 1)[0])
    for daemon in others:
        daemon.log_lines.clear()
    before_s, killed_s = {daemon.name: scale._cpu_s(daemon) for daemon in others}, time.time()
    old.kill()
    new = cluster[others[0].until_event("writer_changed")["node"]]
    new.until_event("node_fenced")
    took_s = _await_resynced(new, len(others)) - killed_s
    figures = [Figure(part, "nothing left to do after SIGKILL", took_s, "s")]
    for daemon in others:
        what = f"CPU time of the {'new writer' if daemon is new else 'follower'}"
        figures.append(Figure(part, what, scale._cpu_s(daemon) - before_s[daemon.name], "s"))
    figures.append(Figure(part, "elections", new.status().term - term, "", 1))
    return figures + _timeline(part, new, killed_s)


def _await_resynced(writer: Daemon, nodes: int) -> float:
    """Return the time at which nothing was left to do. A query of all arrays would slow the writer
    down, so it is asked only while it is nearly idle."""
    end_s = time.monotonic() + scale.SETTLE_LIMIT_S
    while time.monotonic() < end_s:
        before_s = scale._cpu_s(writer)
        time.sleep(POLL_S)
        if scale._cpu_s(writer) - before_s > BUSY_CPU_SHARE * POLL_S:
            continue
        asked_s = time.time()
        if all(array["running"] == nodes for array in scale._arrays(writer)):
            rows = writer.request(Verb.MDSTAT, NoArgs())["arrays"]
            if not any(row["sync"] for row in rows):
                return asked_s
    raise WaitTimeoutError(f"the arrays have not settled\n{writer.log()}")


def _timeline(part: str, writer: Daemon, killed_s: float) -> list[Figure]:
    steps: dict[str, list[float]] = {}
    commits = Counter[str]()
    for line in list(writer.log_lines):
        step = line["event"]
        if step == "committed" and line["key"] != "cluster":
            commits[line["key"]] += 1
            step = f"commit {commits[line['key']]} of an array"
        elif step in ("witness_lost", "writer_stood_down", "stalled"):
            step = f"{step} ({line['why']})"
        elif step not in ("writer_changed", "node_fenced", "sync_finished"):
            continue
        at_s = datetime.fromisoformat(line["time"]).timestamp() - killed_s
        steps.setdefault(step, []).append(at_s)
    resynced = steps.pop("sync_finished")
    assert len(resynced) >= WRITTEN_ARRAYS
    return [Figure(part, "all resynced", resynced[-1], "s", TARGET_S)] + [
        Figure(part, f"last {step}", times[-1], "s", note=f"n={len(times)}, from {times[0]:.1f} s")
        for step, times in steps.items()
    ]
