"""What people call arrays, devices and nodes, resolved to what the core calls them. Pure."""

import re
from collections.abc import Container, Iterable, Mapping, Sequence
from uuid import UUID

from mdcluster.core.cures import (
    Hint,
    cures_of,
    mdcadm,
)
from mdcluster.core.model import ArrayState, DeviceId, Member, NodeId, Snapshot
from mdcluster.core.reasons import Code, Reason
from mdcluster.devnames import kernel_names, plain_name
from mdcluster.members.look import Look
from mdcluster.requests.errors import RequestError

_HEX = re.compile(r"[0-9a-fA-F]{32}")
_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_SEPARATORS = str.maketrans("", "", ":.- ")
_SHOWN_MAX = 80
_LISTED_MAX = 64


def shown(text: str) -> str:
    """What a user wrote, short and printable."""
    cut = text if len(text) <= _SHOWN_MAX else text[: _SHOWN_MAX - 3] + "..."
    return ascii(cut)[1:-1]


def uuid_in(text: str) -> UUID | None:
    """A UUID written canonically or as mdadm does (8:8:8:8), None if it is none."""
    digits = text.translate(_SEPARATORS)
    return UUID(digits) if _HEX.fullmatch(digits) else None


def with_paths(
    text: str,
    arrays: Iterable[ArrayState],
    paths: Mapping[DeviceId, str],
    former_paths: Mapping[DeviceId, str],
) -> str:
    """A sentence of the core, which calls devices by their UUIDs, with their paths here instead.

    A member that is not to be found here goes by the path that it had, and its number.
    """
    if not _UUID.search(text):
        return text
    members = {member.device: member for state in arrays for member in state.members}
    in_commands = {word for cure in cures_of(text) for one in cure.commands for word in one}

    def name(found: re.Match[str]) -> str:
        device = DeviceId(found[0])
        if device in paths or device not in members or device in in_commands:
            return paths.get(device, device)
        number = members[device].number
        if device in former_paths:
            return f"{former_paths[device]} (member {number}, not found here)"
        return f"{device} (member {number})"

    if isinstance(text, Reason):
        cause, hint = _UUID.sub(name, text.cause), _UUID.sub(name, text.hint)
        return Reason(text.code, cause, hint, text.cures)
    return _UUID.sub(name, text)


def find_snapshot(arrays: Iterable[ArrayState], text: str) -> tuple[ArrayState, Snapshot] | None:
    """The snapshot of this name, path or UUID, with the array that it was split from."""
    for state in arrays:
        snapshot = state.snapshot
        if snapshot and (snapshot.name == plain_name(text) or snapshot.uuid == str(uuid_in(text))):
            return state, snapshot
    return None


def find_array(arrays: Iterable[ArrayState], text: str) -> ArrayState:
    """The array of this name, path or UUID; or the only one whose superblocks call it so."""
    known = tuple(arrays)
    name, uuid = plain_name(text), uuid_in(text)
    for state in known:
        if state.name == name or (uuid is not None and uuid_in(state.uuid) == uuid):
            return state
    for state in known:
        if text in kernel_names(state.name):
            return state
    if found := find_snapshot(known, text):
        cause = f"{name} is a read-only snapshot of {found[0].name}"
        hint = "it takes only --assemble, --stop, --detail, --rejoin and --forget"
        raise RequestError(Reason(Code.INVALID, cause, hint))
    so_called = [state for state in known if name in set_names(state.set_name)]
    if len(so_called) == 1:
        return so_called[0]
    if so_called:
        names = " or ".join(sorted(state.name for state in so_called))
        raise RequestError(
            f"several arrays have the name {shown(text)} in their superblocks; use {names}"
        )
    names = ", ".join(sorted(state.name for state in known)[:_LISTED_MAX]) or "none"
    if len(known) > _LISTED_MAX:
        names += f" and {len(known) - _LISTED_MAX} more"
    raise RequestError(
        Reason(
            Code.NOT_FOUND,
            f"there is no array {shown(text)} in this cluster; its arrays are: {names}",
        )
    )


def set_names(set_name: str) -> tuple[str, ...]:
    """What an array with this name in its superblocks can be called by: `NAME` of `HOST:NAME`."""
    return tuple(dict.fromkeys((set_name, set_name.rpartition(":")[2]))) if set_name else ()


def find_node(names: Mapping[NodeId, str], there: Container[NodeId], text: str) -> NodeId:
    """The node of this name or UUID; of several of that name the one that is there."""
    found = find_nodes(names, text)
    return next((node for node in found if node in there), found[0])


def find_nodes(names: Mapping[NodeId, str], text: str) -> tuple[NodeId, ...]:
    """The node of this UUID, or all that were seen under this name.

    A host that was replaced, or has lost its state directory, is another node than before.
    """
    uuid = uuid_in(text)
    found = tuple(
        node
        for node, name in sorted(names.items())
        if text in (name, node) or (uuid is not None and uuid_in(node) == uuid)
    )
    if found:
        return found
    known = ", ".join(sorted(names.values())) or "none"
    raise RequestError(
        Reason(Code.NOT_FOUND, f"there is no node {shown(text)}; the known nodes are: {known}")
    )


def find_member(
    state: ArrayState, text: str, paths: Mapping[DeviceId, str], seen: Look | None
) -> Member:
    """The member at this path, or with this device UUID or number.

    paths: where devices are on this node. seen: what stands at the path now, if it is one.
    """
    uuid = uuid_in(text)
    for member in state.members:
        if uuid is not None and uuid_in(member.device) == uuid:
            return member
        if text.isdecimal() and len(text) <= 4 and member.number == int(text):
            return member
    if seen is not None and seen.device is not None:
        member_seen = state.member(seen.device)
        if member_seen is not None:
            return member_seen
    elif (gone := _by_path(state.members, text, paths)) is not None:
        return gone  # it cannot be read any more: its last known place has to do
    why = f": {belongs_to(seen)}" if seen is not None else ""
    if seen is not None and seen.array is not None and uuid_in(seen.array) == uuid_in(state.uuid):
        why = Hint(": it was removed; to add it, run ", mdcadm(state.name, "--add", text))
    raise RequestError(
        Reason(Code.NOT_FOUND, Hint(f"{shown(text)} is not a member of array {state.name}", why))
    )


def belongs_to(seen: Look) -> str:
    """What a device is a member of, by what stands on it."""
    superblock, header = seen.superblock, seen.header
    if superblock is None:
        return seen.problem or (f"it has {seen.in_md}" if seen.in_md else "it has no superblock")
    array = f"array {shown(superblock.set_name)} ({superblock.set_uuid})"
    if not superblock.guarded:
        return f"it is a member of the plain {array}"
    cluster = f" of cluster {shown(header.cluster_name)}" if header is not None else " of a cluster"
    return f"it is a member of {array}{cluster}"


def _by_path(members: Sequence[Member], text: str, paths: Mapping[DeviceId, str]) -> Member | None:
    return next((m for m in members if paths.get(m.device) == text), None)
