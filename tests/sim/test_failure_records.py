"""Planted bugs in the wait for the record of a member's failure."""

import pytest

from mdcluster.core.effects import WriteSuperblocks
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model.changes import FailMember, StopArray
from mdcluster.core.writer.commit import superblock_writes
from tests.sim.catching import assert_caught
from tests.sim.faults import SECOND_US
from tests.sim.planted import PlantedBug
from tests.sim.scenes import config_factory


def survivors_out_of_reach(run):
    """A member fails while a follower can write to the remaining members, but the writer cannot.
    The writer may then restart, and the next writer hears that follower late."""
    world, rng = run.world, run.rng
    writer = next((host for host in world.hosts if host.is_write_gate_open()), None)
    if writer is None or (state := world.workload.array()) is None:
        return
    able = rng.choice([host for host in world.hosts if host is not writer])
    others = [host for host in world.hosts if host is not able]
    pairs = {(able.index, host.index) for host in others}

    def fail_member():
        failed = rng.choice(state.in_sync).device
        for disk in (x for x in world.disks.values() if x.device != failed):
            disk.bad_writes.update(x.index for x in others if x is writer or rng.random() < 0.8)
            world.after_us(rng.randrange(SECOND_US, 4 * SECOND_US), disk.clear_faults)
        if rng.random() < 0.5:
            world.network.cut_pairs(pairs)
            world.stage_trigger = ((WriteSuperblocks,), restart)
        world.workload.submit_command(FailMember(state.uuid, failed, "told to"), at=writer)

    def restart(_):
        writer.crash()
        world.after_us(10_000, run.boot, writer)
        heal_after_election()

    def heal_after_election():
        if any(host.up and host.is_write_gate_open() for host in others):
            world.after_us(rng.randrange(100_000), world.network.heal_pairs, pairs)
        elif run.in_fault_phase:
            world.after_us(10_000, heal_after_election)

    # If the others do not run the array, the failure is not followed by further commits.
    for host in others if rng.random() < 0.5 else ():
        world.workload.submit_command(StopArray(state.uuid, host.node))
    world.after_us(SECOND_US // 2, fail_member)


PLANTED = {
    "failure_need_not_be_on_disk": PlantedBug(
        ((superblock_writes, "has_unrecorded_failure", lambda *_: False),),
        config_factory(survivors_out_of_reach, assume_clean=True),
        "no disk shows",
    ),
    "new_writer_does_not_wait_for_answers": PlantedBug(
        ((FailureDetector, "is_undecided", lambda *_: False),),
        config_factory(survivors_out_of_reach, assume_clean=True),
        "no disk shows",
    ),
}


@pytest.mark.parametrize("name", sorted(PLANTED))
def test_planted_bug_is_caught(name):
    assert_caught(name, PLANTED[name])
