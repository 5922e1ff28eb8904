"""Storage snapshots of members: a path means that very disk, and snapshots can be imported.

The rig's unused disks serve as the snapshots, and are blank again when a step ends.
"""

from contextlib import contextmanager

from mdcluster.control.arrays import Health, MemberStateName
from mdcluster.control.status import WhyData
from mdcluster.control.verbs import NoArgs, Verb
from tests.walk.admin import DONE
from tests.walk.copies.disks import BLOCKS, FOREIGN_WRITES, is_bad
from tests.walk.report import Violation


def sound_members(steps):
    """Return the members in sync, if the array is healthy and they are equal."""
    if not steps.wait_for_syncs():
        return []
    detail, in_sync = steps.rig.detail(), steps.members(MemberStateName.IN_SYNC)
    contents = {tuple(disk.blocks()) for disk in in_sync}
    is_quiet = detail.health is Health.HEALTHY and detail.running and in_sync == steps.intact()
    return (
        in_sync
        if is_quiet and len(contents) == 1 and not any(map(is_bad, *contents, strict=True))
        else []
    )


@contextmanager
def _snapshot(steps, member, clone):
    steps.fault(
        f"{clone} is a clone of {member}", lambda: clone.write((0, member.path.read_bytes()))
    )
    clone.damaged, clone.backup = False, None
    yield str(clone.path)
    steps.fault(f"{clone} is blank", lambda: clone.write(*FOREIGN_WRITES["zeroed"]))


def _roles(rig):
    return {member.uuid: member.state for member in rig.detail().members}


def name_a_clone(steps):
    """A clone is reported, no command takes it for the member, and it can be erased."""
    rig, rng = steps.rig, steps.rng
    if not ((members := sound_members(steps)) and (unused := steps.non_members())):
        return False
    member, clone, node, before = rng.choice(members), rng.choice(unused), steps.node, _roles(rig)

    def is_reported():
        why = rig.admin.query(node, Verb.WHY, NoArgs(), WhyData)
        return isinstance(why, WhyData) and any(wait.cause == "clone" for wait in why.waiting)

    with _snapshot(steps, member, clone) as path:
        rig.until(f"the clone {clone} is reported", is_reported, rig.detection_s)
        for verb, args in (
            (Verb.FAIL, {"device": path}),
            (Verb.ACTION, {"action": "repair", "trust": path}),
            (Verb.SPLIT, {"device": path, "name": "split", "force": True}),
            (Verb.ATTACH, {"device": path}),
        ):
            command = rig.send(rng.choice(rig.nodes.awake), verb, **args)
            if command.outcome == DONE:
                raise Violation(f"wrong disk: {command.name} has taken {clone} for {member}")
        erase = lambda on: rig.succeeds(on, Verb.ERASE, device=path)  # noqa: E731
        # A follower refers a block device without a stable name to the writer.
        rig.until(f"{clone} is erased", lambda: erase(node) or erase(rig.writer()))
    if _roles(rig) != before or not member.superblock:
        raise Violation(f"wrong disk: commands for {clone} have changed the members")
    return True


def import_clones(steps):
    """Snapshots from two moments become an array with the data of the later one."""
    rig, rng = steps.rig, steps.rng
    if len(members := sound_members(steps)) < 2 or len(unused := steps.non_members()) < 2:
        return False
    members, clones, node = rng.sample(members, 2), rng.sample(unused, 2), steps.node
    args, before = {"name": "copy", "clone": True, "force": True}, _roles(rig)
    with _snapshot(steps, members[0], clones[0]) as early:
        rig.write(node, rng.sample(range(BLOCKS), 4))
        with _snapshot(steps, members[1], clones[1]) as late:
            wanted, live = clones[1].blocks(), str(members[1].path)
            if rig.send(node, Verb.ADOPT, devices=(early, live), **args).outcome == DONE:
                raise Violation(f"wrong disk: the live member {members[1]} was imported")
            original, rig.name = rig.name, "copy"
            command = rig.run(node, Verb.ADOPT, devices=(late, early), **args)
            if command.outcome != DONE:
                raise Violation(f"not done: {command.name}: {command.text}")
            _check_import(rig, node, clones, wanted)
            rig.until("the import stops", lambda: rig.succeeds(node, Verb.STOP))
    rig.until("the import is forgotten", lambda: rig.succeeds(node, Verb.FORGET))
    rig.name = original
    if _roles(rig) != before:
        raise Violation("wrong disk: an import has changed the original's members")
    return True


def _check_import(rig, node, clones, wanted):
    reads = rig.until("the import is read", lambda: rig.read(node, times=2))
    rig.until(
        "the import is in sync", lambda: set(_roles(rig).values()) == {MemberStateName.IN_SYNC}
    )
    if any(data != wanted[block] for block, data in reads) or any(
        clone.blocks() != wanted for clone in clones
    ):
        raise Violation("wrong data: the imported array mixes two moments")


WEIGHTS = {name_a_clone: 0.7, import_clones: 0.5}
