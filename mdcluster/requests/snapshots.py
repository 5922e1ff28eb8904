"""Construction of the changes for snapshot requests. This module does no I/O."""

from collections.abc import Mapping
from uuid import uuid4

from mdcluster.control.verbs import Args, AssembleArgs, RejoinArgs, Scope, SplitArgs, StopArgs, Verb
from mdcluster.core.model.array import ArrayState, Snapshot
from mdcluster.core.model.changes import ForgetSnapshot, ReAddMember, SetSnapshotReader, SplitMember
from mdcluster.core.model.cures import Hint, mdcadm, run_first
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.copies.survivors import member_to_split, split_refusal
from mdcluster.core.view import NodeView
from mdcluster.errors import RequestError
from mdcluster.formatting import excerpt
from mdcluster.host.devnames import array_name_of
from mdcluster.requests.change_request import ChangeRequest, DeviceScans
from mdcluster.requests.names import find_array, find_member, find_snapshot
from mdcluster.status.views import array_states, connected_nodes, node_names

Paths = Mapping[DeviceId, str]


def split(
    args: SplitArgs, view: NodeView, scans: DeviceScans, paths: Paths, now_s: int
) -> ChangeRequest:
    state = find_array(array_states(view), args.array)
    member = member_to_split(copies := Copies(state))
    if args.device:
        member = find_member(state, args.device, paths, scans.get(args.device))
    uuid, name = ArrayId(str(uuid4())), array_name_of(args.name)
    change = SplitMember(state.uuid, member.device, uuid, name, now_s)
    if refusal := split_refusal(copies, member, paths.get(member.device, member.device)):
        raise RequestError(refusal)
    return ChangeRequest(change, args.force)


def named_snapshot(args: Args, view: NodeView) -> tuple[ArrayState, Snapshot] | None:
    if isinstance(args, AssembleArgs | StopArgs | RejoinArgs):
        return find_snapshot(array_states(view), args.array)
    return None


def snapshot_change(verb: Verb, args: Args, view: NodeView, paths: Paths) -> ChangeRequest | None:
    found = named_snapshot(args, view)
    if found is None:
        if isinstance(args, RejoinArgs):
            known = ", ".join(s.snapshot.name for s in array_states(view) if s.snapshot) or "none"
            cause = f"there is no snapshot {excerpt(args.array)} in this cluster"
            raise RequestError(Refusal(Code.NOT_FOUND, cause, f"its snapshots are: {known}"))
        return None
    state, snapshot = found
    if isinstance(args, RejoinArgs):
        force = _must_force_past_readers(snapshot, view, force=args.force)
        path = paths.get(snapshot.device, snapshot.device)
        return ChangeRequest(
            ReAddMember(state.uuid, snapshot.device, path, snapshot=snapshot.uuid), force
        )
    assert isinstance(args, AssembleArgs | StopArgs)
    if isinstance(args, StopArgs) and verb is Verb.FORGET:
        force = _must_force_past_readers(snapshot, view, force=args.force)
        return ChangeRequest(ForgetSnapshot(state.uuid, snapshot.uuid), force)
    on = isinstance(args, AssembleArgs)
    selects = isinstance(args, AssembleArgs) and (args.devices or args.uuid)
    if selects or args.scope is Scope.CLUSTER or verb not in (Verb.ASSEMBLE, Verb.STOP):
        cause = f"{snapshot.name} is a snapshot"
        cure = mdcadm("--assemble" if on else "--stop", snapshot.name)
        hint = Hint("run ", cure, ", without other arguments, on each node")
        raise RequestError(Refusal(Code.INVALID, cause, hint))
    return ChangeRequest(SetSnapshotReader(state.uuid, snapshot.uuid, view.me.node, on))


def _must_force_past_readers(snapshot: Snapshot, view: NodeView, *, force: bool) -> bool:
    """Return whether `force` must override nodes that have the snapshot assembled. Raise
    RequestError if such a node is connected, or if `force` is false."""
    if not snapshot.readers:
        return False
    connected = [node for node in snapshot.readers if node in connected_nodes(view)]
    if force and not connected:
        return True
    names = node_names(view)
    nodes = sorted(names.get(n, n) for n in connected or snapshot.readers)
    cause = f"snapshot {snapshot.name} is in use on {', '.join(nodes)}"
    if connected:
        hint = run_first("--stop", snapshot.name, node=nodes[0])
        raise RequestError(Refusal(Code.BUSY, cause, hint))
    risk = "use --force only if nothing reads the snapshot there"
    raise RequestError(Refusal(Code.NEEDS_FORCE, f"{cause}, which is not connected", risk))
