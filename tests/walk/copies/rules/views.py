"""A UUID does not identify a disk: hosts with different views of the storage."""

import shutil

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.verbs import Verb
from tests.walk.admin import DONE
from tests.walk.copies.disks import BLOCKS
from tests.walk.report import Violation

IN_SYNC = MemberStateName.IN_SYNC


def old_luns(steps):
    """Map hosts to clones of a stopped array's members, sometimes all but the writer."""
    rig, rng = steps.rig, steps.rng
    if not steps.wait_for_syncs() or steps.intact() != (in_sync := steps.members(IN_SYNC)):
        return False
    if not steps.stop():
        return False
    others = [node for node in rig.nodes.awake if node != rig.writer()]
    odd, cloned = (rng.sample(x, rng.randint(1, len(x))) for x in (others, in_sync))
    rig.report.log(f"{odd} see clones of {cloned}")
    clones = [_show_clone(rig, node, disk) for node in odd for disk in cloned]
    verb = Verb.ACTIVATE if steps.exclusive else Verb.ASSEMBLE
    first = rig.send(odd[0], verb)
    for node in odd:
        if rig.write(node, [rng.randrange(BLOCKS)]):
            raise Violation(f"lost write: {node} has written to clones of {cloned}")
    if first.outcome == DONE:
        raise Violation(f"not done: {first.name}, as the node sees clones")
    rig.send(odd[0], verb, run=True)
    if not set(cloned) <= set(steps.members(IN_SYNC)):
        raise Violation(f"needless failure: of {cloned}, because {odd} see clones")
    for clone in clones:
        clone.unlink()
    if rig.detail().running:
        rig.send(odd[0], verb)  # This ends the writer's backoff for joins.
    return steps.heal()


def _show_clone(rig, node, disk):
    mark = rig.nodes.lost_path_mark(node, disk.path)
    staged = shutil.copyfile(disk.path, mark.with_name("cloning"))
    return staged.rename(f"{mark}=")


WEIGHTS = {old_luns: 1}
