"""What must hold, on every node concerned, once a command has succeeded."""

from mdcluster.control.arrays import ArrayDetail, MemberWord
from mdcluster.control.verbs import ArrayArgs, Verb
from tests.walk.report import Violation


def check_result(rig, node, command):
    check = RESULTS.get(command.verb)
    if check and not check(rig, node, command.args):
        raise Violation(f"not done: {command.name} has succeeded")
    rig.report.counts["checks of results"] += bool(check)


def _on_runners(rig):
    """The array as each node that runs it has applied it."""
    nodes = [node for node in rig.detail().running if node in rig.nodes.awake]
    found = (rig.admin.query(n, Verb.DETAIL, ArrayArgs(rig.name), ArrayDetail) for n in nodes)
    return [detail for detail in found if isinstance(detail, ArrayDetail)]


def _has(rig, detail, args, *states):
    return args["device"] in [str(disk.path) for disk in rig.members(detail, *states)]


def _failed(rig, node, args):
    in_use = MemberWord.IN_SYNC, MemberWord.RECOVERING
    return not any(_has(rig, one, args, *in_use) for one in (rig.detail(), *_on_runners(rig)))


def _removed(rig, node, args):
    if args["device"] == "faulty":
        return True  # another member may fail at any time
    return not any(_has(rig, one, args) for one in (rig.detail(), *_on_runners(rig)))


def _added(rig, node, args):
    return all(_has(rig, one, args) for one in (rig.detail(), *_on_runners(rig)))


def _stopped(rig, node, args):
    return not any(rig.size_bytes(one) for one in rig.nodes.awake)


def _started(rig, node, args):
    serving = [one for one in rig.detail().running if rig.size_bytes(one)]
    return node in serving or (serving and rig.lost_paths)


def _resized(rig, node, args):
    detail = rig.detail()
    wanted_sectors = args.get("size_sectors", detail.size_sectors)
    return {rig.size_bytes(one) for one in detail.running} <= {wanted_sectors * 512, 0}


def _shut_down(rig, node, args):
    return rig.within(10, lambda: not any(rig.nodes[one].alive for one in rig.nodes.started), False)


RESULTS = {
    Verb.FAIL: _failed,
    Verb.REMOVE: _removed,
    Verb.ADD: _added,
    Verb.ATTACH: _added,
    Verb.READD: _added,
    Verb.STOP: _stopped,
    Verb.ASSEMBLE: _started,
    Verb.ACTIVATE: _started,
    Verb.CREATE: _started,
    Verb.GROW: _resized,
    Verb.FORGET: lambda rig, node, args: rig.detail() is None,
    Verb.RELEASE: lambda rig, node, args: rig.detail() is None,
    Verb.PAUSE: lambda rig, node, args: all(one.paused_s for one in _on_runners(rig)),
    Verb.RESUME: lambda rig, node, args: not any(one.paused_s for one in _on_runners(rig)),
    Verb.SHUTDOWN: _shut_down,
}
