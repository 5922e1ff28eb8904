"""When no current member is left, the printed advice must bring back the best surviving copy."""

from mdcluster.control.verbs import Verb
from mdcluster.core.model.cures import DEVICE
from mdcluster.core.rules.hints import forget_command
from mdcluster.metadata.scan import read_member
from mdcluster.metadata.superblock import FEATURE_RECOVERY, ROLE_MAX
from tests.walk.copies.disks import SIZE_BYTES, is_bad
from tests.walk.copies.model import poison_block
from tests.walk.report import Violation


def rescue_or_start_anew(steps):
    """Start anew only if no disk has a whole copy of the array."""
    rig = steps.rig
    uuid = rig.detail().uuid
    copies = [disk for disk in rig.disks if _has_copy(disk, uuid)]
    if not copies:
        return steps.start_anew()
    best = max(copies, key=lambda disk: disk.superblock.events)
    is_shrunk = best.superblock.size_sectors * 512 < SIZE_BYTES
    rescue(steps, best)
    return steps.start_anew() if is_shrunk else True


def _has_copy(disk, uuid):
    found = read_member(str(disk.path), with_rings=False)
    one = found.superblock
    if not (one and found.header and one.has_guard_bit and str(one.set_uuid) == uuid):
        return False
    return one.role <= ROLE_MAX and not one.feature_map & FEATURE_RECOVERY


def rescue(steps, best):
    """Follow the advice with `best` as its device, and compare the array with that disk's data."""
    rig, data = steps.rig, best.blocks()
    if not rig.detail().running:
        rig.send(steps.node, Verb.ACTIVATE if steps.exclusive else Verb.ASSEMBLE)
    detail = rig.detail()
    if any(one.path == str(best.path) and one.state == "faulty" for one in detail.members):
        goal = f"advice on how to go back to {best}"
        cure = rig.until(goal, lambda: _advice(rig), rig.detection_s)
    else:  # The cluster may not know this copy, so follow the manual.
        mode = "--exclusive" if steps.exclusive else "--shared"
        cure = forget_command(detail.name).then("--adopt", "--force", mode, DEVICE)
    steps.model.accept_loss()
    for command in cure.commands:
        words = [str(best.path) if word == DEVICE else word for word in command]
        if not rig.within(rig.detection_s, lambda words=words: _succeeds(rig, words)):
            raise Violation(f"bad cure: {' '.join(words)} is refused")
    best.damaged = False
    for disk in rig.disks:
        disk.backup = None  # The new array knows nothing of the old one's commits.
    steps.wait_for_syncs()
    listed = rig.unreadable_blocks()
    for block, found in rig.until("reads work", lambda: rig.read(steps.node)):
        is_lost = is_bad(data[block]) or (block in listed and data[block] == poison_block(block))
        if found != data[block] and not is_lost:
            raise Violation(f"best copy: block {block} of {best} has not come back")
    rig.report.count("rescues")
    if steps.exclusive and not rig.detail().exclusive:
        raise Violation("bad cure: an exclusive array has come back as a shared one")
    steps.rewrite(may_be_filler=True)


def _advice(rig):
    statuses = filter(None, map(rig.admin.status, rig.nodes.awake))
    problems = [*(rig.admin.waits() or ()), *(x for status in statuses for x in status.problems)]
    cures = (cure for problem in problems for cure in problem.cures)
    return next((cure for cure in cures if any("--adopt" in x for x in cure.commands)), None)


def _succeeds(rig, words):
    ran = rig.run_tool(rig.nodes.awake[0], words)
    rig.report.log(rig.admin.shorten_paths(f"{' '.join(words)} -> {ran.stderr.strip()}"))
    return ran.returncode == 0
