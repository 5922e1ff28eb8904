"""Advice does no harm, and names the obstacle."""

import os
from dataclasses import replace

import pytest

from mdcluster.control.verbs import GrowArgs, Verb
from mdcluster.core.model.array import MemberState
from mdcluster.core.model.changes import FailMember
from mdcluster.core.model.foreign_writes import ForeignWriteKind
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.copies import overwritten
from mdcluster.core.rules.copies.older import go_back_command
from mdcluster.md.activity import ActivitySample, RequestCounts
from mdcluster.status.health import HealthAssessment
from mdcluster.status.measurements import ArrayMeasurements, SuperblockProbe
from tests.unit.members import kit as disks
from tests.unit.requests.kit import mirror, request_builder, view


def fail(state, index):
    return apply_change(state, FailMember(state.uuid, state.members[index].device, "x"), others=())


def verbs_advised_in_an_outage(state):
    measured = ArrayMeasurements()
    probes = {member.device: SuperblockProbe("I/O error") for member in state.in_sync}
    for now_ms in (0, 1000):
        measured.sample(state, probes, ActivitySample(requests=RequestCounts(), members={}), now_ms)
    waits = tuple(measured.waits(state, "n0", ()))
    assert len(waits) == len(probes)
    problems = HealthAssessment(view(state), waits, {}).rate_array(state).problems
    return [command[1] for one in problems for cure in one.cures for command in cure.commands]


@pytest.mark.parametrize("members", [1, 2])
def test_an_outage_without_an_older_copy_has_no_command(members):
    assert verbs_advised_in_an_outage(replace(mirror(), members=mirror().members[:members])) == []


@pytest.mark.parametrize("exclusive", [False, True])
def test_the_way_back_to_an_older_copy_keeps_an_array_exclusive(exclusive):
    state = replace(fail(mirror(), 1), exclusive=exclusive)
    assert verbs_advised_in_an_outage(state) == ["--stop", "--forget", "--adopt"]
    assert ("--exclusive" in go_back_command(state).commands[-1]) is exclusive


def test_an_overwritten_array_without_an_older_copy_is_not_adopted():
    assert "--adopt" not in overwritten.advice(
        mirror(), mirror().members[0].device, ForeignWriteKind.CHANGED
    )


def test_a_spare_at_the_wrong_site_is_named_with_the_site_that_needs_a_disk():
    first = mirror().members[0]
    members = [
        replace(first, device=f"d{role}", number=role, role=role, site=("east", "west")[role % 2])
        for role in range(4)
    ]
    members[1] = replace(members[1], role=-1, state=MemberState.SPARE, site="east")
    state = replace(
        mirror(), level=10, layout=0x102, chunk_sectors=1024, raid_disks=4, members=tuple(members)
    )
    (problem,) = HealthAssessment(view(state), (), {}).rate_array(state).problems
    assert problem.reason.endswith("a disk at site west, so the spare d1 at east stays idle")


@pytest.mark.parametrize("enlarged", [0, 1, 2])
async def test_growing_names_the_member_that_was_not_enlarged(tmp_path, enlarged):
    host, paths = disks.Host(tmp_path), [disks.image(tmp_path, name) for name in "ab"]
    state = await host.create(disks.create_request(*paths, clean=True))
    for path in paths[:enlarged]:
        os.truncate(path, 2 * disks.SIZE_BYTES)
    builder = request_builder(host.members, lambda: view(state))
    *_, last = await builder.build_changes(Verb.GROW, GrowArgs("p", state.name, size_max=True))
    assert [path in last.warning for path in paths] == [False, enlarged == 1]
