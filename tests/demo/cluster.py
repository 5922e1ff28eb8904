"""The demo's cluster: three daemons from `tests.cluster.support.harness`.

Events come from the control sockets. Changes are made by calling the main function of `mdcadm` in
this process, so that their measured time does not include starting Python.
"""

import signal
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import dataclass
from io import StringIO
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

from mdcluster.control.arrays import ArrayDetail
from mdcluster.control.client import Client
from mdcluster.control.errors import ControlError
from mdcluster.control.verbs import ArrayArgs, Verb
from mdcluster.daemon.sandbox.files import _SERVICE_PROGRAM
from mdcluster.tools.mdcadm import main as mdcadm_main
from tests.cluster.support.harness import Cluster, Daemon, WaitTimeoutError
from tests.demo.errors import CheckError
from tests.timings import TIMEOUT_S

ARRAY: Final = "data"
SPEED_KIB: Final = 6 * 1024
WINDOW_KIB: Final = 1024
SETTINGS: Final = f"""
[cluster]
name = "demo"
[resync]
speed_max_kib = {SPEED_KIB}
window_min_kib = {WINDOW_KIB}
window_max_kib = {WINDOW_KIB}
"""
"""The resync is slow enough to watch, and all its windows have the same size."""
IMAGE_MIB: Final = 40
EVENTS_KEPT: Final = 2000
POLL_S: Final = 0.1
"""The polling interval for changes that produce no event, such as the renewal of a lease."""


@dataclass(frozen=True, slots=True)
class NodeEvent:
    """An event from a node. `at_s` is its time of arrival on the monotonic clock."""

    at_s: float
    node: str
    kind: str
    facts: dict[str, Any]


class EventFeed:
    """The merged event streams of all daemons. A stream that ends is reopened."""

    def __init__(self, daemons: list[Daemon]) -> None:
        self._new_event = threading.Condition()
        self._history: deque[NodeEvent] = deque(maxlen=EVENTS_KEPT)
        self._closed = threading.Event()
        for daemon in daemons:
            threading.Thread(target=self._listen, args=(daemon,), daemon=True).start()

    def close(self) -> None:
        """Stop reopening streams. The open streams end when their daemons exit."""
        self._closed.set()

    def recent(self, count: int) -> list[NodeEvent]:
        """Return the last `count` events, leaving out the frequent `sync_moved`."""
        with self._new_event:
            told = (one for one in reversed(self._history) if one.kind != "sync_moved")
            return [one for _, one in zip(range(count), told, strict=False)][::-1]

    def matching(
        self, wanted: Callable[[NodeEvent], bool], since_s: float = 0.0
    ) -> list[NodeEvent]:
        """Return the events since `since_s` that satisfy `wanted`, oldest first."""
        with self._new_event:
            return [one for one in self._history if one.at_s >= since_s and wanted(one)]

    def wait(
        self, wanted: Callable[[NodeEvent], bool], what: str, since_s: float = 0.0
    ) -> NodeEvent:
        """Return the first event since `since_s` that satisfies `wanted`, waiting if needed."""
        self.until(lambda: bool(self.matching(wanted, since_s)), what)
        return self.matching(wanted, since_s)[0]

    def until(self, reached: Callable[[], bool], what: str, limit_s: float = TIMEOUT_S) -> None:
        """Wait until `reached` is true. It is tested after every event and periodically."""
        end_s = time.monotonic() + limit_s
        while not reached():
            left_s = end_s - time.monotonic()
            if left_s <= 0:
                raise WaitTimeoutError(f"not within {limit_s:g} s: {what}")
            with self._new_event:
                self._new_event.wait(min(POLL_S, left_s))

    def _listen(self, daemon: Daemon) -> None:
        while not self._closed.is_set():
            try:
                for happening in self._events(daemon):
                    with self._new_event:
                        self._history.append(happening)
                        self._new_event.notify_all()
            except ControlError:  # The daemon has not started yet, or has exited.
                self._closed.wait(0.02)

    def _events(self, daemon: Daemon) -> Iterator[NodeEvent]:
        with Client(daemon.socket, silence_timeout_s=3600) as client:
            for line in client.events():
                yield NodeEvent(time.monotonic(), daemon.name, line.event, line.fields)


class DemoCluster(Cluster):
    """Three nodes on loopback that share one directory of member images."""

    def __init__(self, base: Path) -> None:
        program = base / "service"
        program.write_text(_SERVICE_PROGRAM)
        program.chmod(0o755)
        programs = f"[failover]\nstart_program = '{program}'\nstop_program = '{program}'\n"
        super().__init__(base, settings=SETTINGS + programs)
        self.use_keys()
        self.feed = EventFeed(list(self.daemons.values()))
        self.changes_s: list[float] = []

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)  # A second Ctrl-C must not abort the clean-up.
        self.feed.close()
        super().__exit__(kind, error, trace)

    def __enter__(self) -> Self:
        return self

    @property
    def nbd(self) -> dict[str, Path]:
        """The path of the array's NBD socket on each node."""
        return {n: d.base / "run" / "nbd" / f"{ARRAY}.sock" for n, d in self.daemons.items()}

    def other_than(self, daemon: Daemon) -> Daemon:
        """Return another live node, to show that commands work on any node."""
        return next(one for one in self.live_daemons if one is not daemon)

    def mdcadm(self, daemon: Daemon, *words: str) -> str:
        """Run `mdcadm` on this node and return its output. Raise `CheckError` if it fails."""
        out = StringIO()
        began_s = time.monotonic()
        with redirect_stdout(out), redirect_stderr(out):
            code: int = mdcadm_main(["--socket", str(daemon.socket), *words])
        self.changes_s.append(time.monotonic() - began_s)
        if code:
            raise CheckError(f"mdcadm {' '.join(words)}: exit code {code}: {out.getvalue()}")
        return out.getvalue().strip()

    def detail(self, daemon: Daemon | None = None) -> ArrayDetail:
        """Return the array's detail as seen by this daemon, or by the writer if none is given."""
        with (daemon or self.writer()).client() as client:
            return client.query(Verb.DETAIL, ArrayArgs(ARRAY), ArrayDetail)

    def until_running(self, count: int) -> None:
        """Wait until exactly `count` nodes run the array."""
        self.feed.until(lambda: self._runs_on(count), f"{count} nodes run the array")

    def _runs_on(self, count: int) -> bool:
        try:
            return len(self.detail().running) == count
        except ControlError:
            return False

    def until_in_sync(self) -> ArrayDetail:
        """Wait until no sync is running or due, and return the array's detail."""

        def settled() -> bool:
            now = self.detail()
            dirty = now.bitmap.slots_dirty if now.bitmap else 0
            return now.sync is None and not dirty

        self.feed.until(settled, "the array is in sync")
        return self.detail()
