"""A cluster of daemons with tracing and fault injection, and safety checks on their traces."""

import json
import socket
import sys
import uuid
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

from mdcluster.control.arrays import ArrayDetail
from mdcluster.control.client import RefusedError
from mdcluster.control.status import WhyData
from mdcluster.control.verbs import (
    ArrayArgs,
    CreateArgs,
    MemberArgs,
    NoArgs,
    StopArgs,
    SyncSpeedArgs,
    Verb,
)
from tests.blocks import BLOCK_BYTES, Block
from tests.cluster.support.faulty_daemon_env import FAULTS_ENV_VAR
from tests.cluster.support.harness import TIMEOUT_S, Cluster, Daemon
from tests.cluster.support.images import SECTOR_BYTES, superblock

REPOSITORY = Path(__file__).parents[3]
WINDOW_KIB = 1024
WINDOW_SECTORS = 2 * WINDOW_KIB
FULL_SPEED = f"""
[resync]
window_min_kib = {WINDOW_KIB}
window_max_kib = {WINDOW_KIB}
[log]
level = "debug"
"""
"""Settings for a full-speed sync: the writer announces the next 1 MiB window during each copy."""
PACED = FULL_SPEED.replace("[resync]", "[resync]\nspeed_max_kib = 16384")
"""Settings for a sync at 16 MiB/s: writes to a window resume before the next one is suspended."""
VERY_SLOW = FULL_SPEED.replace("[resync]", "[resync]\nspeed_max_kib = 256")
"""Settings for a test that must find a sync still running: 4 s per MiB until `set_sync_speed`."""
CHECKPOINTS = "[timing]\ncheckpoint_ms = 200\n"
"""Settings for a test of checkpoints, which a short sync would otherwise not reach."""
SLOW_COPY_MS = 40
"""The delay that tests add to each sync write, so that a full-speed resync lasts long enough."""


class TracedDaemon(Daemon):
    """A daemon that runs `faulty_daemon.py`. Files in its `faults` directory inject faults."""

    @property
    def faults(self) -> Path:
        return self.base / "faults"

    def command(self, *options: str) -> list[str]:
        around = ["env", f"PYTHONPATH={REPOSITORY}", f"{FAULTS_ENV_VAR}={self.faults}"]
        plain = super().command(*options)
        return [*around, sys.executable, "-m", "tests.cluster.support.faulty_daemon", *plain[3:]]

    def trace(self) -> list[dict[str, Any]]:
        """Return the trace of all incarnations, without a last line that is still incomplete."""
        text = (self.faults / "trace").read_text()
        return [json.loads(line) for line in text.splitlines() if line.endswith("}")]

    def freeze_at(self, kind: str, late_ms: int) -> None:
        """Freeze the daemon at its next write of `kind`. After `thaw`, that write waits `late_ms`.

        This blocks until the daemon is frozen, so it suits recurring writes. For a single write,
        call `arm_freeze` before the command that causes the write, and `until_frozen` after it.
        """
        self.arm_freeze(kind, late_ms)
        self.until_frozen()

    def arm_freeze(self, kind: str, late_ms: int = 0) -> None:
        self.set_fault(f"freeze-{kind}", str(late_ms))

    def set_fault(self, name: str, text: str) -> None:
        """Create a fault file by a rename, so that the daemon never reads it without its text."""
        (new := self.faults / "new").write_text(text)
        new.rename(self.faults / name)

    def has_thawed(self) -> bool:
        """Whether the write at which the daemon last froze has been allowed to proceed."""
        last = [line["what"] for line in self.trace() if line["what"] in ("frozen", "thawed")]
        return last[-1:] == ["thawed"]

    def nbd_socket(self, array: str) -> Path:
        return self.base / "run" / "nbd" / f"{array}.sock"


class TracedCluster(Cluster):
    """A cluster of `TracedDaemon`s, with helpers that change arrays and wait for their states."""

    def _daemon(self, name: str, port: int) -> TracedDaemon:
        plain = super()._daemon(name, port)
        daemon = TracedDaemon(plain.name, plain.base, plain.clusterips, plain.port)
        daemon.faults.mkdir()
        return daemon

    def traced(self, name: str) -> TracedDaemon:
        daemon = self.daemons[name]
        assert isinstance(daemon, TracedDaemon)
        return daemon

    def sockets(self, array: str, names: Iterable[str] = ()) -> dict[str, Path]:
        return {name: self.traced(name).nbd_socket(array) for name in names or self.daemons}

    def create(self, name, images, raid_disks=2, **options):
        """Create a raid1 and wait until all running nodes serve it. Extra images become spares."""
        paths = tuple(str(image) for image in images)
        spares = len(paths) - raid_disks
        args = CreateArgs(str(uuid.uuid4()), name, 1, raid_disks, paths, spares, **options)
        self.live_daemons[0].request(Verb.CREATE, args)
        return self.until_running(name, [daemon.name for daemon in self.live_daemons])

    def change_member(self, verb: Verb, array: str, device: str, via: Daemon | None = None) -> None:
        """Fail, remove, add or re-add a member."""
        args = MemberArgs(str(uuid.uuid4()), array, device)
        (via or self.live_daemons[0]).request(verb, args)

    @contextmanager
    def changing_member(self, verb: Verb, array: str, device: str, via: Daemon) -> Iterator[None]:
        """Run `change_member` in the background during the `with` block, then wait for it."""
        with ThreadPoolExecutor(1) as pool:
            done = pool.submit(self.change_member, verb, array, device, via)
            yield
            done.result(TIMEOUT_S)

    def set_sync_speed(self, speed_max_kib):
        """Override the limit of the settings on all nodes. 0 is unlimited."""
        self.writer().request(Verb.SYNC_SPEED, SyncSpeedArgs(str(uuid.uuid4()), speed_max_kib))

    def stop_array(self, array: str) -> None:
        """Stop the array, retrying until the daemons notice that its clients have disconnected."""

        def stopped() -> bool:
            try:
                self.live_daemons[0].request(Verb.STOP, StopArgs(str(uuid.uuid4()), array))
            except RefusedError as error:
                if "open" not in str(error):
                    raise
                return False
            return True

        self.until(stopped, f"array {array} is stopped")

    def detail(self, array: str, via: Daemon | None = None) -> ArrayDetail:
        """Return the array's details as `via` reports them, by default the writer."""
        daemon = via or self.writer()
        with daemon.client() as client:
            return client.query(Verb.DETAIL, ArrayArgs(array), ArrayDetail)

    def until_running(self, array: str, names: Iterable[str]) -> ArrayDetail:
        """Wait until exactly these nodes are listed as running the array, and accept clients."""
        wanted = set(names)
        self.until(
            lambda: set(self.detail(array).running) == wanted and self.serving(array) == wanted,
            f"array {array} runs on {sorted(wanted)}",
        )
        return self.until_applied(array)

    def serving(self, array: str) -> set[str]:
        """Return the nodes on which a client can connect to the array."""
        found = set()
        for name, path in self.sockets(array).items():
            with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as one:
                one.settimeout(TIMEOUT_S)
                if one.connect_ex(str(path)) == 0:
                    found.add(name)
                    # Wait until the daemon hangs up, or it could call the array "in use".
                    with suppress(ConnectionError):
                        one.shutdown(socket.SHUT_WR)
                        while one.recv(4096):
                            pass
        return found

    def why(self) -> str:
        """Return the writer's answer to --why, with one line for each wait."""
        with self.writer().client() as client:
            found = client.query(Verb.WHY, NoArgs(), WhyData)
        return "\n".join(f"{w.subject}: {w.reason} until {w.ends}" for w in found.waiting)

    def until_in_sync(self, array: str) -> ArrayDetail:
        """Wait until no sync is running or pending, and no bitmap slot awaits a resync."""

        def settled() -> bool:
            now = self.detail(array)
            dirty = now.bitmap.slots_dirty if now.bitmap else 0
            busy = [m for m in now.members if m.state in ("recovering",)]
            return now.sync is None and not dirty and not busy

        self.until(settled, f"array {array} is in sync")
        return self.until_applied(array)

    def until_applied(self, array: str) -> ArrayDetail:
        """Return the writer's details, once each live node that runs the array has caught up."""
        writer = self.writer()
        newest = self.detail(array, writer)
        others = [d for d in self.live_daemons if d is not writer and d.name in newest.running]
        self.until(
            lambda: all(self.detail(array, daemon).events >= newest.events for daemon in others),
            f"all nodes show the newest state of array {array}",
        )
        return newest

    def until_synced_to(self, array: str, position_sectors: int) -> Daemon:
        """Wait until a daemon logs that the sync has reached this position. Return the writer."""
        heard = {daemon.name: 0 for daemon in self.daemons.values()}

        def far_enough(line: dict[str, Any]) -> bool:
            if line.get("array") != array:
                return False
            if line["event"] == "sync_moved":
                return int(line["complete_sectors"]) >= position_sectors
            return str(line["event"]) == "sync_finished"

        def reached() -> bool:
            found = False
            for daemon in self.daemons.values():
                new = daemon.log_lines[heard[daemon.name] :]
                heard[daemon.name] += len(new)
                found = found or any(map(far_enough, new))
            return found

        self.until(reached, f"array {array} is resynced up to {position_sectors}")
        return self.writer()

    def synced_to(self, array: str) -> int:
        """Return the highest sync position that any daemon has logged, in sectors."""
        return max(
            int(line["complete_sectors"])
            for daemon in self.daemons.values()
            for line in daemon.log_lines
            if line["event"] == "sync_moved" and line["array"] == array
        )


# --- checks on the traces ------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class SyncWrites:
    """The ranges that syncs of one kind wrote from all nodes, in sectors of each member."""

    sectors_by_member: dict[str, list[tuple[int, int]]]

    def total_sectors(self, member: str) -> int:
        return sum(hi - lo for lo, hi in self.sectors_by_member.get(member, ()))

    def covered_sectors(self, member: str) -> int:
        """Return how many distinct sectors of the member were written."""
        count, end = 0, 0
        for lo, hi in sorted(self.sectors_by_member.get(member, ())):
            count += max(hi - max(lo, end), 0)
            end = max(end, hi)
        return count

    def repeated_sectors(self, member: str, dirty: Iterable[tuple[int, int]] = ()) -> int:
        """Return how many sector writes repeated an earlier write of the same sector.

        Repeats within the `dirty` ranges do not count. Their bits may be set in a bitmap slot, so
        the next writer rightly copies them again, wherever they lie.
        """
        excused = sorted(dirty)
        count, end = 0, 0
        for lo, hi in sorted(self.sectors_by_member.get(member, ())):
            again = (lo, min(hi, end))
            count += max(again[1] - again[0], 0) - sum(_overlap(again, one) for one in excused)
            end = max(end, hi)
        return count


def _overlap(one: tuple[int, int], other: tuple[int, int]) -> int:
    return max(min(one[1], other[1]) - max(one[0], other[0]), 0)


def chunks_of(
    blocks: Iterable[Block], made: ArrayDetail, offset_sectors: int
) -> set[tuple[int, int]]:
    """Return the bitmap chunks that contain `blocks`, as sector ranges of a raid1 member."""
    assert made.bitmap is not None
    chunk, sectors = made.bitmap.chunk_sectors, BLOCK_BYTES // SECTOR_BYTES
    firsts = {block.number * sectors // chunk for block in blocks}
    at = [offset_sectors + first * chunk for first in firsts]
    return {(lo, lo + chunk) for lo in at}


def assert_copied(
    daemons: Iterable[TracedDaemon],
    target: Path,
    made: ArrayDetail,
    blocks: Iterable[Block],
    since: dict[str, int],
) -> int:
    """Assert that the resync covered `target`, and repeated at most two windows per takeover.

    Return the number of repeated sectors. Takeovers are counted from the traces, because a machine
    that stalls for longer than a lease causes takeovers that the test did not intend.
    """
    daemons = list(daemons)
    done = sync_writes(daemons, "resync", since)
    takeovers = max(len(open_gate_terms(daemons, since)) - 1, 1)
    dirty = chunks_of(blocks, made, superblock(target).data_offset_sectors)
    twice = done.repeated_sectors(target.name, dirty)
    assert done.covered_sectors(target.name) == made.size_sectors
    assert twice <= 2 * WINDOW_SECTORS * takeovers, f"{twice} sectors were copied twice"
    return twice


def sync_writes(daemons: Iterable[TracedDaemon], kind: str, marks: dict[str, int]) -> SyncWrites:
    """Return the writes of syncs of `kind` that were traced after the positions in `marks`."""
    found: dict[str, list[tuple[int, int]]] = {}
    for daemon in daemons:
        current = ""
        for number, line in enumerate(daemon.trace()):
            if line["what"] == "sync":
                current = line["kind"]
            elif line["what"] == "copy" and current == kind and number >= marks[daemon.name]:
                found.setdefault(line["member"], []).append((line["lo"], line["hi"]))
    return SyncWrites(found)


def trace_positions(daemons: Iterable[TracedDaemon]) -> dict[str, int]:
    """Return the current length of each daemon's trace, to mark where a later check starts."""
    return {daemon.name: len(daemon.trace()) for daemon in daemons}


def late_copies(daemon: TracedDaemon) -> int:
    """Return the number of sync writes since the daemon last froze or started a sync."""
    count = 0
    for line in daemon.trace():
        if line["what"] in ("frozen", "sync"):
            count = 0
        count += line["what"] == "copy"
    return count


def open_gate_terms(daemons: Iterable[TracedDaemon], since: dict[str, int]) -> set[int]:
    """Return the terms in which a write gate was open after the trace positions in `since`."""
    return {
        line["term"]
        for daemon in daemons
        for line in daemon.trace()[since[daemon.name] :]
        if line["what"] == "gate" and line["until_ms"]
    }


def assert_one_open_write_gate(daemons: Iterable[TracedDaemon]) -> int:
    """Assert that no two write gates were open at once. Return the number of terms that had one.

    All daemons run on one machine, so the times in their traces are comparable.
    """
    spans: dict[int, tuple[int, int, str]] = {}  # term -> (opened at ms, open until ms, node)
    for daemon in daemons:
        for line in daemon.trace():
            if line["what"] != "gate" or not line["term"]:
                continue
            term = line["term"]
            first, until, name = spans.get(term, (line["ms"], 0, daemon.name))
            assert name == daemon.name, f"term {term}: gates on {name} and {daemon.name}"
            until = min(until, line["ms"]) if line["until_ms"] == 0 else line["until_ms"]
            spans[term] = (first, until, name)
    ordered = sorted(spans.items())
    for (term, old), (later, new) in pairwise(ordered):
        assert old[1] <= new[0], (
            f"the gate of term {term} on {old[2]} was open until {old[1]} ms, that of term {later}"
            f" on {new[2]} opened at {new[0]} ms"
        )
    return len(spans)
