"""Construction of the change for `--create`: members and on-disk layout. This module does no I/O.

As in `mdcluster.requests.build`, the checks here only give an early error in the user's terms.
"""

from collections.abc import Sequence
from dataclasses import replace
from uuid import UUID, uuid4

from mdcluster.control.verbs import MISSING, CreateArgs, Scope
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import CreateArray, ForgetArray, NewMember
from mdcluster.core.model.cures import Hint
from mdcluster.core.model.ids import MEMBERS_MAX, ArrayId, DeviceId
from mdcluster.core.model.ranges import Ranges, union
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.refusal_texts import FORCE_HINT, OVERWRITE_HINT
from mdcluster.core.rules.copies.twins import Clone, Undecided
from mdcluster.core.rules.creation import name_conflict
from mdcluster.core.rules.geometry import ordered_mirror_sets
from mdcluster.core.rules.hints import destroy_hint
from mdcluster.core.rules.statecheck import SECTORS_MAX, bitmap_problem, level_problem, name_problem
from mdcluster.core.rules.sync.bad_sectors import unreadable_limit_problem
from mdcluster.errors import RequestError
from mdcluster.formatting import excerpt
from mdcluster.host.devnames import array_name_of
from mdcluster.members.claims import why_not_claim
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.metadata import bitmap
from mdcluster.metadata.errors import MetadataError
from mdcluster.metadata.layout import (
    DEFAULT_CHUNK_SECTORS,
    RAID10_NEAR2,
    RING_AND_SLOT_COUNTS,
    MemberLayout,
    area_for_slots,
    array_size_sectors,
    component_sectors,
    plan_layout,
)
from mdcluster.metadata.superblock import SECTOR
from mdcluster.requests.build import UuidFactory, scan_of, wants_bitmap
from mdcluster.requests.change_request import ChangeRequest, Changes, DeviceScans
from mdcluster.requests.names import parse_uuid
from mdcluster.requests.stale import roles_to_recover


def create_or_replace(
    args: CreateArgs,
    scans: DeviceScans,
    arrays: Sequence[ArrayState],
    now_s: int,
    scope: Scope = Scope.CLUSTER,
) -> Changes:
    """Build a `--create`, which replaces a stopped array of the same name if it reuses a member.
    With `Scope.NODE`, a stopped array counts as absent, as in mdadm, so no reuse is required."""
    old = next((state for state in arrays if state.name == array_name_of(args.name)), None)
    reused = old and any(_is_member(seen, old) for seen in scans.values())
    keeps_name = not (reused or scope is Scope.NODE)
    if old is None or keeps_name or old.active or old.running or old.released:
        return (create(args, scans, arrays, now_s),)
    if args.force and not args.run:  # `--force` skips the confirmation, so it must not replace.
        cause = f"cannot create {old.name}: the name is taken by a stopped array"
        raise RequestError(Refusal(Code.CONFLICT, cause, "to overwrite that array, add --run"))
    if parse_uuid(args.uuid or "") == parse_uuid(old.uuid):
        raise RequestError(
            Hint(
                f"cannot create {old.name} with the UUID of the array that it replaces, whose "
                "disks would pass for members; leave out --uuid, or, ",
                destroy_hint(old.name),
            )
        )
    cause = f"the stopped array {old.name} would be replaced"
    try:
        others = [state for state in arrays if state is not old]
        request = create(args, scans, others, now_s, replaces=old if reused else None)
        if args.run:
            return ChangeRequest(ForgetArray(old.uuid)), request
    except RequestError as error:
        if error.refusal.code != Code.NEEDS_CONFIRMATION:
            raise
        cause = f"{error.refusal.cause}; {cause}"
    raise RequestError(Refusal(Code.NEEDS_CONFIRMATION, cause, OVERWRITE_HINT))


def _is_member(seen: DeviceScan, state: ArrayState) -> bool:
    """A member that `wipefs` has treated is still known by its cluster area."""
    _, device = seen.ids_if_overwritten or (seen.array, seen.device)
    return bool(device and state.member(device)) and not isinstance(seen.twin, Clone | Undecided)


def create(
    args: CreateArgs,
    scans: DeviceScans,
    arrays: Sequence[ArrayState],
    now_s: int,
    new_uuid: UuidFactory = uuid4,
    replaces: ArrayState | None = None,
) -> ChangeRequest:
    name, force = array_name_of(args.name), args.force or args.run
    _check_create(name, args, arrays)
    devices = _devices_of(args, scans)
    present = [seen for seen in devices if seen is not None]
    chunk, layout = _chunk_and_layout(args)
    plan = _disk_layout(args, chunk, layout, present)
    array = ArrayId(str(_array_uuid(args.uuid, new_uuid)))
    members = tuple(
        NewMember(
            DeviceId(str(new_uuid())),
            seen.stable_path or seen.path,
            offset := _data_offset_on(seen, args, plan),
            seen.size_bytes // SECTOR - offset,
            role if role < args.raid_disks else -1,
        )
        for role, seen in enumerate(devices)
        if seen is not None
    )
    problem = why_not_claim(array, members, present, arrays, force, Code.INVALID)
    if args.size_sectors is None and not force:
        problem = _with_size_warning(problem, present, plan)
    if problem:
        raise RequestError(problem.prefixed(f"cannot create {name}"))
    orders = ordered_mirror_sets(args.level, layout, args.raid_disks)
    recover = roles_to_recover(name, devices, orders, replaces, assume_clean=args.assume_clean)
    members = tuple(replace(m, role=-1) if m.role in recover else m for m in members)
    change = CreateArray(
        array=array,
        name=name,
        level=args.level,
        layout=layout,
        chunk_sectors=chunk,
        raid_disks=args.raid_disks,
        size_sectors=plan.component_size_sectors,
        bitmap_chunk_sectors=plan.bitmap_chunk_sectors,
        members=members,
        assume_clean=args.assume_clean,
        now_s=now_s,
        set_name=args.set_name,
        bitmap=wants_bitmap(args.bitmap),
        slot_count=plan.area.slot_count,
    )
    sources = [seen for role, seen in enumerate(devices) if seen and role not in recover]
    change = replace(change, unreadable=_previously_unreadable_ranges(sources, replaces))
    return ChangeRequest(change, force)


def _previously_unreadable_ranges(
    sources: Sequence[DeviceScan], replaces: ArrayState | None
) -> Ranges:
    """Return the ranges that were unreadable in these disks' previous array, and so still are."""
    found = union(replaces.unreadable if replaces else (), *(seen.unreadable for seen in sources))
    return () if unreadable_limit_problem(found) else found


def _check_create(name: str, args: CreateArgs, arrays: Sequence[ArrayState]) -> None:
    problem = name_problem(name)
    wanted = args.raid_disks + args.spare_disks
    if not 0 <= args.spare_disks <= MEMBERS_MAX:
        problem = f"{args.spare_disks} spare devices; expected 0 to {MEMBERS_MAX}"
    elif len(args.devices) > wanted:
        problem = (
            f"you have listed more devices ({len(args.devices)}) than are in the array ({wanted})"
        )
    elif len(args.devices) < wanted:
        problem = (
            "you haven't given enough devices (real or missing) to create this array: "
            f"{len(args.devices)} of {wanted}"
        )
    if refusal := Refusal(Code.INVALID, problem) if problem else name_conflict(name, arrays):
        raise RequestError(refusal.prefixed(f"cannot create {excerpt(name)}"))


def _array_uuid(text: str | None, new_uuid: UuidFactory) -> UUID:
    if text is None:
        return new_uuid()
    uuid = parse_uuid(text)
    if uuid is None:
        raise RequestError(f"{excerpt(text)} is not a UUID: expected 32 hex digits")
    return uuid


def _devices_of(args: CreateArgs, scans: DeviceScans) -> list[DeviceScan | None]:
    found: list[DeviceScan | None] = []
    names: set[str] = set()
    for role, name in enumerate(args.devices):
        if name == MISSING:
            if role >= args.raid_disks:
                raise RequestError("a spare cannot be missing: leave it out")
            found.append(None)
            continue
        if name in names:
            raise RequestError(f"{excerpt(name)} is named twice")
        names.add(name)
        found.append(scan_of(name, scans))
    if not names:
        raise RequestError("no real devices given: name at least one")
    return found


def _chunk_and_layout(args: CreateArgs) -> tuple[int, int]:
    """Return the chunk size in sectors and md's layout number."""
    level = args.level
    chunk = DEFAULT_CHUNK_SECTORS if args.chunk_sectors is None else args.chunk_sectors
    chunk = 0 if level == 1 else chunk
    layout = (RAID10_NEAR2 if level == 10 else 0) if args.layout is None else args.layout
    problem = level_problem(level, layout, chunk, args.raid_disks)
    if not problem and max(chunk, args.size_sectors or 0) > SECTORS_MAX:
        problem = "chunk or size is out of range"
    if problem:
        raise RequestError(f"cannot create {excerpt(args.name)}: {problem}")
    return chunk, layout


def _disk_layout(
    args: CreateArgs, chunk: int, layout: int, devices: Sequence[DeviceScan]
) -> MemberLayout:
    """Compute the on-disk layout. Members of an earlier array keep their data offset."""
    least = min(devices, key=lambda seen: seen.size_bytes)
    level, disks, sectors = args.level, args.raid_disks, least.size_bytes // SECTOR
    bits = args.bitmap_chunk_sectors
    if bits is not None:
        _check_bitmap_chunk(bits, array_size_sectors(level, layout, disks, sectors))
    try:
        plan = plan_layout(least.size_bytes, level, disks, layout, chunk, least.path, bits)
    except MetadataError as error:
        raise RequestError(f"{least.path}: {error.what}; {error.advice}") from None
    former = [seen.superblock.data_offset_sectors for seen in devices if seen.superblock]
    if args.data_offset_sectors is not None:
        plan = _with_data_offset(plan, args, args.data_offset_sectors, "invalid data offset")
    elif former:
        plan = _with_data_offset(plan, args, min(former), "cannot keep the members' data offset")

    def room_on(seen: DeviceScan) -> int:
        # Keep data off an old signature at the disk's end, as a delayed wipe may still zero it.
        exact = args.assume_clean or args.size_sectors is not None
        end_bytes = seen.size_bytes if exact else seen.tail_signature_offset or seen.size_bytes
        return component_sectors(end_bytes // SECTOR - _data_offset_on(seen, args, plan), chunk)

    least = min(devices, key=room_on)
    return replace(plan, component_size_sectors=_component_size(args, room_on(least), chunk, least))


def _data_offset_on(seen: DeviceScan, args: CreateArgs, plan: MemberLayout) -> int:
    if args.data_offset_sectors is None and seen.superblock is not None:
        return seen.superblock.data_offset_sectors
    return plan.data_offset_sectors


def _with_size_warning(
    problem: Refusal | None, devices: Sequence[DeviceScan], plan: MemberLayout
) -> Refusal | None:
    """Add mdadm's warning about a much larger disk, often the wrong one, to `problem` (Create.c).
    All warnings are shown together, because one confirmation overrides them all."""
    largest = max(devices, key=lambda seen: seen.size_bytes)
    size = plan.component_size_sectors
    room = largest.size_bytes // SECTOR - plan.data_offset_sectors
    certain = problem is not None and problem.code != Code.NEEDS_CONFIRMATION
    if certain or (room - size) * 100 <= room:
        return problem
    unlike = f"largest drive ({largest.path}) exceeds size ({size // 2}K) by more than 1%"
    if problem is None:
        return Refusal(Code.NEEDS_CONFIRMATION, unlike, FORCE_HINT)
    return Refusal(problem.code, f"{unlike}; {problem.cause}", problem.hint or FORCE_HINT)


def _with_data_offset(
    plan: MemberLayout, args: CreateArgs, offset_sectors: int, refusal: str
) -> MemberLayout:
    """Return the layout with this data offset and the largest cluster area that fits before it."""
    areas = [area_for_slots(slots, plan.area.slot_bytes) for _, slots in RING_AND_SLOT_COUNTS]
    area = next((one for one in areas if one.end_bytes <= offset_sectors * SECTOR), None)
    if area is None or offset_sectors % 8 or offset_sectors > SECTORS_MAX:
        chosen = args.data_offset_sectors is not None
        raise RequestError(
            f"{refusal} of {offset_sectors // 2}K: it must be a multiple of 4K, and the cluster "
            f"metadata needs at least {areas[-1].end_bytes // 1024}K"
            + ("" if chosen else "; to destroy their data, give --data-offset")
        )
    return replace(plan, area=area, data_offset_sectors=offset_sectors)


def _check_bitmap_chunk(wanted: int, covered_sectors: int) -> None:
    if problem := bitmap_problem(wanted):
        raise RequestError(problem)
    least = wanted
    while bitmap.slot_bytes(covered_sectors, least) > bitmap.SLOT_BYTES_MAX:
        least *= 2
    if least != wanted:
        raise RequestError(
            f"bitmap chunk of {wanted // 2}K is too small for this size: at least {least // 2}K"
        )


def _component_size(args: CreateArgs, room: int, chunk: int, least: DeviceScan) -> int:
    if args.size_sectors is None:
        size = room
    else:
        rounding = chunk or 8
        size = args.size_sectors // rounding * rounding
        if size <= 0:
            raise RequestError(f"a size of {args.size_sectors} sectors is too small")
    if size > room or not room:
        missing = -(-(max(size, 1) - room) // 2)
        raise RequestError(
            f"{least.path} is too small: it has room for {room // 2}K, {missing}K are missing"
        )
    return size
