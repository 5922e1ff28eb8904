"""A device registry that also notes the disks that share a device UUID."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial

from mdcluster.blockdev import DiskIdentity
from mdcluster.core.model.ids import DeviceId
from mdcluster.members.discovery.device_scan import DeviceScan, candidate_paths
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.workers import IoTimeoutError


class TwinRegistry(DeviceRegistry):
    twins: Mapping[DeviceId, list[str]] = {}
    """The paths of each device UUID that the latest scan found more than once."""
    _listed: tuple[str, ...] = ()

    def _record_scan(self, scans: Iterable[DeviceScan]) -> None:
        super()._record_scan(scans := tuple(scans))
        paths = defaultdict(list)
        for seen in scans:
            if seen.device:
                paths[seen.device].append(seen.path)
        self.twins = {device: same for device, same in paths.items() if len(same) > 1}

    def _open_members_to_skip(
        self, devices: Collection[DeviceId], paths: Collection[str]
    ) -> dict[DeviceId, DiskIdentity]:
        """A member has a clone, rather than a new name, only if both disks can be read."""
        wanted = {*devices, *self.twins, *self.reappeared_members}
        return super()._open_members_to_skip(wanted, paths)

    async def scan_if_disks_changed(self) -> None:
        """Scan if a disk has come or gone, so that an idle node reads no foreign disk."""
        with suppress(IoTimeoutError):
            search = partial(candidate_paths, self._patterns)
            listed = await self._workers.run("search for new disks", self._deadline_ms, search)
            if listed != self._listed:
                self._listed = listed
                await self.scan()
