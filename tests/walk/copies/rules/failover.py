"""A failover keeps every block, wherever it takes the array."""

from tests.walk.copies import checks
from tests.walk.copies.disks import BLOCKS
from tests.walk.copies.rules.clones import sound_members
from tests.walk.failover import Episode


def fail_over(steps):
    rig = steps.rig
    if not (rig.has_failover and steps.exclusive) or rig.lost_paths or not sound_members(steps):
        return False

    def use(node):
        checks.check_reads(rig, node, range(BLOCKS))
        rig.write(node, steps.rng.sample(range(BLOCKS), 3))

    Episode(rig, rig, steps.rng, rig.until).run(use)
    return rig.until("the array is activated", steps.start)


WEIGHTS = {fail_over: 0.5}
