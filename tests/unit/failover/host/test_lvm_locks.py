"""LVM's lock of a volume group during a live migration, on a fake host."""

import fcntl
from types import SimpleNamespace

import pytest

from mdcluster.core.model.failover import Action, Duty, ServiceState
from mdcluster.failover.agent.agent import Agent
from mdcluster.failover.guests.duties import Duties
from mdcluster.failover.model.records import Assignment, Job, Plan, Progress, Report
from tests.support.mapper_host import SETUP, SPEC, MapperHost

LOCK = "run/own/V_my-vg"
RECEIVING = Job("g", 1, Action.RUN, SPEC, assignment=Assignment(1, Duty.RECEIVE))


@pytest.fixture
def host(tmp_path):
    made = MapperHost(tmp_path)
    made.lvm_answers["global/locking_dir"] = '  locking_dir="/run/own"\n'
    made.write(LOCK, "")
    made.mailbox.write(Plan(SETUP, jobs=(RECEIVING,)))
    yield made
    made.host.lvm_locks.keep_only(())


def lvm_gets(host, kind):
    with (host.root / LOCK).open() as file:
        try:
            fcntl.flock(file, kind | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


async def test_a_host_is_ready_for_a_migration_only_once_lvm_has_finished(host):
    keeper = SimpleNamespace(progress=Progress(RECEIVING, SETUP))
    keeper.record = lambda **x: setattr(keeper, "progress", keeper.progress._replace(**x))
    duties = Duties(host.host, host, keeper, (None, None))
    with (host.root / LOCK).open() as lvextend:
        fcntl.flock(lvextend, fcntl.LOCK_EX)
        await duties.carry_out(RECEIVING.assignment)
        assert keeper.progress.duty.turn == 0
    await duties.carry_out(RECEIVING.assignment)
    assert keeper.progress.duty.turn == 1
    assert lvm_gets(host, fcntl.LOCK_SH) and not lvm_gets(host, fcntl.LOCK_EX)


async def test_the_target_activates_the_group_under_its_own_lock(host):
    await host.layers.start()
    assert not lvm_gets(host, fcntl.LOCK_EX)
    assert all("--nolocking" in step for step in host.steps if step.startswith("vg"))


@pytest.mark.parametrize(
    ("duty", "state", "is_kept"),
    [
        (Duty.SHARE, ServiceState.UP, True),
        (Duty.ALONE, ServiceState.UP, False),
        (Duty.SHARE, ServiceState.DOWN, False),  # The plan keeps the job of a host that has left.
    ],
)
async def test_the_lock_ends_with_the_migration(host, duty, state, is_kept):
    assert await host.host.lvm_locks.take(host.run, host.root, "my-vg")
    job, setup = (
        RECEIVING._replace(assignment=Assignment(2, duty)),
        SETUP._replace(has_systemd=False),
    )
    host.mailbox.write(Plan(setup, jobs=(job,)))
    host.mailbox.write(Report(runs=(Progress(job, setup, state=state),)))
    Agent(host.host)._tick()
    assert lvm_gets(host, fcntl.LOCK_EX) is not is_kept
