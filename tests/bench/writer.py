"""Benchmarks of the election after the writer is killed, and of commit latency."""

import mmap
import os
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from mdcluster.control.verbs import MemberArgs, Verb
from mdcluster.metadata.layout import RECORD_BYTES
from mdcluster.metadata.superblock import SUPER_BYTES
from tests.bench.figures import Figure, percentile, percentile_rows, progress
from tests.bench.lab import BenchLab, lab
from tests.cluster.support.harness import Daemon

TAKEOVER_TARGET_MS = 3000
COMMIT_TARGET_MS = 5
KEYS_TARGET_RATIO = 1.1
IMAGE_MIB = 16
COMMITS = 100
JOURNAL_BYTES = 2048
"""Roughly the size that one commit of an array adds to a journal."""


def takeover(base: Path, nodes: int, kills: int) -> list[Figure]:
    """Measure the time from killing the writer to the next election, while an array runs."""
    with lab(base, nodes) as cluster:
        cluster.create_array(
            "r", [cluster.image(f"i{leg}", IMAGE_MIB) for leg in range(2)], clean=True
        )
        took_ms: list[float] = []
        for number in range(kills):
            progress(f"{nodes} nodes: kill {number + 1} of {kills}")
            took_ms.append(_kill_writer(cluster))
    part = f"{nodes} nodes"
    return percentile_rows(part, "new writer after SIGKILL", took_ms, "ms", TAKEOVER_TARGET_MS)


def _kill_writer(cluster: BenchLab) -> float:
    """Kill the writer and restart it. Return the milliseconds until its successor was elected."""
    writer = cluster.writer()
    others = cluster.others(writer)
    seen = {daemon.name: len(daemon.log_lines) for daemon in others}
    began_s = time.monotonic()
    writer.kill()
    successor = _wait_for_new_writer(others, seen)
    took_ms = (time.monotonic() - began_s) * 1000
    assert successor is not writer
    writer.start()
    cluster.until(lambda: len(cluster.detail("r").running) == len(cluster.daemons), "all are back")
    return took_ms


def _wait_for_new_writer(daemons: list[Daemon], seen: dict[str, int]) -> Daemon:
    """Wait until all these daemons have logged a new writer, and return that writer."""
    with ThreadPoolExecutor(len(daemons)) as pool:
        waits = [pool.submit(_elected, daemon, daemons, seen) for daemon in daemons]
        names = {wait.result() for wait in waits}
    return next(daemon for daemon in daemons if daemon.name in names)


def _elected(daemon: Daemon, among: list[Daemon], seen: dict[str, int]) -> str:
    """Wait until this daemon logs a new writer, and return the writer's name."""
    old = daemon.log_lines[: seen[daemon.name]]
    names = {other.name for other in among}
    line = daemon.until_line(
        lambda line: (
            line["event"] == "writer_changed"
            and line["node"] in names
            and not any(line is one for one in old)
        ),
        "a new writer",
    )
    return str(line["node"])


def commits(base: Path, nodes: int) -> list[Figure]:
    """Time the commit that removes a spare, and compare it with the same disk writes alone.

    The spare is named by UUID, because a path would add a device scan to the measured time.
    """
    with lab(base, nodes) as cluster, ExitStack() as owned:
        commit = _committer(cluster, owned)
        bare = owned.enter_context(BareWrites(base / "bare", nodes // 2 + 1, members=2))
        commit_ms: list[float] = []
        bare_ms: list[float] = []
        for number in range(COMMITS):
            progress(f"{nodes} nodes: commit {number + 1} of {COMMITS}")
            commit_ms.append(commit())
            bare_ms.append(_timed_ms(bare.once))
    part = f"{nodes} nodes"
    beyond = {q: percentile(commit_ms, q) - percentile(bare_ms, q) for q in (0.50, 0.99)}
    return [
        *percentile_rows(part, "commit acknowledged by all", commit_ms, "ms"),
        *percentile_rows(part, "the same writes, bare", bare_ms, "ms")[:2],
        Figure(part, "commit beyond its writes, p50", beyond[0.50], "ms"),
        Figure(part, "commit beyond its writes, p99", beyond[0.99], "ms", COMMIT_TARGET_MS),
    ]


def commits_with_keys(base: Path) -> list[Figure]:
    """Time commits with and without encryption. The two clusters alternate to share any noise."""
    base.mkdir()
    took_ms: dict[bool, list[float]] = {False: [], True: []}
    with ExitStack() as owned:
        labs = {keys: owned.enter_context(lab(base / str(keys), 3, keys=keys)) for keys in took_ms}
        commit = {keys: _committer(cluster, owned) for keys, cluster in labs.items()}
        for number in range(2 * COMMITS):
            progress(f"keys: commit {number + 1} of {2 * COMMITS}")
            for keys in sorted(took_ms, reverse=number % 2 == 1):
                took_ms[keys].append(commit[keys]())
    plain_ms, keyed_ms = (percentile(values, 0.5) for values in took_ms.values())
    note = f"n={2 * COMMITS}, 3 nodes"
    return [
        Figure("keys", "commit in plain text, p50", plain_ms, "ms", note=note),
        Figure("keys", "commit with keys, p50", keyed_ms, "ms", note=note),
        Figure("keys", "with keys / plain text", keyed_ms / plain_ms, "x", KEYS_TARGET_RATIO),
    ]


def _committer(cluster: BenchLab, owned: ExitStack) -> Callable[[], float]:
    """Return a function that makes one commit and returns its duration in milliseconds."""
    cluster.create_array("r", [cluster.image(f"i{leg}", IMAGE_MIB) for leg in range(2)], clean=True)
    spare = str(cluster.image("spare", IMAGE_MIB))
    client = owned.enter_context(cluster.writer().client())

    def commit() -> float:
        client.call(Verb.ADD, MemberArgs(str(uuid.uuid4()), "r", spare))
        device = next(m.uuid for m in cluster.detail("r").members if m.state == "spare")
        remove = partial(client.call, Verb.REMOVE, MemberArgs(str(uuid.uuid4()), "r", device))
        return _timed_ms(remove)

    return commit


def _timed_ms(call: Callable[[], object]) -> float:
    began_s = time.monotonic()
    call()
    return (time.monotonic() - began_s) * 1000


class BareWrites:
    """The minimum disk writes of a commit. A quorum's journals are synced in parallel. Then all
    members in parallel get a ring record followed by a superblock, with O_DIRECT and O_DSYNC."""

    def __init__(self, base: Path, journals: int, members: int) -> None:
        base.mkdir()
        self._pool = ThreadPoolExecutor(max(journals, members))
        flags = os.O_WRONLY | os.O_CREAT
        self._journals = [
            os.open(base / f"journal{n}", flags | os.O_APPEND, 0o600) for n in range(journals)
        ]
        self._members = [
            _open_direct(base / f"member{n}", flags | os.O_DSYNC) for n in range(members)
        ]
        self._buffer = mmap.mmap(-1, max(RECORD_BYTES, SUPER_BYTES))

    def __enter__(self) -> BareWrites:
        return self

    def __exit__(self, *_: object) -> None:
        self._pool.shutdown()
        for fd in (*self._journals, *self._members):
            os.close(fd)

    def once(self) -> None:
        list(self._pool.map(self._journal, self._journals))
        list(self._pool.map(self._member, self._members))

    def _journal(self, fd: int) -> None:
        os.write(fd, bytes(JOURNAL_BYTES))
        os.fdatasync(fd)

    def _member(self, fd: int) -> None:
        with memoryview(self._buffer) as view:
            os.pwrite(fd, view[:RECORD_BYTES], 1 << 20)
            os.pwrite(fd, view[:SUPER_BYTES], 4096)


def _open_direct(path: Path, flags: int) -> int:
    """Open a preallocated file, like a member in use, with O_DIRECT if that is supported."""
    path.write_bytes(bytes(2 << 20))
    try:
        return os.open(path, flags | os.O_DIRECT, 0o600)
    except OSError:
        return os.open(path, flags, 0o600)
