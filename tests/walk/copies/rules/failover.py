"""A failover keeps every block, wherever it takes the array."""

from mdcluster.control.verbs import Verb
from tests.walk.copies import checks
from tests.walk.copies.disks import BLOCKS
from tests.walk.copies.rules.clones import sound_members
from tests.walk.failover import Episode


def fail_over(steps):
    rig = steps.rig
    if rig.lost_paths or not sound_members(steps):
        return False

    def use(node):
        checks.check_reads(rig, node, range(BLOCKS))
        rig.write(node, steps.rng.sample(range(BLOCKS), 3))

    if not steps.exclusive:
        rig.until("the array is exclusive", lambda: steps.succeeds(Verb.EXCLUSIVE))
    Episode(rig, rig, steps.rng, rig.until).run(use)
    if not steps.exclusive:
        rig.until("the array is shared", lambda: steps.succeeds(Verb.SHARED))
    return rig.until("the array starts", steps.start)


WEIGHTS = {fail_over: 0.5}
