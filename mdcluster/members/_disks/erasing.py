"""The writer's part of `--zero-superblock`."""

from functools import partial

from mdcluster.core.model.ids import (
    ArrayId,
    DeviceId,
)
from mdcluster.core.model.reasons import Code, Reason
from mdcluster.core.rules.creation import why_not_erase
from mdcluster.members._disks.access import DiskAccess
from mdcluster.members._disks.claiming import Claims
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.erasing import erase


class Eraser:
    """Finds the disk to erase, and checks that nothing needs it."""

    def __init__(self, disks: DiskAccess, claims: Claims) -> None:
        self._disks = disks
        self._claims = claims

    async def erase(self, array: ArrayId, device: DeviceId, path: str, force: bool) -> str:
        """Erase a device's md and cluster metadata. Return the error, or ''.

        `path` is only a hint. `force` also erases a forked disk, or a disk of another cluster.
        """
        scans = await self._disks.registry.scan([path])
        seen = [one for one in scans if one.member_ids == (array, device)]
        if len(seen) != 1:
            found = " and ".join(one.path for one in seen) or f"none of {len(scans)} devices"
            return f"{path}: {found} on the writer has that superblock"
        why = self._why_not_erase(seen[0], array, device, force)
        if why := why or ("" if force else await self._disks.forks.why_not_use(seen[0])):
            return why
        call = partial(erase, seen[0], self._disks.gate.check)
        why = await self._disks.try_metadata_write(seen[0].path, call)
        self._disks.area_caches.pop(device, None)
        self._disks.registry.forget(device)
        return why

    def _why_not_erase(
        self, seen: DeviceScan, array: ArrayId, device: DeviceId, force: bool
    ) -> str:
        if seen.nonce in [one.nonce for one in self._claims.claimed_disks]:
            return Reason(Code.BUSY, f"{seen.path} is being added to an array")
        known = self._disks.arrays()
        if problem := why_not_erase(device, seen.path, known):
            return problem
        header = seen.header
        ours = any(state.uuid == array for state in known)
        ours |= header is not None and str(header.cluster_uuid) == self._disks.cluster_uuid()
        if force or (ours and not seen.other_cluster):
            return ""
        owner = f"cluster {header.cluster_name}" if header is not None else "an unknown cluster"
        return Reason(
            Code.NEEDS_FORCE,
            f"{seen.path} belongs to {owner}; use --force only if that cluster no longer exists",
        )
