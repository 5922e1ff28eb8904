"""A TCP probe that tells whether a host's kernel is up, even if its daemon is not."""

import asyncio
from collections.abc import Iterable

from mdcluster.config.address import Address

CONNECT_TIMEOUT_S = 0.3


async def host_answers(addresses: Iterable[Address]) -> bool:
    """Return whether any address accepts or refuses a connection. Either proves a live kernel."""
    return any(await asyncio.gather(*map(_address_answers, addresses)))


async def _address_answers(address: Address) -> bool:
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            _, stream = await asyncio.open_connection(address.host, address.port)
    except ConnectionRefusedError:
        return True
    except OSError:
        return False
    stream.close()
    return True
