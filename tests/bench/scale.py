"""Benchmarks of cost against the number of arrays and nodes. `tests.bench.plot` plots them."""

import os
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from mdcluster.control.verbs import CreateArgs, MemberArgs, NoArgs, NodeArgs, Verb
from tests.bench.daemons import _rss_mib
from tests.bench.figures import Figure, percentile, progress
from tests.bench.lab import BenchLab, lab
from tests.bench.writer import IMAGE_MIB, _committer, _wait_for_new_writer
from tests.cluster.support.harness import Daemon, WaitTimeoutError

ARRAYS = (1, 64, 256, 512)
NODES = (6, 12)
ARRAYS_FOR_NODES = 64
CPU = "CPU of the idle writer"
RSS = "RSS of a daemon, worst"
COMMIT = "commit / that of 3 nodes with one array, p50"
TARGETS = {CPU: 5.0, RSS: 150.0, COMMIT: 2.0}
IDLE_S = 7.5
"""An eighth of the period in which every array's superblocks are refreshed."""
COMPARED_IDLE_S = 20.0
KILLS = 3
COMMITS = 20
CREATORS = 16
SETTLE_LIMIT_S = 120.0


def by_arrays(base: Path, steps: tuple[int, ...] = ARRAYS) -> list[Figure]:
    """Measure three nodes with more and more arrays, then a failover and a follower's stop."""
    base.mkdir()
    figures: list[Figure] = []
    with ExitStack() as owned:
        small = owned.enter_context(lab(base / "one", 3))
        reference = _committer(small, owned)
        cluster = owned.enter_context(lab(base / "many", 3))
        commit = _committer(cluster, owned)
        for arrays in steps:
            _grow(cluster, arrays)
            figures += _costs(cluster, commit, reference, TARGETS if arrays == steps[-1] else {})
        return figures + _against_one_array(cluster, small) + _failover(cluster)


def by_nodes(base: Path) -> list[Figure]:
    base.mkdir()
    figures: list[Figure] = []
    with ExitStack() as owned:
        reference = _committer(owned.enter_context(lab(base / "one", 3)), owned)
        for nodes in NODES:
            with lab(base / str(nodes), nodes) as cluster, ExitStack() as clients:
                commit = _committer(cluster, clients)
                _grow(cluster, ARRAYS_FOR_NODES)
                figures += _costs(cluster, commit, reference, {})
    return figures


def _arrays(daemon: Daemon) -> list[dict]:
    return daemon.request(Verb.ARRAYS, NoArgs())["arrays"]


def _part(cluster: BenchLab) -> str:
    return f"{len(cluster.daemons)} nodes x {len(_arrays(cluster.writer()))} arrays"


def _grow(cluster: BenchLab, arrays: int) -> None:
    writer = cluster.writer()

    def create(number: int) -> None:
        progress(f"{len(cluster.daemons)} nodes: array {number + 1} of {arrays}")
        paths = tuple(str(cluster.image(f"r{number}-{leg}", IMAGE_MIB)) for leg in range(2))
        args = CreateArgs(str(uuid.uuid4()), f"r{number}", 1, 2, paths, assume_clean=True)
        writer.request(Verb.CREATE, args)

    before = len(_arrays(writer))
    with ThreadPoolExecutor(CREATORS) as pool:
        list(pool.map(create, range(before, arrays)))
    if before == 1 < arrays:
        # Transfer the writer role. This writer's next refresh is a minute away, so it is too idle.
        writer.request(Verb.TRANSFER, NodeArgs(str(uuid.uuid4()), cluster.others(writer)[0].name))
        writer = cluster.writer(other_than=writer.name)
        cluster.until(lambda: not writer.status().waiting, "the transfer is complete")
    _settle(cluster, writer)


def _settle(cluster: BenchLab, daemon: Daemon) -> None:
    """Wait until exactly the live nodes run every array and no resync is due."""
    end_s = time.monotonic() + SETTLE_LIMIT_S
    while any(array["running"] != len(cluster.live_daemons) for array in _arrays(daemon)) or any(
        array["sync"] for array in daemon.request(Verb.MDSTAT, NoArgs())["arrays"]
    ):
        if time.monotonic() > end_s:
            raise WaitTimeoutError(f"the arrays have not settled\n{daemon.log()}")
        time.sleep(1)


def _costs(
    cluster: BenchLab,
    commit: Callable[[], float],
    reference: Callable[[], float],
    aims: dict[str, float],
) -> list[Figure]:
    part, writer = _part(cluster), cluster.writer()
    progress(f"{part}: commits, then idle")
    pairs = [(commit(), reference()) for _ in range(COMMITS)]  # Alternate, so both share any noise.
    commit_ms, reference_ms = (percentile(column, 0.5) for column in zip(*pairs, strict=True))
    times = f"{commit_ms:.1f} / {reference_ms:.1f} ms, n={COMMITS}"
    percent, marks = _idle(writer)
    idle = f"over {IDLE_S:g} s, with {marks} periodic refreshes"
    threads = f"{len(os.listdir(f'/proc/{writer.pid}/task'))} threads on the writer"
    return [
        Figure(part, CPU, percent, "%", aims.get(CPU), note=idle),
        Figure(
            part, RSS, max(map(_rss_mib, cluster.live_daemons)), "MiB", aims.get(RSS), note=threads
        ),
        Figure(part, COMMIT, commit_ms / reference_ms, "x", aims.get(COMMIT), note=times),
    ]


def _idle(writer: Daemon) -> tuple[float, int]:
    """Return the CPU use in percent of a core, and the number of arrays refreshed meanwhile."""
    time.sleep(0.5)
    began_s, before_s = time.time(), _cpu_s(writer)
    time.sleep(IDLE_S)
    percent = 100 * (_cpu_s(writer) - before_s) / (time.time() - began_s)
    legs = (writer.base.parent / "images").glob("*-0")
    return percent, sum(leg.stat().st_mtime > began_s for leg in legs)


def _cpu_s(daemon: Daemon) -> float:
    """Return the daemon's CPU time by clock_getcpuclockid(3), which includes finished threads."""
    return time.clock_gettime(~daemon.pid << 3 | 2)


def _against_one_array(large: BenchLab, small: BenchLab) -> list[Figure]:
    """Compare the idle writers over the same period, and then failovers in turn."""
    part, writers = _part(large), (large.writer(), small.writer())
    progress(f"{part}: against one array")
    before_s = [_cpu_s(writer) for writer in writers]
    time.sleep(COMPARED_IDLE_S)
    cpu = [100 * (_cpu_s(w) - s) / COMPARED_IDLE_S for w, s in zip(writers, before_s, strict=True)]
    pairs = [(_next_commit_s(large), _next_commit_s(small)) for _ in range(KILLS)]
    took_s = [percentile(column, 0.5) for column in zip(*pairs, strict=True)]
    times = ", ".join(f"{a:.1f} / {b:.1f} s" for a, b in pairs)
    return [
        Figure(
            part,
            f"{CPU} / with one array",
            cpu[0] / cpu[1],
            "x",
            3.0,
            note="{:.1f} / {:.1f} %".format(*cpu),
        ),
        Figure(
            part,
            "writer's death to next commit / with one array",
            took_s[0] / took_s[1],
            "x",
            1.5,
            note=times,
        ),
    ]


def _next_commit_s(cluster: BenchLab) -> float:
    """Kill the writer, and time the removal of a spare that a survivor is asked for at once."""
    old = cluster.writer()
    spare = str(cluster.image(f"spare-{uuid.uuid4()}", IMAGE_MIB))
    old.request(Verb.ADD, MemberArgs(str(uuid.uuid4()), "r", spare))
    device = next(m.uuid for m in cluster.detail("r").members if m.state == "spare")
    with cluster.others(old)[0].client() as client:
        killed_s = time.monotonic()
        old.kill()
        client.call(Verb.REMOVE, MemberArgs(str(uuid.uuid4()), "r", device))
        took_s = time.monotonic() - killed_s
    _settle(cluster, cluster.writer())
    old.start()
    _settle(cluster, cluster.writer())
    return took_s


def _failover(cluster: BenchLab) -> list[Figure]:
    part, old = _part(cluster), cluster.writer()
    progress(f"{part}: failover")
    term, others = old.status().term, cluster.others(old)
    seen = {daemon.name: len(daemon.log_lines) for daemon in others}
    killed_s = time.monotonic()
    old.kill()
    new = _wait_for_new_writer(others, seen)
    elected_s = time.monotonic()
    _settle(cluster, new)
    resynced_s = time.monotonic()
    old.start()
    _settle(cluster, new)
    rejoined_s = time.monotonic()
    rss_mib = max(map(_rss_mib, cluster.live_daemons))
    old.stop(SETTLE_LIMIT_S)
    stopped_s = time.monotonic()
    assert not any(array["running"] > len(others) for array in _arrays(new)), old.log()
    return [
        Figure(part, "elections in a failover and rejoin", new.status().term - term, "", 1),
        Figure(part, "new writer after SIGKILL", elected_s - killed_s, "s"),
        Figure(part, "the restarted node runs all arrays", rejoined_s - resynced_s, "s"),
        Figure(part, "RSS after that, worst", rss_mib, "MiB", TARGETS[RSS]),
        Figure(part, "clean stop of a follower", stopped_s - rejoined_s, "s"),
    ]
