"""The limit of every wait in the unit tests, which only ends a hang, and a way to skip time."""

import asyncio

from tests.timings import TIMEOUT_S

LIMIT_S = TIMEOUT_S
LIMIT_MS = 1000 * LIMIT_S


def skip_time(seconds):
    """Advance the running loop's clock, so that a long deadline expires when the test is ready."""
    loop = asyncio.get_running_loop()
    time = loop.time
    loop.time = lambda: time() + seconds
