"""The writer's part of `--zero-superblock`."""

from functools import partial

from mdcluster.core.model.ids import (
    ArrayId,
    DeviceId,
)
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies.erasing import at_path_only
from mdcluster.core.rules.copies.permits import Permit
from mdcluster.core.rules.copies.twins import Clone
from mdcluster.members import overwriting
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.disks.access import DiskAccess
from mdcluster.members.disks.claiming import Claims
from mdcluster.members.disks.identifying import with_twins
from mdcluster.members.disks.membership import Membership
from mdcluster.members.errors import round_refusal


class Eraser:
    """Finds the disk to erase, and checks that nothing needs it."""

    def __init__(self, disks: DiskAccess, claims: Claims, membership: Membership) -> None:
        self._disks = disks
        self._membership = membership
        self._claims = claims

    async def erase(
        self, array: ArrayId, device: DeviceId, path: str, force: bool
    ) -> Refusal | None:
        """Erase a device's md and cluster metadata. Return the error, or None.

        `path` is only a hint, unless `device` comes from `at_path_only`. `force` also erases a
        forked disk, or a disk of another cluster.
        """
        disks = self._disks
        seen = await disks.registry.scan_device(path, probe=False)
        if seen.member_ids is not None and at_path_only(seen.member_ids[1]) == device:
            device, (seen,) = seen.member_ids[1], await with_twins(disks, self._membership, [seen])
        else:
            scans = await disks.registry.scan([path])
            same = [one for one in scans if one.member_ids == (array, device)]
            if len(same) != 1:
                found = " and ".join(one.path for one in same) or f"none of {len(scans)} devices"
                return round_refusal(f"{path}: {found} on the writer has that superblock")
            (seen,) = same
        permit = self._permit(seen, array, device, force)
        if isinstance(permit, Refusal):
            return permit
        if not force and (why := await disks.forks.why_not_use(seen, Code.PREPARE_FAILED)):
            return why
        call = partial(overwriting.erase_metadata, permit, seen, disks.gate.check)
        why = await disks.try_metadata_write(array, seen.path, call)
        if not isinstance(seen.twin, Clone):
            disks.area_caches.pop(device, None)
            disks.registry.forget(device)
        return why

    def _permit(
        self, seen: DeviceScan, array: ArrayId, device: DeviceId, force: bool
    ) -> Permit | Refusal:
        if seen.nonce in [one.nonce for one in self._claims.claimed_disks]:
            return Refusal(Code.BUSY, f"{seen.path} is being added to an array")
        known = self._disks.arrays()
        permit = self._disks.permit(seen, device)
        if isinstance(permit, Refusal):
            return permit
        header = seen.header
        ours = any(state.uuid == array for state in known)
        ours |= header is not None and str(header.cluster_uuid) == self._disks.cluster_uuid()
        if force or (ours and not seen.other_cluster):
            return permit
        owner = f"cluster {header.cluster_name}" if header is not None else "an unknown cluster"
        return Refusal(
            Code.NEEDS_FORCE,
            f"{seen.path} belongs to {owner}; use --force only if that cluster no longer exists",
        )
