"""NBD clients of the embedded driver's test array."""

from collections.abc import Awaitable

import pytest

from tests.nbd_client import NbdClient, NbdDisconnectedError
from tests.unit.md.embedded_lab import EmbeddedLab


async def connect(lab: EmbeddedLab, requests_max: int = 64) -> NbdClient:
    return await NbdClient.connect(lab.folder / "data.sock", requests_max=requests_max)


async def abort_client(client: NbdClient, *asked: Awaitable[None]) -> None:
    await client.abort()
    for answer in asked:
        with pytest.raises(NbdDisconnectedError):
            await answer
