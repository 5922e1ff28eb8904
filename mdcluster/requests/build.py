"""Construction of the changes to propose, from a verb's arguments. This module does no I/O.

The caller passes in scans of the devices that `devices_named` returns. The writer validates every
change again, so the checks here only give an early error with the names that the user typed.
"""

from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass, replace
from uuid import UUID, uuid4

from mdcluster.config.settings import SPEED_KIB_MAX
from mdcluster.control import verbs
from mdcluster.control.verbs import MISSING, AssembleArgs, GrowArgs, MemberArgs, Verb
from mdcluster.core.model import changes
from mdcluster.core.model.array import ArrayState, Member, MemberState, SyncKind
from mdcluster.core.model.changes import AddMember, FailMember, ReAddMember, RemoveMember, SetBitmap
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.cures import DEVICE, Hint, mdcadm, start_arguments
from mdcluster.core.model.ids import DeviceId, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.adoption import adoption_problem
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.copies import returns, survivors
from mdcluster.core.rules.copies.erasing import at_path_only, protection
from mdcluster.core.rules.copies.older import with_way_back
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.copies.twins import Clone, Undecided, naming_refusal
from mdcluster.core.rules.geometry import copies_of, survives_without
from mdcluster.core.rules.hints import forget_command, remove_command
from mdcluster.core.rules.statecheck import bitmap_problem
from mdcluster.errors import RequestError
from mdcluster.formatting import excerpt
from mdcluster.members.claims import describe_overwritten_data, why_not_claim
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.ownership import adopted_elsewhere_message
from mdcluster.metadata.superblock import SECTOR
from mdcluster.requests.acceptance import require_acceptance
from mdcluster.requests.change_request import ChangeRequest, Changes, DeviceScans
from mdcluster.requests.forced_start import changes_before_start
from mdcluster.requests.names import (
    describe_membership,
    find_array,
    find_member,
    find_node,
    parse_uuid,
)
from mdcluster.requests.resize import resize, unused_room_warning

MemberChange = FailMember | RemoveMember | AddMember | ReAddMember | changes.ReplaceMember
UuidFactory = Callable[[], UUID]

FAULTY_KEYWORDS = ("failed", "faulty")
DETACHED = "detached"
RAID10_SETS = ("set-A", "set-B", "set-C", "set-D")
"""mdadm's names for the sets of a raid10. Each set of members holds one full copy of the data."""
DEVICE_KEYWORDS = (*FAULTY_KEYWORDS, DETACHED, MISSING, *RAID10_SETS)


@dataclass(frozen=True, slots=True)
class LocalPaths:
    """Members' paths on this node: `known` has the last seen paths, `present` the current ones."""

    known: Mapping[DeviceId, str]
    present: Mapping[DeviceId, str]


_SYNCS_MAX = 9999


def devices_named(
    args: verbs.CreateArgs
    | AssembleArgs
    | MemberArgs
    | verbs.ReplaceArgs
    | GrowArgs
    | verbs.EraseArgs,
) -> tuple[str, ...]:
    """Return the distinct device paths in the request, which the caller has to scan."""
    if isinstance(args, verbs.ReplaceArgs):
        names: tuple[str, ...] = (args.device, args.by or "")
    elif isinstance(args, MemberArgs | verbs.EraseArgs):
        names = (args.device,)
    else:
        names = args.devices
    return tuple(dict.fromkeys(name for name in names if name.startswith("/")))


def scan_of(name: str, scans: DeviceScans) -> DeviceScan:
    seen = scans.get(name)
    if seen is None:
        raise RequestError(f"{excerpt(name)} is not an absolute device path")
    if seen.problem:
        raise RequestError(seen.problem)
    return seen


def changes_before_assemble(
    args: AssembleArgs,
    arrays: Sequence[ArrayState],
    scans: DeviceScans,
    visible: DeviceScans,
) -> Changes:
    return changes_before_start(args, _array_to_start(args, arrays, scans), scans, visible)


def assemble(args: AssembleArgs, arrays: Sequence[ArrayState], scans: DeviceScans) -> ChangeRequest:
    """Build the change that starts an array. Any named devices must be its members."""
    state = _array_to_start(args, arrays, scans)
    if args.uuid is not None and parse_uuid(args.uuid) != parse_uuid(state.uuid):
        raise RequestError(
            f"array {state.name} has the UUID {state.uuid}, not {excerpt(args.uuid)}: not started"
        )
    listed = set()
    for name in args.devices:
        seen = scan_of(name, scans)
        array, device = seen.ids_if_overwritten or (seen.array, seen.device)
        if array is None or parse_uuid(array) != parse_uuid(state.uuid):
            cause = f"{excerpt(name)} is not a member of array {state.name}"
            raise RequestError(Hint(f"{cause}: ", _describe_array_of(seen, arrays)))
        refusal = naming_refusal(seen.path, seen.twin)
        if refusal and (args.force or not state.running or not _lists_original(seen, scans)):
            raise RequestError(refusal)
        listed.add(device)
    if listed and not state.running and listed.isdisjoint(m.device for m in state.in_sync):
        raise RequestError(_no_in_sync_member_refusal(state, args.devices))
    unlisted = (m.device for m in state.writable if m.role >= 0 and m.device not in listed)
    omit = tuple(unlisted) if listed and not state.running else ()
    start = changes.StartArray(state.uuid, args.force, args.run, args.readonly, omit=omit)
    return ChangeRequest(replace(start, run_after_wait=args.run_after_wait), args.force)


def _lists_original(clone: DeviceScan, scans: DeviceScans) -> bool:
    """Return whether the member is named as well, as by a pattern in mdadm.conf."""
    same = (seen for seen in scans.values() if seen.device == clone.device)
    return any(not isinstance(seen.twin, Clone | Undecided) for seen in same)


def _no_in_sync_member_refusal(state: ArrayState, devices: Sequence[str]) -> Refusal:
    name, paths = state.name, " ".join(map(excerpt, devices))
    return Refusal(
        Code.PREPARE_FAILED,
        f"cannot start {name} from {paths}, even with --force: no member in sync is named",
        with_way_back(Hint("run ", mdcadm("--assemble", name), ", which finds them"), state),
    )


def _array_to_start(
    args: AssembleArgs, arrays: Sequence[ArrayState], scans: DeviceScans
) -> ArrayState:
    """Find the array to start. If there is none, the error names the devices' actual array."""
    try:
        return find_array(arrays, args.array)
    except RequestError as error:
        uuid = parse_uuid(args.uuid or "")
        if named := next((s for s in arrays if uuid and parse_uuid(s.uuid) == uuid), None):
            text = Hint(f"{error}; {named.uuid} is called {named.name}", _start_by_name_hint(named))
            raise RequestError(Refusal(Code.NOT_FOUND, text)) from None
        if not args.devices:
            raise
        name = args.devices[0]
        text = Hint(f"{error}; {excerpt(name)}: ", _describe_array_of(scan_of(name, scans), arrays))
        raise RequestError(text) from None


def _describe_array_of(seen: DeviceScan, arrays: Sequence[ArrayState]) -> str:
    """Describe the device's array, and how to start that array if it belongs to this cluster."""
    state = next((one for one in arrays if one.uuid == seen.array), None)
    return Hint(describe_membership(seen), _start_by_name_hint(state) if state else "")


def _start_by_name_hint(state: ArrayState) -> str:
    command = mdcadm(*start_arguments(state.name, exclusive=state.exclusive))
    return Hint("; start it by its name: ", command)


def adopt(
    args: verbs.AdoptArgs, change: changes.AdoptArray, arrays: Sequence[ArrayState]
) -> ChangeRequest:
    if problem := adoption_problem(change, arrays):
        raise RequestError(problem)
    return ChangeRequest(change, args.force)


def release(args: verbs.ReleaseArgs, arrays: Sequence[ArrayState]) -> ChangeRequest:
    state = find_array(arrays, args.array)
    damage = survivors.release_refusal(Copies(state))
    require_acceptance(damage, state, args.accept_risk)
    # The writer has one override for unreadable sectors and for missing members.
    force = args.force or (damage is not None and not state.degraded)
    return ChangeRequest(changes.ReleaseArray(state.uuid), force)


def stop(args: verbs.StopArgs, arrays: Sequence[ArrayState]) -> ChangeRequest:
    return ChangeRequest(changes.StopArray(find_array(arrays, args.array).uuid))


def forget(args: verbs.StopArgs, arrays: Sequence[ArrayState]) -> ChangeRequest:
    return ChangeRequest(changes.ForgetArray(find_array(arrays, args.array).uuid, lost=True))


def set_readonly_or_paused(
    verb: Verb, args: verbs.ArrayModeArgs, arrays: Sequence[ArrayState], now_s: int
) -> ChangeRequest:
    array = find_array(arrays, args.array).uuid
    if verb in (Verb.READONLY, Verb.READWRITE):
        return ChangeRequest(changes.SetReadonly(array, on=verb is Verb.READONLY))
    return ChangeRequest(changes.SetPaused(array, verb is Verb.PAUSE, now_s))


def sync_action(
    args: verbs.ActionArgs,
    arrays: Sequence[ArrayState],
    now_s: int = 0,
    trusted: DeviceId | None = None,
) -> ChangeRequest:
    array = find_array(arrays, args.array).uuid
    if (args.until_s or args.resume) and args.action is not verbs.SyncActionName.CHECK:
        raise RequestError(Refusal(Code.INVALID, "only a check takes until_s or resume"))
    if not 0 <= args.until_s < 1 << 40:
        raise RequestError(Refusal(Code.INVALID, "until_s must be a Unix time in seconds, or 0"))
    if args.resume:
        return ChangeRequest(changes.SetCheckWindow(array, args.until_s, is_open=True))
    if args.action is verbs.SyncActionName.IDLE:
        return ChangeRequest(changes.CancelScrub(array))
    kind = SyncKind(args.action.value)
    return ChangeRequest(
        changes.BeginSync(
            array, kind, now_s, trusted=trusted, listed_only=args.listed_only, until_s=args.until_s
        )
    )


def sync_budget(args: verbs.SyncBudgetArgs) -> ChangeRequest:
    for what, value, most in (
        ("total speed in KiB/s", args.total_speed_kib, SPEED_KIB_MAX),
        ("number of syncs", args.syncs_max, _SYNCS_MAX),
    ):
        if not 0 <= (value or 0) <= most:
            raise RequestError(Refusal(Code.INVALID, f"the {what} must be 0 to {most}"))
    return ChangeRequest(changes.SetSyncBudget(args.total_speed_kib, args.syncs_max, args.parallel))


def add(
    args: MemberArgs,
    arrays: Sequence[ArrayState],
    scans: DeviceScans,
    new_uuid: UuidFactory = uuid4,
) -> ChangeRequest:
    """Build the change that adds a spare, which is recovered at once if the array is degraded."""
    return _add_all((args.device,), args, arrays, scans, new_uuid)[0]


def _add_all(
    names: Sequence[str],
    args: MemberArgs | GrowArgs,
    arrays: Sequence[ArrayState],
    scans: DeviceScans,
    new_uuid: UuidFactory,
) -> list[ChangeRequest]:
    state = find_array(arrays, args.array)
    devices = [scan_of(name, scans) for name in names]
    members = [_new_member(state, seen, new_uuid) for seen in devices]
    if problem := why_not_claim(state.uuid, members, devices, arrays, args.force, Code.INVALID):
        raise RequestError(problem.prefixed(f"{state.name}: cannot add the device"))
    return [
        ChangeRequest(
            AddMember(state.uuid, new), args.force, warning=describe_overwritten_data(seen, arrays)
        )
        for new, seen in zip(members, devices, strict=True)
    ]


def _new_member(state: ArrayState, seen: DeviceScan, new_uuid: UuidFactory) -> changes.NewMember:
    offset = min(member.data_offset_sectors for member in state.members)
    room = seen.size_bytes // SECTOR - offset
    if room < state.size_sectors:
        missing = -(-(state.size_sectors - room) // 2)
        raise RequestError(
            f"{seen.path} is too small for array {state.name}: {missing}K are missing, at least "
            f"{(offset + state.size_sectors) // 2}K are needed"
        )
    return changes.NewMember(DeviceId(str(new_uuid())), seen.stable_path or seen.path, offset, room)


def add_or_re_add(
    args: MemberArgs, arrays: Sequence[ArrayState], scans: DeviceScans
) -> ChangeRequest:
    """Re-add a former member if possible, or else add it anew, like `mdadm --add` (Manage.c)."""
    state = find_array(arrays, args.array)
    seen = scan_of(args.device, scans)
    former = None
    if seen.device is not None and seen.array == state.uuid and not isinstance(seen.twin, Clone):
        former = state.removed_member(seen.device)
    if seen.plain_md_problem or seen.other_cluster or seen.lost_header:
        former = None
    if former is None or seen.version is None or seen.version < former.version_at_failure:
        return add(args, arrays, scans)
    again = ReAddMember(state.uuid, former.device, seen.path)
    others = [other for other in arrays if other is not state]
    if isinstance(apply_change(state, again, others=others), Refusal):
        return add(args, arrays, scans)
    return ChangeRequest(again, args.force)


def _bitmap_changes(args: GrowArgs, state: ArrayState) -> tuple[SetBitmap, ...]:
    chunk = args.bitmap_chunk_sectors
    if chunk is not None and (problem := bitmap_problem(chunk)):
        raise RequestError(problem)
    if args.bitmap is not None:
        return (SetBitmap(state.uuid, wants_bitmap(args.bitmap), chunk or 0),)
    adding = SetBitmap(state.uuid, True, chunk or 0)
    if state.writes_bitmap and chunk != state.bitmap_chunk_sectors:
        return SetBitmap(state.uuid, False), adding
    return (adding,)


def grow(
    args: GrowArgs, arrays: Sequence[ArrayState], scans: DeviceScans, new_uuid: UuidFactory = uuid4
) -> Changes:
    """Build the changes for `--grow`, omitting the steps that an interrupted request completed.
    New members are added as spares before the device count changes. With a vacant role the order
    is reversed, because a new member would begin a recovery, which prevents the reshape."""
    state = find_array(arrays, args.array)
    given = (args.raid_disks is not None, args.size_sectors is not None, args.size_max)
    if args.bitmap is not None or args.bitmap_chunk_sectors is not None:
        if any(given) or args.devices:
            raise RequestError("a bitmap change cannot be combined with other changes")
        return tuple(map(ChangeRequest, _bitmap_changes(args, state)))
    if sum(given) != 1:
        raise RequestError(
            "cannot change component size at the same time as other changes: give either a number "
            "of raid devices or a size"
        )
    if args.raid_disks is None:
        if args.devices:
            hint = Hint("add them with ", mdcadm(state.name, "--add", *args.devices))
            raise RequestError(Hint("a change of size cannot add devices; ", hint))
        *steps, last = (ChangeRequest(x, args.force) for x in resize(args, state, scans.values()))
        warning = unused_room_warning(state, scans.values()) if args.size_max else ""
        return (*steps, replace(last, warning=warning))
    if repeated := [name for name in args.devices if args.devices.count(name) > 1]:
        raise RequestError(f"{excerpt(repeated[0])} is named twice")
    names = [name for name in args.devices if not _was_added(args, state, scans.get(name))]
    requests = _add_all(names, args, arrays, scans, new_uuid)
    if requests and state.raid_disks == args.raid_disks:
        return tuple(requests)
    shape = ChangeRequest(changes.SetRaidDisks(state.uuid, args.raid_disks), args.force)
    in_use = sum(member.role >= 0 for member in state.members)
    return (shape, *requests) if in_use < state.raid_disks else (*requests, shape)


def wants_bitmap(kind: str) -> bool:
    if kind not in ("internal", "none"):
        raise RequestError(f"unknown bitmap {excerpt(kind)}; use internal or none")
    return kind == "internal"


def _was_added(args: GrowArgs, state: ArrayState, seen: DeviceScan | None) -> bool:
    """Return whether an earlier attempt at this `--grow` has already added the device."""
    if seen is None or seen.device is None or isinstance(seen.twin, Clone | Undecided):
        return False
    member = state.member(seen.device)
    if member is None or member.state is MemberState.FAULTY:
        return False
    return member.state is MemberState.SPARE or state.raid_disks == args.raid_disks


def re_add(
    args: MemberArgs, arrays: Sequence[ArrayState], scans: DeviceScans, paths: LocalPaths
) -> Changes:
    """Build the changes that re-add former members. The keywords `failed` and `faulty` select all
    faulty members found on this node, and `missing` also selects the removed members."""
    state = find_array(arrays, args.array)
    if args.device in (*FAULTY_KEYWORDS, MISSING):
        here, gone = paths.present, state.removed if args.device == MISSING else ()
        found = [m for m in (*_faulty_members(state), *gone) if m.device in here]
        possible: list[ChangeRequest] = []
        refused: list[ChangeRequest] = []
        for m, _ in returns.best_first(Copies(state), found):
            request = ChangeRequest(ReAddMember(state.uuid, m.device, here[m.device]), args.force)
            arrays, why = predict_states(arrays, request)
            (refused if why else possible).append(request)
        # A refusal ends the request. As in mdadm, `missing` means the disks that can return.
        return tuple(possible or refused) if args.device == MISSING else (*possible, *refused)
    seen = scans.get(args.device)
    known = replace(state, members=(*state.members, *state.removed))
    member = find_member(known, args.device, paths.known, seen)
    path = args.device if seen is not None else paths.known.get(member.device)
    if path is None:
        cause = f"member {member.device} was not found on this node"
        hint = Hint("give its path, or run ", mdcadm(state.name, "--add", DEVICE))
        raise RequestError(Refusal(Code.NOT_FOUND, cause, hint))
    return (ChangeRequest(ReAddMember(state.uuid, member.device, path), args.force),)


def replace_member(
    args: verbs.ReplaceArgs, arrays: Sequence[ArrayState], scans: DeviceScans, paths: LocalPaths
) -> ChangeRequest:
    """Build the change that replaces a member with a spare. The member stays in use meanwhile."""
    state = find_array(arrays, args.array)
    old, by = (
        find_member(state, name, paths.known, scans.get(name)).device if name else None
        for name in (args.device, args.by)
    )
    if old is None:
        raise RequestError("no device given to replace")
    return ChangeRequest(changes.ReplaceMember(state.uuid, old, by), args.force)


def fail(
    args: MemberArgs, arrays: Sequence[ArrayState], scans: DeviceScans, paths: LocalPaths
) -> Changes:
    """Build the changes that fail a member, all `detached` members, or a raid10 set (`set-A`)."""
    state = find_array(arrays, args.array)
    if args.device == DETACHED:
        gone = [m for m in state.writable if m.device not in paths.present]
    elif args.device in RAID10_SETS:
        gone = members_in_raid10_set(state, args.device)
    else:
        gone = [find_member(state, args.device, paths.known, scans.get(args.device))]
    why = "an administrator set it faulty"
    return tuple(ChangeRequest(FailMember(state.uuid, m.device, why), args.force) for m in gone)


def remove(
    args: MemberArgs, arrays: Sequence[ArrayState], scans: DeviceScans, paths: LocalPaths
) -> Changes:
    """Build the changes that remove a member, all `faulty` ones, or the `detached` faulty ones."""
    state = find_array(arrays, args.array)
    if args.device in FAULTY_KEYWORDS:
        gone = _faulty_members(state)
    elif args.device == DETACHED:
        gone = [m for m in _faulty_members(state) if m.device not in paths.present]
    else:
        gone = [find_member(state, args.device, paths.known, scans.get(args.device))]
    for member in (m for m in gone if m.role >= 0 and state.exclusive and not state.running):
        cause = f"{state.name}: hot remove failed for {args.device}: it is {member.state.label}"
        hint = Hint("run ", remove_command(state, member))
        raise RequestError(Refusal(Code.CONFLICT, cause, hint))
    return tuple(ChangeRequest(RemoveMember(state.uuid, m.device), args.force) for m in gone)


def erase(
    args: verbs.EraseArgs, arrays: Sequence[ArrayState], scans: DeviceScans, paths: LocalPaths
) -> Changes:
    """Build the changes for `--zero-superblock`. Raise RequestError if the device is in use.

    A member of a stopped array is first removed from the array. If the member has the last copy
    of any data, the whole array is removed instead, as it would be lost with mdadm.
    """
    seen = scan_of(args.device, scans)
    if seen.member_ids is None:
        raise RequestError(f"{seen.path} has no mdcluster metadata; use mdadm --zero-superblock")
    array, device = seen.member_ids
    change = changes.EraseDevice(array, device, seen.path)
    if seen.twin is not None:
        change = changes.EraseDevice(array, at_path_only(device), seen.stable_path or seen.path)
    erased = ChangeRequest(change, args.force)
    state = next((state for state in arrays if state.member(device) is not None), None)
    if state is None or isinstance(seen.twin, Clone):
        return (erased,)
    if refusal := naming_refusal(seen.path, seen.twin):
        raise RequestError(refusal)
    if seen.other_cluster:
        hint = Hint(
            "to overwrite it anyway, first run ",
            mdcadm(state.name, "--remove", device, risky=True),
            ", or ",
            forget_command(state.name),
        )
        raise RequestError(adopted_elsewhere_message(seen.path, seen.other_cluster, hint))
    if state.active or state.running or state.released:
        raise RequestError(protection(device, seen.path, arrays))
    if survives_without(state, device):
        return ChangeRequest(RemoveMember(state.uuid, device)), erased
    return ChangeRequest(changes.ForgetArray(state.uuid)), erased


def predict_states(
    arrays: Sequence[ArrayState], request: ChangeRequest
) -> tuple[tuple[ArrayState, ...], Refusal | None]:
    """Predict the arrays after the change, for building a request's next step. If the writer is
    likely to refuse the change, return the unchanged arrays and the reason."""
    change = request.change
    if not isinstance(change, MemberChange):
        return tuple(arrays), None
    state = next(state for state in arrays if state.uuid == change.array)
    others = [other for other in arrays if other is not state]
    after = apply_change(state, change, others=others, force=request.force)
    if isinstance(after, Refusal):
        return tuple(arrays), after
    return tuple(after if one is state else one for one in arrays), None


def members_in_raid10_set(state: ArrayState, word: str) -> list[Member]:
    """Return the members in a raid10 set such as `set-A`, by mdadm's rule (Manage.c, add_set)."""
    copies = copies_of(state.layout) if state.level == 10 else 1
    if state.raid_disks % copies or RAID10_SETS.index(word) >= copies or copies == 1:
        raise RequestError(
            f"{word} is not meaningful with array {state.name}: only a raid10 has sets, one per "
            "copy, and only if its device count is a multiple of its copy count"
        )
    return [m for m in state.members if m.role >= 0 and m.role % copies == RAID10_SETS.index(word)]


def _faulty_members(state: ArrayState) -> list[Member]:
    faulty = (m for m in state.members if m.state is MemberState.FAULTY)
    return [m for m in faulty if not state.is_snapshot_member(m.device)]


def transfer(
    args: verbs.NodeArgs, names: Mapping[NodeId, str], connected: Container[NodeId]
) -> ChangeRequest:
    return ChangeRequest(changes.TransferWriter(find_node(names, connected, args.node)))


def admit(
    args: verbs.NodeArgs,
    cluster: ClusterState,
    names: Mapping[NodeId, str],
    connected: Container[NodeId],
) -> ChangeRequest:
    """Build the change that moves a vote to the host that has replaced a voter of this name."""
    node = find_node(names, connected, args.node)
    name = names[node]
    if cluster.voter_named(name) is None:
        raise RequestError(f"node {excerpt(name)} is not a voter of this cluster; check clusterips")
    if node not in connected:  # An offline UUID may be that of the host that was replaced.
        cause = f"node {excerpt(name)} does not answer: start its daemon, then admit it"
        raise RequestError(Refusal(Code.CONFLICT, cause))
    return ChangeRequest(changes.BindVoter(name, node, replace=True))
