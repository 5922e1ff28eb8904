"""Steps that the guests' tests of the error gates share."""

from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

from mdcluster.core.model.array import MemberState
from mdcluster.md.kernel.selftest.fixtures import BLOCK
from tests.unit.md.driver_suite import ARRAY, member

DATA = b"x" * BLOCK
OLD = b"o" * BLOCK


def gate_names(pattern="dm-*"):
    names = (path.read_text().strip() for path in Path("/sys/block").glob(f"{pattern}/dm/name"))
    return [name for name in names if name.startswith("mdcluster-gate-")]


def gated_members():
    return len(gate_names("md_data/md/dev-*/block"))


def faulty_in_md():
    return sum("faulty" in p.read_text() for p in Path("/sys/block/md_data/md").glob("dev-*/state"))


def with_member_failed(state, number):
    failed = replace(state.members[number], state=MemberState.FAULTY)
    return replace(state, members=(*state.members[:number], failed, *state.members[number + 1 :]))


async def started(lab, state):
    await lab.start(state)
    await lab.write(0, OLD)
    return state


async def unblock_member(lab, number):
    device = member(number).device
    await lab.driver.release_gates(ARRAY, [device])
    await lab.driver.unblock(ARRAY, device)
    await lab.driver.activate(ARRAY)


@asynccontextmanager
async def daemon_down(lab, state):
    await lab.driver.close()
    yield
    lab.driver = lab.new_driver()
    assert await lab.driver.inherit([state]) == (ARRAY,)
    lab.driver.listen(lab)


async def fail_inherited_member(lab, state, number):
    lab.driver.committed(with_member_failed(state, number))
    await lab.driver.hasten(ARRAY, [member(number).device], free=True)
    await lab.driver.stop_sync(ARRAY)
    await lab.driver.fail(ARRAY, member(number).device)
    await unblock_member(lab, number)


async def resume_writes(lab):
    await lab.driver.stop_sync(ARRAY)
    await lab.driver.activate(ARRAY)
    await lab.driver.suspend_range(ARRAY, 0, 0)
