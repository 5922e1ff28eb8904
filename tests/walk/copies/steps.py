"""The steps of the copy walk: faults, commands and operator errors.

A step returns False if it does not apply. It accepts a loss of blocks in the model only where
mdcluster has asked for confirmation or announced the loss.
"""

import os
import threading
import time

from mdcluster.control.arrays import Health, MemberStateName
from mdcluster.control.verbs import Verb
from mdcluster.core.model.cures import mdcadm, start_arguments
from mdcluster.core.model.reasons import Code
from mdcluster.core.rules.sync.bad_sectors import UNREADABLE_RANGES_MAX
from mdcluster.md.kernel.parts.local_slot import BIT_CLEAR_DELAY_S
from tests.timings import TIMEOUT_S
from tests.walk.admin import DONE
from tests.walk.copies import checks
from tests.walk.copies.cures import Administrator
from tests.walk.copies.disks import (
    BLOCKS,
    DATA_OFFSET_BYTES,
    FOREIGN_WRITES,
    IMAGE_BYTES,
    SIZE_BYTES,
    is_bad,
    offset_of,
)
from tests.walk.copies.health import check_health
from tests.walk.copies.model import poison_block, sectors_of
from tests.walk.copies.rescue import rescue_or_start_anew
from tests.walk.faults import REJECTED_FROM_BYTES
from tests.walk.report import Violation
from tests.walk.settle import has_leases

SETTLE_S = 3.0
IN_SYNC, FAULTY = MemberStateName.IN_SYNC, MemberStateName.FAULTY


class Steps:
    def __init__(self, rig, rng, level=1):
        """A raid10 has two members, so that its layout is that of a mirror."""
        self.rig, self.rng, self.model = rig, rng, rig.model
        self.level, self.mirrors = level, rng.choice((2, 2, 3)) if level == 1 else 2
        self.exclusive = rng.random() < 0.6
        # These blocks hold data that looks like a lost sector's filler.
        self.poison_like_blocks = set()

    # --- helpers -----------------------------------------------------------------------------

    @property
    def node(self):
        """A random node for the next command, preferably one that runs the array."""
        detail, awake = self.rig.detail(), self.rig.nodes.awake
        return self.rng.choice(
            [n for n in (detail.running if detail else ()) if n in awake] or awake
        )

    def succeeds(self, verb, /, **args):
        return self.rig.succeeds(self.node, verb, **args)

    def members(self, *states):
        return self.rig.members(self.rig.detail(), *states)

    def pick(self, disks):
        """Choose one of `disks`. Sometimes, or if there are none, choose any disk of the rig."""
        return self.rng.choice(disks if disks and self.rng.random() < 0.85 else self.rig.disks)

    def non_members(self):
        members = self.members()
        return [disk for disk in self.rig.disks if disk not in members]

    def intact(self):
        return [disk for disk in self.members(IN_SYNC) if not disk.damaged]

    def unreadable_blocks(self):
        return self.rig.unreadable_blocks()

    def new_disk(self):
        if not self.non_members():
            self.succeeds(Verb.REMOVE, device="faulty")
        disk = self.rng.choice(self.non_members())
        self.fault(f"{disk} is a new disk", lambda: disk.write(*FOREIGN_WRITES["zeroed"]))
        disk.damaged, disk.backup = False, None
        return disk

    def wait_for_syncs(self):
        return self.rig.within(SETTLE_S, self.rig.is_sync_idle)

    def fault(self, text, harm):
        self.model.check()
        self.rig.report.log(text)
        harm()
        self.model.after_fault()

    def stop(self):
        return self.succeeds(Verb.STOP)

    def start(self, **args):
        if self.exclusive and not args:
            return self.succeeds(Verb.ACTIVATE)
        return self.succeeds(Verb.ASSEMBLE, scope="node" if self.exclusive else None, **args)

    def rewrite(self, blocks=range(BLOCKS), *, may_be_filler=False):
        """Rewrite lost blocks. Unless `may_be_filler`, first check that no read returns filler."""
        rig, suspect = self.rig, [b for b in blocks if poison_block(b) not in self.model.allowed[b]]
        self.model.accept_loss(blocks)
        self.wait_for_syncs()
        if rig.detail().running and not may_be_filler:
            checks.check_reads(
                rig, self.node, [b for b in suspect if b not in self.poison_like_blocks]
            )
        rig.write(self.node, blocks)

    # --- creating and healing the array ------------------------------------------------------

    def create(self, disks):
        self.model.accept_loss(self.model.garbled)  # A new array has no list of mismatches.
        args = {"name": self.rig.name, "level": self.level, "raid_disks": len(disks), "run": True}
        return self.rig.succeeds(
            self.rng.choice(self.rig.nodes.awake),
            Verb.CREATE,
            devices=tuple(str(disk.path) for disk in disks),
            size_sectors=SIZE_BYTES // 512,
            data_offset_sectors=DATA_OFFSET_BYTES // 512,
            bitmap_chunk_sectors=128,
            chunk_sectors=128 if self.level == 10 else None,
            exclusive=self.exclusive,
            **args,
        )

    def start_anew(self):
        """Erase all disks, create the array again and write every block."""
        rig = self.rig
        rig.restore_paths()
        if rig.detail():
            rig.until("the array stops", self.stop)
        self.model.accept_loss()
        for disk in rig.disks:
            disk.write((0, bytes(IMAGE_BYTES)))
            disk.damaged, disk.backup = False, None
        rig.until("the array is forgotten", lambda: not rig.detail() or self.succeeds(Verb.FORGET))
        rig.until("it is created", lambda: rig.detail() or self.create(rig.disks[: self.mirrors]))
        self.poison_like_blocks = set()
        self.rewrite()

    def heal(self):
        """Start the array, and follow the recommended cures until it is healthy."""
        rig = self.rig
        rig.restore_paths()
        if not self.intact():
            return rescue_or_start_anew(self)
        administrator = Administrator(rig, self.new_disk, self.rng)
        if not rig.detail().running:
            start = start_arguments(rig.name, exclusive=self.exclusive)
            administrator.follow(mdcadm(*start))
        if not (rig.detail().running and administrator.restore_health()):
            return self.start_anew() if self.intact() else rescue_or_start_anew(self)
        return True

    # --- application writes ------------------------------------------------------------------

    def write(self):
        """Write a few blocks, often next to a bad sector to dirty that sector's bitmap chunk."""
        bad = [
            b for disk in self.members(IN_SYNC) for b, x in enumerate(disk.blocks()) if is_bad(x)
        ]
        blocks = [*self.rng.sample(range(BLOCKS), 3), self.rng.choice(bad or [0]) ^ 1, BLOCKS - 1]
        written = self.rig.write(self.node, sorted(set(self.rng.sample(blocks, 4))))
        checks.check_superblocks(self.rig, written)
        return bool(written)

    def write_like_filler(self):
        """Write data that looks like a lost sector's filler, as a restored image can contain."""
        block = self.rng.randrange(BLOCKS - 1)
        bad = any(is_bad(disk.blocks()[block]) for disk in self.rig.disks)
        if bad or not self.wait_for_syncs() or self.unreadable_blocks():
            return False
        self.poison_like_blocks.add(block)
        return bool(self.rig.write(self.node, [block], like_filler=True))

    # --- faults of disks and nodes -----------------------------------------------------------

    def bad_sectors(self):
        """Add bad sectors. Skip blocks that look like filler, as they would pass for lost data."""
        disk = self.pick(self.members(IN_SYNC))
        count = self.rng.choice((1, 1, 1, 2, 3, 8, UNREADABLE_RANGES_MAX + 4))
        blocks = sorted(set(self.rng.sample(range(BLOCKS), count)) - self.poison_like_blocks)
        medium = count > 3 or self.rng.random() < 0.6
        self.fault(
            f"bad sectors on {disk}: {blocks}, {medium=}",
            lambda: [disk.make_bad_block(block, medium=medium) for block in blocks],
        )

    def reject_writes(self):
        """Make a member reject data writes, while a mirror takes them."""
        if not self.wait_for_syncs() or len(intact := self.intact()) < 2:
            return False
        disk, medium = self.rng.choice(intact), self.rng.random() < 0.5
        self.rig.report.log(f"{disk} rejects writes, {medium=}")
        mark = self.rig.nodes.reject_writes(disk.path, DATA_OFFSET_BYTES, medium=medium)
        self.write()
        return mark.unlink()

    def reject_bitmap_writes(self):
        """Make a member reject bitmap writes too, for a moment or until it has failed. Sometimes
        the daemon is frozen meanwhile, and the host then loses power."""
        if not self.wait_for_syncs() or len(intact := self.intact()) < 2:
            return False
        rig, nodes, disk, node = self.rig, self.rig.nodes, self.rng.choice(intact), self.node
        offset_bytes = self.rng.choice(REJECTED_FROM_BYTES)
        length_s = self.rng.choice((self.rng.uniform(0.05, 1.5), TIMEOUT_S))
        if crashes := nodes.arrays_outlive_daemon and self.rng.random() < 0.3:
            time.sleep(2 * BIT_CLEAR_DELAY_S)  # Only a write to a clean chunk needs the bitmap.
            nodes.freeze(node)
        rig.report.log(f"{disk} rejects writes from {offset_bytes}, for up to {length_s:.2f} s")
        mark = nodes.reject_writes(disk.path, offset_bytes, medium=True)
        (end := threading.Timer(length_s, mark.unlink)).start()
        written = rig.write(node, self.rng.sample(range(BLOCKS), 4))
        if crashes:
            nodes.kill(node)
        end.cancel()
        end.join()
        mark.unlink(missing_ok=True)
        if crashes:
            nodes.start(node)
            rig.until("the node answers", lambda: rig.admin.status(node))
        return checks.check_superblocks(rig, written)

    def late_call(self):
        """Let one of a node's next calls of the kernel driver time out, and finish later."""
        self.rig.nodes.set_countdown(self.node, "late", self.rng.randint(1, 6))
        return self.rng.choice((self.restart, self.fail, self.add, self.repair, self.heal))()

    def rest(self):
        self.rig.nodes.check_idle()

    def silent_damage(self):
        """Change blocks on one member. A check must list exactly those, and a repair undo it."""
        rig, in_sync, detail = self.rig, self.intact(), self.rig.detail()
        contents = {tuple(disk.blocks()) for disk in in_sync}
        is_quiet = detail.health is Health.HEALTHY and detail.running and rig.is_sync_idle()
        if not is_quiet or len(contents) > 1 or any(map(is_bad, good := contents.pop())):
            return False
        disk, blocks = self.rng.choice(in_sync), sorted(self.rng.sample(range(BLOCKS), 3))

        def write(data):
            disk.write(*((DATA_OFFSET_BYTES + offset_of(block), data(block)) for block in blocks))

        def scrub(**args):
            if started := self.succeeds(Verb.ACTION, **args):
                if self.rng.random() < 0.5:
                    self.transfer()
                rig.until("the scrub ends", rig.is_sync_idle)
            return started

        self.fault(f"{disk} changes blocks {blocks}", lambda: write(lambda _: b"?" * 4096))
        if not scrub(action="check"):
            return self.fault(f"{disk} changes them back", lambda: write(good.__getitem__))
        listed = [(x.start_sectors, sum(x[:2])) for x in rig.detail().mismatches]
        if listed != list(map(sectors_of, blocks)):
            raise Violation(f"not done: blocks {blocks} differ, and a check lists {listed}")
        trust = str(next(x for x in in_sync if x is not disk).path) * (len(in_sync) == 2)
        only = self.rng.random() < 0.5
        rig.until("a repair runs", lambda: scrub(action="repair", trust=trust, listed_only=only))
        if {tuple(one.blocks()) for one in in_sync} != {good} or rig.detail().mismatches:
            raise Violation(f"wrong data: a repair has not restored blocks {blocks} of {disk}")
        return True

    def back_up(self):
        disk = self.pick(self.members(IN_SYNC))
        if disk.damaged or not (before := disk.superblock) or not self.wait_for_syncs():
            return False
        disk.backup = None
        content = disk.path.read_bytes()
        if disk.superblock == before:
            disk.backup = before.events, content
        return True

    def foreign_write(self):
        """Overwrite a disk from outside the cluster. This may race with a background repair."""
        disk = self.pick(self.members())
        if self.rig.lost_paths or not self.wait_for_syncs():
            return False
        choices, now = dict(FOREIGN_WRITES), disk.superblock
        if disk.backup and now and disk.backup[0] < now.events:
            choices = {"restored from a copy": ((0, disk.backup[1]),)}
        how = self.rng.choice(sorted(choices))
        stopped = self.rng.random() < 0.4 and self.stop()
        self.fault(f"{disk} is {how}", lambda: disk.write(*choices[how]))
        disk.damaged, disk.backup = True, None
        if now:
            disk.former_uuid = str(now.device_uuid)
        if stopped:
            self.force_start()
        elif self.rng.random() < 0.5:
            self.rng.choice((self.repair, self.repair, self.re_add))()
        return True

    def lose_path(self):
        """Cut one node's path to a disk, often the writer's, which may not be running the array."""
        rig = self.rig
        if self.exclusive and self.rng.random() < 0.7:
            self.transfer()
        disks = self.members(IN_SYNC)
        self.rng.shuffle(disks)
        rig.lose_path(
            self.rng.choice((rig.writer(), self.node)), disks[0] if disks else rig.disks[0]
        )
        # --fail may wait for the path, if no node that runs the array reaches the surviving member.
        failing = disks[1:] if self.rng.random() < 0.6 else ()
        sent = [rig.send(self.node, Verb.FAIL, SETTLE_S, device=str(disk.path)) for disk in failing]
        self.write()
        rig.restore_paths()
        rig.until("the failures end", lambda: not any(x.is_alive() for x in sent))

    def _hold_fault_until_reported(self, harm, undo):
        """Inject a fault, sometimes while stopped or paused, until the health tests show it."""
        if not self.wait_for_syncs() or self.intact() != self.members(IN_SYNC):
            return False
        verb = self.rng.choice((None, None, Verb.STOP, Verb.PAUSE))
        if verb:
            self.succeeds(verb)
        harm(self.rng.choice(self.members(IN_SYNC)))
        check_health(self.rig, self.rng, writes=self.rng.random() < 0.5)
        undo()
        self.heal()
        if self.rig.detail().paused_s:
            self.succeeds(Verb.RESUME)
        return True

    def unplug(self):
        """Unplug a member. The disk returns as a new device, often under another name."""

        def plug_in():
            (disk,) = (one for one in self.rig.disks if one.is_unplugged)
            name = disk.name + "x" * (self.rng.random() < 0.6)
            self.fault(f"{disk} returns as {name}", lambda: disk.plug_in(name))

        return self._hold_fault_until_reported(
            lambda x: self.fault(f"{x} is unplugged", x.unplug), plug_in
        )

    def lose_path_for_long(self):
        rig = self.rig
        node = self.rng.choice((rig.writer(), self.node))
        return self._hold_fault_until_reported(
            lambda disk: rig.lose_path(node, disk), rig.restore_paths
        )

    def shut_down(self):
        """Run --shutdown, often while a node that runs the array is frozen."""
        rig, nodes, node = self.rig, self.rig.nodes, self.node
        if not self.wait_for_syncs():
            return False
        others = [one for one in rig.detail().running if one != node]
        if others and self.rng.random() < 0.5:
            nodes.freeze(hung := self.rng.choice(others))

            def is_disconnected():
                status = rig.admin.status(node)
                return status and not any(x.alive for x in status.nodes if x.name == hung)

            rig.until(f"{hung} is disconnected", is_disconnected)
            rig.run(node, Verb.SHUTDOWN)
            nodes.thaw(hung)
        elif rig.succeeds(node, Verb.SHUTDOWN):
            for name in (names := nodes.awake):
                nodes.await_exit(name)
            for name in names:
                nodes.start(name)
        rig.until("all have leases", lambda: has_leases(rig))
        return True

    def transfer(self):
        nodes = self.rig.nodes.awake
        others = [node for node in nodes if node not in self.rig.detail().running]
        return self.succeeds(Verb.TRANSFER, node=self.rng.choice(others or nodes))

    def kill(self):
        nodes, node = self.rig.nodes, self.rng.choice((self.rig.writer(), self.node))
        if self.rng.random() < 0.7:
            nodes.restart(node)
        else:
            nodes.kill(node)
            nodes.start(node)
        self.rig.until("the node answers", lambda: self.rig.admin.status(node))

    def run_with_stalled_writer(self, verb, meanwhile, write, /, **args):
        """Freeze the writer at the command's Nth metadata write (`write`), and run `meanwhile`."""
        rig, writer = self.rig, self.rig.writer()
        others = [node for node in rig.nodes.awake if node != writer]
        node = self.node if self.node in others else self.rng.choice(others)
        rig.nodes.set_countdown(writer, "stall", write)
        command = rig.send(node, verb, 0, **args)
        rig.within(SETTLE_S, lambda: rig.nodes.is_stopped(writer) or not command.is_alive())
        rig.nodes.set_countdown(writer, "stall", 0)
        time.sleep(0.05)
        if rig.nodes.is_stopped(writer):
            rig.report.log(f"{writer} is stalled")
            rig.report.count("stalls")
            rig.nodes.frozen.add(writer)
            command.join(SETTLE_S * rig.nodes.slowdown)
            afterwards = meanwhile(command)
            if self.rng.random() < 0.3:
                rig.nodes.kill(writer)
                rig.nodes.start(writer)
            rig.nodes.thaw(writer)
            rig.until("the node answers", lambda: rig.admin.status(writer))
            time.sleep(0.2)
            afterwards()
        rig.until(f"{command.name} ends", lambda: not command.is_alive())
        return command

    def stall_in_add(self, write=None):
        if not (self.exclusive and self.wait_for_syncs() and self.non_members()):
            return False
        if len(in_sync := self.members(IN_SYNC)) >= self.mirrors:
            self.succeeds(Verb.FAIL, device=str(self.rng.choice(in_sync).path))
        self.transfer()
        disk = self.rng.choice(self.non_members())
        blank = FOREIGN_WRITES["zeroed"] + FOREIGN_WRITES["partitioned"]
        self.fault(f"{disk} is a used disk", lambda: disk.write(*blank))
        disk.damaged, disk.backup = False, None

        def meanwhile(command):
            if command.outcome == DONE:
                self.wait_for_syncs()
                self.rig.write(self.node, [BLOCKS - 1])
            return lambda: checks.check_reads(self.rig, self.node, [BLOCKS - 1])

        write = write or self.rng.randint(1, 6)
        self.run_with_stalled_writer(Verb.ADD, meanwhile, write, device=str(disk.path), force=True)
        return True

    # --- commands and operator errors --------------------------------------------------------

    def fail(self):
        return self.succeeds(Verb.FAIL, device=str(self.pick(self.members(IN_SYNC)).path))

    def remove(self):
        return self.succeeds(Verb.REMOVE, device=str(self.pick(self.members(FAULTY)).path))

    def re_add(self):
        return self.succeeds(Verb.READD, device=str(self.pick(self.members(FAULTY)).path))

    def add(self, disk=None):
        disk = disk or self.pick(self.non_members())
        before = disk.superblock
        done = self.succeeds(
            self.rng.choice((Verb.ADD, Verb.ATTACH)), device=str(disk.path), force=True
        )
        disk.note_new_member(before)
        return done

    def repair(self):
        return self.succeeds(Verb.ACTION, action=self.rng.choice(("repair", "repair", "check")))

    def set_budget(self):
        limits = {
            "total_speed_kib": self.rng.choice((0, 20_000)),
            "syncs_max": self.rng.randrange(2),
        }
        return self.succeeds(Verb.SYNC_BUDGET, **limits)

    def restart(self):
        return self.stop() and self.start()

    def force_start(self):
        """Assemble with --force, which confirms a loss only if no in-sync member is intact."""
        if self.rig.detail().running and not self.stop():
            return False
        intact, in_sync = self.intact(), self.members(IN_SYNC)
        named = tuple(str(disk.path) for disk in self.members(IN_SYNC, MemberStateName.RECOVERING))
        before = {disk: disk.superblock for disk in self.rig.disks}
        if not intact:
            self.model.accept_loss()
        done = self.start(force=True, run=True, devices=self.rng.choice((named, named, ())))
        for disk, old in before.items():
            new = disk.superblock
            was = str(old.device_uuid) if old else disk.former_uuid
            if new and str(new.device_uuid) != was:
                disk.damaged = False
        if not intact and done:
            for disk in set(in_sync) & set(self.members(IN_SYNC)):
                disk.damaged = False
            self.start_anew() if len(self.members(IN_SYNC)) > 1 else self.rewrite()
        elif not intact:
            rescue_or_start_anew(self)
        return done

    def zero_superblock(self):
        """Erase a superblock, often the wrong disk's, and use --create if that ends the array."""
        if self.rng.random() < 0.7 and not self.stop():
            return False
        intact, disk = self.intact(), self.pick(self.members())
        outdated = [one for one in self.members(FAULTY) if not one.damaged and one is not disk]
        command = self.rig.run(self.node, Verb.ERASE, device=str(disk.path))
        if self.rig.detail():
            return self.rig.detail().running or self.start()
        if command.outcome == DONE and f"array {self.rig.name}" not in command.text:
            raise Violation(f"unannounced: the array is gone, and the answer is {command.text!r}")
        if intact == [disk] and outdated and self.create([outdated[0], disk]):
            self.mirrors = 2
            return True
        return self.start_anew()

    def create_over(self):
        """Create the array again on random disks. The data must survive if any is current."""
        if not self.stop():
            return False
        intact = self.intact()
        disks = self.rng.sample(self.rig.disks, self.mirrors)
        if intact and self.rng.random() < 0.8 and not set(intact) & set(disks):
            disks[self.rng.randrange(len(disks))] = self.rng.choice(intact)
        if not set(intact) & set(disks):
            self.model.accept_loss()
            self.create(disks)
            return self.start_anew()
        if not self.create(disks):
            return self.start() if self.rig.detail() else self.start_anew()
        for disk in disks:
            disk.damaged = False
        return True

    def shrink_and_grow(self):
        """Halve the array and grow it back. Only the blocks that were cut off may be lost."""
        cut_off = range(BLOCKS // 2, BLOCKS)
        if not (
            self.wait_for_syncs() and self.succeeds(Verb.GROW, size_sectors=SIZE_BYTES // 1024)
        ):
            return False
        self.model.accept_loss(cut_off)
        size = SIZE_BYTES // 512
        if not self.rig.within(SETTLE_S, lambda: self.succeeds(Verb.GROW, size_sectors=size)):
            return self.start_anew()
        return self.rewrite(cut_off)

    def release_and_adopt(self):
        rig = self.rig
        if not self.wait_for_syncs() or self.intact() != self.members(IN_SYNC):
            return False
        in_sync, listed = self.members(IN_SYNC), self.unreadable_blocks()
        if self.exclusive and self.rng.random() < 0.5 and self.transfer():
            command = self.run_with_stalled_writer(
                Verb.RELEASE, self.overwrite_released_disks, self.rng.randint(1, 6), force=True
            )
        else:
            command = rig.run(self.node, Verb.RELEASE, force=self.rng.random() < 0.7)
        if command.outcome != DONE:
            return command.code in (Code.NEEDS_FORCE, Code.NEEDS_ACCEPTANCE)
        if listed and "sectors" not in command.text:
            raise Violation(
                f"unannounced: blocks {listed} are lost; the answer is {command.text!r}"
            )
        self.model.accept_loss({*listed, *self.model.garbled})  # Plain md keeps neither list.
        if not rig.succeeds(
            self.rng.choice(rig.nodes.awake),
            Verb.ADOPT,
            devices=tuple(str(d.path) for d in in_sync),
            exclusive=self.exclusive,
        ):
            return self.start_anew()
        return self.rewrite(listed, may_be_filler=True)

    def overwrite_released_disks(self, command):
        """Overwrite the released disks' superblocks. Return a check that no node writes later."""
        if command.outcome != DONE:
            return lambda: None
        fronts = {disk: disk.path.read_bytes()[:DATA_OFFSET_BYTES] for disk in self.rig.disks}
        marked = {
            disk: front[:4096] + os.urandom(4096) + front[8192:] for disk, front in fronts.items()
        }
        for disk, front in marked.items():
            disk.write((0, front))

        def unchanged():
            for disk, front in marked.items():
                if disk.path.read_bytes()[:DATA_OFFSET_BYTES] != front:
                    raise Violation(f"late write: {disk} was written after its release")
                disk.write((0, fronts[disk]))

        return unchanged


WEIGHTS = {
    Steps.write: 8,
    Steps.write_like_filler: 1,
    Steps.bad_sectors: 5,
    Steps.reject_writes: 1,
    Steps.reject_bitmap_writes: 2,
    Steps.late_call: 1.5,
    Steps.rest: 0.7,
    Steps.silent_damage: 2,
    Steps.back_up: 2,
    Steps.foreign_write: 3,
    Steps.lose_path: 1.5,
    Steps.lose_path_for_long: 0.7,
    Steps.unplug: 1,
    Steps.shut_down: 0.3,
    Steps.transfer: 0.5,
    Steps.kill: 0.5,
    Steps.stall_in_add: 1,
    Steps.fail: 5,
    Steps.remove: 2,
    Steps.re_add: 4,
    Steps.add: 2,
    Steps.repair: 2,
    Steps.set_budget: 0.3,
    Steps.restart: 1,
    Steps.force_start: 1,
    Steps.zero_superblock: 1.5,
    Steps.create_over: 1.5,
    Steps.shrink_and_grow: 1,
    Steps.release_and_adopt: 1,
    Steps.heal: 5,
}
