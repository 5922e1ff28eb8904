"""Guest program whose threads write to an array and check its reads for stale data.

    python -I tests/vm/cluster/clients.py '{"device": "/dev/md/data", ...}'

Each node announces its acknowledged writes to the others over UDP. A node that has heard of a
version of a block must never read an older version. Each node keeps the newest acknowledged version
of every block, and saves this table to its own disk several times a second. The table therefore
survives a power cut of this node or of the node that wrote the block.

The program saves its `ClientReport` in the status file just as often, and prints it at the end.
"""

import json
import mmap
import os
import random
import signal
import socket
import sys
import threading
import time
from array import array
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from tests.blocks import BLOCK_BYTES, ContentError, decode_block, encode_block, is_torn
from tests.vm.cluster import aio

PORT = 4711
SAVE_INTERVAL_S = 0.25
READ_AHEAD_BYTES = 16 * 1024
READ_AHEAD_INTERVAL_S = 0.5
STUCK_AFTER_S = 8.0
"""Time after SIGTERM until a request that is still pending is reported as stuck."""


@dataclass(frozen=True, slots=True)
class ClientConfig:
    """The program's parameters, passed as JSON on the command line.

    `numbers` lists all blocks, and entry i belongs to node i % nodes. `known` is the file for the
    acknowledged versions. `incarnation` must rise with every run, because it is the high part of
    each version. `fua` selects asynchronous writes with forced unit access, as databases use.
    `read_ahead` adds buffered reads of the array's end, which the block layer may reject and retry.
    """

    device: str
    node: int
    peers: list[str]
    numbers: list[int]
    known: str
    status: str
    incarnation: int
    writers: int = 2
    pause_ms: int = 4
    read_only: bool = False
    write_only: bool = False
    fua: bool = False
    read_ahead: bool = False


@dataclass(slots=True)
class ClientReport:
    """Counters and failures so far. `errors` are I/O errors, and `problems` are wrong data."""

    writes: int = 0
    reads: int = 0
    torn_reads: int = 0
    errors: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    longest_write_ms: int = 0
    longest_read_ms: int = 0
    stuck: list[str] = field(default_factory=list)


class Clients:
    """This node's threads: writers, a reader, and a receiver of announcements."""

    def __init__(self, config: ClientConfig) -> None:
        self._config = config
        self._nodes = len(config.peers)
        self._acknowledged = array("Q", bytes(8 * len(config.numbers)))
        self._report = ClientReport()
        self._end = threading.Event()
        self._pending: dict[str, tuple[float, str]] = {}
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((config.peers[config.node], PORT))
        self._load()

    def run(self) -> None:
        # A signal handler could deadlock on `_end`'s lock, so use `sigtimedwait` instead.
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
        works = [("hear", self._receive_announcements)]
        if not self._config.write_only:
            works.append(("read", self._read))
        if self._config.read_ahead:
            works.append(("read ahead", lambda: self._run_and_record_errors(self._read_ahead)))
        if not self._config.read_only:
            works += [(f"write {n}", self._writer(n)) for n in range(self._config.writers)]
        threads = [threading.Thread(target=work, name=name, daemon=True) for name, work in works]
        for thread in threads:
            thread.start()
        while signal.sigtimedwait({signal.SIGTERM}, SAVE_INTERVAL_S) is None:
            self._save()
        self._end.set()
        end_s = time.monotonic() + STUCK_AFTER_S
        for thread in threads[1:]:
            thread.join(max(end_s - time.monotonic(), 0))
        self._report.stuck = [what for _, what in list(self._pending.values())]
        self._save()
        print(json.dumps(asdict(self._report)), flush=True)
        os._exit(0)  # A normal exit could wait for a thread that is stuck in the kernel.

    # --- acknowledged versions ---------------------------------------------------------------

    def _load(self) -> None:
        try:
            data = Path(self._config.known).read_bytes()
        except FileNotFoundError:
            return
        if len(data) == 8 * len(self._acknowledged):
            self._acknowledged = array("Q", data)

    def _save(self) -> None:
        """Save the versions and the status. A partial save is safe, because versions only grow."""
        file = os.open(self._config.known, os.O_WRONLY | os.O_CREAT, 0o600)
        os.pwrite(file, bytes(self._acknowledged), 0)
        os.fdatasync(file)
        os.close(file)
        status = Path(self._config.status)
        now_s = time.monotonic()
        late = {what: round(now_s - since_s, 1) for since_s, what in list(self._pending.values())}
        text = json.dumps({**asdict(self._report), "busy": late})
        status.with_suffix(".new").write_text(text)
        status.with_suffix(".new").rename(status)

    def _receive_announcements(self) -> None:
        while True:
            index, version = map(int, self._socket.recv(64).split())
            if 0 <= index < len(self._acknowledged):
                self._acknowledged[index] = max(self._acknowledged[index], version)

    def _announce(self, index: int, version: int) -> None:
        text = f"{index} {version}".encode()
        for node, peer in enumerate(self._config.peers):
            if node != self._config.node:
                try:
                    self._socket.sendto(text, (peer, PORT))
                except OSError:  # A peer that misses an announcement only checks less strictly.
                    continue

    # --- reading and writing ------------------------------------------------------------------

    def _writer(self, number: int) -> Callable[[], None]:
        def work() -> None:
            orders = self._config
            mine = range(orders.node, len(orders.numbers), self._nodes)[number :: orders.writers]
            rng = random.Random(f"{orders.incarnation} {orders.node} {number}")
            version = orders.incarnation << 24
            with mmap.mmap(-1, BLOCK_BYTES) as buffer:
                file = os.open(orders.device, os.O_WRONLY | os.O_DIRECT)
                write = aio.Context(1).write_fua if orders.fua else os.pwrite
                while not self._end.wait(orders.pause_ms / 1000):
                    index, version = rng.choice(mine), version + 1
                    at = orders.numbers[index]
                    buffer[:] = encode_block(orders.node, at, version)
                    began_s = self._begin(f"write of block {at}")
                    write(file, buffer, at * BLOCK_BYTES)
                    self._acknowledged[index] = version
                    self._announce(index, version)
                    tally = self._report
                    tally.writes += 1
                    tally.longest_write_ms = max(tally.longest_write_ms, self._done(began_s))
                os.close(file)

        return lambda: self._run_and_record_errors(work)

    def _read(self) -> None:
        def work() -> None:
            orders = self._config
            rng = random.Random(f"{orders.incarnation} {orders.node} reads")
            with mmap.mmap(-1, BLOCK_BYTES) as buffer:
                file = os.open(orders.device, os.O_RDONLY | os.O_DIRECT)
                while not self._end.wait(orders.pause_ms / 1000):
                    self._read_one(file, buffer, rng.randrange(len(orders.numbers)))
                os.close(file)

        self._run_and_record_errors(work)

    def _read_ahead(self) -> None:
        """Check only that the reads succeed, because the nodes' page caches are not coherent."""
        with open(self._config.device, "rb", buffering=0) as file:
            offset = file.seek(-READ_AHEAD_BYTES, os.SEEK_END)
            while not self._end.wait(READ_AHEAD_INTERVAL_S):
                began_s = self._begin("buffered read")
                os.posix_fadvise(file.fileno(), offset, 0, os.POSIX_FADV_DONTNEED)
                os.pread(file.fileno(), READ_AHEAD_BYTES, offset)
                self._done(began_s)

    def _read_one(self, file: int, buffer: mmap.mmap, index: int) -> None:
        """Read and check a block. Retry a torn read, since it may have raced with a write."""
        at, tally = self._config.numbers[index], self._report
        for _ in range(20):
            at_least = self._acknowledged[index]
            began_s = self._begin(f"read of block {at}")
            os.preadv(file, [buffer], at * BLOCK_BYTES)
            tally.longest_read_ms = max(tally.longest_read_ms, self._done(began_s))
            if not is_torn(buffer[:]):
                break
            tally.torn_reads += 1
        version = decode_block(buffer[:], index % self._nodes, at)
        if version < at_least:
            raise ContentError(f"block {at}: version {version:#x} after {at_least:#x} was known")
        tally.reads += 1

    def _begin(self, what: str) -> float:
        began_s = time.monotonic()
        self._pending[threading.current_thread().name] = (began_s, what)
        return began_s

    def _done(self, began_s: float) -> int:
        self._pending.pop(threading.current_thread().name, None)
        return int((time.monotonic() - began_s) * 1000)

    def _run_and_record_errors(self, work: Callable[[], None]) -> None:
        name = threading.current_thread().name
        try:
            work()
        except ContentError as error:
            self._report.problems.append(f"{name}: {error}"[:500])
        except OSError as error:
            self._report.errors.append(f"{name}: {error}"[:500])
        finally:
            self._pending.pop(name, None)


if __name__ == "__main__":
    Clients(ClientConfig(**json.loads(sys.argv[1]))).run()
