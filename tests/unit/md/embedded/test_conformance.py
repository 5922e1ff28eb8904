"""The driver conformance tests, run on the embedded driver."""

from dataclasses import replace

import pytest

from mdcluster.core.model.array import MemberState
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.md.plan import no_hook, plan, run_steps
from tests.unit.md.absent_member_suite import AbsentMemberSuite
from tests.unit.md.driver_suite import ARRAY, SLOT_SECTORS, DriverSuite, array, device, member
from tests.unit.md.embedded_lab import EmbeddedLab
from tests.unit.md.no_bitmap_suite import NoBitmapSuite
from tests.unit.md.walk_suite import WalkSuite

pytestmark = pytest.mark.extended


class TestEmbedded(DriverSuite, WalkSuite, NoBitmapSuite, AbsentMemberSuite):
    """All driver test suites, with the `lab` fixture of `conftest.py`."""


async def test_plans_are_carried_out_by_the_real_driver(lab: EmbeddedLab) -> None:
    """Start, fail, replace, recover and stop. After each step, a new plan must be empty."""
    me = Incarnation(NodeId("me"), "boot")
    paths = {device(number): lab.path(device(number)) for number in range(4)}
    state = replace(array(), running=(me,))
    one = member(0)
    states = [
        state,
        replace(state, members=(one, member(1, MemberState.FAULTY, role=-1))),
        replace(state, members=(one, member(2, MemberState.SPARE, role=-1))),
        replace(state, members=(one, member(2, MemberState.RECOVERING, role=1))),
        replace(state, members=(one, member(2, role=1))),
        replace(state, members=(member(0, MemberState.FAULTY, role=-1), member(2, role=1))),
        replace(state, running=()),
    ]
    for target in states:
        status = lab.driver.status(ARRAY) if lab.driver.arrays() else None
        await run_steps(
            lab.driver,
            plan(status, target, me, paths, slot_offset_sectors=SLOT_SECTORS[0]),
            no_hook,
        )
        status = lab.driver.status(ARRAY) if lab.driver.arrays() else None
        assert plan(status, target, me, paths, slot_offset_sectors=SLOT_SECTORS[0]) == ()
    assert lab.driver.arrays() == ()


async def test_the_recorded_block_size_holds_whatever_the_members_have(lab):
    await lab.start(replace(array(), block_bytes=8192))
    assert lab.driver.status(ARRAY).block_bytes == 8192
