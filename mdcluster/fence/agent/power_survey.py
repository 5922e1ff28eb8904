"""The doctor's status queries, which count towards the same limits as the daemon's own."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Sequence
from typing import Final

from mdcluster.control.checkup import PowerStatus
from mdcluster.fence.agent.logins import Logins

_ROUNDS: Final = 3
_PAUSE_S: Final = (0.2, 2.0)


async def survey_power(
    query: Callable[[str], Awaitable[PowerStatus]], names: Sequence[str], logins: Logins
) -> AsyncIterator[PowerStatus]:
    """Yield each node's power state. A later result for a node replaces an earlier one.

    Each account is tried at least once, so that the doctor sees a cure at once. Failures are
    repeated after a pause, because all nodes ask at once and power switches accept few sessions.
    """
    tried: set[Hashable] = set()
    failed: set[str] = set()
    waiting = list(names)

    def may_ask(name: str) -> bool:
        return logins.account_of(name) not in tried or logins.allows(name, on_request=True)

    for number in range(_ROUNDS):
        if number and any(map(may_ask, waiting)):
            await asyncio.sleep(random.uniform(*_PAUSE_S))
        for name in tuple(waiting):
            if not may_ask(name):
                if name not in failed:
                    why = "not asked, because its account keeps failing and could be locked"
                    yield PowerStatus(name, "unknown", f"{why}: {logins.last_failure(name)}")
                continue
            tried.add(logins.account_of(name))
            began_ms = logins.clock_ms()
            status = await query(name)
            if status.power == "unknown":
                logins.note_failure(name, began_ms, status.problem)
                failed.add(name)
            else:
                logins.note_success(name)
                waiting.remove(name)
            yield status
