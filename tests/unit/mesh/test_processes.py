"""A peer in another process that is killed or frozen, and then returns."""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from mdcluster.mesh.roster import PeerSpec
from tests.unit.limits import LIMIT_S, skip_time
from tests.unit.mesh.kit import (
    LIMITS,
    WAIT_S,
    Node,
    count_connections,
    eventually,
    hello,
    laboratory,
)

pytestmark = pytest.mark.extended

ROOT = Path(__file__).parents[3]


@contextlib.asynccontextmanager
async def child(
    number: int, boot_count: int, peer: Node
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run node `number` in a child process, and yield the process once `peer` is connected."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "tests.unit.mesh.child",
        *map(str, (number, boot_count, int(peer.me.name[1:]), peer.ports[0])),
        cwd=ROOT,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )
    try:
        assert process.stdout is not None
        async with asyncio.timeout(WAIT_S):
            port = int(await process.stdout.readline())
        peer.mesh.reload([PeerSpec(f"n{number}", (("127.0.0.1", port),))])
        await eventually(lambda: peer.up)
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def echoed(node: Node, payload: bytes) -> None:
    assert node.mesh.send(node.up[0], payload)
    await eventually(lambda: node.inbox[-1:] == [(node.up[0], payload)])


@pytest.mark.parametrize("number", [1, 9], ids=["dials", "is dialled"])
async def test_killed_and_back(number: int) -> None:
    async with laboratory() as lab:
        a = await lab.node(5)
        async with child(number, 1, a) as process:
            await echoed(a, b"first life")
            process.kill()
            await eventually(lambda: a.downs, "the end of the process is noticed")
        async with child(number, 1, a) as process:  # a restart with the same boot count
            await echoed(a, b"second life")
            assert process.stdin is not None
            process.stdin.close()
            async with asyncio.timeout(WAIT_S):
                assert await process.wait() == 0, "a clean end"
        await eventually(lambda: len(a.downs) == 2)


@pytest.mark.parametrize("number", [1, 9], ids=["dials", "is dialled"])
async def test_frozen_and_back(number: int) -> None:
    async with laboratory() as lab:
        a = await lab.node(hello(5, versions=(1, 3)))
        async with child(number, 1, a) as process:
            await echoed(a, b"before")
            process.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, process.pid, os.WSTOPPED)  # noqa: ASYNC222
            for _ in range(50):
                if not a.downs:
                    skip_time(LIMITS.link_timeout_ms / 10_000)
                    await asyncio.sleep(0.01)
            assert a.downs, "a path that carries nothing back is given up"
            process.send_signal(signal.SIGCONT)
            await eventually(lambda: a.up)
            await echoed(a, b"after")
            await eventually(lambda: count_connections(a) <= 1)


BEHIND_A_FULL_QUEUE = """
import socket, struct, time, zmq
from mdcluster.mesh.options import MeshLimits, listening_socket
context = zmq.Context()
listener = listening_socket(context, "127.0.0.1", MeshLimits(queue_max=1, link_timeout_ms=900))
peer = context.socket(zmq.DEALER)
peer.connect(f"tcp://127.0.0.1:{listener.bind_to_random_port('tcp://127.0.0.1')}")
peer.send(b"hello")
listener.send_multipart(listener.recv_multipart())
connection = socket.socket(fileno=peer.recv(copy=False).get(zmq.SRCFD))
connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
connection.detach()
for _ in range(20):
    peer.send(bytes(1000))
time.sleep(0.1)
peer.close(linger=0)
time.sleep(1)
"""


def test_a_peer_that_dies_behind_a_full_queue_does_not_abort_libzmq():
    subprocess.run(
        [sys.executable, "-c", BEHIND_A_FULL_QUEUE], cwd=ROOT, check=True, timeout=LIMIT_S
    )
