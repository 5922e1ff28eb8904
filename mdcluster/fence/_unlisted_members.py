"""`[fence] reserve_all_members`: members that `[fence] reservations` does not list count too."""

import logging
import os
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from mdcluster.core.model.cluster import ClusterState
from mdcluster.errors import MdclusterError
from mdcluster.fence.pr_commands import Lun, ReservationError, key_of
from mdcluster.fence.registrations import Registrations

log = logging.getLogger(__name__)

SUPPORT_TESTS: Final = 3
RETEST_S: Final = 60.0
"""A failing path can look like a lack of support, so that verdict does not last."""


class UnlistedMembers:
    def __init__(self, registrations: Registrations, cluster: Callable[[], ClusterState]) -> None:
        self._registrations = registrations
        self._cluster = cluster
        self._retest_at_s: dict[str, float] = {}  # by `Lun.instance_id`

    def lacks(self, path: str) -> bool:
        return self._registrations._takes_all_members and not self._registrations.is_listed(path)

    async def on_member(self, path: str) -> None:
        """List a verified member, or a disk that joins. Raise `MdclusterError` if it is silent."""
        if self.lacks(path):
            await self._list_if(path, self._is_supported)

    async def on_header(self, path: str, cluster_uuid: str) -> None:
        if cluster_uuid != self._cluster().uuid:
            self._registrations._unlisted_members.pop(os.path.realpath(path), None)
            return
        with suppress(MdclusterError):
            await self.on_member(path)

    async def on_unreadable(self, path: str) -> bool:
        """Return whether this host may register on a disk whose metadata a reservation may hide.
        An unlisted disk needs a node's key even if it was a member, as others may use it now."""
        registrations = self._registrations
        if not self.lacks(path) and os.path.realpath(path) not in registrations._unlisted_members:
            return registrations.is_listed(path)
        keys = {key_of(voter.node) for voter in self._cluster().voters if voter.node}
        try:
            return await self._list_if(path, lambda x: bool(keys & registrations._status(x).keys))
        except MdclusterError:
            return False

    def _is_supported(self, lun: Lun) -> bool:
        if (marker := self._registrations._marker_path(lun.path)) and marker.exists():
            return True
        if time.monotonic() < self._retest_at_s.get(lun.instance_id, 0):
            return False
        for _ in range(SUPPORT_TESTS):
            try:
                self._registrations._queries.answering(lun.paths())[0].check_support()
                return True
            except ReservationError as error:
                why = str(error)
            if lun.is_locked_out():  # This raises if the disk is merely unreachable.
                return True
        if lun.instance_id not in self._retest_at_s:
            log.warning("reservations cannot fence: %s", why)
        self._retest_at_s[lun.instance_id] = time.monotonic() + RETEST_S
        return False

    async def _list_if(self, path: str, test: Callable[[Lun], bool]) -> bool:
        instance_id = self._registrations._make_lun(path).instance_id
        if passed := await self._registrations._run_on_lun(path, test):
            self._registrations._unlisted_members[os.path.realpath(path)] = instance_id
        return passed
