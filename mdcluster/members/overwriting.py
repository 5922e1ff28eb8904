"""The daemon's only way to claim or erase a disk, as a test checks. All calls block."""

from dataclasses import replace
from uuid import uuid4

from mdcluster.core.model.changes import NewMember
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.copies.permits import Permit
from mdcluster.core.rules.copies.twins import Clone
from mdcluster.members.claims import ClaimedDisk, claim_disk, undo_claim
from mdcluster.members.discovery.device_scan import DeviceScan, scan_device
from mdcluster.members.erasing import erase
from mdcluster.members.errors import MembersError
from mdcluster.write_gate import GateCheck


def claim(
    permit: Permit,
    seen: DeviceScan,
    array: ArrayId,
    member: NewMember,
    check: GateCheck,
    *,
    exclusive: bool = True,
) -> ClaimedDisk:
    """Write a nonce. Raise MembersError if a supposed clone may be a second path to its member."""
    assert str(permit) == seen.path
    claimed = claim_disk(seen, array, member, check, exclusive=exclusive)
    if isinstance(seen.twin, Clone):
        original = scan_device(seen.twin.original, probe=False)
        if original.problem or original.nonce == claimed.nonce:
            undo_claim(claimed, check)
            raise MembersError(
                original.problem or f"{seen.path} is another path to member {original.path}"
            )
    return claimed


def erase_metadata(permit: Permit, seen: DeviceScan, check: GateCheck) -> None:
    assert str(permit) == seen.path and seen.member_ids is not None
    if isinstance(seen.twin, Clone):  # A claim proves that the clone is a disk of its own.
        nobody = NewMember(DeviceId(str(uuid4())), seen.path, 0, 0)
        claimed = claim(permit, seen, seen.member_ids[0], nobody, check)
        claimed.lock.release()
        seen = replace(seen, nonce=claimed.nonce)
    erase(seen, check)
