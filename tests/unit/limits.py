"""The limit of every wait in the unit tests, which only ends a hang, and ways to pass time."""

import asyncio

from tests.timings import TIMEOUT_S

LIMIT_S = TIMEOUT_S
LIMIT_MS = 1000 * LIMIT_S


def skip_time(seconds):
    """Advance the running loop's clock, so that a long deadline expires when the test is ready."""
    loop = asyncio.get_running_loop()
    time = loop.time
    loop.time = lambda: time() + seconds


def pauses_s():
    """Yield the pauses between polls. They grow, so that a long wait costs little CPU time."""
    pause_s = 0.001
    while True:
        yield pause_s
        pause_s = min(1.05 * pause_s, 0.02)


async def until(is_reached):
    """Poll until `is_reached` returns true. Raise TimeoutError after `LIMIT_S`."""
    pauses = pauses_s()
    async with asyncio.timeout(LIMIT_S):
        while not is_reached():  # noqa: ASYNC110
            await asyncio.sleep(next(pauses))
