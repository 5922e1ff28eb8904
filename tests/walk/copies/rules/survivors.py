"""The best surviving copy stays usable: a disk returns, and its source is lost."""

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.verbs import Verb
from tests.walk.copies.disks import FOREIGN_WRITES
from tests.walk.copies.rescue import rescue
from tests.walk.report import Violation


def return_without_source(steps):
    """The last current member dies unnoticed, and then an older one is added or re-added."""
    if not (pair := _source_and_old_copy(steps)):
        return False
    source, old = pair
    verb = steps.rng.choice((Verb.READD, Verb.ADD, Verb.ATTACH))
    if verb is not Verb.READD:
        steps.succeeds(Verb.REMOVE, device=str(old.path))
    if steps.rng.random() < 0.3:
        steps.stop()
    before = old.superblock
    for node in steps.rig.nodes.awake:  # Unlike an unplugged disk, it still has its device file.
        steps.rig.lose_path(node, source)
    steps.rig.send(steps.node, verb, device=str(old.path), force=True)
    if old.superblock != before:
        raise Violation(f"best copy: {old} became a target, although {source} is dead")
    return _go_back(steps, source, old)


def lose_source_after_re_add(steps):
    """The source dies before anything is copied, which the stopped array ensures."""
    if not (pair := _source_and_old_copy(steps)):
        return False
    source, old = pair
    if not (steps.stop() and steps.succeeds(Verb.READD, device=str(old.path))):
        return steps.heal()
    return _go_back(steps, source, old)


def _source_and_old_copy(steps):
    if not (steps.heal() is not False and steps.wait_for_syncs()):
        return None
    disks = steps.members(MemberStateName.IN_SYNC)
    if len(disks) < 2 or disks != steps.intact():
        return None
    for spare in steps.members(MemberStateName.SPARE):
        steps.succeeds(Verb.REMOVE, device=str(spare.path))
    source, *others = steps.rng.sample(disks, len(disks))
    if not all(steps.succeeds(Verb.FAIL, device=str(disk.path)) for disk in others):
        return None
    steps.write()
    return source, others[-1]


def _go_back(steps, source, old):
    steps.fault(f"{source} dies", source.unplug)
    steps.rig.restore_paths()
    steps.fault(f"{source} has lost its data", lambda: source.write(*FOREIGN_WRITES["zeroed"]))
    source.backup = None
    rescue(steps, old)
    source.plug_in(source.name)
    return True


WEIGHTS = {return_without_source: 0.6, lose_source_after_re_add: 0.4}
