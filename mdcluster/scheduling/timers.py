"""Timer coalescing for periodic checks, most of which cost less than waking the daemon does."""

import asyncio


def aligned_delay_s(now_s: float, period_s: float) -> float:
    """Return the time until the next multiple of `period_s`, but at least half a period."""
    return max(period_s - now_s % period_s, period_s / 2)


async def sleep_aligned(period_s: float) -> None:
    """Sleep for at most `period_s`, and wake together with the other periodic checks."""
    await asyncio.sleep(aligned_delay_s(asyncio.get_running_loop().time(), period_s))
