"""A cluster of guests with default settings, and helpers that the benchmarks share."""

import json
import select
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from mdcluster.control.client import Client
from mdcluster.control.protocol import SOCKET_PATH, EventLine
from mdcluster.control.verbs import CreateArgs, ReleaseArgs, Verb
from tests.cluster.support.images import fill_with_noise
from tests.vm.cluster.adoption import ignore_array
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster, WaitTimeoutError
from tests.vm.lab import Disk, Guest, Lab

INSIDE = Path(__file__).parent / "inside"
ARRAY = "data"
MEMBERS = ("d1", "d2")
METADATA_MIB = 32
"""Space on each disk for the superblock, the cluster area and the bitmaps."""
PROGRAM_TIMEOUT_S = 60.0
SECTOR = 512


@dataclass(frozen=True, slots=True)
class RunOptions:
    """The options of one benchmark run."""

    kernel: str
    figures: Sequence[str]
    peers: Sequence[str]
    progress: Callable[[str], None]


class BenchCluster(VmCluster):
    """A cluster that runs the unmodified `mdclusterd`, with helpers for measurements."""

    command = ("mdclusterd",)
    _noise_seed = 0

    def create_array(self, size_mib: int, *, clean: bool, chunk_sectors: int | None = None) -> None:
        """Create a RAID1 on d1 and d2 and wait until all guests run it. `clean` skips the sync."""
        self.request_array(size_mib, clean=clean, chunk_sectors=chunk_sectors)
        self.until_running(ARRAY, *self.daemons)

    def request_array(
        self, size_mib: int, *, clean: bool, chunk_sectors: int | None = None
    ) -> None:
        args = CreateArgs(
            self.new_proposal_id(),
            ARRAY,
            1,
            len(MEMBERS),
            tuple(f"/dev/mapper/{disk}" for disk in MEMBERS),
            size_sectors=size_mib * 2048,
            bitmap_chunk_sectors=chunk_sectors,
            assume_clean=clean,
            run=True,
        )
        self.client(self.writer()).call(Verb.CREATE, args)

    def randomize_disks(self) -> None:
        """Fill both disks with new data, so that every block of d1 differs from that of d2."""
        self._noise_seed += 1
        for disk in MEMBERS:
            fill_with_noise(self.image(disk), self._noise_seed)

    def release(self) -> None:
        """Wait until the array is in sync, then remove it from the cluster with --release."""
        self.until_in_sync()
        ignore_array(self, ARRAY)
        args = ReleaseArgs(self.new_proposal_id(), ARRAY, force=True)
        self.client(self.writer()).call(Verb.RELEASE, args)

    def followers(self) -> list[str]:
        writer = self.writer()
        return [name for name in self.daemons if name != writer]

    def close_clients(self) -> None:
        """Close all connections to the daemons' control sockets."""
        for client in self._clients.values():
            client.close()

    # --- values from the guests' kernels ---------------------------------------------------

    def suspended_bytes(self, name: str) -> int:
        """Return the size of the array's suspended range on this guest."""
        files = (f"/sys/block/md_{ARRAY}/md/suspend_{end}" for end in ("lo", "hi"))
        lo, hi = self.lab[name].run(f"cat {' '.join(files)}").lines
        return (int(hi) - int(lo)) * SECTOR

    def copied_bytes(self, name: str) -> int:
        """Return how much more this guest has written to d2 than to d1 since it booted.

        Metadata and application writes go to both members, but a resync writes only to d2.
        """
        one, other = (self._written_sectors(name, disk) for disk in MEMBERS)
        return (other - one) * SECTOR

    def _written_sectors(self, name: str, disk: str) -> int:
        """Return the sectors written to this disk (field 7 in Documentation/block/stat.rst)."""
        path = self.lab[name].disks[disk].path
        stat = self.lab[name].run(f"cat /sys/dev/block/$(stat -L -c %Hr:%Lr {path})/stat")
        return int(stat.out.split()[6])


@contextmanager
def cluster(
    run: RunOptions,
    nodes: int,
    size_mib: int,
    *,
    throttle: str = "",
    watchdog_ms: int = 0,
) -> Iterator[BenchCluster]:
    """Yield running daemons that share the disks d1 and d2, which fit an array of `size_mib`.

    The disks have different contents. `throttle` is QEMU's throttling option for them.
    """
    disks = tuple(Disk(disk, size_mib + METADATA_MIB, throttle) for disk in MEMBERS)
    with Lab(nodes=nodes, disks=disks, kernel=run.kernel) as lab:
        made = BenchCluster(lab, "", watchdog_ms=watchdog_ms)
        made.randomize_disks()
        made.start_all()
        yield made


# --- events from the daemons -----------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ReceivedEvent:
    """A daemon's event. `at_s` is its time of arrival on the host's CLOCK_MONOTONIC."""

    node: str
    kind: str
    at_s: float
    fields: dict[str, Any]


class EventListener:
    """A context manager that subscribes to these kinds of events on these guests."""

    def __init__(self, made: BenchCluster, names: Iterable[str], *kinds: str) -> None:
        paths = {name: made.lab[name].tunnel(SOCKET_PATH) for name in names}
        self._clients = {name: Client(path) for name, path in paths.items()}
        self._kinds = kinds
        self.events: list[ReceivedEvent] = []

    def __enter__(self) -> Self:
        for client in self._clients.values():
            client.subscribe(self._kinds)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for client in self._clients.values():
            client.close()

    def until(
        self, wanted: Callable[[ReceivedEvent], bool], limit_s: float = TIMEOUT_S
    ) -> ReceivedEvent:
        """Return the first event that satisfies `wanted`, waiting for new events if necessary."""
        end_s = time.monotonic() + limit_s
        looked_at = 0
        while True:
            for one in self.events[looked_at:]:
                looked_at += 1
                if wanted(one):
                    return one
            if time.monotonic() > end_s:
                raise WaitTimeoutError(f"not heard within {limit_s} s; last: {self.events[-2:]}")
            self._listen(end_s - time.monotonic())

    def _listen(self, limit_s: float) -> None:
        names = {client.fileno(): name for name, client in self._clients.items()}
        for number in select.select(list(names), [], [], max(limit_s, 0.0))[0]:
            name, at_s = names[number], time.monotonic()
            lines = self._clients[name].read_messages()
            events = [line for line in lines if isinstance(line, EventLine)]
            self.events += [ReceivedEvent(name, line.event, at_s, line.fields) for line in events]


# --- programs in guests ----------------------------------------------------------------------


def program_command(program: str, *words: str) -> list[str]:
    """Return the command line that runs a program from `inside/`."""
    return ["python", "-I", "-S", str(INSIDE / f"{program}.py"), *words]


def run_program(guest: Guest, program: str, *words: str) -> dict[str, Any]:
    """Run a program from `inside/` and return its last line of output, parsed as JSON."""
    result = guest.run(program_command(program, *words), timeout_s=PROGRAM_TIMEOUT_S)
    return dict(json.loads(result.lines[-1]))


class Watcher:
    """A guest process that waits for a word in a sysfs attribute. It is ready once constructed."""

    def __init__(self, guest: Guest, attribute: str, word: str) -> None:
        self.guest = guest
        name = f"watch-{time.monotonic_ns()}"
        self._process = guest.spawn(name, program_command("watch", attribute, word))
        self._line(0)

    def at_ns(self) -> int:
        """Return when the word appeared, on the guest's clock, or raise `WaitTimeoutError`."""
        return int(self._line(1)["at_ns"])

    def _line(self, number: int) -> dict[str, Any]:
        end_s = time.monotonic() + PROGRAM_TIMEOUT_S
        while time.monotonic() < end_s:
            lines = self._process.output().splitlines()
            if len(lines) > number:
                return dict(json.loads(lines[number]))
            time.sleep(0.1)
        raise WaitTimeoutError(
            f"{self.guest.name}: the watcher tells nothing: {self._process.tail()}"
        )
