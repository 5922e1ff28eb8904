"""The urgency of each effect, and the priority that the work of one array shares."""

import asyncio
from dataclasses import replace
from typing import get_args
from unittest.mock import Mock

import pytest

from mdcluster.core import effects
from mdcluster.core.model.changes import DeviceClaim, FailMember
from mdcluster.runtime.effects.priorities import Priorities, WorkOrigin, urgency_of_commit
from mdcluster.runtime.effects.runner import Runner
from mdcluster.scheduling.scheduler import Urgency, current_priority
from tests.unit.members import kit
from tests.unit.members.kit import ARRAY, device, entry

HEALTHY = kit.state_after(None, kit.create_request("a", "b", clean=True), runners=kit.INCARNATIONS)
DEGRADED = kit.state_after(HEALTHY, FailMember(ARRAY, device(1), "lost"))
URGENCIES = {
    Urgency.WRITES: """AllowReads FailEarly Fence LeaveArray LimitSync ProbeMember ReadLeaveRecords
        ResumeWrites SampleMemberStates SetSuspendedRange StopSync SuspendAllWrites
        UnblockMembers""",
    Urgency.START: """Apply DropNonces EraseSuperblock ForgetPrepared PinReads PrepareDevices
        ReadSlot StartSync WriteNonces WriteSuperblocks""",
    Urgency.REPAIR: "MergeBits SetBits ZeroSlot",
}
NOT_FOR_THE_EXECUTOR = """AccessWitness AllowFeeding AllowServices ClientReply CloseWriteGate
    ControlServices ExtendWatchdog Notify OpenWriteGate PersistEntry PersistHardState RebootHost
    Send SetTimer ShutdownComplete"""


def urgency(priorities, effect):
    return priorities.cause_of(effect).urgency


def test_every_effect_has_a_decided_urgency():
    """For a new effect, decide in `priorities.py` whether an application's writes wait for it."""
    listed = " ".join([*URGENCIES.values(), NOT_FOR_THE_EXECUTOR]).split()
    assert sorted(listed) == sorted(kind.__name__ for kind in get_args(effects.Effect))
    fields = {"array": ARRAY, "members": (), "claims": (), "lo_sectors": 0, "hi_sectors": 0}
    for expected, names in URGENCIES.items():
        for name in names.split():
            effect = Mock(getattr(effects, name), entry=entry(HEALTHY), until_ms=1, **fields)
            assert urgency(Priorities(), effect) is expected, name


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (None, HEALTHY, Urgency.START),
        (HEALTHY, DEGRADED, Urgency.WRITES),
        (replace(HEALTHY, sync=Mock()), HEALTHY, Urgency.WRITES),
        (HEALTHY, replace(HEALTHY, sync=Mock()), Urgency.REPAIR),
        (DEGRADED, HEALTHY, Urgency.REPAIR),
        (DEGRADED, replace(DEGRADED, running=()), Urgency.START),
        (DEGRADED, DEGRADED, Urgency.START),
        (HEALTHY, HEALTHY, Urgency.REPAIR),
    ],
)
def test_the_urgency_of_a_commit(before, after, expected):
    assert urgency_of_commit(before, after) is expected


def test_a_spectator_blocks_its_reads_without_waiting_for_a_turn():
    assert urgency(Priorities(), effects.AllowReads(ARRAY, 0)) is Urgency.LEASE


def test_a_failure_is_urgent_both_when_it_is_written_and_when_it_is_applied():
    priorities = Priorities()
    priorities.cause_of(effects.Apply(entry(HEALTHY)))
    for kind in (effects.WriteSuperblocks, effects.Apply):
        assert priorities.cause_of(kind(entry(DEGRADED))) == WorkOrigin(ARRAY, Urgency.WRITES)


@pytest.mark.parametrize("end", [effects.SetSuspendedRange(ARRAY, 0, 0), effects.LeaveArray(ARRAY)])
def test_every_commit_is_urgent_while_a_range_is_suspended(end):
    priorities, commit = Priorities(), effects.Apply(entry(HEALTHY))
    priorities.cause_of(effects.SetSuspendedRange(ARRAY, 0, 8))
    assert urgency(priorities, commit) is Urgency.WRITES
    priorities.cause_of(end)
    assert urgency(priorities, commit) is Urgency.REPAIR


@pytest.mark.parametrize(("number", "expected"), [(1, Urgency.REPAIR), (7, Urgency.START)])
def test_a_re_add_is_less_urgent_than_a_new_disk(number, expected):
    priorities = Priorities()
    priorities.cause_of(effects.Apply(entry(DEGRADED)))
    write = effects.WriteNonces(1, ARRAY, (kit.new_member("c", number, 1),), False)
    prepare = effects.PrepareDevices(1, ARRAY, (DeviceClaim(device(number), "c", b"n"),), False)
    assert urgency(priorities, write) is urgency(priorities, prepare) is expected


async def test_urgent_work_speeds_up_the_earlier_work_of_its_own_array():
    runner, seen = Runner(Mock(), Mock(), Mock(), pytest.fail), []

    async def work(_effect):
        seen.append(current_priority.get().urgency)

    repair, urgent = effects.MergeBits(ARRAY, 1, ()), effects.ResumeWrites(ARRAY)
    for effect in (repair, urgent, repair, replace(repair, array="other")):
        runner.start(runner.in_array_queue(work), effect)
    await asyncio.gather(runner.wait_idle(ARRAY), runner.wait_idle("other"))
    assert seen == [Urgency.WRITES, Urgency.WRITES, Urgency.REPAIR, Urgency.REPAIR]
    assert not runner._priorities._work
