"""Resolution of the names that users give to arrays, devices and nodes. It does no I/O."""

import re
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from uuid import UUID

from mdcluster.core.model.array import ArrayState, Member, Snapshot
from mdcluster.core.model.cures import Cure, Hint, cures_of, mdcadm
from mdcluster.core.model.ids import DeviceId, NodeId
from mdcluster.core.model.message_parts import parts_of
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies.twins import naming_refusal
from mdcluster.errors import RequestError
from mdcluster.formatting import excerpt
from mdcluster.host.devnames import array_name_of, kernel_names
from mdcluster.members.discovery.device_scan import DeviceScan

_HEX_UUID = re.compile(r"[0-9a-fA-F]{32}")
_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_SEPARATORS = str.maketrans("", "", ":.- ")
_LISTED_ARRAYS_MAX = 64


def parse_uuid(text: str) -> UUID | None:
    """Parse a UUID in canonical or mdadm's (8:8:8:8) form. Return None if the text is no UUID."""
    digits = text.translate(_SEPARATORS)
    return UUID(digits) if _HEX_UUID.fullmatch(digits) else None


def replace_uuids_with_paths(
    text: str,
    arrays: Iterable[ArrayState],
    paths: Mapping[DeviceId, str],
    former_paths: Mapping[DeviceId, str],
) -> str:
    """Replace the device UUIDs in a message with the devices' paths on this node. A member that is
    missing here is shown with its former path and its number."""
    if not _UUID.search(text):
        return text
    members = {member.device: member for state in arrays for member in state.members}

    def name(found: re.Match[str]) -> str:
        device = DeviceId(found[0])
        if device in paths or device not in members:
            return paths.get(device, device)
        number = members[device].number
        if device in former_paths:
            return f"{former_paths[device]} (member {number}, not found here)"
        return f"member {number}"

    parts = parts_of(text)
    return Hint(
        *(_with_paths(x, paths) if isinstance(x, Cure) else _UUID.sub(name, x) for x in parts)
    )


def reworded(refusal: Refusal, convert: Callable[[str], str]) -> Refusal:
    """Convert the refusal's texts. Its list of cures keeps the UUIDs, which every node knows."""
    cause, hint = (
        convert(one if cures_of(one) else Hint.received(one, refusal.cures))
        for one in (refusal.cause, refusal.hint)
    )
    return Refusal(refusal.code, cause, hint, refusal.cures)


def _with_paths(cure: Cure, paths: Mapping[DeviceId, str]) -> Cure:
    """Name members by their paths, which `Cure` quotes. Another node may have other paths."""
    if cure.node:
        return cure
    commands = (tuple(paths.get(DeviceId(word), word) for word in one) for one in cure.commands)
    return cure._replace(commands=tuple(commands))


def find_snapshot(arrays: Iterable[ArrayState], text: str) -> tuple[ArrayState, Snapshot] | None:
    for state in arrays:
        snapshot = state.snapshot
        if snapshot and (
            snapshot.name == array_name_of(text) or snapshot.uuid == str(parse_uuid(text))
        ):
            return state, snapshot
    return None


def find_array(arrays: Iterable[ArrayState], text: str) -> ArrayState:
    """Return the array with this name, path or UUID, or else with this unique superblock name."""
    known = tuple(arrays)
    name, uuid = array_name_of(text), parse_uuid(text)
    for state in known:
        if state.name == name or (uuid is not None and parse_uuid(state.uuid) == uuid):
            return state
    for state in known:
        if text in kernel_names(state.name):
            return state
    if found := find_snapshot(known, text):
        cause = f"{name} is a read-only snapshot of {found[0].name}"
        hint = "it takes only --assemble, --stop, --detail, --rejoin and --forget"
        raise RequestError(Refusal(Code.INVALID, cause, hint))
    matches = [state for state in known if name in superblock_aliases(state.set_name)]
    if len(matches) == 1:
        return matches[0]
    if matches:
        names = " or ".join(sorted(state.name for state in matches))
        raise RequestError(
            f"several arrays have the name {excerpt(text)} in their superblocks; use {names}"
        )
    names = ", ".join(sorted(state.name for state in known)[:_LISTED_ARRAYS_MAX]) or "none"
    if len(known) > _LISTED_ARRAYS_MAX:
        names += f" and {len(known) - _LISTED_ARRAYS_MAX} more"
    cause = f"there is no array {excerpt(text)} in this cluster; its arrays are: {names}"
    raise RequestError(Refusal(Code.NOT_FOUND, cause))


def superblock_aliases(set_name: str) -> tuple[str, ...]:
    """Return the names that match a superblock's name: `HOST:NAME` also matches `NAME`."""
    return tuple(dict.fromkeys((set_name, set_name.rpartition(":")[2]))) if set_name else ()


def find_node(names: Mapping[NodeId, str], connected: Container[NodeId], text: str) -> NodeId:
    """Return the node with this name or UUID. If several match, prefer a connected node."""
    found = find_nodes(names, text)
    return next((node for node in found if node in connected), found[0])


def find_nodes(names: Mapping[NodeId, str], text: str) -> tuple[NodeId, ...]:
    """Return the node with this UUID, or all nodes seen under this name. A host that was replaced,
    or has lost its state directory, keeps its name but gets a new UUID."""
    uuid = parse_uuid(text)
    found = tuple(
        node
        for node, name in sorted(names.items())
        if text in (name, node) or (uuid is not None and parse_uuid(node) == uuid)
    )
    if found:
        return found
    known = ", ".join(sorted(names.values())) or "none"
    cause = f"there is no node {excerpt(text)}; the known nodes are: {known}"
    raise RequestError(Refusal(Code.NOT_FOUND, cause))


def find_member(
    state: ArrayState, text: str, paths: Mapping[DeviceId, str], seen: DeviceScan | None
) -> Member:
    """Return the member with this path, device UUID or number. `paths` has the members' paths on
    this node. `seen` is the scan of `text`, if that is a path."""
    uuid = parse_uuid(text)
    for member in state.members:
        if uuid is not None and parse_uuid(member.device) == uuid:
            return member
        if text.isdecimal() and len(text) <= 4 and member.number == int(text):
            return member
    if seen is not None and seen.device is not None:
        member_seen = state.member(seen.device)
        if member_seen is not None:
            if refusal := naming_refusal(seen.path, seen.twin):
                raise RequestError(refusal)
            return member_seen
    elif (gone := _find_member_by_path(state.members, text, paths)) is not None:
        return gone  # The device is unreadable, so its last known path identifies it.
    why = f": {describe_membership(seen)}" if seen is not None else ""
    if seen and seen.array is not None and parse_uuid(seen.array) == parse_uuid(state.uuid):
        why = Hint(": it was removed; to add it, run ", mdcadm(state.name, "--add", text))
    cause = Hint(f"{excerpt(text)} is not a member of array {state.name}", why)
    raise RequestError(Refusal(Code.NOT_FOUND, cause))


def describe_membership(seen: DeviceScan) -> str:
    superblock, header = seen.superblock, seen.header
    if superblock is None:
        return seen.problem or f"it has {seen.md_problem or 'no superblock'}"
    array = f"array {excerpt(superblock.set_name)} ({superblock.set_uuid})"
    if not superblock.has_guard_bit:
        return f"it is a member of the plain {array}"
    cluster = " of a cluster" if header is None else f" of cluster {excerpt(header.cluster_name)}"
    return f"it is a member of {array}{cluster}"


def _find_member_by_path(
    members: Sequence[Member], text: str, paths: Mapping[DeviceId, str]
) -> Member | None:
    return next((m for m in members if paths.get(m.device) == text), None)
