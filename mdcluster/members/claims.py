"""Claiming disks for a new array or as new members, by writing a nonce. All calls block.

Every node must read the nonce back before the disk is used. A clone shows the nonce twice, and a
wrong path does not show it at all. Abandoning a claim restores the block that the nonce replaced.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import NewMember
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.refusal_texts import OVERWRITE_HINT
from mdcluster.core.rules.copies.erasing import Target, permit_overwrite
from mdcluster.core.rules.copies.twins import Clone, Undecided
from mdcluster.core.rules.data_loss import risk_refusal
from mdcluster.core.rules.hints import already_member_hint, remove_member_hint
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.members.discovery.device_scan import (
    DeviceScan,
    ExclusiveLock,
    lock_exclusive,
    scan_device,
)
from mdcluster.members.errors import MembersError
from mdcluster.members.nonce_format import (
    NONCE_OFFSET_BYTES,
    Nonce,
    decode_nonce,
    encode_nonce,
    new_nonce_value,
)
from mdcluster.members.ownership import adopted_elsewhere_message
from mdcluster.members.superblocks import require_uuid
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.superblock import (
    BLOCK,
    FEATURE_RECOVERY,
    ROLE_FAULTY,
    ROLE_MAX,
    ROLE_SPARE,
    SECTOR,
    md_uuid,
)
from mdcluster.write_gate import GateCheck


@dataclass(frozen=True, slots=True)
class ClaimedDisk:
    """A disk that is reserved by a nonce, and locked with O_EXCL until it becomes a member."""

    path: str
    identity: DiskIdentity | None
    nonce: Nonce
    original_block: bytes  # the block that the nonce replaced
    lock: ExclusiveLock = field(default_factory=ExclusiveLock, compare=False)


def why_not_claim(
    array: ArrayId,
    members: Sequence[NewMember],
    scans: Sequence[DeviceScan],
    arrays: Iterable[ArrayState],
    force: bool,
    code: Code,
) -> Refusal | None:
    """Return why these disks cannot become members, or None. `scans` has one scan per member.

    All warnings about overwriting data are reported together, because `force` overrides them all.
    A refusal whose cause has no code of its own gets `code`.
    """
    names: dict[DiskIdentity, str] = {}
    known = tuple(arrays)
    state = next((state for state in known if state.uuid == array), None)
    warnings = []
    for member, seen in zip(members, scans, strict=True):
        if seen.problem or seen.identity is None:
            return Refusal(code, seen.problem or f"{member.path}: cannot be read")
        if seen.identity in names:
            other = names[seen.identity]
            return Refusal(code, f"{member.path} is the same device as {other}: it is named twice")
        names[seen.identity] = member.path
        if state is not None and (
            state.member(member.device) or state.removed_member(member.device)
        ):
            in_use = state.member(member.device) in state.writable
            restored = force and in_use and seen.ids_if_overwritten == (array, member.device)
            problem = _size_problem(member, seen, code) or (
                None if restored else _why_not_re_add(state, member, seen, code)
            )
            if seen.other_cluster:
                problem = _adopted_elsewhere_error(state, member.device, member.path, seen)
        else:
            problem = _size_problem(member, seen, code) or _in_use_problem(
                member, seen, state, known, code
            )
            if state is None or not _is_of_forgotten_array(seen, known):
                warnings.append(_overwrite_warning(array, member, seen, state))
        if problem:
            return problem
    unconfirmed = [kind for kind in warnings if kind and not force]
    return (
        Refusal(Code.NEEDS_CONFIRMATION, "; ".join(unconfirmed), OVERWRITE_HINT)
        if unconfirmed
        else None
    )


def describe_overwritten_data(seen: DeviceScan, arrays: Iterable[ArrayState]) -> str:
    """Return a notice if --add overwrites a member of a deleted array of this cluster, or ''."""
    if seen.superblock is None or not _is_of_forgotten_array(seen, arrays):
        return ""
    return f"{seen.path} no longer has the data of the former array {seen.superblock.set_name}"


def _is_of_forgotten_array(seen: DeviceScan, arrays: Iterable[ArrayState]) -> bool:
    """Whether the disk was a member of one of this cluster's arrays that no longer exists."""
    guarded = seen.superblock is not None and seen.superblock.has_guard_bit
    ours = guarded and seen.header is not None and not seen.other_cluster
    return ours and all(state.uuid != seen.array for state in arrays)


def _size_problem(member: NewMember, seen: DeviceScan, code: Code) -> Refusal | None:
    needed = (member.data_offset_sectors + member.data_size_sectors) * SECTOR
    least = max(needed, NONCE_OFFSET_BYTES + BLOCK)
    if seen.size_bytes >= least:
        return None
    missing = -(-(least - seen.size_bytes) // 1024)
    return Refusal(
        code, f"{member.path} is too small: {seen.size_bytes // 1024}K, {missing}K are missing"
    )


def _adopted_elsewhere_error(
    state: ArrayState, device: DeviceId, path: str, seen: DeviceScan
) -> Refusal:
    hint = Hint("leave it to that cluster, and run ", mdcadm(state.name, "--remove", device))
    return adopted_elsewhere_message(path, seen.other_cluster, hint)


def _why_not_re_add(
    state: ArrayState, member: NewMember, seen: DeviceScan, code: Code
) -> Refusal | None:
    """Refuse a re-add unless the disk has the member's metadata and mdadm has not written to it."""
    cause = f"{member.path} does not have that member's metadata: it was wiped or exchanged"
    if (seen.array, seen.device) == (state.uuid, member.device) and not seen.lost_header:
        if not seen.plain_md_problem:
            return None
        cause = f"{member.path}: {seen.plain_md_problem}"
    removal = ("--remove", member.device) if state.member(member.device) else ()
    cure = mdcadm(state.name, *removal, "--add", member.path)
    return Refusal(code, Hint(cause, "; to use it as a new member, run ", cure))


def _in_use_problem(
    member: NewMember,
    seen: DeviceScan,
    state: ArrayState | None,
    arrays: tuple[ArrayState, ...],
    code: Code,
) -> Refusal | None:
    """Return the refusal of `permit_overwrite` in the words that suit a new member, or None."""
    device = seen.device or (DeviceId(str(seen.nonce.device)) if seen.nonce else None)
    target = Target(member.path, device, seen.twin, seen.device_id_in_nonce)
    if not isinstance(refusal := permit_overwrite(target, arrays), Refusal):
        return None
    for other in () if isinstance(seen.twin, Clone | Undecided) else arrays:
        if device is None or (present := other.member(device)) is None:
            continue
        if seen.other_cluster:
            return _adopted_elsewhere_error(other, device, member.path, seen)
        if other.is_snapshot_member(device):
            break
        if other is state:
            return Refusal(Code.CONFLICT, already_member_hint(other, present, member.path))
        cause = f"{member.path} is a member of array {other.name} (it is {present.state.label})"
        return Refusal(code, Hint(cause, "; ", remove_member_hint(other, present)))
    return refusal


def newer_data_refusal(seen: DeviceScan, state: ArrayState) -> Refusal | None:
    """Refuse to add a disk that may have the array's newest data. It looks like any returning
    member to the user, who would give `--force` without reading the reason. `seen` needs its last
    commit."""
    cause = _why_newer(state.uuid, seen.path, seen, state)
    if not cause and _was_source_of_all(seen, state):
        cause = f"{seen.path} was the source of an unfinished recovery: it may have newer data"
    cure = "first copy its data elsewhere, or add another disk"
    return risk_refusal(state.name, cause, cure) if cause else None


def _was_source_of_all(seen: DeviceScan, state: ArrayState) -> bool:
    """Whether the array was adopted from a member that this disk was still recovering."""
    if seen.array != state.uuid or seen.last_commit is None or isinstance(seen.twin, Clone):
        return False
    then, current = seen.last_commit.state, {member.device for member in state.in_sync}
    good = {member.device for member in then.in_sync}
    was_recovering = any(member.device in current for member in then.writable)
    return seen.device in good and good.isdisjoint(current) and was_recovering


def _why_newer(array: ArrayId, path: str, seen: DeviceScan, state: ArrayState | None) -> str | None:
    if seen.array != array:
        return None
    if seen.other_cluster:
        return f"{path} belongs to another {seen.other_cluster}: it may have newer data"
    if isinstance(seen.twin, Clone) or seen.written_by_mdadm or not _has_newer_data(seen, state):
        return None
    return f"{path} was in use without the current in-sync members: it may have newer data"


def _overwrite_warning(
    array: ArrayId, member: NewMember, seen: DeviceScan, state: ArrayState | None
) -> str | None:
    if newer := _why_newer(array, member.path, seen, state):
        return newer
    if isinstance(seen.twin, Clone) and seen.superblock is not None and not seen.other_cluster:
        return f"{member.path} appears to be a clone of {seen.twin.original}"
    if seen.superblock is not None and seen.array == array and not seen.written_by_mdadm:
        return None  # The disk was removed from this array and returns as a new member.
    found = ""
    if seen.superblock is not None:
        name = seen.superblock.set_name or md_uuid(seen.superblock.set_uuid)
        owner = ", of a cluster" if seen.superblock.has_guard_bit else ""
        found = f"to be part of a raid array ({name}{owner})"
    elif seen.md_problem:
        found = f"to be part of a raid array ({seen.md_problem})"
    elif seen.foreign_data:
        found = f"to contain {seen.foreign_data}"
    if found and state is not None and seen.block_bytes > state.block_bytes:
        found += f", and would raise the array's block size to {seen.block_bytes} bytes"
    return f"{member.path} appears {found}" if found else None


def _has_newer_data(seen: DeviceScan, state: ArrayState | None) -> bool:
    """Whether the disk has data, and its superblock marks all current in-sync members as failed.

    If so, the array was adopted from outdated members while this disk was left out. Plain md
    records an absent member as a spare (drivers/md/md.c, super_1_sync), so spares count as failed.
    """
    superblock = seen.superblock
    if (
        state is None
        or superblock is None
        or superblock.role > ROLE_MAX
        or superblock.feature_map & FEATURE_RECOVERY
    ):
        return False
    known = dict(enumerate(superblock.dev_roles))
    roles = {known.get(member.number, ROLE_SPARE) for member in state.in_sync}
    failed = all(role > ROLE_MAX for role in roles)
    return failed and (ROLE_FAULTY in roles or not superblock.has_guard_bit)


def claim_disk(
    seen: DeviceScan, array: ArrayId, member: NewMember, check: GateCheck, *, exclusive: bool = True
) -> ClaimedDisk:
    """Write and verify a nonce. Raise MembersError if the metadata changed since scan `seen`."""
    path = seen.path
    lock = lock_exclusive(path) if exclusive else ExclusiveLock()
    try:
        now = scan_device(path)
        if (now.superblock, now.nonce) != (seen.superblock, seen.nonce):
            raise MembersError(f"{path} was just claimed by another operation")
        with DeviceReader(path) as reader:
            value = new_nonce_value(reader.read(0, NONCE_OFFSET_BYTES))
            nonce = Nonce(
                require_uuid(array, "array"), require_uuid(member.device, "device"), value
            )
            before = reader.read(NONCE_OFFSET_BYTES, BLOCK)
            left = decode_nonce(before)
            if left != seen.nonce:  # Another command has just written a nonce via a different path.
                raise MembersError(f"{path} was just claimed by another operation")
            if left is not None:
                before = bytes(BLOCK)  # An undo must not restore the nonce that a dead writer left.
            with DeviceWriter(path, check) as writer:
                writer.write(NONCE_OFFSET_BYTES, encode_nonce(nonce))
            if decode_nonce(reader.read(NONCE_OFFSET_BYTES, BLOCK)) != nonce:
                raise MembersError(f"{path}: read-back verification failed")
    except BaseException:
        lock.release()
        raise
    return ClaimedDisk(path, seen.identity, nonce, before, lock)


def undo_claim(disk: ClaimedDisk, check: GateCheck) -> None:
    """Restore the block that our nonce replaced, if the nonce is still there. Unlock the disk."""
    try:
        with DeviceReader(disk.path) as reader:
            if decode_nonce(reader.read(NONCE_OFFSET_BYTES, BLOCK)) != disk.nonce:
                return
        with DeviceWriter(disk.path, check) as writer:
            writer.write(NONCE_OFFSET_BYTES, disk.original_block)
    finally:
        disk.lock.release()
