"""Turning request arguments into changes or refusals, including random arguments."""

from dataclasses import replace
from itertools import count
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.control.verbs import (
    ActionArgs,
    AssembleArgs,
    CreateArgs,
    GrowArgs,
    MemberArgs,
    NodeArgs,
    ReplaceArgs,
    StopArgs,
    SyncActionName,
)
from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.changes import (
    AddMember,
    BeginSync,
    BindVoter,
    CancelScrub,
    CreateArray,
    FailMember,
    ReAddMember,
    RemoveMember,
    ReplaceMember,
    SetRaidDisks,
    SetSize,
    StartArray,
    StopArray,
    TransferWriter,
)
from mdcluster.core.model.ids import ArrayId, CommitVersion, DeviceId, NodeId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.model.refusal_texts import OVERWRITE_HINT
from mdcluster.core.rules.arrays import apply_change
from mdcluster.errors import RequestError
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.slots import area_layout
from mdcluster.metadata.cluster_area import AreaHeader
from mdcluster.metadata.superblock import SECTOR, Superblock
from mdcluster.requests import build, creation
from mdcluster.requests.build import LocalPaths
from mdcluster.requests.change_request import ChangeRequest
from tests.unit.members import kit as disks
from tests.unit.metadata import images
from tests.unit.requests import kit

A, B, C = "/dev/a", "/dev/b", "/dev/c"
NO_PATHS = LocalPaths({}, {})


def args(**changes: Any) -> CreateArgs:
    facts: dict[str, Any] = {
        "proposal": "p",
        "name": "data",
        "level": 1,
        "raid_disks": 2,
        "devices": (A, B),
    }
    return CreateArgs(**(facts | changes))


def create(one: CreateArgs, looks: dict[str, DeviceScan] | None = None) -> CreateArray:
    numbers = count(1)
    looks = (
        kit.device_scans(*(d for d in one.devices if d != "missing")) if looks is None else looks
    )
    request = creation.create(one, looks, (), 7, lambda: UUID(int=next(numbers)))
    assert isinstance(request.change, CreateArray)
    return request.change


def refused(one: CreateArgs, looks: dict[str, DeviceScan] | None = None) -> str:
    with pytest.raises(RequestError) as caught:
        create(one, looks)
    return str(caught.value)


# --- creating an array -------------------------------------------------------------------------


def test_a_mirror_is_planned_and_the_core_takes_it() -> None:
    change = create(args(devices=(A, B, C), spare_disks=1))
    assert [(m.path, m.role) for m in change.members] == [(A, 0), (B, 1), (C, -1)]
    assert len({m.device for m in change.members}) == 3
    assert change.chunk_sectors == 0 and change.layout == 0
    state = apply_change(None, change, others=())
    assert not isinstance(state, Refusal)
    assert area_layout(state).end_bytes <= change.members[0].data_offset_sectors * SECTOR
    assert area_layout(state).slot_count == 64


def test_the_smallest_device_decides() -> None:
    """Unequal sizes need a confirmation, because a much larger disk is often the wrong disk."""
    looks = {A: kit.device_scan(A, 32 << 20), B: kit.device_scan(B, 20 << 20)}
    with pytest.raises(RequestError, match=rf"largest drive \({A}\) exceeds .* more than 1%"):
        create(args(), looks)
    assert create(args(size_sectors=8192), looks).size_sectors == 8192
    change = create(args(run=True), looks)
    ends = [m.data_offset_sectors + m.data_size_sectors for m in change.members]
    assert ends == [(32 << 20) // SECTOR, (20 << 20) // SECTOR]
    assert 0 < change.size_sectors <= min(m.data_size_sectors for m in change.members)


def test_raid10_and_a_missing_member() -> None:
    change = create(args(level=10, raid_disks=4, devices=(A, "missing", B, C)))
    assert [m.role for m in change.members] == [0, 2, 3]
    assert (change.layout, change.chunk_sectors) == (0x102, 1024)
    assert change.size_sectors % 1024 == 0


def test_own_sizes_and_names() -> None:
    uuid = "aaaaaaaa:bbbbbbbb:cccccccc:dddddddd"
    change = create(
        args(name="/dev/md/data", size_sectors=4100, bitmap_chunk_sectors=256, uuid=uuid)
    )
    assert change.name == "data" and change.size_sectors == 4096
    assert change.bitmap_chunk_sectors == 256
    assert change.array == str(UUID(uuid.replace(":", "")))


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"devices": (A,)}, "haven't given enough devices"),
        ({"devices": (A, B, C)}, "listed more devices (3) than are in the array (2)"),
        ({"devices": (A, A)}, "/dev/a is named twice"),
        ({"devices": ("missing", "missing")}, "no real devices"),
        ({"devices": (A, B, "missing"), "spare_disks": 1}, "a spare cannot be missing"),
        ({"devices": (A, "sdb")}, "sdb is not an absolute device path"),
        ({"level": 5}, "level 5 is not supported"),
        ({"level": 10, "layout": 0x201}, "far is not supported"),
        ({"level": 10, "chunk_sectors": 7}, "power of two"),
        ({"layout": 1}, "raid1 has neither layout"),
        ({"name": "a/b"}, "letters, digits"),
        ({"name": "x" * 33}, "1 to 32 characters"),
        ({"bitmap": "file"}, "internal or none"),
        ({"uuid": "1234"}, "1234 is not a UUID"),
        ({"raid_disks": -1}, "listed more devices"),
        ({"size_sectors": 1 << 40}, "is too small: it has room for"),
        ({"size_sectors": 7}, "a size of 7 sectors is too small"),
        ({"bitmap_chunk_sectors": 9}, "bitmap chunk of 9 sectors"),
    ],
)
def test_invalid_create_arguments_are_refused(changes: dict[str, Any], words: str) -> None:
    one = args(**changes)
    assert words in refused(one, kit.device_scans(A, B, C))


def test_devices_that_cannot_be_taken() -> None:
    small = {A: kit.device_scan(A), B: kit.device_scan(B, 1 << 20)}
    assert "/dev/b: 1048576 bytes are too few for a member; at least" in refused(args(), small)
    gone = {
        A: kit.device_scan(A),
        B: DeviceScan(B, problem="/dev/b: cannot be opened: No such file"),
    }
    assert "No such file" in refused(args(), gone)
    twice = {A: kit.device_scan(A, inode=5), B: kit.device_scan(B, inode=5)}
    assert "same device as /dev/a" in refused(args(), twice)
    other = {
        A: kit.device_scan(A),
        B: DeviceScan(B, (1, 9), 16 << 20, foreign_data="an xfs file system"),
    }
    assert "appears to contain an xfs file system" in refused(args(), other)
    assert create(args(run=True), other).members[1].path == B


def test_a_confirmation_lists_all_warnings() -> None:
    """One confirmation or `--force` overrides all warnings, so the refusal must list them all."""
    swap = DeviceScan(A, (1, 8), 32 << 20, foreign_data="swap space")
    looks = {A: swap, B: DeviceScan(B, (1, 9), 16 << 20, foreign_data="an xfs file system")}
    told = refused(args(), looks).removeprefix("cannot create data: ").split("; ")
    assert told[0].startswith(f"largest drive ({A}) exceeds size")
    assert told[1:] == [
        f"{A} appears to contain swap space",
        f"{B} appears to contain an xfs file system",
        OVERWRITE_HINT,
    ]
    looks[B] = DeviceScan(B, problem="/dev/b: cannot be opened: Input/output error")
    assert refused(args(), looks) == "/dev/b: cannot be opened: Input/output error"


def test_a_bitmap_chunk_that_is_too_small_for_the_size() -> None:
    huge = {path: kit.device_scan(path, 1 << 42) for path in (A, B)}
    assert "bitmap chunk of 4K is too small for this size: at least" in refused(
        args(bitmap_chunk_sectors=8), huge
    )
    change = create(args(), huge)
    state = apply_change(None, change, others=())
    assert not isinstance(state, Refusal) and area_layout(state).slot_count == 64


def test_a_name_that_is_taken() -> None:
    with pytest.raises(RequestError, match="the name is taken"):
        creation.create(args(), kit.device_scans(A, B), (kit.mirror(),), 7)


# --- requests about existing arrays, members and nodes -----------------------------------------


@pytest.mark.parametrize(
    "text", ["data", "/dev/md/data", "/dev/md_data", "md_data", kit.ARRAY, kit.ARRAY.upper()]
)
def test_arrays_by_every_name(text: str) -> None:
    assert build.stop(StopArgs("p", text), (kit.mirror(),)) == ChangeRequest(StopArray(kit.ARRAY))


@pytest.mark.parametrize("text", ["0", "/dev/md/0", "/dev/md0", "md0", "/dev/md_0", "md_0"])
def test_an_array_called_by_a_number(text: str) -> None:
    array = replace(kit.mirror(), name="0")
    assert build.stop(StopArgs("p", text), (kit.mirror(), array)) == ChangeRequest(
        StopArray(kit.ARRAY)
    )


def test_unknown_arrays_name_the_known() -> None:
    with pytest.raises(RequestError, match=r"there is no array nope .* its arrays are: data"):
        build.stop(StopArgs("p", "nope"), (kit.mirror(),))


def test_a_name_that_superblocks_of_two_arrays_have() -> None:
    first = replace(kit.mirror(), name="one", set_name="home")
    arrays = (first, replace(first, name="two", uuid=ArrayId(str(UUID(int=2)))))
    assert build.stop(StopArgs("p", "home"), arrays[:1]) == ChangeRequest(StopArray(kit.ARRAY))
    with pytest.raises(
        RequestError, match="several arrays have the name home in their superblocks; use one or two"
    ):
        build.stop(StopArgs("p", "home"), arrays)


def test_assemble() -> None:
    arrays = (kit.mirror(),)
    request = build.assemble(AssembleArgs("p", "data", run=True), arrays, {})
    assert request == ChangeRequest(StartArray(kit.ARRAY, False, True))
    with pytest.raises(RequestError, match="has the UUID"):
        build.assemble(AssembleArgs("p", "data", uuid=str(UUID(int=1))), arrays, {})
    with pytest.raises(RequestError, match="/dev/a is not a member of array data: it has no super"):
        build.assemble(AssembleArgs("p", "data", (A,)), arrays, kit.device_scans(A))


def test_assemble_with_a_wrong_name_names_the_devices_array() -> None:
    plain = replace(images.superblock(), set_uuid=UUID(int=9), set_name="home:0", feature_map=0)
    ours = replace(plain, set_uuid=UUID(kit.ARRAY), set_name="data").with_guard_bit(True)
    alien = replace(plain, set_name="old").with_guard_bit(True)

    def said(name: str, superblock: Superblock, header: AreaHeader | None = None) -> str:
        looks = {A: replace(kit.device_scan(A), superblock=superblock, header=header)}
        with pytest.raises(RequestError) as caught:
            build.assemble(AssembleArgs("p", name, (A,)), (kit.mirror(),), looks)
        return str(caught.value)

    assert "start it by its name: mdcadm --assemble data" in said("nope", ours)
    assert "a member of the plain array home:0 (" in said("data", plain)
    assert said("data", alien, images.header()).endswith("of cluster lab")
    assert "mdcadm" not in said("nope", alien)
    with pytest.raises(
        RequestError, match="is called data; start it by its name: mdcadm --assemble"
    ):
        build.assemble(AssembleArgs("p", "0", (), kit.ARRAY), (kit.mirror(),), {})


def test_fail_and_remove_by_every_name() -> None:
    arrays = (kit.mirror(),)
    places = LocalPaths({disks.device(1): B}, {})
    for text in (B, "1", disks.device(1), disks.device(1).replace("-", ":")):
        (request,) = build.fail(MemberArgs("p", "data", text), arrays, {}, places)
        assert isinstance(request.change, FailMember) and request.change.device == disks.device(1)
        (request,) = build.remove(MemberArgs("p", "data", text), arrays, {}, places)
        assert request.change == RemoveMember(kit.ARRAY, disks.device(1))
    with pytest.raises(RequestError, match="/dev/c is not a member of array data"):
        build.fail(MemberArgs("p", "data", C), arrays, kit.device_scans(C), places)


def test_a_disk_that_cannot_return_holds_up_no_other():
    state = disks.state_after(kit.mirror(), FailMember(kit.ARRAY, disks.device(1), "EIO"))
    lost = replace(state.members[1], device=disks.device(2), number=2, bitmap_covered=False)
    state = replace(state, members=(lost, *state.members), next_dev_number=3)
    here = LocalPaths({}, {disks.device(1): B, lost.device: C})
    for word, paths in (("missing", [B]), ("faulty", [B, C])):
        requests = build.re_add(MemberArgs("p", "data", word), (state,), {}, here)
        assert [one.change.path for one in requests] == paths


def test_keywords_select_all_matching_members() -> None:
    state = disks.state_after(kit.mirror(), FailMember(kit.ARRAY, disks.device(1), "EIO"))
    here = LocalPaths({}, {disks.device(0): A})

    def removed(word: str, places: LocalPaths) -> list[str]:
        requests = build.remove(MemberArgs("p", "data", word), (state,), {}, places)
        return [w.change.device for w in requests if isinstance(w.change, RemoveMember)]

    assert removed("failed", here) == removed("faulty", here) == [disks.device(1)]
    assert removed("detached", here) == [disks.device(1)]
    assert removed("detached", LocalPaths({}, {disks.device(1): B})) == []
    assert build.fail(MemberArgs("p", "data", "detached"), (state,), {}, here) == ()
    both = LocalPaths({}, {disks.device(0): A, disks.device(1): B})
    requests = build.re_add(MemberArgs("p", "data", "missing"), (state,), {}, both)
    assert requests == (ChangeRequest(ReAddMember(kit.ARRAY, disks.device(1), B)),)
    gone = disks.state_after(state, RemoveMember(kit.ARRAY, disks.device(1)))
    assert build.re_add(MemberArgs("p", "data", "missing"), (gone,), {}, both) == requests
    assert build.re_add(MemberArgs("p", "data", "faulty"), (gone,), {}, both) == ()
    named = LocalPaths({disks.device(1): B}, {})
    for word in (disks.device(1), B):
        assert build.re_add(MemberArgs("p", "data", word), (gone,), {}, named) == requests


def test_a_set_is_one_copy_of_a_raid10() -> None:
    mirror = kit.mirror()
    here = LocalPaths({}, {})
    with pytest.raises(RequestError, match="set-A is not meaningful with array data"):
        build.fail(MemberArgs("p", "data", "set-A"), (mirror,), {}, here)
    two = replace(mirror, level=10, layout=0x102, chunk_sectors=1024)
    for number, word in enumerate(("set-A", "set-B")):
        (request,) = build.fail(MemberArgs("p", "data", word), (two,), {}, here)
        assert isinstance(request.change, FailMember)
        assert request.change.device == disks.device(number)


def test_add() -> None:
    arrays = (kit.mirror(),)
    request = build.add(
        MemberArgs("p", "data", C), arrays, kit.device_scans(C), lambda: UUID(int=5)
    )
    assert isinstance(request.change, AddMember)
    member = request.change.member
    assert (member.device, member.role) == (str(UUID(int=5)), -1)
    assert member.data_offset_sectors == arrays[0].members[0].data_offset_sectors
    with pytest.raises(RequestError, match=r"too small for array data: .*K are missing"):
        build.add(MemberArgs("p", "data", C), arrays, {C: kit.device_scan(C, 8 << 20)})


def test_adding_a_member_recommends_re_add() -> None:
    failed = disks.device(0)
    state = disks.state_after(kit.mirror(), FailMember(kit.ARRAY, failed, ""))
    shown = replace(images.superblock(), set_uuid=UUID(kit.ARRAY), device_uuid=UUID(failed))
    looks = {A: replace(kit.device_scan(A), superblock=shown)}
    with pytest.raises(
        RequestError, match=r"already a member \(faulty\); run mdcadm data --re-add"
    ):
        build.add(MemberArgs("p", "data", A), (state,), looks)


def test_a_removed_member_is_re_added_if_the_bitmaps_cover_it() -> None:
    device = disks.device(0)
    state = disks.state_after(kit.mirror(), FailMember(kit.ARRAY, device, ""))
    state = disks.state_after(state, RemoveMember(kit.ARRAY, device))
    shown = replace(images.superblock(), set_uuid=UUID(kit.ARRAY), device_uuid=UUID(device))
    args, looks = MemberArgs("p", "data", A), {A: replace(kit.device_scan(A), superblock=shown)}
    again = ReAddMember(kit.ARRAY, DeviceId(device), A)
    assert build.add_or_re_add(args, (state,), looks) == ChangeRequest(again)

    def is_new(state: ArrayState, seen: DeviceScan = looks[A]) -> bool:
        return isinstance(build.add_or_re_add(args, (state,), {A: seen}).change, AddMember)

    forgotten = replace(state, removed=())
    old = replace(
        state, removed=(replace(state.removed[0], version_at_failure=CommitVersion(1 << 31, 2)),)
    )
    assert is_new(forgotten) and is_new(old) and is_new(state, kit.device_scan(A))


def test_nodes() -> None:
    names, there = dict(kit.view().names), kit.NODES
    assert build.transfer(NodeArgs("p", "n1"), names, there) == ChangeRequest(
        TransferWriter(kit.NODES[1])
    )
    request = build.transfer(NodeArgs("p", kit.NODES[2]), names, there)
    assert request.change == TransferWriter(kit.NODES[2])
    request = build.admit(NodeArgs("p", "n1"), kit.CLUSTER, names, there)
    assert request.change == BindVoter("n1", kit.NODES[1], replace=True)
    with pytest.raises(RequestError, match="the known nodes are: n0, n1, n2"):
        build.transfer(NodeArgs("p", "n9"), names, there)
    with pytest.raises(RequestError, match="not a voter"):
        build.admit(NodeArgs("p", "x"), kit.CLUSTER, {kit.spectator().node: "x"}, there)
    with pytest.raises(RequestError, match="n1 does not answer: start its daemon"):
        build.admit(NodeArgs("p", "n1"), kit.CLUSTER, names, kit.NODES[:1])


@pytest.mark.parametrize("new", ["0", "f"])
def test_a_shared_node_name_means_the_connected_node(new: str) -> None:
    """A host was replaced, so its name has two node UUIDs. Their sort order must not matter."""
    names = {**dict(kit.view().names), NodeId(new): "n1"}
    there = {kit.NODES[0], kit.NODES[2], NodeId(new)}
    request = build.admit(NodeArgs("p", "n1"), kit.CLUSTER, names, there)
    assert request.change == BindVoter("n1", NodeId(new), replace=True)
    assert build.transfer(NodeArgs("p", "n1"), names, there).change == TransferWriter(NodeId(new))


def test_replace() -> None:
    spare = AddMember(kit.ARRAY, disks.new_member(C, 2, -1))
    state = disks.state_after(kit.mirror(), spare)
    here = LocalPaths({disks.device(0): A, disks.device(1): B, disks.device(2): C}, {})

    def asked(device: str, by: str | None = None) -> ChangeRequest:
        return build.replace_member(ReplaceArgs("p", "data", device, by), (state,), {}, here)

    assert asked(A) == ChangeRequest(ReplaceMember(kit.ARRAY, disks.device(0)))
    assert asked(B, C) == ChangeRequest(ReplaceMember(kit.ARRAY, disks.device(1), disks.device(2)))
    with pytest.raises(RequestError, match="/dev/x"):
        asked("/dev/x")
    with pytest.raises(RequestError, match="/dev/x"):
        asked(A, "/dev/x")
    with pytest.raises(RequestError):
        asked("")


def test_grow() -> None:
    arrays = (kit.mirror(),)
    numbers = count(50)

    def asked(**facts: Any) -> tuple[ChangeRequest, ...]:
        one = GrowArgs("p", "data", **facts)
        return build.grow(one, arrays, kit.device_scans(C), lambda: UUID(int=next(numbers)))

    vacant = replace(kit.mirror(), raid_disks=3)
    first, last = build.grow(GrowArgs("p", "data", 4, devices=(C,)), (vacant,), kit.device_scans(C))
    assert (type(first.change), type(last.change)) == (SetRaidDisks, AddMember)
    added, disks = asked(raid_disks=3, devices=(C,), force=True)
    assert isinstance(added.change, AddMember) and added.change.member.path == C
    assert disks == ChangeRequest(SetRaidDisks(kit.ARRAY, 3), force=True)
    (size,) = asked(size_sectors=arrays[0].size_sectors + 17)
    assert size.change == SetSize(kit.ARRAY, arrays[0].size_sectors + 16)
    (size,) = asked(size_max=True)
    assert isinstance(size.change, SetSize)
    room = min(m.data_size_sectors for m in arrays[0].members)
    assert room - 128 < size.change.size_sectors <= room
    for wrong, words in (
        ({}, "either a number"),
        ({"raid_disks": 3, "size_max": True}, "at the same time"),
        ({"size_max": True, "size_sectors": 8}, "at the same time"),
        ({"size_max": True, "devices": (C,)}, "of size cannot add devices"),
        ({"raid_disks": 3, "devices": (C, C)}, "named twice"),
        ({"raid_disks": 3, "devices": ("x",)}, "not an absolute device path"),
    ):
        with pytest.raises(RequestError, match=words):
            asked(**wrong)


@pytest.mark.parametrize("degraded", [False, True])
def test_an_interrupted_grow_resumes(degraded: bool) -> None:
    """A repeated request yields only the remaining changes, even without its proposal history."""
    state, devices = kit.mirror(), ("/dev/c", "/dev/d", "/dev/e")
    if degraded:
        gone = disks.device(0)
        state = disks.state_after(
            state, FailMember(kit.ARRAY, gone, ""), RemoveMember(kit.ARRAY, gone)
        )
    looks, changes = kit.device_scans(*devices), 4
    while changes:
        requests = build.grow(GrowArgs("p", "data", 4, devices=devices), (state,), looks)
        assert len(requests) == changes
        state, changes = disks.state_after(state, requests[0].change), changes - 1  # type: ignore[arg-type]
        if isinstance(change := requests[0].change, AddMember):
            path, uuid = change.member.path, UUID(change.member.device)
            written = replace(images.superblock(), set_uuid=UUID(kit.ARRAY), device_uuid=uuid)
            looks[path] = replace(looks[path], superblock=written)
    assert (state.raid_disks, len(state.members)) == (4, 4 if degraded else 5)


def test_actions() -> None:
    def asked(word: SyncActionName) -> ChangeRequest:
        return build.sync_action(ActionArgs("p", "data", word), (kit.mirror(),))

    assert asked(SyncActionName.CHECK) == ChangeRequest(BeginSync(kit.ARRAY, SyncKind.CHECK))
    assert asked(SyncActionName.REPAIR) == ChangeRequest(BeginSync(kit.ARRAY, SyncKind.REPAIR))
    assert asked(SyncActionName.IDLE) == ChangeRequest(CancelScrub(kit.ARRAY))


# --- random arguments --------------------------------------------------------------------------

NUMBERS = st.one_of(st.integers(-3, 64), st.integers(-(1 << 64), 1 << 64), st.just(1 << 20))
TEXTS = st.one_of(st.sampled_from(["missing", "data", A, B, C, "", "failed"]), st.text(max_size=40))


CREATIONS = st.builds(
    CreateArgs,
    proposal=st.just("p"),
    name=TEXTS,
    level=st.one_of(st.sampled_from([1, 10]), NUMBERS),
    raid_disks=NUMBERS,
    devices=st.lists(st.one_of(st.sampled_from([A, B, C, "missing"]), TEXTS), max_size=6).map(
        tuple
    ),
    spare_disks=st.one_of(st.just(0), NUMBERS),
    layout=st.one_of(st.none(), NUMBERS),
    chunk_sectors=st.one_of(st.none(), st.just(128), NUMBERS),
    size_sectors=st.one_of(st.none(), NUMBERS),
    bitmap=st.just("internal"),
    bitmap_chunk_sectors=st.one_of(st.none(), st.just(128), NUMBERS),
    uuid=st.one_of(st.none(), TEXTS),
    assume_clean=st.booleans(),
    force=st.booleans(),
    run=st.booleans(),
)
PLAUSIBLE_CREATIONS = st.builds(
    lambda one, disks, spares: one._replace(
        name="data",
        level=1 if disks % 2 else 10,
        raid_disks=disks,
        devices=(A, B, C)[: disks + spares],
        spare_disks=min(spares, 3 - disks),
        uuid=None,
    ),
    CREATIONS,
    st.integers(1, 3),
    st.integers(0, 2),
)


@given(
    one=st.one_of(CREATIONS, PLAUSIBLE_CREATIONS),
    sizes=st.lists(st.integers(0, 1 << 50), min_size=3, max_size=3),
)
def test_random_create_arguments_are_refused_or_give_a_valid_array(
    one: CreateArgs, sizes: list[int]
) -> None:
    looks = {p: kit.device_scan(p, size) for p, size in zip((A, B, C), sizes, strict=True)}
    try:
        request = creation.create(one, looks, (), 7)
    except RequestError as error:
        assert "\n" not in str(error) and len(str(error)) < 1000
        return
    assert isinstance(request.change, CreateArray)
    state = apply_change(None, request.change, others=(), force=True)
    if not isinstance(state, Refusal):
        area = area_layout(state)
        assert area.end_bytes <= min(m.data_offset_sectors for m in state.members) * SECTOR
        for member in state.members:
            assert member.data_size_sectors >= state.size_sectors


@given(TEXTS, TEXTS, st.sampled_from([build.fail, build.remove, build.re_add]))
def test_random_member_arguments_never_crash(array: str, device: str, verb: Any) -> None:
    try:
        requests = verb(MemberArgs("p", array, device), (kit.mirror(),), {}, NO_PATHS)
    except RequestError as error:
        assert "\n" not in str(error)
    else:
        assert all(isinstance(request, ChangeRequest) for request in requests)


def test_a_data_offset_is_accepted_if_it_is_past_the_cluster_area() -> None:
    least = {member.data_offset_sectors for member in create(args()).members}
    wanted = least.pop() + 2048
    assert not least
    made = create(args(data_offset_sectors=wanted))
    assert {member.data_offset_sectors for member in made.members} == {wanted}
    for bad in (8, wanted + 1, 1 << 62):
        assert "data offset" in refused(args(data_offset_sectors=bad))
