"""Planning of the driver calls (*steps*) that bring a local array to its committed state.

The number of roles and the size change before the members do. A reshape is committed on a state
that every node has applied, so all nodes renumber the roles alike (`mdcluster.core.rules.reshape`).

The order of the member steps keeps a good member in the array at all times. Recovered members are
marked in sync first. A new member is added before others are failed and removed, unless one of them
occupies its role. After the steps have run, planning again gives no steps.

An attached spare gets its role by a second `add`. Removing it first would deadlock, since Linux
waits for all writes, including those that are blocked until every node has applied this commit.

A member that failed on this node is re-added only after its failure was committed and unblocked.
Without that commit, the cluster would not know that the member missed writes and needs a recovery.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.ids import ArrayId, DeviceId, Incarnation
from mdcluster.core.model.ranges import Ranges
from mdcluster.errors import MdclusterError
from mdcluster.md.driver import Driver
from mdcluster.md.results import ArrayStatus, DriverError, MemberStatus


class MissingMemberError(DriverError):
    """The committed state needs a member that was not found on this node."""


class UncommittedFailureError(DriverError):
    """md has set a member faulty on this node, but the committed state still uses the member."""


@dataclass(frozen=True, slots=True)
class Start:
    """A planned driver call: assemble and run the array, and stop it again if it cannot run."""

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
    split: bool = False  # whether the member is healthy, and is detached for a snapshot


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
class MarkInSync:
    array: ArrayId
    devices: tuple[DeviceId, ...]


@dataclass(frozen=True, slots=True)
class SetRaidDisksStep:
    array: ArrayId
    raid_disks: int


@dataclass(frozen=True, slots=True)
class ResizeStep:
    array: ArrayId
    size_sectors: int
    visible_sectors: int


@dataclass(frozen=True, slots=True)
class SetReadOnlyStep:
    array: ArrayId
    on: bool


@dataclass(frozen=True, slots=True)
class SetBitmapStep:
    array: ArrayId
    slot_offset_sectors: int  # -1 removes the bitmap
    chunk_sectors: int = 0


@dataclass(frozen=True, slots=True)
class SetUnreadableStep:
    array: ArrayId
    unreadable: Ranges


Step = (
    Start
    | Stop
    | Fail
    | Remove
    | Add
    | MarkInSync
    | SetRaidDisksStep
    | ResizeStep
    | SetReadOnlyStep
    | SetBitmapStep
    | SetUnreadableStep
)


def plan(
    status: ArrayStatus | None,
    state: ArrayState,
    me: Incarnation,
    paths: Mapping[DeviceId, str],
    *,
    slot_offset_sectors: int,
    spectator: bool = False,
) -> tuple[Step, ...]:
    """Return the driver calls that lead from `status` (None if not assembled) to `state`.

    A node runs the arrays that list its incarnation. A spectator runs, read-only, every shared
    array that some node runs. `paths` are the devices found on this node. `slot_offset_sectors`
    locates this incarnation's bitmap slot, and is -1 for a spectator.
    Raise MissingMemberError if a needed member has no path, since other nodes would read it without
    this node's writes. Raise UncommittedFailureError if a member has failed only on this node.
    """
    wanted = bool(state.running) and not state.exclusive if spectator else me in state.running
    if not wanted:
        return () if status is None else (Stop(state.uuid),)
    if status is None:
        found = _required_member_paths(state, state.writable, paths, spectator)
        slot = -1 if spectator else slot_offset_sectors
        return (Start(state, tuple(found.items()), slot, spectator),)
    if state.snapshot is not None and me.node in state.snapshot.readers:
        # md cannot use a disk in two arrays, so a node that reads a snapshot detaches the members
        # split off for it. The other nodes leave those members attached, which keeps them locked.
        members = tuple(m for m in state.members if not state.is_snapshot_member(m.device))
        state = replace(state, members=members)
    steps = _member_steps(status, state, paths, spectator)
    if status.unreadable != state.unreadable:  # This step is first, so that no read returns poison.
        steps = (SetUnreadableStep(state.uuid, state.unreadable), *steps)
    if not spectator and status.has_bitmap != state.writes_bitmap:
        # Changing the bitmap lets the kernel start a sync, so it must precede adding a member.
        slot = slot_offset_sectors if state.writes_bitmap else -1
        steps = (SetBitmapStep(state.uuid, slot, state.bitmap_chunk_sectors), *steps)
    if spectator or status.read_only == state.readonly:
        return steps
    read_only_step = SetReadOnlyStep(state.uuid, state.readonly)
    return (read_only_step, *steps) if read_only_step.on else (*steps, read_only_step)


def expected_status(state: ArrayState, me: Incarnation) -> ArrayStatus | None:
    """Return the status that `me` has after applying `state`, or None if it runs no such array."""
    if me not in state.running:
        return None
    members = tuple(
        MemberStatus(m.device, m.role, m.state is MemberState.IN_SYNC, _is_faulty(m), False, 0)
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
        visible_sectors=state.block_device_sectors,
        read_only=state.readonly,
        has_bitmap=state.writes_bitmap,
        unreadable=state.unreadable,
    )


def _required_member_paths(
    state: ArrayState, members: tuple[Member, ...], paths: Mapping[DeviceId, str], spectator: bool
) -> dict[DeviceId, str]:
    """Return the members' paths. Only a spare may be missing, or any member on a spectator."""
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
    here = {m.device: m for m in _members_after_reshape(status, state)}
    if not spectator:  # A spectator never writes, so its failed members miss no writes.
        _refuse_uncommitted_failure(here, state)
    recovered = tuple(
        device
        for device, local in here.items()
        if (entry := state.member(device)) and _is_recovered(local, entry)
    )
    steps = _reshape_steps(status, state)
    steps += [MarkInSync(state.uuid, recovered)] if recovered else []
    leaving = {device: _removal_steps(state, local) for device, local in here.items()}
    new = tuple(
        m
        for m in state.writable
        if m.device not in here or leaving[m.device] or _is_promoted_spare(here[m.device], m)
    )
    found = _required_member_paths(state, new, paths, spectator)
    # Members whose role is free are added first, so that the array always has a good member.
    # A replacement follows its original, or md would give it the original's place.
    for entry in sorted(new, key=lambda m: (m.replacement, bool(_conflicting_members(here, m)))):
        if entry.device in found:
            for device in _conflicting_members(here, entry):
                steps += leaving.pop(device, ())
            steps.append(Add(state.uuid, entry, found[entry.device]))
    for rest in leaving.values():
        steps += rest
    return tuple(steps)


def _refuse_uncommitted_failure(here: Mapping[DeviceId, MemberStatus], state: ArrayState) -> None:
    for member in state.writable:
        local = here.get(member.device)
        if local is not None and local.faulty and local.blocked:
            raise UncommittedFailureError(
                f"array {state.name}: md has set {member.device} faulty on this node, which is not"
                " committed yet"
            )


def _reshape_steps(status: ArrayStatus, state: ArrayState) -> list[Step]:
    steps: list[Step] = []
    if _has_renumbered_roles(status, state):
        steps += [Remove(state.uuid, m.device) for m in status.members if m.faulty and m.role >= 0]
    if status.raid_disks != state.raid_disks or _has_renumbered_roles(status, state):
        steps.append(SetRaidDisksStep(state.uuid, state.raid_disks))
    sizes = (state.used_sectors, state.block_device_sectors)
    if (status.size_sectors, status.visible_sectors) != sizes:
        steps.append(ResizeStep(state.uuid, *sizes))
    return steps


def _members_after_reshape(status: ArrayStatus, state: ArrayState) -> list[MemberStatus]:
    if _has_renumbered_roles(status, state):
        return _with_compacted_roles([m for m in status.members if not m.faulty or m.role < 0])
    same = status.raid_disks == state.raid_disks
    return list(status.members) if same else _with_compacted_roles(list(status.members))


def _with_compacted_roles(members: list[MemberStatus]) -> list[MemberStatus]:
    ranked = sorted((m for m in members if m.role >= 0), key=lambda m: m.role)
    idle = [m for m in members if m.role < 0]
    return [*(replace(m, role=rank) for rank, m in enumerate(ranked)), *idle]


def _has_renumbered_roles(status: ArrayStatus, state: ArrayState) -> bool:
    """Whether `state` has renumbered a raid1's roles to close the gaps left by failed members."""
    if state.level != 1 or status.raid_disks != state.raid_disks:
        return False
    roles = {m.device: m.role for m in state.in_sync}
    good = [m for m in status.members if not m.faulty]

    def fits(members: list[MemberStatus]) -> bool:
        return all(m.role == roles.get(m.device, m.role) for m in members if m.in_sync)

    return not fits(good) and fits(_with_compacted_roles(good))


def _removal_steps(state: ArrayState, local: MemberStatus) -> tuple[Step, ...]:
    entry = state.member(local.device)
    if entry is not None and (_matches_commit(local, entry) or _is_recovered(local, entry)):
        return ()
    if entry is not None and _is_promoted_spare(local, entry):
        return ()
    to_be_faulty = entry is not None and _is_faulty(entry)
    steps: list[Step] = []
    if not local.faulty and (local.role >= 0 or to_be_faulty):
        steps.append(Fail(state.uuid, local.device, state.is_snapshot_member(local.device)))
    if not to_be_faulty:
        steps.append(Remove(state.uuid, local.device))
    return tuple(steps)


def _conflicting_members(here: Mapping[DeviceId, MemberStatus], entry: Member) -> list[DeviceId]:
    """Return the members that must be removed first, as they have `entry`'s device or role."""
    beside = entry.replacement
    return [
        device
        for device, local in here.items()
        if device == entry.device
        or (local.role == entry.role >= 0 and not local.faulty and not beside)
    ]


def _is_faulty(entry: Member) -> bool:
    return entry.state is MemberState.FAULTY


def _matches_commit(local: MemberStatus, entry: Member) -> bool:
    if _is_faulty(entry):
        return local.faulty
    if local.faulty or local.role != entry.role:
        return False
    return entry.role < 0 or local.in_sync == (entry.state is MemberState.IN_SYNC)


def _is_promoted_spare(local: MemberStatus, entry: Member) -> bool:
    return local.role < 0 <= entry.role and not local.faulty


def _is_recovered(local: MemberStatus, entry: Member) -> bool:
    recovering = not local.faulty and not local.in_sync and local.role == entry.role >= 0
    return recovering and entry.state is MemberState.IN_SYNC


BeforeRunHook = Callable[[ArrayId], Awaitable[None]]
"""A hook that sets the suspended range and read policy of an assembled array before it runs."""


async def no_hook(_: ArrayId) -> None:
    """The `BeforeRunHook` of an array that has no suspended range or read policy to restore."""


async def run_steps(driver: Driver, steps: tuple[Step, ...], before_run: BeforeRunHook) -> None:
    """Make the planned driver calls. After an error, a new plan contains the remaining calls.

    Stopping is forced even if the array is in use, as other nodes do not wait for a committed stop.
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
        elif isinstance(step, SetRaidDisksStep):
            await driver.set_raid_disks(step.array, step.raid_disks)
        elif isinstance(step, ResizeStep):
            await driver.set_size(step.array, step.size_sectors, step.visible_sectors)
        elif isinstance(step, SetBitmapStep):
            await driver.set_bitmap(step.array, step.slot_offset_sectors, step.chunk_sectors)
        elif isinstance(step, SetUnreadableStep):
            await driver.set_unreadable(step.array, step.unreadable)
        elif isinstance(step, SetReadOnlyStep):
            await driver.set_read_only(step.array, step.on)
        else:
            await driver.mark_in_sync(step.array, step.devices)


async def _start(driver: Driver, step: Start, before_run: BeforeRunHook) -> None:
    await driver.assemble(
        step.state, dict(step.paths), step.slot_offset_sectors, read_only=step.read_only
    )
    try:
        await before_run(step.state.uuid)
        await driver.run(step.state.uuid)
    except MdclusterError, OSError:
        await driver.stop(step.state.uuid, force=True)
        raise
