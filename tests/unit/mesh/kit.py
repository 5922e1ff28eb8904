"""Test meshes on loopback that record their callbacks and log lines."""

import asyncio
import contextlib
import ipaddress
import itertools
import logging
import struct
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

from mdcluster.config.keystore import KeyPair
from mdcluster.mesh.hello import Hello
from mdcluster.mesh.mesh import Mesh
from mdcluster.mesh.options import MeshLimits
from mdcluster.mesh.roster import LinkState, PeerSpec
from tests.unit.limits import LIMIT_MS, LIMIT_S

TIMEOUT_MS = LIMIT_MS // 12
"""Far longer than a busy host's delays, and short enough for a redial within a test's wait."""
LIMITS = MeshLimits(
    payload_max_bytes=4096,
    hello_ms=TIMEOUT_MS,
    handshake_ms=TIMEOUT_MS,
    redial_max_ms=200,
    link_timeout_ms=TIMEOUT_MS,
)
WAIT_S = LIMIT_S
_loggers = itertools.count()


def uuid_of(number: int) -> str:
    return f"{number:08x}-0000-4000-8000-000000000000"


def hello(number: int, **changes: Any) -> Hello:
    fields: dict[str, Any] = {
        "cluster": "test",
        "node": uuid_of(number),
        "name": f"n{number}",
        "boot_id": "boot",
        "boot_count": 1,
        "versions": (1, 1),
        "voters_digest": "v",
        "timing_digest": "t",
        "cluster_uuid": "",
    }
    return Hello(**(fields | changes))


async def eventually(condition: Callable[[], Any], what: str = "") -> None:
    """Poll until `condition` is true, and fail the test after `WAIT_S` seconds."""
    try:
        async with asyncio.timeout(WAIT_S):
            while not condition():  # noqa: ASYNC110 - kernel tables announce nothing
                await asyncio.sleep(0.01)
    except TimeoutError:
        raise AssertionError(f"never came true: {what or condition}") from None


class LogCollector(logging.Handler):
    """A log handler that collects the messages in `lines`."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(record.getMessage())


class Node:
    """A mesh, with a record of its connection events, payloads and log lines."""

    def __init__(
        self,
        me: Hello,
        hosts: tuple[str, ...],
        limits: MeshLimits,
        ports: tuple[int, ...],
        key: KeyPair | None = None,
    ):
        self.me = me
        self.up: list[str] = []
        self.downs: list[tuple[str, str]] = []
        self.ups: list[Hello] = []
        self.inbox: list[tuple[str, bytes]] = []
        self.log_collector = LogCollector()
        log = logging.getLogger(f"test.mesh.{next(_loggers)}")
        log.setLevel(logging.DEBUG)
        log.propagate = False
        log.addHandler(self.log_collector)
        self.mesh = Mesh(
            me,
            PeerSpec(me.name, tuple(zip(hosts, ports, strict=True)), (key.public,) if key else ()),
            (),
            on_message=lambda node, payload: self.inbox.append((node, payload)),
            on_up=self._on_up,
            on_down=self._on_down,
            level_refusal=lambda _peer: None,
            committed_name=lambda _: "",
            limits=limits,
            log=log,
            key=key,
        )

    def _on_up(self, them: Hello) -> None:
        assert them.node not in self.up, "up twice"
        self.up.append(them.node)
        self.ups.append(them)

    def _on_down(self, node: str, reason: str) -> None:
        self.up.remove(node)
        self.downs.append((node, reason))

    @property
    def line(self) -> PeerSpec:
        return PeerSpec(self.me.name, self.mesh.addresses, self.mesh.roster.own_keys)

    @property
    def ports(self) -> tuple[int, ...]:
        return tuple(port for _, port in self.mesh.addresses)

    def shorten_hello_timeout(self) -> None:
        """Give connections that are accepted from now on only a moment to send their HELLO."""
        self.mesh.limits = replace(self.mesh.limits, hello_ms=100, handshake_ms=100)

    def has_peers(self, *others: Node) -> bool:
        return sorted(self.up) == sorted(other.me.node for other in others)

    def states(self) -> list[LinkState]:
        return [link.state for link in self.mesh.links()]

    def refusal_count(self, reason: str) -> int:
        return self.mesh.refusal_counts.get(reason, 0)

    def warnings(self, text: str) -> list[str]:
        return [line for line in self.log_collector.lines if text in line]


class Lab:
    """A set of test nodes, which are all stopped at the end of the test."""

    def __init__(self) -> None:
        self.nodes: list[Node] = []

    async def node(
        self,
        me: Hello | int,
        *,
        hosts: tuple[str, ...] = ("127.0.0.1",),
        ports: tuple[int, ...] = (),
        limits: MeshLimits = LIMITS,
        key: KeyPair | None = None,
    ) -> Node:
        node = Node(
            hello(me) if isinstance(me, int) else me, hosts, limits, ports or (0,) * len(hosts), key
        )
        self.nodes.append(node)
        await node.mesh.start()
        return node

    async def connect(self, *nodes: Node) -> None:
        """Configure the nodes as each other's peers, and wait until all are connected."""
        configure_peers(*nodes)
        await self.all_up(*nodes)

    async def all_up(self, *nodes: Node) -> None:
        await eventually(
            lambda: all(n.has_peers(*(o for o in nodes if o is not n)) for n in nodes), "all up"
        )

    async def stop(self) -> None:
        await asyncio.gather(*(node.mesh.stop() for node in self.nodes))


def configure_peers(*nodes: Node) -> None:
    for node in nodes:
        node.mesh.reload([other.line for other in nodes if other is not node])


@contextlib.asynccontextmanager
async def laboratory() -> AsyncIterator[Lab]:
    lab = Lab()
    try:
        yield lab
    finally:
        async with asyncio.timeout(WAIT_S):
            await lab.stop()


def count_connections(*nodes: Node) -> int:
    """Count the established TCP connections to the nodes' listening addresses.

    Addresses are compared too, since another process may use the port on another loopback address.
    """
    ends = {_proc_address(*address) for node in nodes for address in node.mesh.addresses}
    count = 0
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        for row in Path(table).read_text().splitlines()[1:]:
            _, local, _, state = row.split()[:4]
            count += state == "01" and local in ends
    return count


def _proc_address(host: str, port: int) -> str:
    """Format an address as `/proc/net/tcp` does, in 32-bit words of host byte order."""
    words = struct.iter_unpack("=I", ipaddress.ip_address(host).packed)
    return "".join(f"{word:08X}" for (word,) in words) + f":{port:04X}"
