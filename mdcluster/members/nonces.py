"""Taking devices for a new array or a new member: may they be taken, and marking them. Blocking.

Each device is marked by a block with a nonce that every node must read back before the device
is used: a clone shows it twice, a wrong path not at all. What stood there is kept and put back
if the operation is abandoned.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from mdcluster.core.cures import Hint, mdcadm
from mdcluster.core.model import ArrayId, ArrayState, DeviceId, NewMember
from mdcluster.core.reasons import Code, Reason
from mdcluster.core.rules.creation import erase_problem
from mdcluster.core.rules.hints import already_member, set_free
from mdcluster.errors import IF_OVERWRITTEN
from mdcluster.members.errors import MembersError
from mdcluster.members.look import Hold, Identity, Look, hold, look
from mdcluster.members.nonceblock import (
    NONCE_OFFSET_BYTES,
    Nonce,
    decode_nonce,
    encode_nonce,
    new_value,
)
from mdcluster.members.ownership import adopted_reason
from mdcluster.members.projection import uuid_of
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

Check = Callable[[], None]


@dataclass(frozen=True, slots=True)
class Marked:
    """A block that was replaced by a nonce; the device is held until it has a superblock."""

    path: str
    identity: Identity | None
    nonce: Nonce
    before: bytes
    hold: Hold = field(default_factory=Hold, compare=False)


def objection(
    array: ArrayId,
    members: Sequence[NewMember],
    looks: Sequence[Look],
    arrays: Iterable[ArrayState],
    force: bool,
) -> str:
    """Why these devices cannot be taken ('' if they can). looks: in the order of members.

    What force overrules is told of all of them at once: it overrules all of it.
    """
    names: dict[Identity, str] = {}
    known = tuple(arrays)
    state = next((state for state in known if state.uuid == array), None)
    doubts = []
    for member, seen in zip(members, looks, strict=True):
        if seen.problem or seen.identity is None:
            return seen.problem or f"{member.path}: cannot be read"
        if seen.identity in names:
            other = names[seen.identity]
            return f"{member.path} is the same device as {other}: it is named twice"
        names[seen.identity] = member.path
        if state is not None and (state.member(member.device) or state.former(member.device)):
            in_use = state.member(member.device) in state.writable
            restored = force and in_use and seen.overwritten == (array, member.device)
            problem = _too_small(member, seen) or (
                "" if restored else _exchanged(state, member, seen)
            )
            if seen.other_cluster:
                problem = _adopted(state, member.device, member.path, seen)
        else:
            problem = _too_small(member, seen) or _taken(member, seen, state, known)
            if state is None or not _is_left_over(seen, known):
                doubts.append(_doubt(array, member, seen, state))
        if problem:
            return problem
    told = [doubt for doubt in doubts if doubt and not force]
    return Reason(Code.NEEDS_CONFIRMATION, "; ".join(told), IF_OVERWRITTEN) if told else ""


def loss_by_adding(seen: Look, arrays: Iterable[ArrayState]) -> str:
    """What an --add overwrites without asking; '' if nothing."""
    if seen.superblock is None or not _is_left_over(seen, arrays):
        return ""
    return f"{seen.path} no longer has the data of the former array {seen.superblock.set_name}"


def _is_left_over(seen: Look, arrays: Iterable[ArrayState]) -> bool:
    """Whether the device was a member of an array that this cluster has forgotten."""
    guarded = seen.superblock is not None and seen.superblock.guarded
    ours = guarded and seen.header is not None and not seen.other_cluster
    return ours and all(state.uuid != seen.array for state in arrays)


def _too_small(member: NewMember, seen: Look) -> str:
    needed = (member.data_offset_sectors + member.data_size_sectors) * SECTOR
    least = max(needed, NONCE_OFFSET_BYTES + BLOCK)
    if seen.size_bytes >= least:
        return ""
    missing = -(-(least - seen.size_bytes) // 1024)
    return f"{member.path} is too small: {seen.size_bytes // 1024}K, {missing}K are missing"


def _adopted(state: ArrayState, device: DeviceId, path: str, seen: Look) -> Reason:
    hint = Hint("leave it to that cluster, and run ", mdcadm(state.name, "--remove", device))
    return adopted_reason(path, seen.other_cluster, hint)


def _exchanged(state: ArrayState, member: NewMember, seen: Look) -> str:
    """Of a re-add: it has to be the very member, with all that it had, unless mdadm has written
    to it."""
    cause = f"{member.path} does not have that member's metadata: it was wiped or exchanged"
    if (seen.array, seen.device) == (state.uuid, member.device) and not seen.lost_header:
        if not seen.plain:
            return ""
        cause = f"{member.path}: {seen.plain}"
    removal = ("--remove", member.device) if state.member(member.device) else ()
    cure = mdcadm(state.name, *removal, "--add", member.path)
    return Hint(cause, "; to use it as a new member, run ", cure)


def _taken(
    member: NewMember, seen: Look, state: ArrayState | None, arrays: tuple[ArrayState, ...]
) -> str:
    """Which array of this cluster has it."""
    device = seen.device or (DeviceId(str(seen.nonce.device)) if seen.nonce else None)
    for other in arrays:
        present = other.member(device) if device is not None else None
        if present is None:
            if device is not None and (why := erase_problem(device, member.path, (other,))):
                return why
            continue
        if seen.other_cluster:
            return _adopted(other, present.device, member.path, seen)
        if other.snapshot is not None and other.is_split(present.device):
            return erase_problem(present.device, member.path, (other,))
        if other is state:
            return Reason(Code.CONFLICT, already_member(other, present, member.path))
        cause = f"{member.path} is a member of array {other.name} (it is {present.state.words})"
        return Hint(cause, "; ", set_free(other, present))
    return ""


def _doubt(array: ArrayId, member: NewMember, seen: Look, state: ArrayState | None) -> str:
    """What would be lost if it were overwritten ('' if nothing is known to be)."""
    if seen.other_cluster and seen.array == array:
        return f"{member.path} belongs to another {seen.other_cluster}: it may have newer data"
    if seen.superblock is not None and seen.array == array and not seen.written_by_mdadm:
        if not _went_on(seen, state):
            return ""  # it was removed from this array and comes back as a new member
        return (
            f"{member.path} was in use without the current in-sync members: it may have newer data"
        )
    found = ""
    if seen.superblock is not None:
        name = seen.superblock.set_name or md_uuid(seen.superblock.set_uuid)
        owner = ", of a cluster" if seen.superblock.guarded else ""
        found = f"to be part of a raid array ({name}{owner})"
    elif seen.in_md:
        found = f"to be part of a raid array ({seen.in_md})"
    elif seen.foreign:
        found = f"to contain {seen.foreign}"
    if found and state is not None and seen.block_bytes > state.block_bytes:
        found += f", and would raise the array's block size to {seen.block_bytes} bytes"
    return f"{member.path} appears {found}" if found else ""


def _went_on(seen: Look, state: ArrayState | None) -> bool:
    """Whether the device has data, and says that all who have them now had failed: the array was
    taken over from the wrong member. (For stock md who is away is a spare: md.c, super_1_sync.)"""
    told = seen.superblock
    if state is None or told is None or told.role > ROLE_MAX or told.feature_map & FEATURE_RECOVERY:
        return False
    known = dict(enumerate(told.dev_roles))
    roles = {known.get(member.number, ROLE_SPARE) for member in state.in_sync}
    failed = all(role > ROLE_MAX for role in roles)
    return failed and (ROLE_FAULTY in roles or not told.guarded)


def mark(
    seen: Look, array: ArrayId, member: NewMember, check: Check, *, exclusive: bool = True
) -> Marked:
    """Write the nonce and read it back. Raises MembersError, MetadataError, or as `check` does.

    seen: as it was found free. Another change may have taken it since: then it is not marked.
    """
    path = seen.path
    held = hold(path) if exclusive else Hold()
    try:
        now = look(path)
        if (now.superblock, now.nonce) != (seen.superblock, seen.nonce):
            raise MembersError(f"{path} was just claimed by another operation")
        with DeviceReader(path) as reader:
            value = new_value(reader.read(0, NONCE_OFFSET_BYTES))
            nonce = Nonce(uuid_of(array, "array"), uuid_of(member.device, "device"), value)
            before = reader.read(NONCE_OFFSET_BYTES, BLOCK)
            left = decode_nonce(before)
            if left != seen.nonce:  # by another path to the disk, with what stood here
                raise MembersError(f"{path} was just claimed by another operation")
            if left is not None:
                before = bytes(BLOCK)  # left behind by a writer that died
            with DeviceWriter(path, check) as writer:
                writer.write(NONCE_OFFSET_BYTES, encode_nonce(nonce))
            if decode_nonce(reader.read(NONCE_OFFSET_BYTES, BLOCK)) != nonce:
                raise MembersError(f"{path}: read-back verification failed")
    except BaseException:
        held.release()
        raise
    return Marked(path, seen.identity, nonce, before, held)


def unmark(marked: Marked, check: Check) -> None:
    """Put back what stood there, unless something else has been written since."""
    try:
        with DeviceReader(marked.path) as reader:
            if decode_nonce(reader.read(NONCE_OFFSET_BYTES, BLOCK)) != marked.nonce:
                return
        with DeviceWriter(marked.path, check) as writer:
            writer.write(NONCE_OFFSET_BYTES, marked.before)
    finally:
        marked.hold.release()
