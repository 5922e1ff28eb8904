"""Sample arrays, incarnations and devices for the tests of the core."""

from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.changes import ArrayChange, BeginSync, CreateArray, NewMember
from mdcluster.core.model.ids import ArrayId, DeviceId, Incarnation, NodeId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.arrays import apply_change

MIB_SECTORS = 2048
"""The number of sectors in 1 MiB."""

ARRAY = ArrayId("a0")
A, B, C, D, E = (DeviceId(f"dev-{x}") for x in "abcde")
N1, N2, N3, N4 = (Incarnation(NodeId(f"node{i}"), f"boot{i}") for i in range(1, 5))


def new_member(device: DeviceId, role: int = -1, size_sectors: int = 64 * MIB_SECTORS) -> NewMember:
    return NewMember(device, f"/dev/{device}", 2048, size_sectors, role)


def create_change(
    *devices: NewMember, level: int = 1, raid_disks: int = 2, assume_clean: bool = True
) -> CreateArray:
    return CreateArray(
        array=ARRAY,
        name="md0",
        level=level,
        layout=0x102 if level == 10 else 0,
        chunk_sectors=128 if level == 10 else 0,
        raid_disks=raid_disks,
        size_sectors=64 * MIB_SECTORS,
        bitmap_chunk_sectors=MIB_SECTORS,
        members=devices or (new_member(A, 0), new_member(B, 1)),
        assume_clean=assume_clean,
        now_s=1,
    )


def apply_changes(
    state: ArrayState | None, *changes: ArrayChange, runners: tuple[Incarnation, ...] = ()
) -> ArrayState:
    """Apply `changes` to `state` and return the result. Fail the test if a change is refused."""
    for one in changes:
        result = apply_change(state, one, others=(), prepared=runners, now_s=2)
        assert not isinstance(result, Refusal), str(result)
        state = result
    assert state is not None
    return state


def refusal(state: ArrayState | None, one: ArrayChange, *, force: bool = False) -> str:
    """Assert that the change is refused, and return the text of the refusal."""
    result = apply_change(state, one, others=(), force=force)
    assert isinstance(result, Refusal), result
    return str(result)


def running_array(
    *incarnations: Incarnation,
    level: int = 1,
    raid_disks: int = 2,
    clean: bool = True,
    spares: int = 0,
) -> ArrayState:
    """Return a running array with the devices A, B, ..., of which the last `spares` are spares."""
    devices = [A, B, C, D, E][: raid_disks + spares]
    members = [new_member(d, i if i < raid_disks else -1) for i, d in enumerate(devices)]
    made = create_change(*members, level=level, raid_disks=raid_disks, assume_clean=clean)
    return apply_changes(None, made, runners=incarnations or (N1, N2, N3))


def begin_sync(state: ArrayState, kind: SyncKind) -> ArrayState:
    return apply_changes(state, BeginSync(ARRAY, kind))
