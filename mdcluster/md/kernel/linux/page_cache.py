"""Dropping an exclusive array's page cache when this node becomes its only user.

Linux drops the cache at the last close, but a migrating guest keeps the device open. Pages that
were read while another node was writing, if only by udev, would stay cached.
"""

import logging
from functools import partial

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ARRAYS_MAX, ArrayId
from mdcluster.host import helper, syscalls
from mdcluster.scheduling.workers import IoTimeoutError, Workers

log = logging.getLogger(__name__)

DROP_DEADLINE_MS = 1000


class PageCaches:
    def __init__(self) -> None:
        self._workers = Workers(ARRAYS_MAX)
        self._dropped_at_join_epoch: dict[ArrayId, int] = {}

    async def drop_if_due(self, state: ArrayState, device: str) -> None:
        """Drop the page cache once each time this node becomes the array's only user. `device` is
        the array's kernel name, or '' unless the array is exclusive and runs here."""
        if not device or len(state.running) != 1:
            self._dropped_at_join_epoch.pop(state.uuid, None)
        elif self._dropped_at_join_epoch.get(state.uuid) != state.last_join_epoch:
            self._dropped_at_join_epoch[state.uuid] = state.last_join_epoch
            try:
                # The drop starts writeback, which may block until the caller has applied `state`.
                await self._workers.run(
                    device, DROP_DEADLINE_MS, partial(drop_page_cache, f"/dev/{device}")
                )
            except (IoTimeoutError, OSError) as error:
                log.warning(
                    "array %s: its page cache may be stale (%s); run blockdev --flushbufs /dev/%s",
                    *(state.name, error, device),
                )


def drop_page_cache(path: str) -> None:
    handle = helper.call(syscalls.open_device, path)
    try:
        helper.call(syscalls.drop_page_cache, handle)
    finally:
        helper.call(syscalls.close_device, handle)
