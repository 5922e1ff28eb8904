"""Construction of the changes for snapshot requests. This module does no I/O."""

from collections.abc import Mapping
from uuid import uuid4

from mdcluster.control.verbs import Args, AssembleArgs, RejoinArgs, Scope, SplitArgs, StopArgs, Verb
from mdcluster.core.cures import Hint, mdcadm, run_first
from mdcluster.core.model import (
    ArrayId,
    ArrayState,
    DeviceId,
    ForgetSnapshot,
    ReAddMember,
    SetSnapshotReader,
    Snapshot,
    SplitMember,
)
from mdcluster.core.reasons import Code, Reason
from mdcluster.core.view import NodeView
from mdcluster.devnames import plain_name
from mdcluster.requests.errors import RequestError
from mdcluster.requests.names import find_array, find_member, find_snapshot, shown
from mdcluster.requests.views import alive, names_of, states_of
from mdcluster.requests.wish import Looks, Wish

Paths = Mapping[DeviceId, str]


def split(args: SplitArgs, view: NodeView, looks: Looks, paths: Paths, now_s: int) -> Wish:
    """Build a split. It takes the last role by default, because pinned reads use the first."""
    state = find_array(states_of(view), args.array)
    member = max(state.in_sync, key=lambda m: m.role)
    if args.device:
        member = find_member(state, args.device, paths, looks.get(args.device))
    uuid, name = ArrayId(str(uuid4())), plain_name(args.name)
    return Wish(SplitMember(state.uuid, member.device, uuid, name, now_s), args.force)


def named(args: Args, view: NodeView) -> tuple[ArrayState, Snapshot] | None:
    """Return the array and the snapshot that this request names, or None."""
    if isinstance(args, AssembleArgs | StopArgs | RejoinArgs):
        return find_snapshot(states_of(view), args.array)
    return None


def wish_for(verb: Verb, args: Args, view: NodeView, paths: Paths) -> Wish | None:
    """Build the change for a request that names a snapshot. Return None for other requests."""
    found = named(args, view)
    if found is None:
        if isinstance(args, RejoinArgs):
            known = ", ".join(s.snapshot.name for s in states_of(view) if s.snapshot) or "none"
            cause = f"there is no snapshot {shown(args.array)} in this cluster"
            raise RequestError(Reason(Code.NOT_FOUND, cause, f"its snapshots are: {known}"))
        return None
    state, snapshot = found
    if isinstance(args, RejoinArgs):
        force = _overrides_readers(snapshot, view, force=args.force)
        path = paths.get(snapshot.device, snapshot.device)
        return Wish(ReAddMember(state.uuid, snapshot.device, path, snapshot=snapshot.uuid), force)
    assert isinstance(args, AssembleArgs | StopArgs)
    if isinstance(args, StopArgs) and verb is Verb.FORGET:
        force = _overrides_readers(snapshot, view, force=args.force)
        return Wish(ForgetSnapshot(state.uuid, snapshot.uuid), force)
    on = isinstance(args, AssembleArgs)
    selects = isinstance(args, AssembleArgs) and (args.devices or args.uuid)
    if selects or args.scope is Scope.CLUSTER or verb not in (Verb.ASSEMBLE, Verb.STOP):
        cause = f"{snapshot.name} is a snapshot"
        cure = mdcadm("--assemble" if on else "--stop", snapshot.name)
        hint = Hint("run ", cure, ", without other arguments, on each node")
        raise RequestError(Reason(Code.INVALID, cause, hint))
    return Wish(SetSnapshotReader(state.uuid, snapshot.uuid, view.me.node, on))


def _overrides_readers(snapshot: Snapshot, view: NodeView, *, force: bool) -> bool:
    """Return whether `force` overrides the readers. Connected readers are never overridden."""
    if not snapshot.readers:
        return False
    connected = [node for node in snapshot.readers if node in alive(view)]
    if force and not connected:
        return True
    names = names_of(view)
    nodes = sorted(names.get(n, n) for n in connected or snapshot.readers)
    cause = f"snapshot {snapshot.name} is in use on {', '.join(nodes)}"
    if connected:
        hint = run_first("--stop", snapshot.name, node=nodes[0])
        raise RequestError(Reason(Code.BUSY, cause, hint))
    risk = "use --force only if nothing reads the snapshot there"
    raise RequestError(Reason(Code.NEEDS_FORCE, f"{cause}, which is not connected", risk))
