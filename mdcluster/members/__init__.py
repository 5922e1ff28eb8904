"""Access to the shared disks: finding members, verifying their identity and writing metadata."""

from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.members.errors import MembersError, NewerCommitError, WrongDeviceError
from mdcluster.members.members import FoundDevices, MemberDisks

__all__ = [
    "DeviceRegistry",
    "DeviceScan",
    "FoundDevices",
    "MemberDisks",
    "MembersError",
    "NewerCommitError",
    "WrongDeviceError",
]
