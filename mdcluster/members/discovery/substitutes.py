"""Disks that have taken a member's place while its own disk was out of reach.

A substitute is either the member under a new name, or a clone. It was a clone if the former disk
returns beside it. It keeps the place once it has received a commit, or is known to be in use.
"""

from collections.abc import Sequence

from mdcluster.core.model.ids import ZERO_VERSION, CommitVersion, DeviceId
from mdcluster.members.discovery.device_scan import DeviceScan


class Substitutes:
    def __init__(self, devices_max: int) -> None:
        self._devices_max = devices_max
        self._originals: dict[DeviceId, DeviceScan] = {}
        self._first_versions: dict[DeviceId, CommitVersion | None] = {}  # of the substitutes

    @property
    def awaited_paths(self) -> dict[DeviceId, str]:
        return {device: self._originals[device].path for device in self._first_versions}

    def confirm(self, device: DeviceId, seen: DeviceScan) -> None:
        """Record the member's own disk."""
        self._drop(device)
        if len(self._originals) >= self._devices_max:
            self._drop(next(iter(self._originals)))
        self._originals[device] = DeviceScan(seen.path, seen.identity)

    def choose(self, device: DeviceId, known: DeviceScan, same: Sequence[DeviceScan]) -> DeviceScan:
        """Return `known`, unless it only stood in for another of the disks with this UUID."""
        identity = self._originals.get(device, known).identity
        if known.version == self._first_versions.setdefault(device, known.version):
            original = next((one for one in same if one.identity == identity), None)
            if original is None:
                return known
            known = max(original, known, key=lambda one: one.version or ZERO_VERSION)
        self.confirm(device, known)
        return known

    def _drop(self, device: DeviceId) -> None:
        self._originals.pop(device, None)
        self._first_versions.pop(device, None)
