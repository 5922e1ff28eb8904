"""LVM's lock of a volume group, with a real keeper. flock(1) stands in for LVM."""

import asyncio
import fcntl
import signal
import subprocess

import pytest

from mdcluster.core.model.failover import Action, Duty
from mdcluster.core.model.places import Share
from mdcluster.failover.host.lvm_keeper import Notice
from mdcluster.failover.host.lvm_locks import VolumeGroupLocks
from mdcluster.failover.host.stack import Devices
from mdcluster.failover.model.records import Assignment, Job, Join, Plan, VolumeSpec
from mdcluster.failover.parts import layers
from mdcluster.failover.parts.layers import Layers, lock_for_join
from mdcluster.failover.parts.part import PartError
from tests.support.mapper_host import SETUP, SPEC, MapperHost

pytestmark = pytest.mark.extended

LOCK = "run/own/V_my-vg"
HOLDER = Assignment(1, Duty.SHARE, share=Share("b"))
MOVING_OWNER = Assignment(2, Duty.SHARE, share=Share("a", is_owner=True))
OWNER = Assignment(3, Duty.SHARE, share=Share("a", is_owner=True, may_change=True))


def jobs(assignment):
    return (Job("g", 1, Action.RUN, SPEC, assignment=assignment),)


@pytest.fixture
def host(tmp_path):
    made = MapperHost(tmp_path)
    made.lvm_answers["global/locking_dir"] = '  locking_dir="/run/own"\n'
    made.write(LOCK, "")
    made.write(f"{LOCK}:aux", "")
    made.mailbox.write(Plan(SETUP, jobs=jobs(HOLDER)))
    yield made
    locks = made.host.lvm_locks
    locks.follow(())
    for keeper in locks._dismissed:
        keeper.wait()


async def lock(host, assignment=HOLDER):
    devices = Devices(host.root, ["md_data"])
    return await host.host.lvm_locks.lock(host.run, "my-vg", devices, SPEC, assignment)


def lvm_gets(host, kind):
    with (host.root / LOCK).open() as file:
        try:
            fcntl.flock(file, kind | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


def change(host):
    return subprocess.Popen(
        ["env", "--default-signal=INT", "flock", host.root / LOCK, "true"],
        stderr=subprocess.PIPE,
        text=True,
    )


async def test_the_group_is_locked_only_once_lvm_has_finished(host):
    with (host.root / LOCK).open() as lvextend:
        fcntl.flock(lvextend, fcntl.LOCK_EX)
        assert not await lock(host)
    assert await lock(host)
    assert lvm_gets(host, fcntl.LOCK_SH) and not lvm_gets(host, fcntl.LOCK_EX)


async def test_the_target_of_a_move_without_a_share_activates_the_group_under_its_own_lock(host):
    host.mailbox.write(Plan(SETUP, jobs=jobs(Assignment(1, Duty.RECEIVE))))
    await host.layers.start()
    assert not lvm_gets(host, fcntl.LOCK_EX)
    steps = [step for step in host.steps if step.startswith("vg")]
    assert steps and all("--nolocking" in step for step in steps)

    host.host.lvm_locks.follow(jobs(Assignment(2, Duty.ALONE)))
    with change(host) as command:
        assert command.wait() == 0


async def test_a_holder_starts_without_any_volume(host):
    await Layers(host.host, host, SETUP, SPEC._replace(volumes=SPEC.volumes[:1])).start()
    assert not lvm_gets(host, fcntl.LOCK_EX)
    assert not [step for step in host.steps if step.startswith(("vg", "lv"))]


async def test_a_change_on_another_host_than_the_owner_is_refused_even_without_the_agent(host):
    assert await lock(host)
    host.host.lvm_locks._close("my-vg")
    with change(host) as command:
        message = command.communicate()[1]
    assert command.returncode == -signal.SIGINT
    assert "only b may change the volume group my-vg" in message
    assert "mdcadm --failover-move data a --owner-only" in message
    assert VolumeGroupLocks(host.root, host.mailbox).holds("my-vg")


async def test_a_change_on_the_owner_waits_until_the_role_has_gone(host):
    assert await lock(host, MOVING_OWNER)
    with change(host) as command:
        assert "until the move of data has ended" in command.stderr.readline()
        host.host.lvm_locks.follow(jobs(HOLDER))
        assert "only b may" in command.communicate()[1]


async def test_a_killed_keeper_is_replaced_without_a_gap(host):
    assert await lock(host)
    keeper = host.host.lvm_locks._locks["my-vg"].keeper
    keeper.kill()
    keeper.wait()
    host.host.lvm_locks.follow(jobs(HOLDER))
    assert not lvm_gets(host, fcntl.LOCK_EX)
    assert await lock(host)
    with change(host) as command:
        assert "only b may" in command.communicate()[1]


async def test_the_lock_ends_when_the_host_has_given_up_the_arrays(host):
    assert await lock(host)
    host.write("sys/block/md_data/size", "0")
    while host.host.lvm_locks.holds("my-vg"):
        host.host.lvm_locks.follow(jobs(HOLDER))  # The plan keeps the job of a host that has left.
        await asyncio.sleep(0.01)
    assert lvm_gets(host, fcntl.LOCK_EX)


def plan_join(host, earlier=None):
    """The host lacks the arrays. The plan may still have the job of its `earlier` run."""
    host.write("sys/block/md_data/size", "0")
    plan = Plan(SETUP, jobs=jobs(earlier) if earlier else (), joins=(Join("g", SPEC, HOLDER),))
    host.mailbox.write(plan)
    return (*plan.jobs, *plan.joins)


@pytest.mark.parametrize("earlier", [None, HOLDER, Assignment()])
async def test_a_joining_host_has_the_lock_before_the_arrays_even_without_the_agent(host, earlier):
    entries = plan_join(host, earlier)
    assert await lock_for_join(host.host, "g") is None
    host.host.lvm_locks.follow(entries)
    host.host.lvm_locks._close("my-vg")
    with change(host) as command:
        assert "only b may" in command.communicate()[1]


async def test_a_join_keeps_its_lock_if_the_keeper_of_an_earlier_run_ends(host):
    assert await lock(host)
    locks = host.host.lvm_locks
    host.write("sys/block/md_data/size", "0")
    locks._locks["my-vg"].keeper.wait()
    locks.follow(plan_join(host, HOLDER))
    assert not lvm_gets(host, fcntl.LOCK_EX)

    host.write("sys/block/md_data/size", "8")
    host.mailbox.write(Plan(SETUP, jobs=jobs(HOLDER)))
    locks.follow(jobs(HOLDER))
    assert not lvm_gets(host, fcntl.LOCK_EX)


@pytest.mark.parametrize("left", [(), jobs(HOLDER)])
async def test_the_lock_of_a_join_that_is_called_off_ends(host, left):
    plan_join(host)
    assert await lock_for_join(host.host, "g") is None
    assert Notice.read(host.mailbox.directory / "my-vg.lvm-notice").awaits_arrays
    host.mailbox.write(Plan(SETUP, jobs=left))
    while not lvm_gets(host, fcntl.LOCK_EX):
        host.host.lvm_locks.follow(left)
        await asyncio.sleep(0.01)
    assert not host.host.lvm_locks.holds_any


async def test_a_join_is_refused_while_the_group_cannot_be_locked(host, monkeypatch):
    monkeypatch.setattr(layers, "LOCK_RETRY_S", 0)
    assert "no order" in await lock_for_join(host.host, "g")
    plan_join(host)
    with (host.root / LOCK).open() as other:
        fcntl.flock(other, fcntl.LOCK_EX)
        assert "keeps the volume group my-vg locked" in await lock_for_join(host.host, "g")


def plan_stop(host, assignment):
    stopped = (jobs(assignment)[0].escalated(Action.STOP),)
    host.mailbox.write(Plan(SETUP, jobs=stopped))
    return stopped


async def test_an_owner_locks_the_group_before_it_is_down_and_an_heir_gets_its_role(host):
    stopped = plan_stop(host, OWNER)
    with (host.root / LOCK).open() as lvremove:
        fcntl.flock(lvremove, fcntl.LOCK_EX)
        with pytest.raises(PartError, match="keeps the volume group my-vg locked"):
            await host.layers.stop()
    await host.layers.stop()
    host.host.lvm_locks.follow(stopped)
    assert not lvm_gets(host, fcntl.LOCK_EX)
    with change(host) as command:  # A waiting command would keep the arrays open.
        assert "this host is giving up" in command.communicate()[1]


async def test_a_sole_owner_stops_without_the_lock(host):
    plan_stop(host, Assignment())
    await host.layers.stop()
    assert lvm_gets(host, fcntl.LOCK_EX)


async def test_the_lock_of_a_stopped_failover_ends_although_its_arrays_are_activated_again(host):
    assert await lock(host)
    host.write("sys/block/md_data/size", "0")
    host.host.lvm_locks._locks["my-vg"].keeper.wait()
    host.write("sys/block/md_data/size", "8")
    host.host.lvm_locks.follow(plan_stop(host, HOLDER))
    assert lvm_gets(host, fcntl.LOCK_EX)


async def test_the_lock_of_a_join_that_is_called_off_ends_although_its_keeper_was_killed(host):
    plan_join(host, HOLDER)
    assert await lock_for_join(host.host, "g") is None
    keeper = host.host.lvm_locks._locks["my-vg"].keeper
    keeper.kill()
    keeper.wait()
    host.host.lvm_locks.follow(plan_stop(host, HOLDER))
    assert lvm_gets(host, fcntl.LOCK_EX)


async def test_the_old_job_of_a_failover_that_once_had_the_group_does_not_end_the_lock(host):
    former = Job("f", 1, Action.STOP, SPEC._replace(volumes=(VolumeSpec("logs"),)))
    assert await lock(host)
    host.host.lvm_locks.follow((*jobs(HOLDER), former))
    stopped = (*plan_stop(host, HOLDER), former)
    host.mailbox.write(Plan(SETUP, (SPEC,), stopped))
    host.host.lvm_locks.follow(stopped)
    assert host.host.lvm_locks.holds("my-vg")
