"""Bad sectors in the metadata and refused writes do not stop the rescue of a last copy."""

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.verbs import Verb
from mdcluster.metadata.layout import AREA_OFFSET_BYTES
from mdcluster.metadata.superblock import BLOCK, SUPER_OFFSET_BYTES
from tests.walk.copies.disks import bad_block, is_bad
from tests.walk.copies.health import check_health
from tests.walk.copies.rules.clones import sound_members

BAD_OFFSETS = ((SUPER_OFFSET_BYTES,), (AREA_OFFSET_BYTES,), (SUPER_OFFSET_BYTES, AREA_OFFSET_BYTES))


def bad_metadata(steps):
    return _rescue(steps, steps.rng.choice(BAD_OFFSETS), refuses_writes=False)


def worn_last_copy(steps, bad_offsets=()):
    bad_offsets = bad_offsets or steps.rng.choice(((), *BAD_OFFSETS))
    return _rescue(steps, bad_offsets, refuses_writes=True)


def _rescue(steps, bad_offsets, *, refuses_writes):
    rig = steps.rig
    if not (members := sound_members(steps)):
        return False
    worn = steps.rng.choice(members)
    others = [disk for disk in steps.members() if disk is not worn]
    for disk in sorted(others, key=members.__contains__):  # A spare would take over.
        steps.succeeds(Verb.FAIL, device=str(disk.path))
    steps.succeeds(Verb.REMOVE, device="faulty")
    if steps.members() != [worn]:
        return False
    if rig.writer() not in rig.detail().running:  # The recovery would wait for this transfer.
        steps.succeeds(Verb.TRANSFER, node=steps.node)
    new, medium = steps.new_disk(), steps.rng.random() < 0.5
    mark = rig.nodes.write_error_mark(worn.path, medium=medium)
    rig.report.log(f"{worn} wears out: {bad_offsets=}, {refuses_writes=}, {medium=}")
    if refuses_writes:
        mark.touch()
    before = worn.path.read_bytes()
    worn.write(*((at, bad_block(medium=medium)) for at in bad_offsets))
    rig.until(f"{new} is added", lambda: steps.add(new), rig.detection_s)
    rig.until(f"{worn} is copied", lambda: new in steps.members(MemberStateName.IN_SYNC))
    now = worn.path.read_bytes()
    still_bad = (at for at in bad_offsets if is_bad(now[at : at + BLOCK]))
    worn.write(*((at, before[at : at + BLOCK]) for at in still_bad))
    if refuses_writes:
        steps.succeeds(Verb.FAIL, device=str(worn.path))
        mark.unlink()
    check_health(rig, steps.rng, writes=True)
    return steps.heal()


WEIGHTS = {bad_metadata: 0.3, worn_last_copy: 0.5}
