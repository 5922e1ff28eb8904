"""Watches the settings of systemd that keep this host's watchdog from fencing it."""

import asyncio
from collections.abc import Callable
from typing import Final

from mdcluster.core.events import Event, HazardsChanged
from mdcluster.core.model.hazards import Hazards
from mdcluster.fence.hazards import with_systemd_hazards
from mdcluster.scheduling.tasks import every

PERIOD_S: Final = 60.0


async def report_hazards(reported: Callable[[], Hazards], feed: Callable[[Event], None]) -> None:
    """Report each change to the core until cancelled."""
    async for _ in every(PERIOD_S):
        if (found := await asyncio.to_thread(with_systemd_hazards, reported())) != reported():
            feed(HazardsChanged(found))
