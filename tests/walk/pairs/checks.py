"""The checks of every case. None knows which state or event it follows."""

from mdcluster.control.arrays import Health
from mdcluster.control.verbs import Verb
from tests.walk.admin import DONE
from tests.walk.copies.cures import Administrator
from tests.walk.copies.disks import BLOCKS, is_bad
from tests.walk.copies.disputes import listed_blocks
from tests.walk.copies.model import GARBLED, describe
from tests.walk.pairs.scene import DAMAGED, FIRST, FOCUS, IN_FLIGHT, NEARBY
from tests.walk.report import Violation

SAMPLE = (0, 3, *DAMAGED, IN_FLIGHT, NEARBY, BLOCKS - 1)


def _eventually(scene, find_problem):
    """A node may lag behind the writer, so only a problem that lasts is a violation.

    Reads choose their member anew each time, so a problem has ended only if it stays away.
    """
    problems = []

    def is_sound():
        problems.append(find_problem(scene))
        return not any(problems[-4:])

    if not scene.rig.within(scene.rig.detection_s, is_sound, poll_s=0.3):
        raise Violation(next(filter(None, reversed(problems))))


def check_held(scene):
    """Check what must hold at any time."""
    scene.model.check()
    _eventually(scene, _member_problem)
    check_reads(scene)
    _check_snapshot(scene)
    _check_erase_is_refused(scene)
    _eventually(scene, _identity_problem)


def check_settled(scene):
    """Check the array once the faults and syncs have ended."""
    scene.model.check()
    _eventually(scene, lambda _: _member_problem(scene) or _settled_problem(scene))
    check_reads(scene)
    scene.model.check()


def check_reads(scene):
    _eventually(scene, _read_problem)


def _read_problem(scene):
    """Old or foreign data is a violation at once. Errors and known damage must pass."""
    rig, detail = scene.rig, scene.rig.detail()
    for node in detail.serving:
        found = _large_reads(scene, node)
        if not found or scene.model.garbled or scene.bad_sectors:
            found += rig.read(node, DAMAGED if found else SAMPLE, times=2)
        if not found and not rig.lost_paths:
            return f"false report: {node} is listed as serving, but has no device"
        for block, data in found:
            if data is None:
                if not rig.lost_paths and not _is_lost(scene, block):
                    _restart_if_advised(scene, node)
                    return f"hidden data: {node} cannot read block {block}, which a member has"
                continue
            scene.model.check_read(block, data, node)
            if data == GARBLED and _is_decided(scene, block) and not _must_read_first(scene, block):
                return f"wrong data: {node} reads the distrusted copy of block {block}"
    return ""


def _restart_if_advised(scene, node):
    """md cannot forget a bad block that it has listed on a last copy, so the node must say so."""
    status = scene.rig.admin.status(node)
    for wait in status.problems if status and scene.is_kernel and not scene.copies()[1:] else ():
        if wait.cause == "requests" and wait.cures:
            Administrator(scene.rig, scene.new_disk).follow(wait.cures[0])


def _large_reads(scene, node):
    """An idle raid10 begins with its first copy, so a read also starts before each damage."""
    garbled = scene.model.garbled
    if scene.is_kernel and scene.bad_sectors and garbled:
        return []  # md repeats the whole request on the damaged member, as the manual says.
    firsts = 0, *(block - 4 for block in garbled)
    return [found for first in firsts for found in scene.rig.read_at_once(node, first)]


def _is_lost(scene, block):
    """Return whether bad sectors have left no good copy on the members in sync."""
    if block != FOCUS or not scene.bad_sectors:
        return False
    return not any(disk.blocks()[block] in scene.model.allowed[block] for disk in scene.copies())


def _is_decided(scene, block):
    """Return whether the cluster knows a good copy of a damaged block, and still has its disk."""
    return bool(scene.trusted - set(scene.bad_sectors if block == FOCUS else ()))


def _must_read_first(scene, block):
    """Return whether the first copy is damaged, and LIMITS.md says that it is read."""
    is_pinned = scene.is_kernel and scene.level == 10
    return is_pinned and scene.copies(block)[FIRST].blocks()[block] == GARBLED


def _versions(scene, detail):
    """Yield each block with its content on the members in sync, except for bad sectors."""
    contents = [(role, disk, disk.blocks()) for role, disk in scene.roles(detail).items()]
    for block in range(BLOCKS):
        found = {disk: x[block] for role, disk, x in contents if scene.role_has(role, block)}
        if block == FOCUS and scene.bad_sectors:
            is_listed = block in scene.rig.unreadable_blocks()
            found = {disk: data for disk, data in found.items() if not (is_listed or is_bad(data))}
        yield block, found


def _member_problem(scene):
    model = scene.model
    for block, versions in _versions(scene, scene.rig.detail()):
        for disk, data in versions.items() if model.allowed[block] else ():
            if data == GARBLED and block in model.garbled:
                if disk in scene.trusted and _is_decided(scene, block):
                    return f"spread damage: block {block} of the trusted {disk} is overwritten"
            elif data not in model.allowed[block]:
                return f"wrong data: {disk} is in sync, but its block {block} is {describe(data)}"
    return ""


def _settled_problem(scene):
    detail = scene.rig.detail()
    listed = listed_blocks(detail)
    for block, versions in _versions(scene, detail):
        contents = set(versions.values())
        if GARBLED not in contents:
            if len(contents) > 1:
                return f"unequal copies: block {block} differs on {[*versions]}"
        elif len(contents) == 1:
            if _is_decided(scene, block):
                return f"spread damage: no member in sync has the trusted block {block}"
        elif scene.model.allowed[block] and block not in listed and not detail.unfinished:
            return f"forgotten damage: block {block} differs, and no report says so"
    if scene.owes_scrub and not (detail.last_check or detail.unfinished):
        return "not done: the check or repair is neither complete nor reported as unfinished"
    is_whole = len(scene.roles(detail)) == detail.raid_disks and not detail.unreadable
    if detail.health is Health.HEALTHY and not is_whole:
        return "false health: a member or a sector is missing"
    return ""


def _check_snapshot(scene):
    if scene.snapshot:
        disk, before = scene.snapshot
        if (
            disk.blocks() != before
            and scene.rig.detail().snapshot
            and disk not in scene.bad_sectors
        ):
            raise Violation(f"wrong data: the snapshot on {disk} has changed")


def _check_erase_is_refused(scene):
    rig = scene.rig
    if not rig.detail().serving:
        return
    disk = scene.copies()[FIRST]
    command = rig.send(rig.writer(), Verb.ERASE, device=str(disk.path))
    if command.outcome == DONE:
        raise Violation(f"wrong disk: {disk} was erased while it was in use")


def _identity_problem(scene):
    rig, clones = scene.rig, {str(clone.path) for clone in scene.rig.clones}
    for node in rig.nodes.awake if scene.has_clones and rig.detail().serving else ():
        seen = rig.detail_on(node)
        if seen and (taken := clones & {m.path for m in seen.members}):
            return f"wrong disk: {node} takes {sorted(taken)} for members"
    return ""
