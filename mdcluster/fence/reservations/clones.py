"""Keeps a fence by reservation off the clones of members.

A preemption succeeds on a clone too, while the victim still writes to the member. The victim may be
the only node that knows the member, so its key answers for it: a snapshot has neither the keys nor
the reservation of its origin. That lasts because of two rules:

* A host does not register on a disk beside the one that its md has open.
* A disk is reserved only if it has the keys of its users, or has passed this check.
"""

from mdcluster.core.model.ids import DeviceId
from mdcluster.fence.reservations.commands import ReservationError, key_of
from mdcluster.fence.reservations.registrations import Registrations
from mdcluster.members.discovery.device_scan import identity_of
from mdcluster.members.disks.member_disks import MemberDisks


async def require_member(
    registrations: Registrations, disks: MemberDisks, device: DeviceId, path: str
) -> None:
    """Raise MdclusterError unless the nodes that run the array use the disk at `path`."""
    opened = disks.registry.disks_in_use().get(device)
    if opened is not None and opened == identity_of(path):
        return
    await registrations.register(path)
    status = await registrations.status(path)  # A read of a lost disk would take longer to fail.
    users = await disks.membership.expected_users(device, path)
    if users and not status.reserved and status.keys.isdisjoint(map(key_of, users)):
        raise ReservationError(
            f"{path} is not reserved, and has no key of a node that runs its array: "
            "it is a clone, or the storage has forgotten the keys"
        )
