"""The states that last. Each function enters one, and returns a test of whether it still holds."""

from functools import partial

from mdcluster.control.verbs import Verb
from tests.support.sparse import allocated_pages, reclaim_zeroes
from tests.walk.copies.disks import BLOCKS, DATA_OFFSET_BYTES, SIZE_BYTES, is_bad, offset_of
from tests.walk.copies.disputes import listed_blocks
from tests.walk.pairs.scene import DAMAGED, FAULTY, FIRST, FOCUS, LAST, require
from tests.walk.report import Violation

# --- syncs under way -------------------------------------------------------------------------


def _held_sync(scene, kind, begin):
    rig, focus_sectors = scene.rig, offset_of(DAMAGED[0]) // 512 // scene.layout.stripes

    def holds():
        seen = rig.detail_on(rig.writer())  # Only the writer knows the position.
        sync = seen and seen.sync
        return sync and sync.kind == kind and 0 < sync.position_sectors < focus_sectors

    rig.hold_syncs()
    require(begin(), f"the {kind} begins")
    rig.within(rig.detection_s, holds)
    return holds


def _run_check(scene):
    require(scene.scrub("check"), "a check begins")
    scene.await_syncs()


def _list_damage(scene, disk):
    scene.garble(disk)
    require(scene.succeeds(Verb.ACTION, action="check"), "a check begins")
    scene.await_syncs()
    if not listed_blocks(scene.rig.detail()).keys() >= set(DAMAGED):
        raise Violation(f"not done: blocks {DAMAGED} differ, and a check has not listed them")
    scene.is_damage_listed = True


def _two_copies(scene):
    require(len(copies := scene.copies()) > 1, "the block has two copies")
    return copies


def checking(scene):
    return _held_sync(scene, "check", lambda: scene.scrub("check"))


def trusting(scene, which):
    """A repair trusts one copy. Another was damaged before or after the last check."""
    copies = _two_copies(scene)
    good, damaged = copies[which], copies[~which]
    if scene.rng.random() < 0.5:
        _list_damage(scene, damaged)
    else:
        _run_check(scene)
        scene.garble(damaged)
    scene.trusted, scene.owes_scrub = {good}, True
    begin = partial(scene.succeeds, Verb.ACTION, action="repair", trust=str(good.path))
    return _held_sync(scene, "repair", begin)


def recovering(scene):
    degraded(scene)
    return _held_sync(scene, "recover", lambda: scene.on_disk(Verb.ADD, scene.new_disk()))


def re_adding(scene):
    degraded(scene)
    scene.rig.write(scene.node, range(1, BLOCKS, 2))
    disk = scene.members(FAULTY)[0]
    return _held_sync(scene, "recover", lambda: scene.on_disk(Verb.READD, disk))


def replacing(scene):
    require(scene.on_disk(Verb.ADD, scene.new_disk()), "a spare is added")
    old = scene.rng.choice(scene.copies())
    return _held_sync(scene, "recover", lambda: scene.on_disk(Verb.REPLACE, old))


def growing(scene):
    """The new space has old data that differs between the members, and a few new writes."""
    require(scene.succeeds(Verb.GROW, size_sectors=scene.size_sectors // 8), "the array shrinks")
    scene.model.accept_loss(cut_off := range(BLOCKS // 8, BLOCKS))
    disk = scene.copies()[LAST]
    disk.write(*((disk.place_of(block), b"an earlier owner") for block in cut_off))
    grow = partial(scene.succeeds, Verb.GROW, size_sectors=scene.size_sectors)
    holds = _held_sync(scene, "resync", grow)
    scene.rig.write(scene.node, DAMAGED)
    return holds


# --- damage ----------------------------------------------------------------------------------


def mismatched(scene):
    damaged, *others = _two_copies(scene)
    _list_damage(scene, damaged)
    scene.trusted = set(others) if len(others) > 1 else set()
    return lambda: FOCUS in listed_blocks(scene.rig.detail())


def bad_sector(scene):
    """One copy has a bad sector that nobody has read yet."""
    scene.spoil([disk := scene.copies()[FIRST]])
    return lambda: is_bad(disk.blocks()[FOCUS])


def unreadable(scene):
    rig = scene.rig
    scene.spoil(scene.copies())
    rig.read(scene.node, [FOCUS])
    rig.within(rig.detection_s, lambda: rig.unreadable_blocks() and rig.is_sync_idle())
    return lambda: FOCUS in rig.unreadable_blocks()


def degraded(scene):
    require(scene.take_out(disk := scene.rng.choice(_two_copies(scene))), "a member fails")
    scene.write_nearby()
    return lambda: disk in scene.members(FAULTY)


def path_out(scene):
    """The application's node has lost a path, and the member has not been failed yet."""
    rig, node, disk = scene.rig, scene.node, _two_copies(scene)[LAST]
    scene.write_nearby()
    scene.trusted.discard(disk)
    rig.lose_path(node, disk)
    return lambda: rig.has_lost_path(node, disk) and disk in scene.copies()


def write_in_flight(scene):
    scene.begin_held_write(scene.node, scene.rng.choice(scene.copies()))
    return scene.rig.holds_write


# --- storage and modes -----------------------------------------------------------------------


def snapshots_mapped(scene):
    scene.map_clones()
    scene.rig.write(scene.node, [FOCUS])
    return lambda: scene.rig.clones[0].superblock


def thin(scene):
    for disk in (disks := scene.members()):
        reclaim_zeroes(disk.path, DATA_OFFSET_BYTES)
    scene.show_as_thin(True)
    return lambda: allocated_pages(disks[0].path, DATA_OFFSET_BYTES) < SIZE_BYTES // 4096 // 4


def split_off(scene):
    require(scene.split(), "a member is split off")
    scene.write_nearby()
    return lambda: scene.rig.detail().snapshot


def migrating(scene):
    scene.rig.succeeds(scene.other_than(scene.node), Verb.ACTIVATE, migrate=True)
    return lambda: len(scene.rig.detail().running) == 2


def read_only(scene):
    scene.write_nearby()
    scene.succeeds(Verb.READONLY)
    return lambda: scene.rig.detail().readonly


def stopped(scene):
    scene.write_nearby()
    scene.stop()
    return lambda: not scene.rig.detail().running


def writer_elsewhere(scene):
    rig = scene.rig
    if not scene.exclusive:
        rig.succeeds(rig.writer(), Verb.STOP, scope="node")
    elif rig.writer() in rig.detail().running:
        scene.transfer()
    return lambda: (running := rig.detail().running) and rig.writer() not in running


def _named(*functions):
    return {function.__name__: function for function in functions}


SYNCS = _named(checking, recovering, re_adding, replacing, growing) | {
    "trusting_first": partial(trusting, which=FIRST),
    "trusting_last": partial(trusting, which=LAST),
}
STATES = (
    _named(thin, mismatched, snapshots_mapped, degraded, split_off, unreadable, migrating)
    | SYNCS
    | _named(bad_sector, writer_elsewhere, read_only, stopped, write_in_flight, path_out)
)
"""A triple enters two states in this order."""
