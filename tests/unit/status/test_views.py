"""Turning a node's view into replies of the control socket."""

from dataclasses import replace

from mdcluster.control.arrays import (
    ArrayStateName,
    MemberStateName,
    SyncKindName,
    SyncState,
    WaitInfo,
)
from mdcluster.control.json_records import from_json, to_json
from mdcluster.control.status import ClusterStatus, LinkInfo, NodeRole
from mdcluster.control.verbs import (
    ActionArgs,
    AssembleArgs,
    CreateArgs,
    GrowArgs,
    MemberArgs,
    NodeArgs,
    ReplaceArgs,
    SyncActionName,
    Verb,
)
from mdcluster.core.model.array import SyncKind
from mdcluster.core.model.changes import (
    AddMember,
    BeginSync,
    Checkpoint,
    EndIncarnation,
    FailMember,
    ReplaceMember,
    StopArray,
)
from mdcluster.core.model.cluster import Voter
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId, NodeId
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.md.results import ArrayStatus
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.discovery.registry import ClusterMember
from mdcluster.status import views
from mdcluster.status.speed import SyncSpeeds
from mdcluster.status.views import LocalState
from tests.unit.members import kit as disks
from tests.unit.requests import kit
from tests.unit.requests.kit import request_builder

LOCAL_STATE = LocalState(
    now_ms=1000,
    paths={disks.device(0): "/dev/a"},
    device_numbers={disks.device(0): (8, 16)},
    links={"n1": (LinkInfo("a:1", "b:2", True),)},
    spectators=frozenset({"eye"}),
)

NO_QUORUM = Wait(CLUSTER_KEY, WaitCause.WRITER, "no quorum", ("n1", "n2"), "n1 is reached")
WRITES_SUSPENDED = Wait(
    kit.INCARNATIONS[0].node, WaitCause.LEASE, "holds every write", (), "the writer renews it"
)
APPLY = Wait(kit.ARRAY, WaitCause.APPLY, "n2 has not applied the change", ("n2",), "it has")


def test_the_cluster_as_its_writer_sees_it() -> None:
    seen = views.status(kit.view(kit.mirror()), LOCAL_STATE, "1.0")
    assert (seen.writer, seen.role, seen.term, seen.lease_ms_left) == ("n0", "writer", 3, 400)
    assert seen.quorum == (3, 2, 3)
    roles = [NodeRole.WRITER, NodeRole.VOTER, NodeRole.VOTER, NodeRole.SPECTATOR]
    assert [n.role for n in seen.nodes] == roles
    assert seen.nodes[1].links[0].up
    assert [n.alive for n in seen.nodes] == [True, True, True, False]  # "eye" never connected
    assert from_json(ClusterStatus, to_json(seen), "status") == seen


def test_a_node_never_seen_is_not_counted_as_a_voter() -> None:
    view = kit.view(kit.mirror(), up=kit.NODES[1:2])
    coming = (Voter("n3", None), Voter("n4", None))
    cluster = replace(view.cluster, voters=(*view.cluster.voters, *coming))
    assert views.status(replace(view, cluster=cluster), LOCAL_STATE).quorum == (3, 2, 2)


def test_a_replaced_node_is_not_listed() -> None:
    old, new = (disks.device(n) for n in (8, 9))
    view = kit.view(kit.mirror())
    for there, name, told in ((new, "eye", [new]), (old, "eye", [old]), (None, "gone", [""])):
        names = (*view.names, (NodeId(old), name), (NodeId(new), name))
        up = view.up | ({NodeId(there)} if there else set())
        seen = views.status(replace(view, names=names, up=up), LOCAL_STATE)
        assert [node.uuid for node in seen.nodes if node.name not in ("n0", "n1", "n2")] == told


def test_nodes_show_their_connection_time() -> None:
    view = kit.view(up=kit.NODES[1:2])
    status = views.status(
        view, views.LocalState(0, connected_since_s={kit.NODES[1]: 1_700_000_000})
    )
    assert [node.since_s for node in status.nodes] == [0, 1_700_000_000, 0]


def test_the_cluster_as_a_lone_follower_sees_it() -> None:
    view = kit.view(role="follower", up=(), waiting=(NO_QUORUM, WRITES_SUSPENDED))
    eye = kit.spectator().node
    view = replace(view, names=(*view.names, (eye, "eye")), all_suspended=True)
    seen = views.status(view, LOCAL_STATE)
    assert (seen.writer, seen.role, seen.lease_ms_left) == ("n1", NodeRole.VOTER, None)
    assert seen.quorum == (3, 2, 1)
    assert [n.alive for n in seen.nodes] == [True, False, False, False]
    assert seen.nodes[3].role is NodeRole.SPECTATOR
    no_quorum = WaitInfo("cluster", "no quorum", 0, "writer", ("n1", "n2"), "n1 is reached")
    held = WaitInfo("n0", "holds every write", 0, "lease", (), "the writer renews it")
    assert seen.waiting == views.why(view).waiting == (no_quorum, held)
    assert (views.why(view).node, views.why(view).writer) == (seen.node, seen.writer)
    (*_, told) = views.why(view, "disk full").waiting
    assert (told.subject, told.reason, told.by) == ("n0", "disk full", ("n0",))


def member(number: int, array: str, cluster_uuid: str, cluster: str = "lab") -> ClusterMember:
    return ClusterMember(disks.device(number), ArrayId(array), "old", cluster, cluster_uuid)


def test_arrays_that_only_their_members_know() -> None:
    view = kit.view(kit.mirror())
    uuid = view.cluster.uuid
    owned = [member(4, "x", uuid), member(3, "x", uuid), member(0, kit.ARRAY, uuid)]
    (told,) = views.why(view, "", [*owned, member(5, "y", "other", "elsewhere")]).waiting
    assert (told.subject, told.cause) == ("old", "unknown") and "earlier" not in told.reason
    assert told.by == (disks.device(3), disks.device(4)) and "--adopt --force" in told.ends
    (told,) = views.why(view, "", [member(4, "x", "another")]).waiting
    assert "an earlier cluster of this name (another)" in told.reason
    (told,) = views.why(view, "", (), ["md127"]).waiting
    assert (told.subject, told.by) == ("md127", ("n0",)) and "/dev/md127" in told.ends


def test_arrays_and_their_members() -> None:
    state = disks.state_after(kit.mirror(), FailMember(kit.ARRAY, disks.device(1), "EIO"))
    view = kit.view(state, waiting=(APPLY,))
    (brief,) = views.arrays(view).arrays
    assert (brief.name, brief.running, brief.degraded, brief.active) == ("data", 3, 1, True)
    seen = views.detail(view, LOCAL_STATE, state, SyncSpeeds())
    first, second = seen.members
    assert (first.path, first.major, first.minor, first.role) == ("/dev/a", 8, 16, 0)
    assert (second.state, second.role, second.path) == (MemberStateName.FAULTY, -1, "")
    assert seen.running == ("n0", "n1", "n2") and seen.cluster == "lab"
    assert seen.events == 3 << 32 | 4 and seen.state is ArrayStateName.CLEAN
    late = WaitInfo("data", "n2 has not applied the change", 0, "apply", ("n2",), "it has")
    assert seen.waiting == (late,)
    assert views.assemble_reply(view, state, None) == (
        "data",
        ("n0", "n1", "n2"),
        1,
        2,
        0,
        0,
        "",
        (),
    )


def test_an_array_has_the_kernels_local_device_name() -> None:
    state = replace(kit.mirror(), name="0")
    for device, shown in (("md0", "md0"), ("md_0", "md_0"), ("", "md0")):
        running = ArrayStatus(kit.ARRAY, (), False, True, 0, 0, 0, None, 0, 0, 2, 64, 64)
        here = replace(LOCAL_STATE, statuses={kit.ARRAY: replace(running, device=device)})
        assert views.mdstat(kit.view(state), here, SyncSpeeds()).arrays[0].device == shown


def test_a_stopped_array_is_inactive() -> None:
    state = disks.state_after(kit.mirror(), StopArray(kit.ARRAY))
    (seen,) = views.mdstat(kit.view(state), LOCAL_STATE, SyncSpeeds()).arrays
    assert (seen.device, seen.state) == ("md_data", ArrayStateName.INACTIVE)


def test_a_sync_that_is_due_running_or_paused() -> None:
    speeds, state = SyncSpeeds(), kit.mirror(clean=False)
    due = views.sync_info(kit.view(state), state, speeds)
    assert due is not None and (due.kind, due.state) == (SyncKindName.RESYNC, SyncState.PENDING)
    state = disks.state_after(state, BeginSync(kit.ARRAY, SyncKind.RESYNC))
    views.record_progress(kit.view(state, complete_sectors=0), speeds, 0)
    state = disks.state_after(state, Checkpoint(kit.ARRAY, 1, 2048))
    view = kit.view(state, complete_sectors=4096)
    views.record_progress(view, speeds, 1000)
    going = views.sync_info(view, state, speeds)
    assert going is not None and going.state is SyncState.RUNNING
    assert (going.position_sectors, going.speed_kib) == (4096, 2048)
    assert going.eta_s == (state.size_sectors - 4096) // 2 // 2048
    follower = views.sync_info(kit.view(state), state, speeds)
    assert follower is not None and follower.position_sectors == 2048
    paused = replace(state, sync=None, paused_since_s=1)
    due = views.sync_info(view, paused, speeds)
    assert due is not None and due.state is SyncState.PENDING
    (told,) = views.named_waits(kit.view(paused))
    assert "paused since 1970" in told.reason and "--resume data" in told.ends
    (told,) = views.named_waits(kit.view(replace(state, sync=None, readonly=True)))
    assert "read-only on every node" in told.reason and "--readwrite data" in told.ends
    seen = views.detail(view, LOCAL_STATE, state, speeds)
    assert seen.state is ArrayStateName.ACTIVE and seen.sync == going


def test_the_mismatch_count_is_reported() -> None:
    state = disks.state_after(kit.mirror(), BeginSync(kit.ARRAY, SyncKind.CHECK))
    state = disks.state_after(state, Checkpoint(kit.ARRAY, 1, 2048, 24))
    seen = views.detail(kit.view(state), LOCAL_STATE, state, SyncSpeeds())
    assert seen.mismatched_sectors == 24
    assert seen.sync is not None and seen.sync.kind is SyncKindName.CHECK
    assert seen.state is ArrayStateName.CLEAN


def test_a_replacement_stands_behind_the_member_it_replaces() -> None:
    spare = AddMember(kit.ARRAY, disks.new_member("/dev/c", 2, -1))
    state = disks.state_after(
        disks.state_after(kit.mirror(), spare), ReplaceMember(kit.ARRAY, disks.device(0))
    )
    found = [(m.role, m.state, m.replacement) for m in views.members(state, LOCAL_STATE)]
    assert found == [
        (0, MemberStateName.IN_SYNC, False),
        (0, MemberStateName.RECOVERING, True),
        (1, MemberStateName.IN_SYNC, False),
    ]


def test_a_new_size_is_reported_once_it_is_visible() -> None:
    state = replace(kit.mirror(), old_size_sectors=2048)
    seen = views.detail(kit.view(state), LOCAL_STATE, state, SyncSpeeds())
    assert (seen.array_sectors, seen.size_sectors) == (2048, state.size_sectors)
    (brief,) = views.mdstat(kit.view(state), LOCAL_STATE, SyncSpeeds()).arrays
    assert brief.array_sectors == 2048


def test_bits_of_a_dead_incarnation_are_due_first() -> None:
    state = disks.state_after(kit.mirror(), EndIncarnation(kit.ARRAY, kit.INCARNATIONS[2]))
    seen = views.detail(kit.view(state), LOCAL_STATE, state, SyncSpeeds())
    assert seen.sync is not None and seen.sync.kind is SyncKindName.BITMAP
    assert seen.bitmap is not None and seen.bitmap.slots_dirty == 1


def test_the_speed_is_reset_for_each_sync() -> None:
    speeds = SyncSpeeds()
    speeds.record(kit.ARRAY, 1, 0, 0)
    speeds.record(kit.ARRAY, 1, 4096, 1000)
    assert speeds.kib_per_s(kit.ARRAY, 1) == 2048
    speeds.record(kit.ARRAY, 2, 0, 2000)
    assert speeds.kib_per_s(kit.ARRAY, 1) == speeds.kib_per_s(kit.ARRAY, 2) == 0


class Devices:
    """A fake device registry with two members, of which `/dev/b` has disappeared."""

    paths = {disks.device(0): "/dev/a", disks.device(1): "/dev/b"}  # noqa: RUF012 - read only
    former_paths: dict[object, str] = {}  # noqa: RUF012

    async def look(self, paths: object) -> dict[str, DeviceScan]:
        assert isinstance(paths, tuple)
        return {path: kit.device_scan(path) for path in paths}

    async def present(self) -> dict[object, str]:
        return {disks.device(0): "/dev/a"}


async def test_requests_read_what_they_need() -> None:
    state = kit.mirror()
    requests = request_builder(Devices(), lambda: kit.view(state), now_s=lambda: 7)
    (request,) = await requests.build_changes(Verb.FAIL, MemberArgs("p", "data", "detached"))
    assert isinstance(request.change, FailMember) and request.change.device == disks.device(1)
    (request,) = await requests.build_changes(Verb.REMOVE, MemberArgs("p", "data", "/dev/b"))
    assert request.change.device == disks.device(1)  # type: ignore[union-attr]
    made = CreateArgs("p", "new", 1, 2, ("/dev/c", "/dev/d"))
    assert len(await requests.build_changes(Verb.CREATE, made)) == 1
    assert len(await requests.build_changes(Verb.ADD, MemberArgs("p", "data", "/dev/c"))) == 1
    assert len(await requests.build_changes(Verb.ASSEMBLE, AssembleArgs("p", "data"))) == 1
    other = ReplaceArgs("p", "data", "/dev/a", "/dev/b")
    assert len(await requests.build_changes(Verb.REPLACE, other)) == 1
    more = GrowArgs("p", "data", raid_disks=3, devices=("/dev/c",))
    assert len(await requests.build_changes(Verb.GROW, more)) == 2
    look = ActionArgs("p", "data", SyncActionName.CHECK)
    assert len(await requests.build_changes(Verb.ACTION, look)) == 1
    assert len(await requests.build_changes(Verb.TRANSFER, NodeArgs("p", "n1"))) == 1
    assert len(await requests.build_changes(Verb.ADMIT, NodeArgs("p", "n1"))) == 1
