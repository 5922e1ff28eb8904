"""Access to the shared disks: finding members, verifying their identity and writing metadata."""

from mdcluster.members.errors import (
    MembersError,
    NewerFoundError,
    WrongDeviceError,
)
from mdcluster.members.look import Look
from mdcluster.members.members import Members, Proved
from mdcluster.members.registry import Registry

__all__ = [
    "Look",
    "Members",
    "MembersError",
    "NewerFoundError",
    "Proved",
    "Registry",
    "WrongDeviceError",
]
