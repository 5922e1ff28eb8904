"""Violations found by random seeds, kept as scripts because a seed's run changes with the core."""

import pytest

from mdcluster.core.events import Prepared
from mdcluster.core.local.replica import Replica
from mdcluster.core.local.suspensions import Suspensions
from mdcluster.core.model.changes import FailMember, ReleaseArray, RemoveMember, StopArray
from mdcluster.core.quorum.election import Election
from tests.sim.assembling import Assembler
from tests.sim.catching import assert_caught
from tests.sim.disks import EVERY_HOST
from tests.sim.faults import SECOND_US
from tests.sim.lost_bits import LostBits
from tests.sim.mdmodel import MdArray, Sync
from tests.sim.network import NetworkQuality
from tests.sim.pinned_reads import PinnedReads
from tests.sim.planted import PlantedBug
from tests.sim.run import config_for_seed, config_without_hold
from tests.sim.run import run_one as run_as_make_sim
from tests.sim.scenes import _both_ways, _others, _writer, config_factory
from tests.sim.shell import ArrayShell
from tests.sim.workload import Workload
from tests.sim.world import Quirks


def isolated_reader(run):
    """An isolated host keeps reading a failed member, and all hosts that have dropped it die."""
    world, writer = run.world, _writer(run)
    follower, isolated = _others(run, writer)
    world.workload.pause_us = 4_000
    world.network.cut_pairs(_both_ways(isolated, writer, follower))
    next(iter(world.disks.values())).bad_writes.add(follower)
    world.after_us(2 * SECOND_US, world.hosts[writer].crash)
    world.after_us(2 * SECOND_US + 10_000, world.hosts[writer].boot)
    world.after_us(4 * SECOND_US, world.hosts[follower].crash)


def member_fails_in_resync(run):
    """A member is failed during a resync, with slow writes in flight to it."""
    world = run.world
    world.workload.pause_us = 10_000
    uuid = world.workload.create(3)
    for disk in list(world.disks.values())[-3:]:
        disk.slow_us = 20_000

    def fail():
        state = world.array(uuid)
        if state is None or state.sync is None:
            world.after_us(50_000, fail)
        else:
            world.workload.submit_command(FailMember(uuid, state.in_sync[-1].device, "told to"))

    fail()


def member_removed_as_recovery_begins(run):
    """A failed member is removed as a spare's recovery begins, while writes are still blocked."""
    world = run.world
    world.workload.pause_us = 4_000
    uuid = world.workload.arrays[0]
    device = world.array(uuid).in_sync[-1].device
    world.disk_of(device).slow_us = 20_000

    def remove():
        if world.array(uuid).sync is None:
            world.after_us(5_000, remove)
        else:
            world.after_us(30_000, world.workload.submit_command, RemoveMember(uuid, device))

    world.after_us(100_000, world.workload.submit_command, FailMember(uuid, device, "told to"))
    remove()


def stopped_node_misses_the_commit(run):
    """A node is cut off after preparing a stop, and the next writer fails a member without it."""
    world, writer = run.world, _writer(run)
    follower, stopped = _others(run, writer)
    uuid, host = world.workload.arrays[0], world.hosts[stopped]

    def cut():
        if host.incarnation in world.check.newest_seen[uuid].state.running:
            world.after_us(100, cut)
            return
        world.network.cut_pairs(_both_ways(stopped, writer, follower))
        world.after_us(50_000, world.hosts[writer].crash)
        world.after_us(60_000, world.hosts[writer].boot)
        world.after_us(2 * SECOND_US, next(iter(world.disks.values())).bad_writes.add, EVERY_HOST)

    world.workload.submit_command(StopArray(uuid, host.node))
    cut()


def last_copy_and_spare_fail_in_recovery(run):
    """Between two windows of a recovery, both its source and its target refuse all writes."""
    world, writer = run.world, run.world.hosts[_writer(run)]
    world.workload.pause_us = 4_000
    uuid = world.workload.arrays[0]

    def fail():
        sync = writer.md.arrays[uuid].sync
        if sync is None or sync.copying or not sync.has_thread:
            world.after_us(1_000, fail)
            return
        for disk in world.disks.values():
            disk.bad_writes.add(EVERY_HOST)
            world.after_us(300_000, disk.clear_faults)

    for index in _others(run, writer.index):
        world.hosts[index].suspend_delay_us = 100_000
    world.workload.submit_command(FailMember(uuid, world.array(uuid).in_sync[-1].device, "told to"))
    fail()


def release_answered_after_adoption(run):
    """Two --release commands wait for one commit, and --adopt runs before the second returns."""
    world, load, answered = run.world, run.world.workload, run.world.workload.answered
    uuid, writer = load.arrays[0], world.hosts[_writer(run)]
    load.io_until_us = 0

    def release():
        _, second = (load.submit_command(ReleaseArray(uuid), at=writer) for _ in range(2))
        load.answered = lambda host, effect: world.after_us(
            1_400_000 * (effect.proposal == second), answered, host, effect
        )

    world.after_us(100_000, release)
    world.after_us(300_000, load.adopt, uuid)


def adoption_is_committed_too_late(run):
    """A writer dies once it has stored an adoption, and a refused retry removes the nonces."""
    world, load = run.world, run.world.workload
    uuid = load.arrays[0]
    load.io_until_us = 0

    def kill_writer():
        writer = world.hosts[_writer(run)]
        stored = (host.store.entries.get(uuid) for host in world.hosts if host is not writer)
        if not any(entry and not entry.state.released for entry in stored):
            world.after_us(20, kill_writer)
            return
        writer.crash()
        for disk in world.disks.values():
            disk.drop_nonce()

    def adopt():
        load.adopt(uuid)
        kill_writer()

    world.after_us(100_000, load.release, uuid)
    world.after_us(SECOND_US, adopt)


def voter_misses_an_admission(run):
    """One of three voters is readmitted, another misses that, and the writer loses its state."""
    world, writer = run.world, run.world.hosts[_writer(run)]
    behind, admitted = (world.hosts[index] for index in _others(run, writer.index))

    def lose(host):
        host.crash()
        host.lose_state()
        host.boot()

    def cut():
        if not writer.core.stable_state.cluster.voter(admitted.node):
            world.after_us(50, cut)
            return
        behind.crash()
        world.after_us(300_000, lose, writer)

    lose(admitted)
    world.after_us(SECOND_US, world.workload.readmit_voters)
    cut()


def prepare_without_stopping(self, effect):
    self.done(effect, Prepared(effect.op, "", (), ()))


def unblock_unless_last_copy_refused(self, failed, unblock_early=MdArray.unblock_early):
    last = [self.member(device) for device in self.readable()]
    if len(last) > 1 or last[0].device in failed or not last[0].blocked:
        unblock_early(self, failed)
    elif self.waits_for_failed_write:
        self.early_unblock_members.update(failed)


def fail_early_only_with_faulty_member(self, state, others, fail_early=Replica._fail_members_early):
    if any(member.state == "faulty" for member in getattr(state, "members", ())):
        fail_early(self, state, others)


def faulty_on_a_live_host(self, reader, member):
    arrays = (x for host in self._world.hosts if host.md_up for x in host.md.arrays.values())
    return any(one.faulty for array in arrays for one in array.members if one.disk is member.disk)


_on_duplicate = Suspensions._on_duplicate


def duplicate_retries_the_range(self, present):
    takes_turns, self._one_node_at_a_time = self._one_node_at_a_time, False
    _on_duplicate(self, present)
    self._one_node_at_a_time = takes_turns


def always(value):
    return property(lambda self: value, lambda self, _: None)


def crash_after_md_dropped_a_member(run):
    """While no daemon runs, md fails a member after an I/O error, and the host loses power."""
    world, uuid = run.world, run.world.workload.arrays[0]
    host, disk = world.hosts[0], next(iter(world.disks.values()))
    for one in world.hosts:
        one.crash()
    disk.bad_writes.add(host.index)

    def crash():
        array = host.md.arrays[uuid]
        if array.blocked_writes:
            array.set_faulty(array.member(disk.device))
            host.crash(power=True)
            world.workload.io_until_us = 0
        elif run.in_fault_phase:
            world.after_us(1_000, crash)

    crash()


REVERTED = {
    "lost_bit_of_a_dropped_member_is_not_noted": PlantedBug(
        ((LostBits, "_copies", staticmethod(MdArray.members_with_copy)),),
        config_factory(
            crash_after_md_dropped_a_member,
            assume_clean=True,
            crash_loses_bits=True,
            quirks=Quirks(kernel_md=True, arrays_outlive_daemon=True),
        ),
        "differs with no bit set",
    ),
    "new_voter_is_never_elected": PlantedBug(
        ((Election, "_note_voter_set", lambda *_: None),),
        config_factory(
            voter_misses_an_admission, fault_phase_us=3 * SECOND_US, settle_limit_us=10 * SECOND_US
        ),
        "no writer",
    ),
    "late_answer_gives_adopted_disks_back": PlantedBug(
        ((Workload, "_release_was_undone", lambda *_: False),),
        config_factory(
            release_answered_after_adoption, assume_clean=True, fault_phase_us=SECOND_US
        ),
        "(3)",
    ),
    "late_adoption_starts_on_plain_disks": PlantedBug(
        ((Assembler, "unclaimed_member_problem", lambda *_: ""),),
        config_factory(
            adoption_is_committed_too_late, assume_clean=True, fault_phase_us=3 * SECOND_US
        ),
        "of plain md",
    ),
    "failover_is_forgotten_with_its_hosts": PlantedBug(
        ((PinnedReads, "_failed_elsewhere", faulty_on_a_live_host),),
        config_factory(isolated_reader),
        "(7)",
    ),
    "sync_thread_survives_its_freeze": PlantedBug(
        ((Sync, "has_thread", always(True)),),
        config_factory(
            member_fails_in_resync,
            arrays=0,
            fault_phase_us=SECOND_US,
            settle_limit_us=6 * SECOND_US,
            quirks=Quirks(sync_stop_blocks_md=True),
            network_quality=NetworkQuality(delay_max_us=20_000),
        ),
        "holds writes of a failure",
    ),
    "duplicate_hold_moves_out_of_turn": PlantedBug(
        ((Suspensions, "_on_duplicate", duplicate_retries_the_range),),
        config_factory(
            member_fails_in_resync,
            arrays=0,
            hosts=4,
            fault_phase_us=SECOND_US,
            quirks=Quirks(serial_suspend=True),
            network_quality=NetworkQuality(delay_max_us=20_000, duplicate=0.9, in_order=False),
        ),
        "move holds at once",
        seeds=300,
    ),
    "array_runs_through_prepared_stop": PlantedBug(
        ((ArrayShell, "_prepare_stop", prepare_without_stopping),),
        config_factory(stopped_node_misses_the_commit, assume_clean=True),
        "still uses",
    ),
    "last_copy_blocks_failure_of_spare": PlantedBug(
        ((MdArray, "unblock_early", unblock_unless_last_copy_refused),),
        config_factory(
            last_copy_and_spare_fail_in_recovery,
            disks=2,
            spares=1,
            assume_clean=True,
            fault_phase_us=2 * SECOND_US,
            settle_limit_us=6 * SECOND_US,
            quirks=Quirks(sync_stop_blocks_md=True),
        ),
        "holds writes of a failure",
    ),
    "removed_member_blocks_range_move": PlantedBug(
        ((Replica, "_fail_members_early", fail_early_only_with_faulty_member),),
        config_factory(
            member_removed_as_recovery_begins,
            spares=1,
            assume_clean=True,
            fault_phase_us=SECOND_US,
            settle_limit_us=4 * SECOND_US,
            quirks=Quirks(serial_suspend=True, range_move_blocks_md=True),
        ),
        "holds writes of a failure",
    ),
}


@pytest.mark.parametrize("name", sorted(REVERTED))
def test_violation_returns_only_without_its_fix(name):
    assert_caught(name, REVERTED[name])


@pytest.mark.parametrize(
    "seed",
    [
        160002465,  # a repair ends just before the final checks
        160002734,  # a raid10's last copy refuses a write while a suspended range is moving
        180000385,  # a write that failed on a replacement is still held when bitmaps are merged
        200006504,  # a member fails while no host runs the array, which is then released
        200013324,  # a forced start from an old copy is committed, but not yet applied
        200064808,  # a write is replacing the same damage on all copies when a check ends
        200067965,  # a command is retried while its refusal waits behind a full state directory
        200070241,  # after a daemon's restart, a write fails just before `ResumeWrites` runs
        200087061,  # md applies a failure while a shutdown tries to stop an array that is in use
        200105291,  # a range is suspended between a failure's commit and its unblocking
        200810359,  # a resume is committed after two pauses, but answered before them
        200845566,  # a new writer is still moving a range for the old one
        201201641,  # a dead writer's adoption is committed after its retry was refused
        7312783,  # a trust hides a write that is still held for a member that refuses it
        9512271,  # a fenced host has released the gate of a member that then returns
        551202547,  # a later writer recovers an array's creation while a node shuts down
    ],
)
def test_seed_settles(seed):
    assert run_as_make_sim(seed, config_without_hold).violation == ""


def test_a_retry_is_not_refused_for_its_feature_level_while_the_first_attempt_is_pending():
    """The node learns of the cluster's level between the two attempts."""
    assert run_as_make_sim(8411340, config_for_seed).violation == ""
