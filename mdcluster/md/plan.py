"""From the local md as it is to what was committed: the ordered calls of the port. Pure.

The shape comes first, with the members as they are here: a change of it is committed on a state
that every node has applied, so that all members close ranks in the same way (see
:mod:`mdcluster.core.rules.reshape`).

What a commit says about members is carried out so that the array never loses its last good one on
the way: members that became good are taken in first, then others are failed and removed, then
those are added whose role had to become free. Carried out once, the plan is empty.

A spare that is here already is added once more to get its role. To take it out first, Linux
would wait for all writes, also for those that are held until every node has applied this commit.

A member that has failed here is added again only once its failure was released: until then the
commit may be one that knows nothing of the failure yet, and the member misses writes that nobody
will copy.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace

from mdcluster.core.model import (
    ArrayId,
    ArrayState,
    DeviceId,
    Life,
    Member,
    MemberState,
)
from mdcluster.core.ranges import Ranges
from mdcluster.errors import MdclusterError
from mdcluster.md.driver import ArrayStatus, DriverError, MdDriver, MemberStatus


class MissingMemberError(DriverError):
    """The committed state needs a member that was not found on this node."""


class UnseenFailureError(DriverError):
    """md has set a member faulty here that the committed state has in use."""


@dataclass(frozen=True, slots=True)
class Start:
    """assemble, then run; undone if it cannot run."""

    state: ArrayState
    paths: tuple[tuple[DeviceId, str], ...]
    slot_offset_sectors: int
    read_only: bool


@dataclass(frozen=True, slots=True)
class Stop:
    array: ArrayId


@dataclass(frozen=True, slots=True)
class Fail:
    array: ArrayId
    device: DeviceId
    split: bool = False


@dataclass(frozen=True, slots=True)
class Remove:
    array: ArrayId
    device: DeviceId


@dataclass(frozen=True, slots=True)
class Add:
    array: ArrayId
    member: Member
    path: str


@dataclass(frozen=True, slots=True)
class TakeIn:
    array: ArrayId
    devices: tuple[DeviceId, ...]


@dataclass(frozen=True, slots=True)
class RaidDisks:
    array: ArrayId
    raid_disks: int


@dataclass(frozen=True, slots=True)
class Size:
    array: ArrayId
    size_sectors: int
    shown_sectors: int


@dataclass(frozen=True, slots=True)
class ReadOnly:
    array: ArrayId
    on: bool


@dataclass(frozen=True, slots=True)
class Bitmap:
    array: ArrayId
    slot_offset_sectors: int  # -1 removes it
    chunk_sectors: int = 0


@dataclass(frozen=True, slots=True)
class Unreadable:
    array: ArrayId
    unreadable: Ranges


Step = (
    Start | Stop | Fail | Remove | Add | TakeIn | RaidDisks | Size | ReadOnly | Bitmap | Unreadable
)


def plan(
    status: ArrayStatus | None,
    state: ArrayState,
    me: Life,
    paths: Mapping[DeviceId, str],
    *,
    slot_offset_sectors: int,
    spectator: bool = False,
) -> tuple[Step, ...]:
    """The steps from `status` (None: not assembled) to `state`.

    A life runs what lists it; a spectator runs read-only what anybody runs. paths: where
    devices were found here. slot_offset_sectors: of this life's bitmap slot, -1 for a
    spectator. MissingMemberError if one is needed that was not: a node that
    ran on without it would acknowledge writes that others then read without. UnseenFailureError
    until the failure of a member is committed, too.
    """
    wanted = bool(state.running) and not state.exclusive if spectator else me in state.running
    if not wanted:
        return () if status is None else (Stop(state.uuid),)
    if status is None:
        found = _needed_paths(state, state.writable, paths, spectator)
        slot = -1 if spectator else slot_offset_sectors
        return (Start(state, tuple(found.items()), slot, spectator),)
    if state.snapshot is not None and me.node in state.snapshot.readers:
        # md cannot use a device in two arrays. Other nodes keep it attached, and so claimed.
        members = tuple(m for m in state.members if not state.is_split(m.device))
        state = replace(state, members=members)
    steps = _member_steps(status, state, paths, spectator)
    if status.unreadable != state.unreadable:  # before a member with poison is taken in
        steps = (Unreadable(state.uuid, state.unreadable), *steps)
    if not spectator and status.bitmap != state.writes_bitmap:
        # First, while no member recovers: the kernel has to be unfrozen for it.
        slot = slot_offset_sectors if state.writes_bitmap else -1
        steps = (Bitmap(state.uuid, slot, state.bitmap_chunk_sectors), *steps)
    if spectator or status.shut == state.readonly:
        return steps
    shut = ReadOnly(state.uuid, state.readonly)
    return (shut, *steps) if shut.on else (*steps, shut)


def expected_status(state: ArrayState, me: Life) -> ArrayStatus | None:
    """What md of this life shows once the state is applied; None if it does not run it."""
    if me not in state.running:
        return None
    members = tuple(
        MemberStatus(m.device, m.role, m.state is MemberState.IN_SYNC, _faulty(m), False, 0)
        for m in state.members
    )
    return ArrayStatus(
        array=state.uuid,
        members=members,
        write_pending=False,
        thread_idle=True,
        writes_in_flight=0,
        suspend_lo_sectors=0,
        suspend_hi_sectors=0,
        sync_kind=None,
        sync_completed_sectors=0,
        openers=0,
        raid_disks=state.raid_disks,
        size_sectors=state.used_sectors,
        shown_sectors=state.exposed_sectors,
        shut=state.readonly,
        bitmap=state.writes_bitmap,
        unreadable=state.unreadable,
    )


def _needed_paths(
    state: ArrayState,
    members: tuple[Member, ...],
    paths: Mapping[DeviceId, str],
    spectator: bool,
) -> dict[DeviceId, str]:
    """Paths of the members found; spares, and anything for a spectator, may be missing."""
    missing = [m for m in members if m.device not in paths and m.role >= 0]
    if missing and not spectator:
        names = ", ".join(f"{m.device} (role {m.role})" for m in missing)
        raise MissingMemberError(
            f"array {state.name}: not found on this node: {names}; make the device visible here,"
            " or fail and remove it"
        )
    return {m.device: paths[m.device] for m in members if m.device in paths}


def _member_steps(
    status: ArrayStatus, state: ArrayState, paths: Mapping[DeviceId, str], spectator: bool
) -> tuple[Step, ...]:
    here = {m.device: m for m in _in_shape(status, state)}
    if not spectator:  # it writes nothing, so a member misses nothing
        _refuse_unseen(here, state)
    recovered = tuple(
        device
        for device, local in here.items()
        if (entry := state.member(device)) and _is_recovered(local, entry)
    )
    steps = _shape_steps(status, state)
    steps += [TakeIn(state.uuid, recovered)] if recovered else []
    leaving = {device: _leave(state, local) for device, local in here.items()}
    new = tuple(
        m
        for m in state.writable
        if m.device not in here or leaving[m.device] or _rises(here[m.device], m)
    )
    found = _needed_paths(state, new, paths, spectator)
    # Those whose role is free come first, so that there is always a good member.
    for entry in sorted(new, key=lambda m: bool(_in_the_way(here, m))):
        if entry.device in found:
            for device in _in_the_way(here, entry):
                steps += leaving.pop(device, ())
            steps.append(Add(state.uuid, entry, found[entry.device]))
    for rest in leaving.values():
        steps += rest
    return tuple(steps)


def _refuse_unseen(here: Mapping[DeviceId, MemberStatus], state: ArrayState) -> None:
    for member in state.writable:
        local = here.get(member.device)
        if local is not None and local.faulty and local.blocked:
            raise UnseenFailureError(
                f"array {state.name}: md has set {member.device} faulty on this node, which is not"
                " committed yet"
            )


def _shape_steps(status: ArrayStatus, state: ArrayState) -> list[Step]:
    steps: list[Step] = []
    if _closes_ranks(status, state):
        steps += [Remove(state.uuid, m.device) for m in status.members if m.faulty and m.role >= 0]
    if status.raid_disks != state.raid_disks or _closes_ranks(status, state):
        steps.append(RaidDisks(state.uuid, state.raid_disks))
    sizes = (state.used_sectors, state.exposed_sectors)
    if (status.size_sectors, status.shown_sectors) != sizes:
        steps.append(Size(state.uuid, *sizes))
    return steps


def _in_shape(status: ArrayStatus, state: ArrayState) -> list[MemberStatus]:
    """The members once the number of roles is right: they close ranks."""
    if _closes_ranks(status, state):
        return _ranked([m for m in status.members if not m.faulty or m.role < 0])
    same = status.raid_disks == state.raid_disks
    return list(status.members) if same else _ranked(list(status.members))


def _ranked(members: list[MemberStatus]) -> list[MemberStatus]:
    ranked = sorted((m for m in members if m.role >= 0), key=lambda m: m.role)
    idle = [m for m in members if m.role < 0]
    return [*(replace(m, role=rank) for rank, m in enumerate(ranked)), *idle]


def _closes_ranks(status: ArrayStatus, state: ArrayState) -> bool:
    """Whether the members of a raid1 have moved up into the roles of failed ones."""
    if state.level != 1 or status.raid_disks != state.raid_disks:
        return False
    roles = {m.device: m.role for m in state.in_sync}
    good = [m for m in status.members if not m.faulty]

    def fits(members: list[MemberStatus]) -> bool:
        return all(m.role == roles.get(m.device, m.role) for m in members if m.in_sync)

    return not fits(good) and fits(_ranked(good))


def _leave(state: ArrayState, local: MemberStatus) -> tuple[Step, ...]:
    """How a member stops to be what it is here, if the commit says that it is something else."""
    entry = state.member(local.device)
    if entry is not None and (_is(local, entry) or _is_recovered(local, entry)):
        return ()
    if entry is not None and _rises(local, entry):
        return ()
    to_be_faulty = entry is not None and _faulty(entry)
    steps: list[Step] = []
    if not local.faulty and (local.role >= 0 or to_be_faulty):
        steps.append(Fail(state.uuid, local.device, state.is_split(local.device)))
    if not to_be_faulty:
        steps.append(Remove(state.uuid, local.device))
    return tuple(steps)


def _in_the_way(here: Mapping[DeviceId, MemberStatus], entry: Member) -> list[DeviceId]:
    """The members that must leave before `entry` can be added: itself, and who has its role."""
    beside = entry.replacement
    return [
        device
        for device, local in here.items()
        if device == entry.device
        or (local.role == entry.role >= 0 and not local.faulty and not beside)
    ]


def _faulty(entry: Member) -> bool:
    return entry.state is MemberState.FAULTY


def _is(local: MemberStatus, entry: Member) -> bool:
    """Whether the member is here what the commit says it is."""
    if _faulty(entry):
        return local.faulty
    if local.faulty or local.role != entry.role:
        return False
    return entry.role < 0 or local.in_sync == (entry.state is MemberState.IN_SYNC)


def _rises(local: MemberStatus, entry: Member) -> bool:
    """Whether it is a spare here that is to have a role."""
    return local.role < 0 <= entry.role and not local.faulty


def _is_recovered(local: MemberStatus, entry: Member) -> bool:
    """Whether it only has to be taken in."""
    return (
        entry.state is MemberState.IN_SYNC
        and not local.faulty
        and not local.in_sync
        and local.role == entry.role >= 0
    )


BeforeRun = Callable[[ArrayId], Awaitable[None]]
"""Called for an array that is assembled and not yet running: its holds, and where reads go."""


async def _nothing_to_set(_: ArrayId) -> None:
    """For an array that has no history."""


async def carry_out(
    driver: MdDriver, steps: tuple[Step, ...], before_run: BeforeRun = _nothing_to_set
) -> None:
    """One after the other; the first DriverError ends it, and planning again continues there.

    A committed stop is carried out whoever uses the array: the others wait for nobody here.
    """
    for step in steps:
        if isinstance(step, Start):
            await _start(driver, step, before_run)
        elif isinstance(step, Stop):
            await driver.stop(step.array, force=True)
        elif isinstance(step, Fail):
            await (driver.split if step.split else driver.fail)(step.array, step.device)
        elif isinstance(step, Remove):
            await driver.remove(step.array, step.device)
        elif isinstance(step, Add):
            await driver.add(step.array, step.member, step.path)
        elif isinstance(step, RaidDisks):
            await driver.set_raid_disks(step.array, step.raid_disks)
        elif isinstance(step, Size):
            await driver.set_size(step.array, step.size_sectors, step.shown_sectors)
        elif isinstance(step, Bitmap):
            await driver.set_bitmap(step.array, step.slot_offset_sectors, step.chunk_sectors)
        elif isinstance(step, Unreadable):
            await driver.set_unreadable(step.array, step.unreadable)
        elif isinstance(step, ReadOnly):
            await driver.set_read_only(step.array, step.on)
        else:
            await driver.take_in(step.array, step.devices)


async def _start(driver: MdDriver, step: Start, before_run: BeforeRun) -> None:
    await driver.assemble(
        step.state, dict(step.paths), step.slot_offset_sectors, read_only=step.read_only
    )
    try:
        await before_run(step.state.uuid)
        await driver.run(step.state.uuid)
    except (MdclusterError, OSError):
        await driver.stop(step.state.uuid, force=True)
        raise
