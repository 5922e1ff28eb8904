"""Host-side control of `clients.py` in all guests: start, watch, stop and verify.

>>> with Load(lab.guests, spread(...), "/persist/known") as load:
...     load.progress("node1", "node2")
>>> load.verify(images)
"""

import json
import signal
import struct
import time
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.blocks import Block
from tests.cluster.support.images import assert_has_writes, assert_identical
from tests.vm.lab import Guest, GuestProcess, LabError, LabTimeoutError

CLIENTS = Path(__file__).with_name("clients.py")
STATUS = "/run/lab/clients.json"
PROGRESS_TIMEOUT_S = 150.0
POLL_S = 0.2
STOP_TIMEOUT_S = 30.0


class LoadError(AssertionError):
    """A client has read wrong data, had an I/O error, or stopped making progress."""


@dataclass(slots=True)
class Load:
    """A context manager that runs clients on the guests. Call `start` for a rebooted guest.

    `blocks` lists every block that may be written, and entry i belongs to guest i % len(guests).
    Their acknowledged versions carry over from one load to the next.
    """

    guests: list[Guest]
    blocks: list[Block]
    acknowledged_path: str
    """Path of the file, on each guest's own disk, that stores the acknowledged versions."""
    device: str = "/dev/md/data"
    pause_ms: int = 10
    names: tuple[str, ...] = ()
    """The guests that run clients. Empty means all guests."""
    write_only: bool = False
    fua: bool = False
    read_ahead: bool = False
    reports: dict[str, dict[str, Any]] = field(default_factory=dict)
    """The latest status report of each guest's clients."""
    _running: dict[str, GuestProcess] = field(default_factory=dict)
    _errors_allowed: set[str] = field(default_factory=set)
    incarnation: int = field(default_factory=lambda: int(time.time()) - 1_700_000_000)

    def __enter__(self) -> Self:
        for guest in self.guests:
            if not self.names or guest.name in self.names:
                self.start(guest)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        with ExitStack() as all_of_them:
            for name in self._running:
                all_of_them.callback(self.stop, name, quiet=kind is not None)

    def start(self, guest: Guest, *, read_only: bool = False) -> None:
        """Start clients that load the guest's saved versions and write higher versions."""
        self.incarnation += 1
        orders = {
            "device": self.device,
            "node": self.guests.index(guest),
            "peers": [one.address for one in self.guests],
            "numbers": [block.number for block in self.blocks],
            "known": self.acknowledged_path,
            "status": STATUS,
            "incarnation": self.incarnation,
            "pause_ms": self.pause_ms,
            "read_only": read_only,
            "write_only": self.write_only,
            "fua": self.fua,
            "read_ahead": self.read_ahead,
        }
        guest.run(f"rm -f {STATUS}")
        command = ["nice", "-n", "10", "python", "-I", "-S", "-X", "faulthandler"]
        command += [str(CLIENTS), json.dumps(orders)]
        self._running[guest.name] = guest.spawn("clients", command)
        self._errors_allowed.discard(guest.name)

    def forget_node(self, name: str) -> None:
        """Forget the clients of a guest that has lost power or can no longer be reached."""
        self._running.pop(name, None)

    def allow_errors(self, name: str) -> None:
        """Tolerate I/O errors on this guest, which is expected to lose access to the array."""
        self._errors_allowed.add(name)

    def stop(self, name: str, *, quiet: bool = False) -> dict[str, Any]:
        """Stop a guest's clients cleanly. Raise LoadError if they saw failures, unless `quiet`."""
        process = self._running.pop(name)
        try:
            process.signal(signal.SIGTERM)
            if process.poll(STOP_TIMEOUT_S) is None:
                process.signal(signal.SIGABRT)  # faulthandler prints each thread's stack.
                process.wait(STOP_TIMEOUT_S)
                raise LabTimeoutError(f"{name}: clients do not end\n{process.tail()}")
            self.reports[name] = json.loads(process.output().splitlines()[-1])
        except LabError, ValueError, IndexError:
            if not quiet:
                raise
            return {}
        if not quiet:
            self._check(name)
        return self.reports[name]

    def status(self, name: str) -> dict[str, Any]:
        """Return and check the latest report of a guest's clients, or {} if none can be read."""
        process = self._running[name]
        try:
            self.reports[name] = json.loads(process.guest.read_text(STATUS))
        except LabError, ValueError:
            return {}
        self._check(name)
        return self.reports[name]

    def _check(self, name: str) -> None:
        tally = self.reports[name]
        complaints = tally["problems"] + tally["stuck"]
        if name not in self._errors_allowed:
            complaints += tally["errors"]
        if complaints:
            raise LoadError(f"{name}: {complaints}; all: {tally}")

    def progress(self, *names: str, writes: int = 5, limit_s: float = PROGRESS_TIMEOUT_S) -> None:
        """Wait until each named guest (default: all with clients) completes `writes` new writes."""
        chosen = names or tuple(self._running)
        start = {name: self.status(name).get("writes", 0) for name in chosen}
        end_s = time.monotonic() + limit_s
        left = list(chosen)
        while left:
            left = [n for n in left if self.status(n).get("writes", 0) < start[n] + writes]
            if left and time.monotonic() > end_s:
                raise LoadError(f"writes do not go on within {limit_s} s: {self.reports}")
            time.sleep(POLL_S if left else 0)

    def running(self, name: str) -> bool:
        return name in self._running

    def collect(self) -> None:
        """Merge the live guests' acknowledged versions, which also cover dead guests' writes."""
        for guest in self.guests:
            if not guest.alive or (self.names and guest.name not in self.names):
                continue
            data = guest.read_bytes(self.acknowledged_path)
            for block, (version,) in zip(self.blocks, struct.iter_unpack("<Q", data), strict=True):
                block.acknowledged = block.issued = max(block.acknowledged, version)

    def verify(self, images: Iterable[Path]) -> int:
        """Assert that the images are equal and contain every acknowledged write. Return the number
        of written blocks. A newer, unacknowledged version of a block is allowed, because only the
        block's owner can have produced that content."""
        assert not self._running, "clients still run"
        images = list(images)
        self.collect()
        for block in self.blocks:
            block.issued = 1 << 63
        for image in images:
            assert_has_writes(image, self.blocks)
        assert_identical(images)
        return sum(block.acknowledged > 0 for block in self.blocks)
