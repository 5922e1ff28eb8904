"""The checks of blocks that a member has garbled, and that a check has listed."""

from mdcluster.control.arrays import MemberStateName
from tests.walk.copies.disks import BLOCKS, is_bad
from tests.walk.copies.model import GARBLED, sectors_of
from tests.walk.report import Violation


def listed_blocks(detail):
    """Return the groups of agreeing members for each block in the list of mismatches."""
    return {
        block: groups
        for first, count, groups in detail.mismatches
        for block in range(BLOCKS)
        if 0 <= sectors_of(block)[0] - first < count
    }


def check_disputes(rig, node):
    """Damage stays listed while in-sync copies differ, and an outvoted copy is not read."""
    for block in sorted(rig.model.garbled):
        detail = rig.detail()
        if block in listed_blocks(detail):
            if not rig.within(rig.detection_s, lambda b=block: _avoids_damage(rig, node, b)):
                raise Violation(f"wrong data: {node} reads the outvoted copy of block {block}")
            continue
        versions = _versions(rig, detail, block).values()
        if GARBLED in versions and rig.model.allowed[block].intersection(versions):
            raise Violation(f"forgotten damage: block {block} differs, and is no longer listed")
        rig.write(node, [block])  # A repair has decided, so the application restores the block.


def _versions(rig, detail, block):
    disks = (disk for disk in rig.members(detail, MemberStateName.IN_SYNC) if not disk.damaged)
    return {found.dev_number: x.blocks()[block] for x in disks if (found := x.superblock)}


def _avoids_damage(rig, node, block):
    detail = rig.detail()
    listed, versions = listed_blocks(detail), _versions(rig, detail, block)
    outvoted = {n for x in listed.values() for group in x if len(group) < len(x[0]) for n in group}
    best = [data for number, data in versions.items() if number not in outvoted]
    if not best or GARBLED in best or any(map(is_bad, best)):
        return True  # No vote has named a better copy.
    rig.report.counts["reads past damage"] += GARBLED in versions.values()
    return all(data != GARBLED for _, data in rig.read(node, [block], times=6))
