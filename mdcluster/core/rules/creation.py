"""Validation of `--create`, and the initial state of a new array. Messages follow mdadm's."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from mdcluster.core.model.array import ArrayState, BitmapMode, Member, MemberState
from mdcluster.core.model.changes import CreateArray, NewMember
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import ARRAYS_MAX, MEMBERS_MAX, DeviceId
from mdcluster.core.model.reasons import Code, Refusal, conflict
from mdcluster.core.rules.geometry import bitmap_pages_needed, has_redundancy, mirror_sets
from mdcluster.core.rules.hints import destroy_hint
from mdcluster.core.rules.statecheck import SECTORS_MAX, bitmap_problem, level_problem, name_problem
from mdcluster.core.rules.sync.bad_sectors import retry_unreadable


def create(change: CreateArray) -> ArrayState:
    """Return the initial state of an array. The change must have passed `creation_problem`."""
    members = tuple(
        to_member(
            new, number, new.role, MemberState.IN_SYNC if new.role >= 0 else MemberState.SPARE
        )
        for number, new in enumerate(change.members)
    )
    state = ArrayState(
        uuid=change.array,
        name=change.name,
        level=change.level,
        layout=change.layout,
        chunk_sectors=change.chunk_sectors,
        raid_disks=change.raid_disks,
        size_sectors=change.size_sectors,
        bitmap_chunk_sectors=change.bitmap_chunk_sectors,
        members=members,
        resync_sectors=None,
        sync=None,
        last_sync_serial=0,
        slots=(),
        running=(),
        active=True,
        created_s=change.now_s,
        updated_s=change.now_s,
        next_dev_number=len(members),
        set_name=change.set_name,
        slot_count=change.slot_count,
        exclusive=change.owner is not None,
        started_on=() if change.owner is None else (change.owner,),
        bitmap=BitmapMode.INTERNAL if change.bitmap else BitmapMode.NONE,
        unreadable=change.unreadable,
    )
    state = retry_unreadable(replace(state, slot_pages=bitmap_pages_needed(state)))
    if change.assume_clean or not has_redundancy(state):
        return state
    return replace(state, resync_sectors=0)


def to_member(new: NewMember, number: int, role: int, state: MemberState) -> Member:
    return Member(
        device=new.device,
        number=number,
        role=role,
        state=state,
        data_offset_sectors=new.data_offset_sectors,
        data_size_sectors=new.data_size_sectors,
        site=new.site,
        write_mostly=new.write_mostly,
        protected_cache=new.protected_cache,
    )


def creation_problem(
    change: CreateArray, others: Iterable[ArrayState], force: bool
) -> Refusal | None:
    first = next(_creation_problems(change, tuple(others), force), None)
    return first and first.prefixed(f"cannot create {change.name!r}")


def _creation_problems(
    change: CreateArray, others: tuple[ArrayState, ...], force: bool
) -> Iterator[Refusal]:
    if invalid := name_problem(change.name) or name_problem(change.set_name or change.name):
        yield conflict(invalid)
    if problem := _geometry_problem(change, force):
        yield problem
    if len(others) >= ARRAYS_MAX:
        yield Refusal(
            Code.LIMIT,
            f"the cluster already has {len(others)} arrays; the limit is {ARRAYS_MAX}",
        )
    if any(other.uuid == change.array for other in others):
        yield conflict(f"an array with UUID {change.array} already exists")
    if problem := name_conflict(change.name, others):
        yield problem
    yield from _member_problems(change, others)


def name_conflict(name: str, others: Iterable[ArrayState]) -> Refusal | None:
    others = tuple(others)
    if any(other.snapshot and other.snapshot.name == name for other in others):
        return Refusal(Code.CONFLICT, "the name is taken by a snapshot", "choose another")
    owner = next((other for other in others if other.name == name), None)
    if owner is None:
        return None
    return Refusal(
        Code.CONFLICT,
        Hint("the name is taken by another array of this cluster", _stopped_array_hint(owner)),
    )


def _stopped_array_hint(state: ArrayState) -> str:
    if state.active:
        return ""
    forget = mdcadm("--forget", state.name, risky=True)
    return Hint(
        ", which is stopped; ",
        destroy_hint(state.name),
        ", or ",
        forget,
        " if they are permanently lost",
    )


def _geometry_problem(change: CreateArray, force: bool) -> Refusal | None:
    shape = level_problem(change.level, change.layout, change.chunk_sectors, change.raid_disks)
    if problem := shape or bitmap_problem(change.bitmap_chunk_sectors):
        return conflict(problem)
    if change.raid_disks == 1 and not force:
        return Refusal(
            Code.NEEDS_FORCE, "1 is an unusual number of raid devices; use --force if you mean it"
        )
    if not 0 < change.size_sectors <= SECTORS_MAX:
        return conflict(f"a component size of {change.size_sectors // 2}K is out of range")
    if change.chunk_sectors and change.size_sectors % change.chunk_sectors:
        return conflict(
            f"component size {change.size_sectors // 2}K is not a multiple of the chunk size "
            f"{change.chunk_sectors // 2}K"
        )
    return None


def _member_problems(change: CreateArray, others: tuple[ArrayState, ...]) -> Iterator[Refusal]:
    if len(change.members) > MEMBERS_MAX:
        yield Refusal(
            Code.LIMIT,
            f"{len(change.members)} devices given; an array can have at most {MEMBERS_MAX}",
        )
    devices: set[DeviceId] = set()
    paths: set[str] = set()
    roles: set[int] = set()
    for new in change.members:
        if new.device in devices or new.path in paths:
            yield conflict(f"{new.path} is named twice")
        if new.role in roles or not -1 <= new.role < change.raid_disks:
            yield conflict(f"{new.path}: role {new.role} is taken or out of range")
        devices.add(new.device)
        paths.add(new.path)
        roles |= {new.role} - {-1}
        if problem := device_problem(new, change.size_sectors, others):
            yield problem
    for wanted in mirror_sets(change.level, change.layout, change.raid_disks):
        if not roles & wanted:
            yield conflict(
                f"roles {sorted(wanted)} hold the same data and are all missing; give a device "
                "for at least one"
            )


def device_problem(
    new: NewMember, size_sectors: int, others: Iterable[ArrayState]
) -> Refusal | None:
    owner = next((other for other in others if other.member(new.device)), None)
    if owner is not None:
        return conflict(
            Hint(
                f"{new.path} is already a member of array {owner.name}", _stopped_array_hint(owner)
            )
        )
    if not 0 <= new.data_offset_sectors <= SECTORS_MAX or new.data_size_sectors > SECTORS_MAX:
        return conflict(f"{new.path}: data offset or size is out of range")
    missing = size_sectors - new.data_size_sectors
    if missing > 0:
        return conflict(
            f"{new.path} is too small: {new.data_size_sectors // 2}K for data, "
            f"{size_sectors // 2}K needed, {-(-missing // 2)}K missing"
        )
    return None
