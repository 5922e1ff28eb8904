"""Whether a disk may be erased, or claimed for another use.

A disk's signatures are wiped only while it has the nonce of a claim, so that permit covers both.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple
from uuid import NAMESPACE_OID, uuid5

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies.permits import Permit
from mdcluster.core.rules.copies.records import Content, Copies
from mdcluster.core.rules.copies.twins import Clone, Twin, naming_refusal
from mdcluster.core.rules.hints import remove_member_hint, with_syncs_allowed
from mdcluster.core.rules.site_loss import unfenced_problem


class Target(NamedTuple):
    """A disk to overwrite, with each device UUID that it goes by."""

    path: str
    device: DeviceId | None  # in its metadata
    twin: Twin | None = None
    claimed_as: DeviceId | None = None  # in its nonce
    attached_as: DeviceId | None = None  # in md on this node


def permit_overwrite(
    target: Target, arrays: Sequence[ArrayState], becomes: DeviceId | None = None
) -> Permit | Refusal:
    """Permit overwriting a disk that no array needs.

    The member that the disk is about to become (`becomes`) does not count.
    """
    path, device = target.path, target.device
    attached = target.attached_as
    if attached is not None and attached != becomes:
        owners = (state for state in arrays if state.member(attached))
        if refusal := protection(attached, path, owners):
            return refusal
    is_clone = isinstance(target.twin, Clone)
    if is_clone or device is None:
        device = target.claimed_as if target.claimed_as != device else None
    if device is not None and device != becomes and (refusal := protection(device, path, arrays)):
        # The advice to free the member is right only if this disk is that member.
        return refusal if is_clone else naming_refusal(path, target.twin) or refusal
    return Permit(path)


def protection(device: DeviceId, path: str, arrays: Iterable[ArrayState]) -> Refusal | None:
    """Return why an array still needs this device. Faulty members and spares are protected."""
    for state in arrays:
        copy = Copies(state).get(device)
        if copy is not None and copy.content is Content.SNAPSHOT:
            assert state.snapshot is not None
            name = state.snapshot.name
            rejoin = with_syncs_allowed(state, mdcadm("--rejoin", name))
            hint = Hint("run ", rejoin, " first, or ", mdcadm("--forget", name))
            cause = f"{path} holds snapshot {name} of array {state.name}"
            return Refusal(Code.CONFLICT, cause, hint)
        if copy is not None and copy.member in state.members:
            cause = f"{path} is a member of array {state.name} ({copy.member.state.label})"
            return Refusal(Code.CONFLICT, cause, remove_member_hint(state, copy.member))
        if why := unfenced_problem(state, device):
            return Refusal(Code.BUSY, f"{path} was a member of array {state.name}: {why}")
    return None


def at_path_only(device: DeviceId) -> DeviceId:
    """Return the ID by which `EraseDevice` means the disk at its path, and no twin of that disk.

    No disk has this ID.
    """
    return DeviceId(str(uuid5(NAMESPACE_OID, device)))
