"""Advice works: in these steps, the first refusal of a recommended command is a violation."""

from mdcluster.control.verbs import Verb
from mdcluster.metadata.superblock import SUPER_OFFSET_BYTES
from tests.walk.copies.cures import Administrator
from tests.walk.copies.rules.clones import sound_members
from tests.walk.report import Violation


def cure_while_paused(steps):
    """The cure for a failed member works in a paused array."""
    rig = steps.rig
    members = sound_members(steps)
    if not (members and steps.succeeds(Verb.PAUSE)):
        return False
    if steps.succeeds(Verb.FAIL, device=str(steps.rng.choice(members).path)):

        def printed():
            problems = (wait for wait in rig.detail().problems if wait.cause == "degraded")
            return [cure for wait in problems for cure in wait.cures]

        cure = rig.until("a cure is printed", printed, rig.detection_s)[0]
        refusal = Administrator(rig, steps.new_disk).run(cure)
        if refusal and refusal.get("cures"):  # Other refusals ask for patience.
            raise Violation(f"bad cure: {cure}: {refusal['text']}")
    steps.succeeds(Verb.RESUME)
    return steps.heal()


def wipe_signatures(steps):
    """After `wipefs`, a forced start recovers one member, and `--create` replaces all."""
    rig, members = steps.rig, sound_members(steps)
    if not (members and members == steps.members() and steps.stop()):
        return False
    wiped = steps.rng.choice((members, members[:1]))
    steps.fault(f"wipefs {wiped}", lambda: [x.write((SUPER_OFFSET_BYTES, bytes(4))) for x in wiped])
    if wiped == members:
        is_done = steps.create(members)
    else:
        paths = tuple(str(disk.path) for disk in members)
        is_done = steps.succeeds(Verb.ASSEMBLE, devices=paths, force=True)
    if not is_done:
        raise Violation(f"bad cure: the array does not return after wipefs on {wiped}")
    return rig.until("the sync ends", rig.is_sync_idle)


WEIGHTS = {cure_while_paused: 0.4, wipe_signatures: 0.4}
