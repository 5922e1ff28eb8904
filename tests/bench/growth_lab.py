"""A cluster of given sizes, with a timed call for each interface that users have."""

import subprocess
import time
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from mdcluster.control.verbs import Args, CreateArgs, NodeArgs, Verb
from tests.bench.figures import progress
from tests.bench.lab import BenchLab, clean_environment, new_proposal, script_path
from tests.cluster.support import fork_server
from tests.cluster.support.guests import install_libvirt
from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.ports import free_ports
from tests.support.mock_libvirt import HOOK

HERE, WRITER = "a", "b"
"""Every call is made on a follower, as most are in a cluster."""


class Sizes(NamedTuple):
    members: int  # of one array
    arrays: int  # shared mirrors
    failovers: int
    guests: int  # of one further failover
    nodes: int
    history: int  # the least number of events


class GrowthLab(BenchLab):
    def __init__(self, base: Path, sizes: Sizes) -> None:
        super().__init__(base, 0)
        self.sizes = sizes
        self.failovers = [f"service-{number}" for number in range(sizes.failovers)]
        self.guests = [f"guest-{number}" for number in range(sizes.guests)]
        self._took_ms: defaultdict[str, list[float]] = defaultdict(list)
        names = [HERE, WRITER, *(f"node-{number}" for number in range(2, sizes.nodes))]
        self._metrics_port, *ports = free_ports(1 + sizes.nodes)
        for name, port in zip(names, ports, strict=True):
            self.daemons[name] = self._daemon(name, port)
            self.daemons[name].launch = fork_server.start  # Their start is not timed.
        self.use_keys()
        self.libvirt = install_libvirt(self)
        with self[HERE].config.open("a") as config:
            config.write(f"[metrics]\nlisten = '127.0.0.1:{self._metrics_port}'\n")

    def __exit__(self, *error: Any) -> None:
        try:
            super().__exit__(*error)
        finally:
            for libvirt in self.libvirt.values():
                libvirt.close()

    def start_all(self) -> None:
        super().start_all()
        if self.writer().name != WRITER:
            self[WRITER].request(Verb.TRANSFER, NodeArgs(new_proposal(), WRITER))
            self.until(lambda: self.writer().name == WRITER, f"{WRITER} is the writer")

    def create_mirror(self, name: str, *, exclusive: bool) -> None:
        paths = tuple(str(self.image(f"{name}-{leg}", 8)) for leg in range(2))
        args = CreateArgs(new_proposal(), name, 1, 2, paths, assume_clean=True, exclusive=exclusive)
        self[HERE].request(Verb.CREATE, args)

    def medians_ms(self) -> dict[str, float]:
        return {what: median(took_ms) for what, took_ms in self._took_ms.items()}

    @contextmanager
    def timed(self, what: str) -> Iterator[None]:
        progress(f"{self.base.name}: {what}")
        began_s = time.monotonic()
        yield
        self._took_ms[what].append(1000 * (time.monotonic() - began_s))

    def mdcadm(self, *words: str, label: str = "", verdicts: Collection[int] = ()) -> None:
        """Time a command. `verdicts` are the exit codes that report a state, and not a failure."""
        with self.timed(f"mdcadm {label or _first_option(words)}"):
            self._run([script_path("mdcadm"), *words], verdicts=verdicts)

    def sync(self, *words: str) -> None:
        """Time a command that starts a sync of the array r, until that sync has ended."""
        with self.timed(f"mdcadm {_first_option(words)}, then --wait"):
            self._run([script_path("mdcadm"), *words])
            self._run([script_path("mdcadm"), "--wait", "r"], verdicts=(1,))

    def request(self, verb: Verb, args: Args) -> None:
        with self.timed(f"socket: {verb}"):
            self[HERE].request(verb, args)

    def hook(self, guest: str, operation: str, xml: str, label: str = "") -> None:
        variables = {
            "PATH": str(Path(script_path("mdcadm")).parent),
            "MDCLUSTER_HOOK_RUN_DIR": str(self[HERE].socket.parent),
            "MDCLUSTER_HOOK_DIR": str(self.base / "hook"),
        }
        command = [script_path("python"), str(HOOK), guest, operation, "begin", "-"]
        with self.timed(f"hook: {label or operation}"):
            self._run(command, variables, xml)

    def resource_agent(self, action: str, array: str) -> None:
        variables = {"OCF_RESKEY_array": array, "OCF_RESKEY_socket": str(self[HERE].socket)}
        with self.timed(f"resource agent: {action}"):
            self._run([script_path("python"), "-P", "-m", "mdcluster.tools.ocf", action], variables)

    def scrape_metrics(self) -> None:
        connection = HTTPConnection("127.0.0.1", self._metrics_port, timeout=TIMEOUT_S)
        with self.timed("metrics: a scrape"), closing(connection):
            connection.request("GET", "/metrics")
            assert b"mdcluster_is_writer" in connection.getresponse().read()

    def _run(
        self,
        command: list[str],
        variables: Mapping[str, str] = {},
        stdin: str = "",
        verdicts: Collection[int] = (),
    ) -> None:
        env = clean_environment() | {"MDCLUSTER_SOCKET": str(self[HERE].socket), **variables}
        # With a timeout, `run` would poll for the exit, and so round the time up.
        ran = subprocess.run(
            command, env=env, input=stdin, capture_output=True, text=True, check=False
        )
        assert ran.returncode in (0, *verdicts), ran


def _first_option(words: tuple[str, ...]) -> str:
    return next(word for word in words if word.startswith("--"))
