"""Known damage is not read or spread. `disputes.py` has the checks that follow every step."""

import time

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.verbs import Verb
from tests.walk.copies.disks import DATA_OFFSET_BYTES, is_bad, offset_of
from tests.walk.copies.disputes import listed_blocks
from tests.walk.copies.model import GARBLED
from tests.walk.copies.rules.clones import sound_members
from tests.walk.report import Violation


def _garble(steps):
    """Garble a block on one member. Return that member, a mirror and the block, or None."""
    rig = steps.rig
    if len(members := sound_members(steps)) < 2 or rig.detail().crash_repair:
        return None
    disk, mirror = steps.rng.sample(members, 2)
    sound = (block for block, data in enumerate(disk.blocks()) if data != GARBLED)
    block = steps.rng.choice([b for b in sound if b ^ 1 not in steps.poison_like_blocks])
    steps.model.garbled.add(block)
    piece = DATA_OFFSET_BYTES + offset_of(block), GARBLED
    steps.fault(f"{disk} garbles block {block}", lambda: disk.write(piece))
    return disk, mirror, block


def _list(steps, block):
    rig = steps.rig
    rig.until("a check starts", lambda: steps.succeeds(Verb.ACTION, action="check"))
    rig.until("the check ends", rig.is_sync_idle)
    if block not in listed_blocks(rig.detail()):
        raise Violation(f"not done: block {block} differs, and a check has not listed it")


def lasting_damage(steps):
    """The damage is listed and stays. Often a good mirror leaves, and misses a nearby write."""
    if not (found := _garble(steps)):
        return False
    rig, (_, mirror, block) = steps.rig, found
    _list(steps, block)
    good_copies = _good_copies(steps, block)
    if steps.rng.random() < 0.7 and steps.succeeds(Verb.FAIL, device=str(mirror.path)):
        rig.write(steps.node, [block ^ 1])
        if steps.rng.random() < 0.6:
            steps.heal()
            if _good_copies(steps, block) < good_copies > 1:
                raise Violation(f"spread damage: a recovery has copied the outvoted block {block}")
    return True


def _good_copies(steps, block):
    return sum(disk.blocks()[block] != GARBLED for disk in steps.intact())


def bad_sector_beside_damage(steps):
    """The automatic repair of a bad sector leaves the differing copies of its neighbour alone."""
    if not (found := _garble(steps)):
        return False
    rig, (disk, _, block) = steps.rig, found
    steps.fault(f"bad sector on {disk}: {block ^ 1}", lambda: disk.make_bad_block(block ^ 1))
    rig.read(steps.node, [block ^ 1], times=6)
    if rig.within(1, lambda: not is_bad(disk.blocks()[block ^ 1])):
        steps.wait_for_syncs()
        rig.report.count("repairs beside damage")
    steps.model.check()
    return bool(rig.write(steps.node, [block, block ^ 1]))


def failing_save(steps):
    """A recovery that cannot save the only good copy waits, and says so."""
    if steps.members(MemberStateName.SPARE) or not (found := _garble(steps)):
        return False
    rig, (disk, mirror, block) = steps.rig, found
    _list(steps, block)
    for other in (one for one in steps.intact() if one is not disk):
        steps.succeeds(Verb.FAIL, device=str(other.path))
    rig.write(steps.node, [block ^ 1])
    for node in rig.nodes.awake:
        rig.nodes.set_countdown(node, "unsaved", 1)
    if steps.succeeds(Verb.READD, device=str(mirror.path)):

        def is_explained():
            if mirror.blocks()[block] == GARBLED:
                raise Violation(f"last copy: block {block} of {mirror} was overwritten unsaved")
            time.sleep(0.1)
            return any("overwritten" in wait.reason for wait in rig.admin.waits() or ())

        rig.until("--why names the folder", is_explained)
    for node in rig.nodes.awake:
        rig.nodes.set_countdown(node, "unsaved", 0)
    return steps.heal()


WEIGHTS = {lasting_damage: 2, bad_sector_beside_damage: 0.7, failing_save: 0.5}
