"""Reads and writes of the array `r` in qemu-io's syntax, so that `make test` needs no qemu-io."""

import asyncio
import re
from pathlib import Path

from tests.cluster.support.harness import TIMEOUT_S
from tests.nbd_client import NbdClient, NbdConnectError, NbdDisconnectedError, NbdRequestError

COMMAND = re.compile(r"(read|write)(?: -P (\d+)| -s (\S+))? (\d+[kM]?) (\d+[kM]?)")
UNITS = {"k": 1 << 10, "M": 1 << 20}


def pattern_io(cluster, command, node="a"):
    """Whether `read|write [-P BYTE | -s FILE] OFFSET LENGTH` succeeds. `read -P` checks data."""
    verb, byte, source, *sizes = COMMAND.fullmatch(command).groups()
    offset_bytes, length_bytes = (int(s.rstrip("kM")) * UNITS.get(s[-1], 1) for s in sizes)
    data = Path(source).read_bytes() if source else bytes([int(byte or 0xCD)]) * length_bytes
    assert len(data) == length_bytes

    async def run():
        socket = cluster[node].base / "run/nbd/r.sock"
        async with await NbdClient.connect(socket, "r", timeout_s=TIMEOUT_S) as client:
            if verb == "read":
                found = await client.read(offset_bytes, length_bytes)
                return byte is None or bytes(found) == data
            await client.write(offset_bytes, data, fua=True)
            await client.flush()
            return True

    try:
        return asyncio.run(asyncio.wait_for(run(), TIMEOUT_S))
    except NbdConnectError, NbdDisconnectedError, NbdRequestError:
        return False


def write(cluster, value):
    async def run():
        async with await NbdClient.connect(cluster.traced("a").nbd_socket("r")) as client:
            await client.write(0, bytes([value]) * 4096)

    asyncio.run(run())


async def can_write(path: Path) -> bool:
    """Whether a write through the NBD socket `path` succeeds."""
    client = await NbdClient.connect(path, "r")
    try:
        await client.write(0, b"\0" * 4096, fua=False)
    except OSError:
        return False
    finally:
        await client.close()
    return True
