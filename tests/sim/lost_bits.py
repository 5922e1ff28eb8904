"""Writes that reach a disk before their bitmap bit, as the kernel's md allows, and related scripts.

A host crash loses the bits of all recently written chunks, which is worse than a real kernel. The
copies may then differ until a repair has covered them, but no acknowledged write may be missing.
"""

from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.changes import FailMember, ReAddMember
from tests.sim.disks import BLOCKS
from tests.sim.layout import layout_of


class LostBits:
    def __init__(self, world):
        self.world = world
        self.enabled = False
        self._unequal = {}  # by (array, dead incarnation): the blocks that differ without a bit
        self._recovered = set()  # arrays that recovered a member while they had unequal blocks
        self._states = {}  # by array: the newest committed state

    def host_died(self, host):
        for array in host.md.arrays.values() if self.enabled else ():
            if array.bitmap and self.world.rng.random() < 0.7:
                self._lose(array, array.recent_bits & ~array.sync_bits)

    def _lose(self, array, bits):
        for leg in array.members:
            leg.disk.bits[array.slot] &= ~bits
        self.world.event_counts["bits overtaken"] += 1
        for block in range(BLOCKS):
            if (
                bits >> block & 1
                and len({x.disk.data[block] for x in self._copies(array, block)}) > 1
            ):
                self._unequal.setdefault((array.uuid, array.host.incarnation), set()).add(block)
                self.world.event_counts["blocks unequal without a bit"] += 1

    @staticmethod
    def _copies(array, block):
        """Return the block's members, including any that md has failed ahead of a commit."""
        in_sync, roles = {m.device for m in array.state.in_sync}, array.layout.roles[block]
        dropped = [x for x in array.members if x.faulty and x.device in in_sync and x.role in roles]
        return array.members_with_copy(block) + dropped

    def committed(self, state):
        if not isinstance(state, ArrayState):
            return
        blocks = self._blocks(state.uuid)
        self._check_return(self._states.get(state.uuid, state), state, blocks)
        self._states[state.uuid] = state
        if blocks and any(m.state is MemberState.RECOVERING for m in state.members):
            self._recovered.add(state.uuid)
        for block in blocks if state.released else ():  # the manual asks for a repair in plain md
            copies = self.world.check.copies(state)
            devices = list(copies[block]) if block < len(copies) else []
            for device in devices[1:]:
                self.world.disk_of(device).data[block] = copies[block][devices[0]]

    def _check_return(self, before, state, blocks):
        """Check that a member which returns by a bitmap recovery does not change what reads see."""
        if not any((was := before.member(m.device)) and was.unverified for m in state.in_sync):
            return
        old, new = (self.world.check.copies(one) for one in (before, state))
        for block in sorted(b for b in blocks if b < len(new) and old[b]):
            if next(iter(old[block].values())) != next(iter(new[block].values())):
                self.world.check.fail(f"(7) block {block} changes as a member returns")

    def _blocks(self, uuid):
        return {b for (array, _), blocks in self._unequal.items() if array == uuid for b in blocks}

    def unrepaired(self, state):
        """Return the blocks whose copies may still differ because no repair has covered them."""
        due = state.repair_sectors
        first = BLOCKS if due is None else layout_of(state).blocks_below(due)
        return {
            block
            for (uuid, incarnation), blocks in self._unequal.items()
            for block in blocks
            if uuid == state.uuid and (incarnation in state.running or block >= first)
        }

    def may_change(self, uuid, block):
        """Whether reads may change, as a recovered member can have another unfinished write."""
        return uuid in self._recovered and block in self._blocks(uuid)


def _crash_in_a_write(run, then=lambda: None):
    """Cut the power of the next host whose write has reached only some of the members."""
    world = run.world
    for host in world.hosts:
        arrays = host.md.arrays.values() if host.md_up else ()
        if any(write.landed and write.pending for array in arrays for write in array.in_flight):
            host.crash(power=True)
            world.after_us(500_000, run.boot, host)
            world.workload.io_until_us = 0  # a later write would make the copies equal again
            then()
            return
    world.after_us(300, _crash_in_a_write, run, then)


def crashes(run):
    _crash_in_a_write(run)


def crashes_while_a_member_is_out(run):
    world, state = run.world, run.world.workload.array()
    device = state.in_sync[-1].device
    world.workload.submit_command(FailMember(state.uuid, device, "told to"))
    world.after_us(200_000, _crash_in_a_write, run)
    world.after_us(3_500_000, world.workload.submit_command, ReAddMember(state.uuid, device, ""))


def crashes_as_a_member_returns(run):
    """A follower prepares a re-add, but loses power before it applies the commit."""
    world, state = run.world, run.world.workload.array()
    device = state.in_sync[-1].device
    world.workload.submit_command(FailMember(state.uuid, device, "told to"))

    def crash_at_the_commit():
        newest = world.check.newest_seen[state.uuid].state
        if newest.member(device).state is MemberState.RECOVERING:
            next(host for host in world.hosts if not host.is_write_gate_open()).crash(power=True)
        elif run.in_fault_phase:
            world.after_us(100, crash_at_the_commit)

    world.after_us(200_000, world.workload.submit_command, ReAddMember(state.uuid, device, ""))
    world.after_us(200_000, crash_at_the_commit)


def member_fails_before_the_repair(run, first=False):
    """A member fails after a host crash, misses the repair, and is then re-added."""
    world, state = run.world, run.world.workload.array()
    device = (state.in_sync[0] if first else run.rng.choice(state.in_sync)).device

    def fail():
        now = world.array(state.uuid)
        if now.repair_sectors is not None and not any(slot.dirty for slot in now.slots):
            world.workload.submit_command(FailMember(state.uuid, device, "told to"))
            world.after_us(
                3_000_000, world.workload.submit_command, ReAddMember(state.uuid, device, "")
            )
        elif run.in_fault_phase:
            world.after_us(1_000, fail)

    _crash_in_a_write(run, fail)
