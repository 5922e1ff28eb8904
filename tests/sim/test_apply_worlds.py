"""Every step of an apply with every fault of a disk, and a planted bug for each mended circle."""

from functools import partial
from typing import get_args

import pytest

from mdcluster.core.local.disk_waits import DiskWaits
from mdcluster.core.model.changes import AddMember
from mdcluster.core.rules import policy
from mdcluster.md import plan
from tests.sim.apply_worlds import CASES, STEPS, WITHOUT_DISK_IO, Case, config_of
from tests.sim.catching import assert_caught
from tests.sim.cores import node_core
from tests.sim.planted import PlantedBug
from tests.sim.swarm import run_seed


def test_every_step_of_the_plan_has_cases():
    assert {*(step.kind for step in STEPS.values()), *WITHOUT_DISK_IO} == set(get_args(plan.Step))


@pytest.mark.parametrize("step", STEPS)
def test_no_fault_of_a_disk_stops_an_apply_for_good(step):
    for seed, case in enumerate(CASES, 1):
        if case.step == step:
            world, violation = run_seed(seed, node_core, config_of(case))
            assert (violation, world.event_counts["applies struck"]) == ("", 1), case


def _bug(owner, name, replacement, case, text, **options):
    config = partial(config_of, case, **options)
    return PlantedBug(((owner, name, replacement),), config, text, seeds=10)


PLANTED = {
    "wait_for_a_disk_counts_as_late": _bug(
        DiskWaits,
        "_report",
        lambda *_: None,
        Case("re-add", 0, "path lost", on_writer=False, later="nothing"),
        "for a disk's fault",
        disks=2,
    ),
    "lost_member_is_never_failed": _bug(
        DiskWaits,
        "_propose_failure",
        lambda *_: None,
        Case("join", -1, "path lost", on_writer=False, later="nothing"),
        "waits for a disk that it can spare",
    ),
    "new_member_overtakes_a_failure": _bug(
        policy,
        "POLICIES",
        policy.POLICIES | {AddMember: policy.Policy.NONE},
        Case("grow", 0, "path lost", on_writer=False, later="spare"),
        "(9)",
    ),
}


@pytest.mark.parametrize("name", sorted(PLANTED))
def test_violation_returns_only_without_its_fix(name):
    assert_caught(name, PLANTED[name])
