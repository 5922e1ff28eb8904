"""A spare that shares a member's outage does not displace that member."""

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.verbs import Verb
from tests.walk.copies.rules.clones import sound_members
from tests.walk.report import Violation

IN_SYNC, FAULTY, SPARE = MemberStateName.IN_SYNC, MemberStateName.FAULTY, MemberStateName.SPARE


def box_outage(steps):
    """A storage box with a member and all spares restarts. Each disk must get its place back."""
    rig, members = steps.rig, sound_members(steps)
    if (
        not members
        or rig.detail().crash_repair
        or not (steps.members(SPARE) or steps.add(steps.new_disk()))
    ):
        return False
    member, spares = steps.rng.choice(members), steps.members(SPARE)
    box = [*spares, member]
    for disk in box:
        for node in rig.nodes.awake:
            rig.lose_path(node, disk)

    def has_failed():
        rig.write(steps.node, [0])
        return member in steps.members(FAULTY)

    rig.until(f"{member} fails", has_failed)
    rig.within(1, lambda: not steps.members(SPARE))
    rig.restore_paths()
    steps.rng.shuffle(box)

    def are_back():
        for disk in (one for one in box if one in steps.members(FAULTY)):
            steps.succeeds(Verb.READD, device=str(disk.path))
        return member in steps.members(IN_SYNC) and steps.members(SPARE) == spares

    if not rig.within(2 * rig.detection_s, are_back):
        raise Violation(f"best copy: {member} is not in sync again, or {spares} are no spares")
    for spare in spares:
        steps.succeeds(Verb.REMOVE, device=str(spare.path))
    return True


WEIGHTS = {box_outage: 0.5}
