"""The events. Each returns whether it has taken place; the cluster may refuse any command.

An event that undoes something, such as `rejoin`, first does that thing unless the state has.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from mdcluster.control.verbs import MemberStep, NoArgs, Verb
from mdcluster.members.discovery.registry import RESCAN_MIN_INTERVAL_MS
from tests.timings import TIMEOUT_S
from tests.walk.copies.disks import is_bad
from tests.walk.pairs import checks
from tests.walk.pairs.rig import PATIENCE_S, in_background
from tests.walk.pairs.scene import FAULTY, FIRST, FOCUS, LAST, NEARBY, SNAPSHOT, require
from tests.walk.report import Violation


class Event(NamedTuple):
    apply: Callable
    verbs: tuple


EVENTS = {}
WITHOUT_EVENT = {
    **dict.fromkeys((Verb.GUEST_STOP, Verb.GUEST_START), "it changes a guest, and no array"),
    **dict.fromkeys(
        (Verb.ADMIT, Verb.CONTINUE_WITHOUT, Verb.FENCE_ACK, Verb.FENCE_DRILL),
        "it changes the cluster's nodes, which an array sees as a crash or a new writer",
    ),
    Verb.RESOLVE_FORK: "a fork needs two voters without a witness; the random walk stages it",
    Verb.SYNC_BUDGET: "it holds and releases every sync under way",
}
MEMBERS = {"first": FIRST, "last": LAST}
NODES = {"user": lambda scene: scene.node, "writer": lambda scene: scene.rig.writer()}


def event(*verbs, each=None):
    """Add a row for an event that sends these verbs, or one for `each` of its targets."""

    def add(function):
        for name, target in (each or {}).items():
            EVENTS[f"{function.__name__}_{name}"] = Event(partial(function, which=target), verbs)
        if not each:
            EVENTS[function.__name__] = Event(function, verbs)
        return function

    return add


# --- members ---------------------------------------------------------------------------------


def _faulty_member(scene):
    if faulty := scene.members(FAULTY):
        return faulty[0]
    scene.take_out(disk := scene.rng.choice(scene.copies()))
    scene.write_nearby()
    return disk


@event(Verb.FAIL, each=MEMBERS)
def fail(scene, which):
    return scene.take_out(scene.copies()[which])


@event(Verb.REMOVE, Verb.ATTACH)
def remove_and_attach(scene):
    disk = _faulty_member(scene)
    return scene.on_disk(Verb.REMOVE, disk) and scene.on_disk(Verb.ATTACH, disk)


@event(Verb.READD)
def re_add(scene):
    return scene.on_disk(Verb.READD, _faulty_member(scene))


@event(Verb.ADD)
def add(scene):
    return scene.on_disk(Verb.ADD, scene.new_disk())


@event(Verb.REPLACE, each=MEMBERS)
def replace(scene, which):
    old = scene.copies()[which]
    return add(scene) and scene.on_disk(Verb.REPLACE, old)


@event(Verb.MANAGE)
def swap(scene):
    old, new = scene.rng.choice(scene.copies()), scene.new_disk()
    steps = (Verb.FAIL, old), (Verb.REMOVE, old), (Verb.ADD, new)
    scene.trusted.discard(old)
    return scene.succeeds(Verb.MANAGE, steps=tuple(MemberStep(v, str(x.path)) for v, x in steps))


@event(Verb.ERASE)
def erase(scene):
    """Erase a stopped array's member that has a mirror, or else a member that was removed."""
    if (copies := scene.copies())[1:] and not scene.rig.detail().running:
        return scene.take_out(copies[FIRST], Verb.ERASE)
    disk = _faulty_member(scene)
    return scene.on_disk(Verb.REMOVE, disk) and scene.on_disk(Verb.ERASE, disk)


@event(Verb.SPLIT)
def split(scene):
    return scene.split()


@event(Verb.REJOIN)
def rejoin(scene):
    if not scene.snapshot and scene.split():
        scene.write_nearby()
    return scene.succeeds(Verb.REJOIN, array=SNAPSHOT)


@event(Verb.FORGET)
def forget(scene):
    return scene.succeeds(Verb.FORGET, array=SNAPSHOT if scene.snapshot else scene.rig.name)


# --- syncs and shape -------------------------------------------------------------------------


@event(Verb.ACTION, each={name: name for name in ("check", "repair", "idle")})
def action(scene, which):
    return scene.scrub(which)


@event(Verb.PAUSE, Verb.RESUME)
def pause(scene):
    done = scene.succeeds(Verb.PAUSE)
    scene.write_nearby()
    checks.check_reads(scene)
    return done and scene.succeeds(Verb.RESUME)


@event(Verb.SYNC_SPEED, Verb.RELOAD)
def reload(scene):
    return scene.succeeds(Verb.SYNC_SPEED, speed_max_kib=50_000) and scene.succeeds(Verb.RELOAD)


@event(Verb.GROW)
def grow_size(scene):
    return scene.succeeds(Verb.GROW, size_sectors=scene.size_sectors * 5 // 4)


@event(Verb.GROW)
def grow_and_shrink(scene):
    if not grow_size(scene):
        return False
    scene.rig.within(PATIENCE_S, scene.rig.is_sync_idle)
    return scene.succeeds(Verb.GROW, size_sectors=scene.size_sectors)


@event(Verb.GROW)
def grow_members(scene):
    count, new = scene.rig.detail().raid_disks + 1, str(scene.new_disk().path)
    return scene.succeeds(Verb.GROW, raid_disks=count, devices=(new,))


@event(Verb.GROW)
def new_bitmap(scene):
    done = scene.succeeds(Verb.GROW, bitmap="none")
    scene.write_nearby()
    return done and scene.succeeds(Verb.GROW, bitmap="internal")


# --- where and how the array runs ------------------------------------------------------------


@event(Verb.STOP, Verb.ASSEMBLE)
def stop_and_start(scene):
    return scene.restart()


@event(Verb.ASSEMBLE)
def force_start(scene):
    return scene.stop() and scene.start(force=True, run=True)


@event(Verb.RENAME)
def rename_and_back(scene):
    if not scene.stop():
        return False
    if done := scene.succeeds(Verb.RENAME, name="renamed"):
        scene.rig.insist(Verb.RENAME, array="renamed", name=scene.rig.name)
    return scene.start() and done


@event(Verb.DEACTIVATE, Verb.ACTIVATE)
def move(scene):
    """The application leaves its node. An exclusive array moves with it."""
    rig, old = scene.rig, scene.node
    if not scene.exclusive:
        return rig.succeeds(old, Verb.STOP, scope="node")
    return rig.succeeds(old, Verb.DEACTIVATE) and rig.succeeds(scene.other_than(old), Verb.ACTIVATE)


@event(Verb.ACTIVATE, Verb.DEACTIVATE)
def migrate(scene):
    rig, old = scene.rig, scene.node
    done = rig.succeeds(scene.other_than(old), Verb.ACTIVATE, migrate=True)
    rig.write(old, [NEARBY])
    return done and rig.succeeds(old, Verb.DEACTIVATE)


@event(Verb.EXCLUSIVE, Verb.SHARED)
def change_mode(scene):
    done = scene.succeeds(Verb.SHARED if scene.exclusive else Verb.EXCLUSIVE)
    scene.exclusive = scene.rig.detail().exclusive
    return done


@event(Verb.READONLY, Verb.READWRITE)
def change_access(scene):
    return scene.succeeds(Verb.READWRITE if scene.rig.detail().readonly else Verb.READONLY)


@event(
    *(verb for verb in Verb if verb.startswith("failover")),
    Verb.DRAIN,
    Verb.UNDRAIN,
    Verb.CLEAR_FAILURES,
)
def fail_over(scene):
    rig, old = scene.rig, scene.node
    if not scene.succeeds(Verb.FAILOVER, units=("walk",)):
        return False
    scene.succeeds(Verb.FAILOVER_MOVE, node=(new := scene.other_than(old)))
    scene.write_nearby()
    scene.succeeds(Verb.DRAIN, node=new)
    rig.insist(Verb.UNDRAIN, node=new)
    scene.succeeds(Verb.CLEAR_FAILURES, node=new)
    for verb in (Verb.FAILOVER_SUSPEND, Verb.FAILOVER_RESUME, Verb.FAILOVER_STOP):
        scene.succeeds(verb)
    rig.insist(Verb.FAILOVER_REMOVE)
    return True


@event()
def mdadm_stop(scene):
    guest, command = scene.rig.nodes[scene.node].guest, f"mdadm --stop /dev/md_{scene.rig.name}"
    scene.rig.report.log(f"{guest.name}: {command}")
    run = partial(guest.run, command, timeout_s=2 * TIMEOUT_S, check=False)
    return scene.rig.finish(command, in_background(run)).rc == 0


# --- new arrays from the same data -----------------------------------------------------------


def _lose_records(scene, unreadable):
    """Plain md and a new array have neither the lists nor the requested work."""
    scene.forget_damage()
    scene.model.accept_loss(unreadable)
    scene.owes_scrub, scene.exclusive = False, scene.rig.detail().exclusive
    scene.rig.write(scene.node, unreadable)


@event(Verb.RELEASE, Verb.ADOPT)
def release_and_adopt(scene):
    rig, paths = scene.rig, tuple(str(disk.path) for disk in scene.roles().values())
    unreadable, exclusive = rig.unreadable_blocks(), scene.exclusive
    if done := scene.succeeds(Verb.RELEASE, force=True):
        if not scene.succeeds(Verb.ADOPT, devices=paths, exclusive=exclusive):
            scene.end_faults()
            rig.insist(Verb.ADOPT, devices=paths, exclusive=exclusive)
        _lose_records(scene, unreadable)
    return done


@event(Verb.CREATE)
def create_over(scene):
    rig, unreadable = scene.rig, scene.rig.unreadable_blocks()
    if not scene.stop():
        return False
    disks = list(map(scene.roles().get, range(rig.detail().raid_disks)))
    if done := scene.create(disks, scene.node):
        _lose_records(scene, unreadable)
    return done


@event(Verb.ADOPT)
def import_clones(scene):
    """The new array must have the snapshots' data, and leave the original alone."""
    rig, node = scene.rig, scene.node
    if not scene.has_clones:
        scene.map_clones()
    clones = {clone: clone.blocks() for clone in rig.clones if clone.superblock}
    paths = tuple(str(clone.path) for clone in clones)
    command = rig.send(node, Verb.ADOPT, devices=paths, name="copy", clone=True, force=True)
    if command.code:
        return False
    for block, data in rig.read(node, checks.SAMPLE, array="copy"):
        if data and data not in (blocks[block] for blocks in clones.values()):
            raise Violation(f"wrong data: no snapshot had block {block} of the import")
    scene.delete("copy", clones)
    scene.has_clones = False
    return True


# --- nodes -----------------------------------------------------------------------------------


def _start(scene, *nodes):
    for node in nodes:
        scene.rig.nodes.start(node)
    scene.rig.await_leases()
    return True


@event(Verb.TRANSFER)
def new_writer(scene):
    return scene.succeeds(Verb.TRANSFER, node=scene.other_than(scene.rig.writer()))


@event(each=NODES)
def kill(scene, which):
    """A daemon dies just after a write. The kernel's array takes another write without it."""
    rig, node = scene.rig, which(scene)
    rig.write(node, [NEARBY])
    rig.nodes.kill_daemon(node)
    rig.ends_soon(write := rig.begin_write(node, [FOCUS]))
    _start(scene, node)
    rig.finish("the write", write)
    return True


@event(each=NODES)
def restart(scene, which):
    rig, node = scene.rig, which(scene)
    rig.ends_soon(end := in_background(rig.nodes.terminate, node))
    rig.release_writes()
    end.result()
    return _start(scene, node)


@event(each=NODES)
def crash(scene, which):
    """A host dies in a write that has missed one member, and returns after its eviction."""
    rig, node = scene.rig, which(scene)
    if not rig.holds_write():
        scene.begin_held_write(node, scene.rng.choice(scene.copies()))
    rig.nodes.kill(node)
    scene.finish_writes()
    rig.within(rig.detection_s, lambda: node not in rig.detail().running)
    return _start(scene, node)


@event(Verb.SHUTDOWN)
def shut_down(scene):
    rig, nodes = scene.rig, scene.rig.nodes.awake
    command = rig.admin.change(scene.node, Verb.SHUTDOWN, {}, PATIENCE_S)
    rig.release_writes()
    command.join(TIMEOUT_S)
    if command.code:
        return False
    for node in nodes:
        rig.nodes.await_exit(node)
    return _start(scene, *nodes)


# --- paths, sectors and writes ---------------------------------------------------------------


def _outage(scene, node, disks):
    """During the outage the application writes, and the administrator asks `--why`."""
    rig = scene.rig
    for disk in disks:
        rig.lose_path(node, disk)
    scene.write_nearby()
    time.sleep(RESCAN_MIN_INTERVAL_MS / 1000)
    rig.admin.query(node, Verb.WHY, NoArgs())
    rig.restore_paths()
    scene.trusted -= set(disks)
    return True


@event(each=MEMBERS)
def lose_path(scene, which):
    return _outage(scene, scene.node, [scene.copies()[which]])


@event(each=NODES)
def lose_storage(scene, which):
    return _outage(scene, which(scene), scene.members())


@event(each=MEMBERS)
def spoil(scene, which):
    scene.spoil([scene.copies()[which]])
    return True


@event()
def heal_sector(scene):
    """Bad sectors become readable again. If there are none, all copies fail a read first."""
    rig = scene.rig
    if not scene.bad_sectors:
        scene.spoil(scene.copies())
        if rig.read(scene.node, [FOCUS]):
            is_delayed = rig.holds_syncs or rig.holds_write() or rig.detail().readonly
            rig.within(PATIENCE_S if is_delayed else rig.detection_s, rig.unreadable_blocks)
    healed = {x: data for x, data in scene.bad_sectors.items() if is_bad(x.blocks()[FOCUS])}
    scene.fault(
        f"the sector heals on {[*healed]}",
        lambda: [disk.write((disk.place_of(FOCUS), data)) for disk, data in healed.items()],
    )
    return bool(healed)


@event(each={"nearby": NEARBY, "over": FOCUS})
def write(scene, which):
    is_read_only = scene.rig.detail().readonly
    if (written := scene.rig.write(scene.node, [which])) and is_read_only:
        raise Violation("not done: a read-only array has taken a write")
    return bool(written)


@event()
def late_write(scene):
    """A node's write to one member lands after a newer write, if possible another node's.

    It is the rewrite of a bad sector if a read causes one, and otherwise an application's.
    """
    rig, node, disk = scene.rig, scene.node, scene.copies()[FIRST]
    other = next((x for x in rig.detail().running if x != node), node)
    rig.hold_write(node, disk, FOCUS)
    read = rig.begin_read(node, [FOCUS], times=4)
    rig.within(rig.detection_s, lambda: read.done() or rig.holds_write())
    require(rig.holds_write() or scene.begin_held_write(node, disk), "a write is in flight")
    rig.write(other, [FOCUS])
    rig.release_syncs()
    rig.within(PATIENCE_S / 2, rig.is_sync_idle)
    scene.finish_writes()
    rig.finish("the read", read)
    return True
