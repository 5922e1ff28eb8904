"""Every copy is watched, including a snapshot's disk."""

from mdcluster.control.verbs import Verb
from tests.walk.copies.disks import BLOCKS, FOREIGN_WRITES
from tests.walk.copies.health import exit_codes
from tests.walk.copies.rules.clones import sound_members
from tests.walk.report import Violation

SNAPSHOT = "snap"


def _split(steps):
    """Assemble a new snapshot on one node. Return its disk and that node, or None."""
    rig, members = steps.rig, sound_members(steps)
    if not members:
        return None
    disk, node = steps.rng.choice(members), steps.rng.choice(rig.nodes.awake)
    if not steps.succeeds(Verb.SPLIT, name=SNAPSHOT, device=str(disk.path), force=True):
        return None

    def is_served():
        rig.send(node, Verb.ASSEMBLE, array=SNAPSHOT)
        return rig.read(node, [0], array=SNAPSHOT) == [(0, disk.blocks()[0])]

    rig.until("the snapshot is read", is_served)
    _await_exit_code(rig, node, 0)
    return disk, node


def _await_exit_code(rig, node, code):
    if not rig.within(rig.detection_s, lambda: exit_codes(rig, node, SNAPSHOT)[0] == code):
        raise Violation(f"false health: the snapshot's test on {node} does not exit with {code}")


def overwrite_snapshot(steps):
    """Reads of an overwritten snapshot fail, and the cures replace its disk."""
    if not (found := _split(steps)):
        return False
    rig, (disk, node), how = steps.rig, found, steps.rng.choice(sorted(FOREIGN_WRITES))
    good, disk.former_uuid = disk.blocks(), str(disk.superblock.device_uuid)
    steps.fault(f"{disk} is {how}", lambda: disk.write(*FOREIGN_WRITES[how]))
    disk.damaged, disk.backup = True, None
    _await_exit_code(rig, node, 2)
    for block, data in rig.read(node, [0, BLOCKS - 1], array=SNAPSHOT):
        if data not in (None, good[block]):
            raise Violation(f"wrong data: {node} reads block {block} of an overwritten snapshot")
    return steps.heal()


def snapshot_outage(steps):
    """An outage of a snapshot's disk is reported, and leaves no trace after the rejoin."""
    if not (found := _split(steps)):
        return False
    rig, (disk, node) = steps.rig, found
    rig.lose_path(node, disk)
    rig.read(node, [1], array=SNAPSHOT)
    _await_exit_code(rig, node, 2)
    rig.restore_paths()

    def has_rejoined():
        rig.send(node, Verb.STOP, array=SNAPSHOT)
        return rig.succeeds(node, Verb.REJOIN, array=SNAPSHOT)

    rig.until("the snapshot rejoins", has_rejoined)
    return steps.heal()


WEIGHTS = {overwrite_snapshot: 0.4, snapshot_outage: 0.3}
