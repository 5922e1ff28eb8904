"""Checks of the health tests' exit codes against actual I/O and the real state of the disks."""

from mdcluster.control.arrays import ArrayDetail, MemberStateName
from mdcluster.control.verbs import ArrayArgs, Verb
from mdcluster.tools.render.detail import test_exit_code as detail_code
from mdcluster.tools.render.health import EXIT_CODES
from tests.walk.copies.disks import BLOCKS
from tests.walk.report import Violation


def exit_codes(rig, node, array=""):
    """Return the exit codes that `--detail --test` and `--cluster --test` give on this node."""
    detail = rig.admin.query(node, Verb.DETAIL, ArrayArgs(array or rig.name), ArrayDetail)
    status = rig.admin.status(node)
    return (
        detail_code(detail) if isinstance(detail, ArrayDetail) else 4,
        EXIT_CODES[status.health] if status else 4,
    )


def check_health(rig, rng, *, writes=False):
    """Check that exit code 0 implies working I/O and redundancy, and that failing I/O gives 2."""
    block, last = rng.randrange(BLOCKS // 2), [""]

    def reports_are_true():
        last[0] = _false_report(rig, block, writes)
        return not last[0]

    if not rig.within(rig.detection_s, reports_are_true):
        raise Violation(f"false health: {last[0]}")
    rig.report.count("checks of health")


def _false_report(rig, block, writes):
    if (detail := rig.detail()) is None:
        return ""
    runners = [node for node in detail.running if node in rig.nodes.awake]
    users = runners if detail.state != "inactive" else []
    failing = [node for node in users if not _io_works(rig, node, block, writes)]
    fault = f"I/O fails on {failing}" if failing else _redundancy_problem(rig, detail, runners)
    if failing and rig.nodes.arrays_outlive_daemon and block in rig.unreadable_blocks():
        failing = []  # md fails such a read without a trace, so the list is the only report.
    for node in rig.nodes.awake if fault else ():
        codes = exit_codes(rig, node)
        if 0 in codes or (node in failing and codes != (2, 2)):
            return f"{fault}, but the tests on {node} exit with {codes}"
    rig.report.counts["faults reported"] += bool(fault)
    return ""


def _io_works(rig, node, block, writes):
    reads = [data for _, data in rig.read(node, [block], times=2)]
    return reads and None not in reads and (not writes or rig.write(node, [block]))


def _redundancy_problem(rig, detail, runners):
    """Explain why the array lacks redundancy. Bad sectors are ignored, as they may be unread."""
    in_sync = rig.members(detail, MemberStateName.IN_SYNC)
    if len(in_sync) < 2:
        return f"only {in_sync} is in sync"
    for disk in in_sync:
        if disk.damaged or disk.is_unplugged:
            return f"{disk} is overwritten or unplugged"
        if cut_off := [n for n in {*runners, rig.writer()} if rig.has_lost_path(n, disk)]:
            return f"{cut_off} cannot reach {disk}"
    return ""
