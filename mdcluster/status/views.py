"""The replies to `status`, `arrays`, `detail`, `mdstat` and `why`, built without any I/O."""

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import astuple, dataclass, field
from operator import attrgetter
from urllib.parse import quote

from mdcluster.control.arrays import (
    ArrayDetail,
    ArrayList,
    ArrayStateName,
    ArraySummary,
    BitmapInfo,
    CheckInfo,
    MdstatArray,
    MdstatData,
    MemberInfo,
    MemberStateName,
    MismatchInfo,
    SectorRange,
    SiteInfo,
    SnapshotInfo,
    StartResult,
    SyncInfo,
    SyncKindName,
    SyncState,
    WaitInfo,
)
from mdcluster.control.status import (
    ClusterStatus,
    LinkInfo,
    NodeInfo,
    NodeRole,
    QuorumInfo,
    SyncBudgetInfo,
    WhyData,
    WitnessInfo,
)
from mdcluster.control.verbs import Scope
from mdcluster.core.liveness.failure_detector import WRITABLE_AGAIN_TEXT
from mdcluster.core.model.array import ActiveSync, ArrayState, Member, MemberState, SyncKind
from mdcluster.core.model.cures import DEVICE, NODE, Cure, Hint, mdcadm
from mdcluster.core.model.ids import (
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.rules.cluster.votes import majority, votes_of
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.rules.geometry import (
    array_size_sectors,
    needs_sync,
    sync_end_sectors,
    visible_array_sectors,
)
from mdcluster.core.rules.hints import forget_command
from mdcluster.core.rules.site_placement import sites_of, sites_without_full_copy
from mdcluster.core.rules.snapshots import snapshot_array
from mdcluster.core.rules.sync.bad_sectors import unreadable_ranges
from mdcluster.core.rules.sync.unowned import is_sync_due, is_unowned, reported_state
from mdcluster.core.view import NodeView
from mdcluster.host.devnames import kernel_names
from mdcluster.md.results import ArrayStatus
from mdcluster.members.discovery.registry import ClusterMember
from mdcluster.mesh.roster import LinkStatus
from mdcluster.metadata import bitmap
from mdcluster.status import remembered, unfinished
from mdcluster.status.failover import reports
from mdcluster.status.speed import SyncSpeeds

WRITER_ROLE = "writer"


@dataclass(frozen=True, slots=True)
class LocalState:
    """The facts for reports that only this host knows, and that the core does not have."""

    now_ms: int  # on the core's clock
    paths: Mapping[DeviceId, str] = field(default_factory=dict)
    device_numbers: Mapping[DeviceId, tuple[int, int]] = field(default_factory=dict)
    former_paths: Mapping[DeviceId, str] = field(default_factory=dict)  # of missing members
    statuses: Mapping[ArrayId, ArrayStatus] = field(default_factory=dict)
    links: Mapping[str, tuple[LinkInfo, ...]] = field(default_factory=dict)  # by node name
    spectators: frozenset[str] = frozenset()  # node names
    connected_since_s: Mapping[NodeId, int] = field(default_factory=dict)  # Unix times
    updated_s: Mapping[str, int] = field(default_factory=dict)  # Unix time of each last commit
    idle_at_disconnect: frozenset[NodeId] = frozenset()  # nodes that ran no array when they left


def array_states(view: NodeView) -> tuple[ArrayState, ...]:
    """Return the arrays by name, each in the state last applied here, or else last stored here."""
    known = {e.state.uuid: e.state for e in view.entries if isinstance(e.state, ArrayState)}
    known |= {state.uuid: state for state in view.states}
    return tuple(sorted(map(reported_state, known.values()), key=attrgetter("name")))


def commit_versions(view: NodeView) -> dict[str, CommitVersion]:
    """Return each entry's commit version that this node last applied, or else last stored."""
    return {e.key: e.version for e in view.entries} | dict(view.applied)


def node_names(view: NodeView) -> dict[NodeId, str]:
    names = {v.node: v.name for v in view.cluster.voters if v.node is not None}
    return names | dict(view.names) | {view.me.node: view.name}


def is_stopped_here(view: NodeView, state: ArrayState, default: Scope) -> bool:
    """Return whether the array counts as absent from this host, as after mdadm's `--stop`."""
    me, per_node = view.me.node, state.active or state.exclusive or default is Scope.NODE
    return per_node and view.cluster.voter(me) is not None and not state.is_started_on(me)


def writing_incarnations(view: NodeView) -> set[Incarnation]:
    """Return the incarnations that may still write to a member, according to any local entry."""
    stored = (entry.state for entry in view.entries if isinstance(entry.state, ArrayState))
    listed = set(view.cluster.writers)
    for state in (*stored, *view.states):
        listed.update(state.running, (incarnation for incarnation, _ in state.deferred_fences))
    return listed


# --- the cluster ---------------------------------------------------------------------------------


def status(view: NodeView, state: LocalState, version: str = "") -> ClusterStatus:
    writing = view.role == WRITER_ROLE
    io_lease_ms = max(view.io_lease_until_ms - state.now_ms, 0)
    return ClusterStatus(
        name=view.cluster.name,
        uuid=view.cluster.uuid,
        node=view.name,
        node_uuid=view.me.node,
        role=_node_role(view, state, view.me.node, view.name),
        writer=_writer_name(view),
        term=view.term,
        lease_ms_left=max(view.lease_until_ms - state.now_ms, 0) if writing else None,
        io_lease_ms_left=None if view.role == "spectator" else io_lease_ms,
        quorum=quorum_of(view),
        nodes=_mark_fenced_nodes(view, state, tuple(_node_infos(view, state))),
        waiting=named_waits(view),
        version=version,
        feature_level=view.cluster.level,
        to_upgrade=view.to_upgrade,
        level_held_by=view.level_held_by,
        witness=_witness_info(view),
        continues_without=node_names(view).get(view.waived, "") if view.waived else "",
        sync_budget=SyncBudgetInfo(*astuple(view.cluster.sync_budget)),
        failovers=reports.infos(view),
        failed_fences=remembered.failed_fences(view.cluster),
    )


def _witness_info(view: NodeView) -> WitnessInfo | None:
    witness, warning = view.cluster.witness, view.witness_warning
    if witness is None:
        return WitnessInfo("", "", 0, False, warning) if warning else None
    return WitnessInfo(witness.id, witness.kind, witness.votes, view.witness_usable, warning)


def _writer_name(view: NodeView) -> str:
    writer = view.me.node if view.role == WRITER_ROLE else view.writer
    return "" if writer is None else node_names(view).get(writer, writer)


def connected_nodes(view: NodeView) -> frozenset[NodeId]:
    return view.up | {view.me.node}


def quorum_of(view: NodeView) -> QuorumInfo:
    """Count the total, needed and available votes. The cluster's first start needs every listed
    voter. Afterwards, a listed node that has never connected has no vote."""
    voters, there = view.cluster.voters, connected_nodes(view)
    if not view.cluster.uuid:
        names = node_names(view)
        up = {names.get(node) for node in there}
        return QuorumInfo(len(voters), len(voters), sum(voter.name in up for voter in voters))
    votes = votes_of(view.cluster)
    if view.cluster.witness is not None and view.witness_usable:
        there |= {view.cluster.witness.id}
    needed = 1 if view.waived else majority(len(votes))
    return QuorumInfo(len(votes), needed, sum(node in there for node in votes))


def _node_infos(view: NodeView, state: LocalState) -> Iterator[NodeInfo]:
    """Yield the voters in order, then the other connected or configured nodes, one per name."""
    there = connected_nodes(view)
    seen = sorted(node_names(view).items(), key=lambda pair: (pair[0] in there, pair[0]))
    nodes = {name: node for node, name in seen}  # If nodes share a name, the connected node wins.
    # A voter may use a new name or address before that change is committed.
    current = {node: name for name, node in nodes.items() if node in there}
    voters: dict[str, NodeId | None] = {}
    for voter in view.cluster.voters:
        name = current.get(voter.node, voter.name) if voter.node else voter.name
        voters[name] = voters.get(name) or voter.node or nodes.get(name)
    yield from (_node_info(view, state, node, name) for name, node in voters.items())
    others = {*state.links, *state.spectators, *(name for name in nodes if nodes[name] in there)}
    for name in sorted(others - voters.keys()):
        yield _node_info(view, state, nodes.get(name), name)


def _mark_fenced_nodes(
    view: NodeView, state: LocalState, nodes: tuple[NodeInfo, ...]
) -> tuple[NodeInfo, ...]:
    """Set `fenced` on each absent voter that runs no array, unless this node may be out of date."""
    absent = (
        {voter.node for voter in view.cluster.voters}
        - connected_nodes(view)
        - state.idle_at_disconnect
        - {None}
    )
    is_current = _writer_name(view) and (view.role == "spectator" or not view.all_suspended)
    if not (absent and is_current):
        return nodes
    fenced = absent - {incarnation.node for incarnation in writing_incarnations(view)}
    return tuple(node._replace(fenced=node.uuid in fenced) for node in nodes)


def _node_info(view: NodeView, state: LocalState, node: NodeId | None, name: str) -> NodeInfo:
    level = dict(view.levels).get(node, 0) if node is not None else 0
    version = dict(view.versions).get(node, "") if node is not None else ""
    return NodeInfo(
        version=version,
        feature_level=level,
        name=name,
        uuid=node or "",
        role=_node_role(view, state, node, name),
        alive=node in connected_nodes(view),
        suspect=node in view.suspects,
        drained=name in view.cluster.drained,
        boot_id=view.me.boot_id if node == view.me.node else "",
        links=state.links.get(name, ()),
        since_s=state.connected_since_s.get(node, 0) if node is not None else 0,
    )


def _node_role(view: NodeView, state: LocalState, node: NodeId | None, name: str) -> NodeRole:
    if node == view.me.node and view.role in (WRITER_ROLE, "spectator"):
        return NodeRole(view.role)
    if node is not None and node == view.writer:
        return NodeRole.WRITER
    if name in state.spectators:
        return NodeRole.SPECTATOR
    return NodeRole.UNKNOWN if view.cluster.voter_named(name) is None else NodeRole.VOTER


def named_waits(view: NodeView, array: ArrayId | None = None) -> tuple[WaitInfo, ...]:
    """Return the waits of the cluster or of one array, with names in place of UUIDs."""
    states = array_states(view)
    names = {str(node): name for node, name in node_names(view).items()}
    names |= {str(state.uuid): state.name for state in states}
    found = [
        WaitInfo(
            names.get(w.key, w.key), w.text, w.age_ms, w.cause.value, w.blocked_by, w.ends_when
        )
        for w in dict.fromkeys(view.waiting)
        if array is None or w.key == array
    ]
    for state in (one for one in states if array is None or one.uuid == array):
        found += _paused_or_readonly_waits(state)
        if failover_of(view.cluster, state.uuid) is None:  # A failover explains its own migration.
            found += _migration_waits(state, names)
        found += unfinished.waits(state)
    return (*found, *reports.waits(view, array))


def _migration_waits(state: ArrayState, names: dict[str, str]) -> Iterator[WaitInfo]:
    if state.exclusive and len(nodes := {incarnation.node for incarnation in state.running}) > 1:
        owners = tuple(sorted(names.get(node, node) for node in nodes))
        text = f"the array is exclusive, but active on {' and '.join(owners)} for a migration"
        ends = Hint(
            "you run ", mdcadm("--deactivate", state.name, node=NODE), ", which does not use it"
        )
        yield WaitInfo(state.name, text, 0, WaitCause.TWO_OWNERS.value, owners, ends)


def _paused_or_readonly_waits(state: ArrayState) -> Iterator[WaitInfo]:
    if state.paused_since_s:
        since = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(state.paused_since_s))
        text = f"paused since {since}: no resync, recovery or spare activation"
        ends = Hint("you run ", mdcadm("--resume", state.name))
        since_ms = max(int(time.time()) - state.paused_since_s, 0) * 1000
        yield WaitInfo(state.name, text, since_ms, WaitCause.PAUSED.value, (), ends)
    if state.readonly:
        ends = Hint("you run ", mdcadm("--readwrite", state.name))
        yield WaitInfo(state.name, "read-only on every node", 0, WaitCause.READONLY.value, (), ends)


def why(
    view: NodeView,
    persist_problem: str = "",
    owned: Sequence[ClusterMember] = (),
    unknown_arrays: Sequence[str] = (),
    refused_links: Sequence[LinkStatus] = (),
) -> WhyData:
    """Return all waits. `persist_problem` says why the journal cannot be written. `owned` has the
    members seen on this node. `unknown_arrays` names cluster arrays that md runs without this node
    having a record of them. `refused_links` has the connections that either end has refused."""
    found = (
        *named_waits(view),
        *_unknown_array_waits(view, owned),
        *_adopted_member_waits(view, owned),
    )
    for link in refused_links:
        assert link.refusal is not None
        text = f"connection with {view.name} refused: {link.refusal.text}"
        since_ms = link.since_s * 1000
        by, ends = (link.name,), link.refusal.cure
        found = (
            *found,
            WaitInfo(link.name, text, int(since_ms), WaitCause.REFUSED.value, by, ends),
        )
    for name in unknown_arrays:
        text = f"the kernel runs cluster array {name}, which this node has no record of"
        stop = Cure((("mdadm", "--stop", f"/dev/{name}"),), view.name)
        ends = Hint("you restore this node's state directory, or run ", stop)
        found = (*found, WaitInfo(name, text, 0, WaitCause.UNKNOWN.value, (view.name,), ends))
    if persist_problem:
        cause, ends = WaitCause.STATE_DIRECTORY.value, WRITABLE_AGAIN_TEXT
        found = (*found, WaitInfo(view.name, persist_problem, 0, cause, (view.name,), ends))
    return WhyData(found, view.name, _writer_name(view))


def _adopted_member_waits(view: NodeView, owned: Sequence[ClusterMember]) -> Iterator[WaitInfo]:
    taken = {one.device: one.other_cluster for one in owned if one.other_cluster}
    for state in array_states(view) if taken else ():
        for member in (m for m in state.members if m.device in taken):
            text = f"{member.device} belongs to {taken[member.device]}, which has adopted it"
            forget = forget_command(state.name)
            if member in state.writable:
                text += "; the copy in this cluster is outdated"
                ends = Hint("you use the other cluster, and here run ", forget)
            else:
                text += "; each cluster may have writes that the other lacks"
                remove = mdcadm(state.name, "--remove", member.device)
                ends = Hint("you run ", remove, ", or give up this copy: ", forget)
            yield WaitInfo(state.name, text, 0, WaitCause.MEMBER.value, (member.device,), ends)


def _unknown_array_waits(view: NodeView, owned: Sequence[ClusterMember]) -> Iterator[WaitInfo]:
    """Yield a wait for each unknown array whose members carry this cluster's name. Either this
    node has lost its state directory, or all nodes have and then formed a new cluster."""
    known = {state.uuid for state in array_states(view)} | {
        tombstone.array for tombstone in view.cluster.tombstones
    }
    found: dict[ArrayId, list[ClusterMember]] = {}
    for member in owned:
        if member.cluster == view.cluster.name and member.array not in known:
            found.setdefault(member.array, []).append(member)
    for _, members in sorted(found.items()):
        text = "found members of this array, which this node has no record of"
        if view.cluster.uuid not in ("", members[0].cluster_uuid):
            text += f"; they belong to an earlier cluster of this name ({members[0].cluster_uuid})"
        ends = Hint(
            "a voter that knows the array returns, or you run ",
            mdcadm("--adopt", "--force", *[DEVICE] * len(members), risky=True),
            " (corrupts data if any host still writes to it)",
        )
        by = tuple(sorted(member.device for member in members))
        yield WaitInfo(members[0].array_name, text, 0, WaitCause.UNKNOWN.value, by, ends)


# --- arrays --------------------------------------------------------------------------------------


def arrays(view: NodeView, scope: Scope = Scope.CLUSTER) -> ArrayList:
    return ArrayList(
        tuple(
            ArraySummary(
                name=state.name,
                uuid=state.uuid,
                level=state.level,
                raid_disks=state.raid_disks,
                active=state.active,
                running=len(state.running),
                degraded=state.degraded,
                set_name=state.set_name,
                stopped_here=is_stopped_here(view, state, scope),
                exclusive=state.exclusive,
                unowned=is_unowned(state),
                managed=reports.is_managed(failover_of(view.cluster, state.uuid)),
            )
            for state in array_states(view)
        ),
        scope.value,
    )


def detail(
    view: NodeView, local_state: LocalState, state: ArrayState, speeds: SyncSpeeds
) -> ArrayDetail:
    found = _detail(view, local_state, state, speeds, commit_versions(view))
    return found._replace(waiting=named_waits(view, state.uuid))


def details(view: NodeView, local_state: LocalState, speeds: SyncSpeeds) -> list[ArrayDetail]:
    """Return the details of all arrays, leaving `waiting` empty."""
    versions = commit_versions(view)
    return [_detail(view, local_state, state, speeds, versions) for state in array_states(view)]


def _detail(
    view: NodeView,
    local_state: LocalState,
    state: ArrayState,
    speeds: SyncSpeeds,
    versions: Mapping[str, CommitVersion],
) -> ArrayDetail:
    names = node_names(view)
    return ArrayDetail(
        name=state.name,
        uuid=state.uuid,
        level=state.level,
        layout=state.layout,
        chunk_sectors=state.chunk_sectors,
        raid_disks=state.raid_disks,
        size_sectors=state.size_sectors,
        array_sectors=visible_array_sectors(state),
        state=_array_state(state, local_state),
        members=members(state, local_state),
        events=versions.get(state.uuid, ZERO_VERSION).events,
        created_s=state.created_s,
        updated_s=local_state.updated_s.get(state.uuid, state.updated_s),
        cluster=view.cluster.name,
        set_name=state.set_name,
        sync=sync_info(view, state, speeds),
        bitmap=_bitmap_info(state),
        running=tuple(
            sorted(names.get(incarnation.node, incarnation.node) for incarnation in state.running)
        ),
        waiting=(),
        mismatched_sectors=state.mismatched_sectors,
        readonly=state.readonly,
        paused_s=state.paused_since_s,
        unfinished=unfinished.info(state),
        last_check=_last_check(state),
        crash_repair=_crash_repair_info(view, state, speeds),
        block_bytes=state.block_bytes,
        unreadable=tuple(SectorRange(lo, hi - lo) for lo, hi in unreadable_ranges(state)),
        mismatches=tuple(
            MismatchInfo(x.lo_sectors, x.hi_sectors - x.lo_sectors, x.groups)
            for x in state.mismatches
        ),
        sites=_site_infos(state),
        write_mostly=tuple(m.device for m in state.members if m.write_mostly),
        protected_cache=tuple(m.device for m in state.members if m.protected_cache),
        snapshot=snapshot_info(view, state),
        failover=reports.info_of(view, state.uuid),
        exclusive=state.exclusive,
        nbd_uri=_nbd_uri(state, local_state.statuses.get(state.uuid)),
    )


def _site_infos(state: ArrayState) -> tuple[SiteInfo, ...]:
    return tuple(
        SiteInfo(
            site,
            tuple(m.device for m in state.members if m.site == site),
            site not in sites_without_full_copy(state),
        )
        for site in sorted(sites_of(state.members))
    )


def snapshot_info(view: NodeView, state: ArrayState) -> SnapshotInfo | None:
    if (snapshot := state.snapshot) is None:
        return None
    names = node_names(view)
    return SnapshotInfo(
        name=snapshot.name,
        uuid=snapshot.uuid,
        array=state.name,
        member=snapshot.device,
        created_s=snapshot.created_s,
        ready=snapshot.ready,
        pause_ms=snapshot.pause_ms,
        by_bitmap=any(
            m.bitmap_covered and not m.full_recovery
            for m in state.members
            if state.is_snapshot_member(m.device)
        ),
        readers=tuple(sorted(names.get(node, node) for node in snapshot.readers)),
    )


def snapshot_detail(view: NodeView, local_state: LocalState, state: ArrayState) -> ArrayDetail:
    """Describe the array's snapshot as a separate read-only array."""
    array, info = snapshot_array(state), snapshot_info(view, state)
    assert info is not None
    return detail(view, local_state, array, SyncSpeeds())._replace(
        state=ArrayStateName.CLEAN if info.readers else ArrayStateName.INACTIVE,
        events=array.members[0].version_at_failure.events,
        running=info.readers,
        readonly=True,
        stopped_here=array.uuid not in local_state.statuses,
        snapshot=info,
    )


def _last_check(state: ArrayState) -> CheckInfo | None:
    if (check := state.last_check) is None:
        return None
    return CheckInfo(SyncKindName(check.kind.value), check.started_s, check.mismatched_sectors)


def _nbd_uri(state: ArrayState, local: ArrayStatus | None) -> str:
    if local is None or not local.nbd_socket:
        return ""
    return f"nbd+unix:///{quote(state.name)}?socket={quote(local.nbd_socket)}"


def mdstat(view: NodeView, state: LocalState, speeds: SyncSpeeds) -> MdstatData:
    return MdstatData(tuple(mdstat_array(view, state, s, speeds) for s in array_states(view)))


def mdstat_array(
    view: NodeView, local_state: LocalState, state: ArrayState, speeds: SyncSpeeds
) -> MdstatArray:
    return MdstatArray(
        device=_array_device_name(state, local_state),
        state=_array_state(state, local_state),
        level=state.level,
        layout=state.layout,
        chunk_sectors=state.chunk_sectors,
        raid_disks=state.raid_disks,
        array_sectors=visible_array_sectors(state),
        members=members(state, local_state),
        sync=sync_info(view, state, speeds),
        bitmap=_bitmap_info(state),
        readonly=state.readonly,
        name=state.name,
        uuid=state.uuid,
        mismatched_sectors=state.mismatched_sectors,
    )


def assemble_reply(view: NodeView, state: ArrayState, local: ArrayStatus | None) -> StartResult:
    names, running = node_names(view), {incarnation.node for incarnation in state.running}
    absent = (voter for voter in view.cluster.voters if voter.node not in running)
    return StartResult(
        state.name,
        tuple(
            sorted(names.get(incarnation.node, incarnation.node) for incarnation in state.running)
        ),
        len(state.in_sync),
        state.raid_disks,
        sum(m.state is MemberState.SPARE for m in state.members),
        sum(m.state is MemberState.RECOVERING for m in state.members),
        _nbd_uri(state, local),
        tuple(voter.name for voter in absent if state.is_started_on(voter.node or NodeId(""))),
    )


def members(state: ArrayState, local_state: LocalState) -> tuple[MemberInfo, ...]:
    """List the members in mdadm's order: by role, then spares and faulty members by number."""

    def sort_key(member: Member) -> tuple[int, bool, int]:
        role = member.role if member.role >= 0 else state.raid_disks
        return (role, member.replacement, member.number)

    split = {state.snapshot.device: state.snapshot.name} if state.snapshot else {}
    return tuple(
        _member_info(member, local_state, split.get(member.device, ""))
        for member in sorted(state.members, key=sort_key)
    )


def _member_info(member: Member, state: LocalState, snapshot: str) -> MemberInfo:
    major, minor = state.device_numbers.get(member.device, (0, 0))
    return MemberInfo(
        number=member.number,
        role=member.role,
        state=MemberStateName(member.state.value),
        uuid=member.device,
        path=state.paths.get(member.device, ""),
        former_path=state.former_paths.get(member.device, ""),
        major=major,
        minor=minor,
        replacement=member.replacement,
        snapshot=snapshot,
    )


def _array_device_name(state: ArrayState, local_state: LocalState) -> str:
    """Return the array's device name on this host, or the name that it would get if started."""
    local = local_state.statuses.get(state.uuid)
    return (local.device if local is not None else "") or kernel_names(state.name)[0]


def _array_state(state: ArrayState, local_state: LocalState) -> ArrayStateName:
    """Return md's array_state, which is "active" during writes and while a resync is needed."""
    if not state.active or not state.running:
        return ArrayStateName.INACTIVE
    local = local_state.statuses.get(state.uuid)
    writing = local is not None and (local.writes_in_flight > 0 or local.write_pending)
    active = writing or state.resync_sectors is not None
    return ArrayStateName.ACTIVE if active else ArrayStateName.CLEAN


def _bitmap_info(state: ArrayState) -> BitmapInfo | None:
    if not state.writes_bitmap:
        return None
    return BitmapInfo(
        chunk_sectors=state.bitmap_chunk_sectors,
        chunks=bitmap.chunk_count(array_size_sectors(state), state.bitmap_chunk_sectors),
        slots=len(state.slots),
        slots_dirty=sum(slot.dirty for slot in state.slots),
    )


def sync_info(view: NodeView, state: ArrayState, speeds: SyncSpeeds) -> SyncInfo | None:
    """Return the progress of the running or pending sync. It is most accurate on the writer."""
    sync, end = state.sync, sync_end_sectors(state)
    if sync is None or sync.background:
        due = needs_sync(state)
        if due is None:
            work = unfinished.info(state) if unfinished.is_pending(state) else None
            return work and SyncInfo(work.kind, SyncState.PENDING, work.position_sectors, end)
        return SyncInfo(
            SyncKindName(due.value), SyncState.PENDING, _sync_start_position(state, due), end
        )
    return _running_sync_info(view, state, sync, speeds)


def _crash_repair_info(view: NodeView, state: ArrayState, speeds: SyncSpeeds) -> SyncInfo | None:
    if state.repair_sectors is None:
        return None
    if state.sync is not None and state.sync.background and not state.sync.span:
        return _running_sync_info(view, state, state.sync, speeds)
    return SyncInfo(
        SyncKindName.REPAIR, SyncState.PENDING, state.repair_sectors, sync_end_sectors(state)
    )


def _running_sync_info(
    view: NodeView, state: ArrayState, sync: ActiveSync, speeds: SyncSpeeds
) -> SyncInfo:
    end = sync_end_sectors(state)
    complete = {array: done for array, done, _ in view.syncs}.get(state.uuid, 0)
    position = min(max(sync.position_sectors, complete), end)
    speed_kib = speeds.kib_per_s(state.uuid, sync.serial)
    return SyncInfo(
        SyncKindName(sync.kind.value),
        SyncState.RUNNING if state.running or state.sync_only else SyncState.PENDING,
        position,
        end,
        speed_kib,
        (end - position) // 2 // speed_kib if speed_kib else None,
    )


def awaited_sync(view: NodeView, state: ArrayState, speeds: SyncSpeeds) -> SyncInfo | None:
    """Return the sync that `--wait` waits for, or None if the array is stopped, paused or
    read-only. A sync that was interrupted because no node runs the array still counts."""
    can_progress = state.active or state.sync_only or is_sync_due(state)
    return sync_info(view, state, speeds) if can_progress and not state.sync_blocked else None


def _sync_start_position(state: ArrayState, kind: SyncKind) -> int:
    if kind is SyncKind.RESYNC:
        return state.resync_sectors or 0
    if kind is not SyncKind.RECOVER:
        return 0
    return min(m.recovery_sectors for m in state.members if m.state is MemberState.RECOVERING)


def record_progress(view: NodeView, speeds: SyncSpeeds, now_ms: int) -> None:
    """Record the position of every running sync in `speeds`. Call this regularly."""
    complete = {array: done for array, done, _ in view.syncs}
    for state in array_states(view):
        if state.sync is not None:
            position = max(state.sync.position_sectors, complete.get(state.uuid, 0))
            speeds.record(state.uuid, state.sync.serial, position, now_ms)
