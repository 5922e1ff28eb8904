"""A harness that starts real daemons on loopback, queries them, and always kills them at the end.

>>> with Cluster(tmp_path, nodes=3) as cluster:
...     cluster.start_all()
...     writer = cluster.writer()

The harness uses no fixed sleeps. It waits for a log line, a process exit or a reply. When such a
wait times out, the error includes the daemons' logs.
"""

import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from mdcluster.config.keystore import keygen
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.errors import ControlError
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import Args, NoArgs, NodeArgs, Verb
from mdcluster.host.processes import stat_fields
from tests.cluster.support import fork_server
from tests.cluster.support.ports import free_ports
from tests.timings import TIMEOUT_S
from tests.writer_agreement import agreed_writer

RECONNECT_TIMEOUT_S = 5.0
"""How long a client retries a lost daemon. It is short, because only the test restarts daemons."""
POLL_S = 0.04
POLL_MAX_S = 0.5
DAEMON = (sys.executable, "-m", "mdcluster.daemon.main")


class WaitTimeoutError(AssertionError):
    """A wait of the test harness has timed out."""


@dataclass(slots=True)
class Daemon:
    """One restartable mdclusterd with its own directories. `log_lines` is its log since `start`."""

    name: str
    base: Path
    clusterips: Path
    port: int
    log_lines: list[dict[str, Any]] = field(default_factory=list)
    process: subprocess.Popen[bytes] | fork_server.ForkedProcess | None = None
    launch: Callable[[list[str]], Any] = fork_server.start
    _changed: threading.Condition = field(default_factory=threading.Condition)
    _reader: threading.Thread | None = None

    @property
    def config(self) -> Path:
        return self.base / "mdcluster.toml"

    @property
    def state_dir(self) -> Path:
        return self.base / "state"

    @property
    def socket(self) -> Path:
        return self.base / "run" / "control.sock"

    @property
    def pid(self) -> int:
        assert self.process is not None, f"{self.name} was not started"
        return self.process.pid

    @property
    def alive(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def command(self, *options: str) -> list[str]:
        files = ["--config", str(self.config), "--clusterips", str(self.clusterips)]
        return [*DAEMON, *files, "--name", self.name, "--log-format", "json", *options]

    def start(self, *, file_max_bytes: int = 0) -> None:
        """Start the daemon. `file_max_bytes` limits its file sizes, to simulate a full disk."""
        assert not self.alive, f"{self.name} runs already"

        self.log_lines.clear()
        limit = ["prlimit", f"--fsize={file_max_bytes}:unlimited"] if file_max_bytes else []
        if limit:  # A truncated bytecode file would break every later start.
            limit += ["env", "PYTHONDONTWRITEBYTECODE=1"]
        self.process = self.launch([*limit, *self.command()])
        self._reader = threading.Thread(target=self._read, args=(self.process,), daemon=True)
        self._reader.start()

    def _read(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stderr is not None
        for raw in process.stderr:
            try:
                line = json.loads(raw)
            except ValueError:
                line = {"event": "raw", "text": raw.decode(errors="replace").rstrip()}
            with self._changed:
                self.log_lines.append(line)
                self._changed.notify_all()
        process.stderr.close()
        with self._changed:
            self._changed.notify_all()

    # --- waiting for log lines and exit ------------------------------------------------------

    def until_event(self, event: str, **facts: object) -> dict[str, Any]:
        """Return the first log line of `event` whose fields match `facts`, waiting if needed."""
        return self.until_line(
            lambda line: (
                line["event"] == event
                and all(line.get(key) == value for key, value in facts.items())
            ),
            f"{event} {facts or ''}",
        )

    def until_line(self, wanted: Callable[[dict[str, Any]], bool], what: str) -> dict[str, Any]:
        end_s = time.monotonic() + TIMEOUT_S
        seen = 0
        with self._changed:
            while True:
                for line in self.log_lines[seen:]:
                    if wanted(line):
                        return line
                seen = len(self.log_lines)
                left_s = end_s - time.monotonic()
                if left_s <= 0 or not (self.alive or self._is_reading_log()):
                    raise WaitTimeoutError(f"{self.name}: {what} did not come\n{self.log()}")
                self._changed.wait(left_s)

    def until_text(self, text: str) -> dict[str, Any]:
        """Return the first log line whose message contains `text`, waiting if needed."""
        return self.until_line(lambda line: text in line.get("text", ""), text)

    def _is_reading_log(self) -> bool:
        return self._reader is not None and self._reader.is_alive()

    def wait_exit(self, limit_s: float = TIMEOUT_S) -> int:
        """Wait until the process has exited and its log has been read. Return the exit code."""
        assert self.process is not None and self._reader is not None
        try:
            code = self.process.wait(limit_s)
        except subprocess.TimeoutExpired:
            raise WaitTimeoutError(f"{self.name} has not ended\n{self.log()}") from None
        self._reader.join(limit_s)
        return code

    def log(self, lines_max: int = 40) -> str:
        return "\n".join(f"  {self.name}: {line}" for line in self.log_lines[-lines_max:])

    @property
    def log_text(self) -> str:
        """The messages of all log lines, joined for substring searches."""
        return "\n".join(str(line.get("text", "")) for line in self.log_lines)

    # --- control socket ----------------------------------------------------------------------

    def client(self) -> Client:
        return Client(
            self.socket, silence_timeout_s=TIMEOUT_S, reconnect_timeout_s=RECONNECT_TIMEOUT_S
        )

    def request(self, verb: Verb, args: Args) -> Any:
        """Send a request, and return the data of the final reply. A refusal raises RefusedError."""
        with self.client() as client:
            return client.call(verb, args).data

    def status(self) -> ClusterStatus:
        with self.client() as client:
            return client.query(Verb.STATUS, NoArgs(), ClusterStatus)

    # --- signals -----------------------------------------------------------------------------

    def signal(self, number: signal.Signals) -> None:
        os.kill(self.pid, number)

    def kill(self) -> None:
        """Send SIGKILL, and wait for the process to exit."""
        self.signal(signal.SIGKILL)
        self.wait_exit()

    def freeze(self) -> None:
        """Send SIGSTOP, and wait until all threads of the daemon have stopped."""
        self.signal(signal.SIGSTOP)
        self.until_frozen()

    def is_frozen(self) -> bool:
        threads = Path(f"/proc/{self.pid}/task").iterdir()
        return all(stat_fields(thread)[:1] == ["T"] for thread in threads)

    def until_frozen(self) -> None:
        end_s = time.monotonic() + TIMEOUT_S
        while not self.is_frozen():
            if time.monotonic() > end_s:
                raise WaitTimeoutError(f"{self.name} did not freeze\n{self.log()}")
            time.sleep(POLL_S)

    def thaw(self) -> None:
        self.signal(signal.SIGCONT)

    def stop(self, limit_s: float = TIMEOUT_S) -> int:
        """Send SIGTERM, and return the exit code."""
        self.signal(signal.SIGTERM)
        return self.wait_exit(limit_s)

    def kill_if_alive(self) -> None:
        """Kill the daemon if it is still running."""
        if self.alive:
            self.signal(signal.SIGKILL)
            self.wait_exit()


class Cluster:
    """Daemons that share a clusterips file, a lock directory and images."""

    def __init__(self, base: Path, nodes: int = 3, *, settings: str = "") -> None:
        """Append `settings` to each mdcluster.toml. All other timings are the shipped ones."""
        self.base = base
        self.images = base / "images"
        self.images.mkdir()
        self.clusterips = base / "clusterips"
        self._settings = settings
        self.daemons: dict[str, Daemon] = {}
        self.keys: dict[str, list[str]] = {}
        names = [chr(ord("a") + number) for number in range(nodes)]
        for name, port in zip(names, free_ports(nodes), strict=True):
            self.daemons[name] = self._daemon(name, port)
        self.write_clusterips()

    def _daemon(self, name: str, port: int) -> Daemon:
        daemon = Daemon(name, self.base / name, self.clusterips, port)
        daemon.base.mkdir()
        daemon.config.write_text(
            f"[paths]\nstate_dir = '{daemon.state_dir}'\nrun_dir = '{daemon.base}/run'\n"
            f"lock_dir = '{self.base}/lock'\n[driver]\nmembers = ['{self.images}']\n"
            f"{self._settings}"
        )
        return daemon

    def write_clusterips(self, names: Iterable[str] | None = None) -> None:
        """Write the clusterips file with a line for each of `names`, by default for all nodes."""
        chosen = self.daemons if names is None else names
        lines = (self._line(name) for name in chosen)
        self.clusterips.write_text("".join(lines))

    def _line(self, name: str) -> str:
        keys = "".join(f" key={key}" for key in self.keys.get(name, ()))
        return f"127.0.0.1:{self.daemons[name].port} {name}{keys}\n"

    def use_keys(self) -> None:
        """Give every node a key in clusterips."""
        self.keys = {name: [keygen(d.state_dir).public] for name, d in self.daemons.items()}
        self.write_clusterips()

    def __getitem__(self, name: str) -> Daemon:
        return self.daemons[name]

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for daemon in self.daemons.values():
            daemon.kill_if_alive()
        if error and not isinstance(error, WaitTimeoutError):
            error.add_note(self.logs())
        if kind is None:  # A monitor starts again after a crash, so nothing else would notice one.
            logs = "\n".join(daemon.log(sys.maxsize) for daemon in self.daemons.values())
            crashes = re.findall(r"the task .* has crashed.*", logs)
            assert not crashes, crashes[0]

    @property
    def live_daemons(self) -> list[Daemon]:
        return [daemon for daemon in self.daemons.values() if daemon.alive]

    def image(self, name: str, mib: int = 64) -> Path:
        """Create a sparse image file in the directory that the daemons scan for members."""
        path = self.images / name
        with path.open("xb") as file:
            file.truncate(mib << 20)
        return path

    def start_all(self) -> None:
        """Start every node, and wait until they have a writer and have stored the bootstrap."""
        for daemon in self.daemons.values():
            daemon.start()
        daemon.until_event("writer_changed")  # This is cheaper than polling through the election.
        cluster_uuid = self.writer().status().uuid.encode()
        for daemon in self.live_daemons:
            # A daemon reports an entry before storing it, and may have its own mount namespace.
            journal = Path(f"/proc/{daemon.pid}/root{daemon.state_dir.absolute()}/journal")
            self.until(lambda j=journal: cluster_uuid in j.read_bytes(), "the cluster is stored")

    def until(self, reached: Callable[[], Any], what: str) -> Any:
        """Poll `reached`, and return its first true result. It suits states that are not logged."""
        began_s = time.monotonic()
        while True:
            waited_s = time.monotonic() - began_s
            try:
                if result := reached():
                    return result
            except RefusedError:
                raise
            except ControlError:
                pass  # The daemon is unreachable for the moment.
            if waited_s > TIMEOUT_S:
                raise WaitTimeoutError(f"not within {TIMEOUT_S} s: {what}\n{self.logs()}")
            # Poll less often during a long wait, to leave CPU time for the daemons.
            time.sleep(min(POLL_S + waited_s / 4, POLL_MAX_S))

    def logs(self) -> str:
        return "\n".join(daemon.log() for daemon in self.daemons.values())

    def writer(self, *, other_than: str = "") -> Daemon:
        """Wait until all running daemons agree on a writer that is not `other_than`. Return it."""

        def elected() -> Daemon | None:
            if not self.live_daemons:
                raise WaitTimeoutError(f"no daemon runs\n{self.logs()}")
            return self._agreed_writer(self.live_daemons, other_than)

        return self.until(elected, "a writer that all agree on")

    def writer_among(self, daemons: Iterable[Daemon]) -> Daemon:
        """Wait until `daemons` agree on a writer among them. Frozen nodes can be left out."""
        asked = list(daemons)
        return self.until(
            lambda: self._agreed_writer(asked), f"a writer among {[d.name for d in asked]}"
        )

    def raise_term(self, by: int) -> None:
        """Raise the term by transferring the writer role `by` times."""
        for _ in range(by):
            old = self.writer()
            new = next(daemon for daemon in self.live_daemons if daemon is not old)
            new.request(Verb.TRANSFER, NodeArgs(str(uuid.uuid4()), new.name))
            self.writer(other_than=old.name)

    def _agreed_writer(self, daemons: list[Daemon], other_than: str = "") -> Daemon | None:
        """Return the writer if all `daemons` answer and agree on it, or else None."""
        seen: list[ClusterStatus] = []
        for daemon in daemons:
            try:
                seen.append(daemon.status())
            except ControlError:  # The daemon is not listening yet.
                return None
            if seen[-1].writer in ("", other_than):
                return None
        return self.daemons.get(agreed_writer(seen))


def until_readable(sock: socket.socket) -> bool:
    """Whether the socket becomes readable, or is closed by its peer, in time."""
    return bool(select.select([sock], [], [], TIMEOUT_S)[0])
