"""The postconditions of successful commands, checked on every node concerned."""

from mdcluster.control.arrays import ArrayDetail, MemberStateName
from mdcluster.control.verbs import ArrayArgs, Verb
from tests.walk import failover
from tests.walk.report import Violation


def check_result(rig, node, command):
    check = POSTCONDITIONS.get(command.verb)
    if check and not check(rig, node, command.args):
        raise Violation(f"not done: {command.name} has succeeded")
    rig.report.counts["checks of results"] += bool(check)


def _details_on_running_nodes(rig):
    """Return the array's detail from each awake node that runs the array."""
    nodes = [node for node in rig.detail().running if node in rig.nodes.awake]
    found = (rig.admin.query(n, Verb.DETAIL, ArrayArgs(rig.name), ArrayDetail) for n in nodes)
    return [detail for detail in found if isinstance(detail, ArrayDetail)]


def _has(rig, detail, args, *states):
    return args["device"] in [str(disk.path) for disk in rig.members(detail, *states)]


def _everywhere(holds):
    """Return a check that `holds(detail, args)` is true on the writer and each running node."""
    return lambda rig, node, args: all(
        holds(x, args) for x in (rig.detail(), *_details_on_running_nodes(rig))
    )


def _failed(rig, node, args):
    in_use = MemberStateName.IN_SYNC, MemberStateName.RECOVERING
    return not any(
        _has(rig, one, args, *in_use) for one in (rig.detail(), *_details_on_running_nodes(rig))
    )


def _removed(rig, node, args):
    if args["device"] == "faulty":
        return True  # Nothing can be checked, because another member may fail at any time.
    details = rig.detail(), *_details_on_running_nodes(rig)
    for disk in rig.disks:  # A disk may also be listed as the faulty member that it once was.
        if str(disk.path) == args["device"] and not disk.damaged and (found := disk.superblock):
            return all(m.uuid != str(found.device_uuid) for one in details for m in one.members)
    return not any(_has(rig, one, args) for one in details)


def _added(rig, node, args):
    return all(_has(rig, one, args) for one in (rig.detail(), *_details_on_running_nodes(rig)))


def _stopped(rig, node, args):
    return not any(map(rig.size_bytes, [node] if args.get("scope") == "node" else rig.nodes.awake))


def _started(rig, node, args):
    serving = [one for one in rig.detail().running if rig.size_bytes(one)]
    return node in serving or (serving and rig.lost_paths)


def _has_shape(detail, args):
    wanted_sectors = args.get("bitmap_chunk_sectors")
    if wanted_sectors or args.get("bitmap") == "internal":
        return detail.bitmap and wanted_sectors in (None, detail.bitmap.chunk_sectors)
    return args.get("raid_disks") in (None, detail.raid_disks) and not (
        args.get("bitmap") == "none" and detail.bitmap
    )


def _grown(rig, node, args):
    detail = rig.detail()
    if not _everywhere(_has_shape)(rig, node, args):
        return False
    wanted_sectors = args.get("size_sectors", detail.size_sectors)
    wanted_bytes = wanted_sectors * 512 * rig.disks[0].stripes
    return {rig.size_bytes(one) for one in detail.running} <= {wanted_bytes, 0}


def _replaced(rig, node, args):
    """Return whether the replacement has begun, or has already finished on this small array."""
    has_begun = _everywhere(lambda detail, _: any(m.replacement for m in detail.members))
    return has_begun(rig, node, args) or rig.within(10, lambda: _failed(rig, node, args))


def _managed(rig, node, args):
    last = {step.device: step.verb for step in args["steps"]}
    return all(POSTCONDITIONS[verb](rig, node, {"device": device}) for device, verb in last.items())


def _erased(rig, node, args):
    return not any(disk.superblock for disk in rig.disks if str(disk.path) == args["device"])


def _forgotten(rig, node, args):
    return rig.detail() is None if args["array"] == rig.name else not rig.detail().snapshot


def _renamed(rig, node, args):
    found = rig.admin.query(node, Verb.DETAIL, ArrayArgs(args["name"]), ArrayDetail)
    return isinstance(found, ArrayDetail) and found.name == args["name"]


def _shut_down(rig, node, args):
    return rig.within(10, lambda: not any(rig.nodes[one].alive for one in rig.nodes.started), False)


def _has_budget(rig, node, args):
    budget = rig.admin.status(rig.writer()).sync_budget
    return all(args.get(name) in (None, value) for name, value in budget._asdict().items())


POSTCONDITIONS = {
    Verb.FAIL: _failed,
    Verb.REMOVE: _removed,
    Verb.ADD: _added,
    Verb.ATTACH: _added,
    Verb.READD: _added,
    Verb.STOP: _stopped,
    Verb.ASSEMBLE: _started,
    Verb.ACTIVATE: _started,
    Verb.CREATE: _started,
    Verb.ADOPT: _started,
    Verb.DEACTIVATE: lambda rig, node, args: not rig.size_bytes(node),
    Verb.GROW: _grown,
    Verb.REPLACE: _replaced,
    Verb.MANAGE: _managed,
    Verb.ERASE: _erased,
    Verb.READONLY: _everywhere(lambda detail, args: detail.readonly),
    Verb.READWRITE: _everywhere(lambda detail, args: not detail.readonly),
    Verb.EXCLUSIVE: _everywhere(lambda detail, args: detail.exclusive),
    Verb.SHARED: _everywhere(lambda detail, args: not detail.exclusive),
    Verb.SPLIT: _everywhere(lambda detail, args: detail.snapshot),
    Verb.REJOIN: _everywhere(lambda detail, args: not detail.snapshot),
    Verb.FORGET: _forgotten,
    Verb.RELEASE: lambda rig, node, args: rig.detail() is None,
    Verb.RENAME: _renamed,
    Verb.PAUSE: _everywhere(lambda detail, args: detail.paused_s),
    Verb.RESUME: _everywhere(lambda detail, args: not detail.paused_s),
    Verb.SHUTDOWN: _shut_down,
    Verb.SYNC_BUDGET: _has_budget,
}
UNCHECKED = {
    **dict.fromkeys((Verb.GUEST_STOP, Verb.GUEST_START), "the pool walk sends it, and checks it"),
    **dict.fromkeys(failover.VERBS, "`failover.py` sends it, and checks the services itself"),
    Verb.ACTION: "a check of so small an array may be over before anyone looks",
    Verb.TRANSFER: "the cluster may move the role again at once",
    **dict.fromkeys(
        (Verb.RELOAD, Verb.SYNC_SPEED), "it changes the daemons, whose settings no report shows"
    ),
    **dict.fromkeys(
        (Verb.ADMIT, Verb.CONTINUE_WITHOUT, Verb.RESOLVE_FORK, Verb.FENCE_ACK, Verb.FENCE_DRILL),
        "it needs a disaster that this rig cannot stage",
    ),
}
