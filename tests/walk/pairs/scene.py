"""One case's array, and what the checks must know about the faults and commands so far.

States and events meet in one place: the block `FOCUS`, which a held sync has not reached yet, and
the members that mirror it.
"""

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.verbs import Verb
from tests.walk.copies.disks import (
    BLOCKS,
    CHUNK_BYTES,
    DATA_OFFSET_BYTES,
    SIZE_BYTES,
    is_bad,
    offset_of,
)
from tests.walk.copies.model import GARBLED
from tests.walk.copies.steps import Steps

FOCUS = 60
NEARBY = 61  # in the same bitmap chunk
IN_FLIGHT = 57  # Only held writes go here, so that two writes never race.
DAMAGED = (52, 56, FOCUS)
FIRST, LAST = 0, -1
SNAPSHOT = "split"
IN_SYNC, FAULTY = MemberStateName.IN_SYNC, MemberStateName.FAULTY


class NotHeldError(Exception):
    """The case could not be staged, so it has shown nothing."""


def require(result, what):
    if not result:
        raise NotHeldError(what)
    return result


class Scene(Steps):
    def __init__(self, rig, rng, layout):
        super().__init__(rig, rng, layout.level)
        self.layout, self.mirrors, self.exclusive = layout, layout.members, layout.exclusive
        self.size_sectors = SIZE_BYTES // 512 // layout.stripes
        self.is_kernel = rig.nodes.arrays_outlive_daemon
        self.trusted = set()  # the disks whose data `--trust` or a majority has chosen
        self.is_damage_listed = False
        self.owes_scrub = False  # A check or repair was requested, and not cancelled.
        self.bad_sectors = {}  # by disk: the data that `FOCUS` had before it went bad
        self.snapshot = None  # the disk that was split off, and its blocks
        self.unfinished_writes = []
        self.has_clones = self.is_thin = False
        self._taken = set(rig.disks[: layout.members])

    # --- the array's beginning and end -------------------------------------------------------

    def set_up(self):
        """Create the array around data on the images, which needs neither a sync nor writes."""
        rig, disks = self.rig, self.rig.disks[: self.mirrors]
        for disk in (*rig.disks, *rig.clones):
            disk.stripes = self.layout.stripes
        for disk in disks:
            self.blank(disk)
        for block in range(BLOCKS):
            self.model.acknowledged(block, data := self.model.begin_write(block))
            for role, disk in enumerate(disks):
                if self.role_has(role, block):
                    disk.write((disk.place_of(block), data))
        node = rig.writer() if self.rng.random() < 0.25 else self.follower(rig.nodes.awake)
        rig.until("it is created", lambda: self.create(disks, node, assume_clean=True))
        self.await_users()
        self.model.check()

    def create(self, disks, node, **args):
        return self.rig.succeeds(
            node,
            Verb.CREATE,
            name=self.rig.name,
            level=self.level,
            raid_disks=len(disks),
            run=True,
            devices=tuple(str(disk.path) if disk else "missing" for disk in disks),
            size_sectors=self.size_sectors,
            data_offset_sectors=DATA_OFFSET_BYTES // 512,
            bitmap_chunk_sectors=CHUNK_BYTES // 512,
            chunk_sectors=CHUNK_BYTES // 512 if self.level == 10 else None,
            exclusive=self.exclusive,
            **args,
        )

    def tear_down(self):
        """Leave the cluster without an array, for the next case."""
        self.model.accept_loss()
        if self.is_thin:
            self.show_as_thin(False)
        self.delete(self.rig.name, self._taken)

    def delete(self, array, disks):
        self.rig.insist(Verb.STOP, array=array)
        for disk in disks:
            self.blank(disk)
        self.rig.insist(Verb.FORGET, array=array)

    def await_users(self):
        def all_serve():
            detail = self.rig.detail()
            return len(detail.serving) >= (1 if detail.exclusive else len(self.rig.nodes.awake))

        self.rig.until("the array runs", all_serve)

    # --- nodes and disks by their part -------------------------------------------------------

    def follower(self, nodes):
        """Return the first of `nodes` that is not the writer, if there is one."""
        return min(sorted(nodes), key=self.rig.writer().__eq__)

    @property
    def node(self):
        """The application's node: one that runs the array, and if possible not the writer."""
        detail, awake = self.rig.detail(), self.rig.nodes.awake
        return self.follower(set(detail.running if detail else ()) & set(awake) or awake)

    def other_than(self, node):
        """Return another node, if possible one that runs the array."""
        running = self.rig.detail().running
        return max((x for x in self.rig.nodes.awake if x != node), key=running.__contains__)

    def role_has(self, role, block):
        stripes = self.layout.stripes
        return stripes == 1 or role // 2 == offset_of(block) // CHUNK_BYTES % stripes

    def roles(self, detail=None):
        """Return the disks in sync, by role."""
        members = (detail or self.rig.detail()).members
        disks = {str(found.device_uuid): x for x in self._taken if (found := x.superblock)}
        in_sync = (m for m in members if m.state is IN_SYNC and m.uuid in disks)
        return {m.role: disks[m.uuid] for m in sorted(in_sync, key=lambda m: m.role)}

    def copies(self, block=FOCUS):
        return [disk for role, disk in self.roles().items() if self.role_has(role, block)]

    def blank(self, disk):
        disk.write((0, bytes(self.rig.image_bytes)))

    def new_disk(self):
        unused = [disk for disk in self.rig.disks if disk not in self._taken]
        disk = require(unused or self.non_members(), "a free disk")[0]
        self.fault(f"{disk} is a new disk", lambda: self.blank(disk))
        self._taken.add(disk)
        return disk

    # --- faults and commands that change what the checks expect ------------------------------

    def garble(self, disk):
        self.model.garbled.update(DAMAGED)
        pieces = [(disk.place_of(block), GARBLED) for block in DAMAGED]
        self.fault(f"{disk} garbles blocks {DAMAGED}", lambda: disk.write(*pieces))

    def spoil(self, disks):
        for disk in disks:
            if not is_bad(data := disk.blocks()[FOCUS]):
                self.bad_sectors[disk] = data
        self.fault(f"bad sector on {disks}", lambda: [x.make_bad_block(FOCUS) for x in disks])

    def map_clones(self):
        self.has_clones = True
        pairs = list(zip(self.roles().values(), self.rig.clones, strict=False))
        self.rig.report.log(f"storage snapshots are mapped: {pairs}")
        for member, clone in pairs:
            clone.write((0, member.path.read_bytes()))

    def end_faults(self):
        self.rig.restore_paths()
        for clone in self.rig.clones if self.has_clones else ():
            self.blank(clone)
        self.has_clones = False

    def show_as_thin(self, is_thin):
        self.is_thin = is_thin
        for node in self.rig.nodes.awake:
            self.rig.nodes.set_countdown(node, "thin", int(is_thin))

    def on_disk(self, verb, disk, **args):
        return self.succeeds(verb, device=str(disk.path), **args)

    def take_out(self, disk, verb=Verb.FAIL, **args):
        if done := self.on_disk(verb, disk, **args):
            self.trusted.discard(disk)
        return done

    def split(self):
        disk = self.copies()[LAST]
        if done := self.take_out(disk, Verb.SPLIT, name=SNAPSHOT, force=True):
            self.snapshot = disk, disk.blocks()
        return done

    def scrub(self, action, **args):
        """Send `--action`, which cancels an earlier one. Only a check keeps its trust."""
        if done := self.succeeds(Verb.ACTION, action=action, **args):
            self.owes_scrub = action != "idle"
            if action == "check" and self.trusted:
                return done
            if not self.is_damage_listed:
                self.forget_damage()
            elif len(self.trusted) < 2:
                self.trusted.clear()
        return done

    def forget_damage(self):
        """The damage is silent again, so any copy may win."""
        self.model.accept_loss(self.model.garbled)
        self.trusted, self.is_damage_listed = set(), False

    def await_syncs(self):
        self.rig.until("the syncs end", self.rig.is_sync_idle)

    def write_nearby(self):
        return bool(self.rig.write(self.node, [NEARBY]))

    def begin_held_write(self, node, disk):
        """Start a write that reaches all members but `disk`. Return whether it is in flight."""
        rig = self.rig
        self.finish_writes()
        rig.hold_write(node, disk, IN_FLIGHT)
        self.unfinished_writes.append(write := rig.begin_write(node, [IN_FLIGHT]))
        rig.within(rig.detection_s, lambda: write.done() or rig.holds_write())
        return rig.holds_write()

    def finish_writes(self):
        self.rig.release_writes()
        while self.unfinished_writes:
            self.rig.finish("the held write", self.unfinished_writes.pop())
