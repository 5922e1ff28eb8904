"""A mesh in a separate process, for tests that kill or freeze a peer.

Usage: `child.py NUMBER BOOT_COUNT PEER_NUMBER PEER_PORT`. The process prints its port, then echoes
every payload until its standard input ends.
"""

import asyncio
import sys

from mdcluster.mesh.mesh import Mesh
from mdcluster.mesh.roster import PeerSpec
from tests.unit.mesh.kit import LIMITS, hello


async def run(number: int, boot_count: int, peer: int, peer_port: int) -> None:
    def echo(node: str, payload: bytes) -> None:
        mesh.send(node, payload)

    mesh = Mesh(
        hello(number, boot_count=boot_count, versions=(1, 3)),
        PeerSpec(f"n{number}", (("127.0.0.1", 0),)),
        (PeerSpec(f"n{peer}", (("127.0.0.1", peer_port),)),),
        on_message=echo,
        on_up=lambda _: None,
        on_down=lambda *_: None,
        level_refusal=lambda _peer: None,
        committed_name=lambda _: "",
        key=None,
        limits=LIMITS,
    )
    await mesh.start()
    print(mesh.addresses[0][1], flush=True)
    await asyncio.to_thread(sys.stdin.read)
    await mesh.stop()


if __name__ == "__main__":
    asyncio.run(run(*map(int, sys.argv[1:5])))
