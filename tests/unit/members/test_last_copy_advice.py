"""The advice for an overwritten last copy, and the warning when a copy is adopted."""

from dataclasses import replace
from pathlib import Path

import pytest

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.verbs import AdoptArgs, Verb
from mdcluster.core.model.changes import FailMember
from mdcluster.core.model.foreign_writes import ForeignWriteKind
from mdcluster.core.model.ids import ZERO_VERSION
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.copies import overwritten
from mdcluster.members.foreign_writes import ExpectedMetadata, judge_metadata
from mdcluster.status.health import HealthAssessment
from tests.unit.members import kit
from tests.unit.requests.kit import request_builder, view


async def single_copy(folder):
    host, path = kit.Host(folder), kit.image(folder, "a")
    state = await host.create(kit.create_request(path, kit.image(folder, "b"), clean=True))
    return (
        host,
        apply_change(state, FailMember(state.uuid, state.members[1].device, "test"), others=()),
        path,
    )


@pytest.mark.parametrize(("kib", "option"), [(8, "--assemble"), (1024, "--create")])
async def test_the_cures_depend_on_the_metadata_that_is_left(tmp_path, kib, option):
    _, state, path = await single_copy(tmp_path)
    state, device = replace(state, running=(view().me,)), state.members[0].device
    with Path(path).open("r+b") as disk:
        disk.write(bytes(kib * 1024))
    found = judge_metadata(
        path, ExpectedMetadata(state.uuid, device, min_version=ZERO_VERSION, identity=None)
    )
    advice = overwritten.advice(state, device, found.kind)
    wait = WaitInfo(state.name, found.text, 0, "member", (device,), advice)
    assert wait.ends.startswith("you copy the data off")
    problems = HealthAssessment(view(state), (wait,), {}).rate_array(state).problems
    assert [cure.commands[-1][1] for x in problems for cure in x.cures] == [option, "--adopt"]
    state = replace(state, running=(), active=False)
    (degraded,) = HealthAssessment(view(state), (), {}, {device}).rate_array(state).problems
    assert not degraded.cures


async def test_a_raid10_is_never_created_anew_around_one_wiped_member(tmp_path):
    _, state, _ = await single_copy(tmp_path)
    state, device = replace(state, level=10), state.members[0].device
    advice = overwritten.advice(state, device, ForeignWriteKind.WIPED)
    assert [cure.commands[-1][1] for cure in advice.cures] == ["--forget", "--adopt"]
    assert "restore the data to a new array" in advice


@pytest.mark.parametrize("exclusive", [False, True])
async def test_an_array_of_a_lost_cluster_keeps_its_mode_unless_one_is_chosen(tmp_path, exclusive):
    host, state, path = await single_copy(tmp_path)
    host.set_entry(commit := kit.entry(replace(state, exclusive=exclusive), 3))
    await host.write_superblocks(commit)
    builder = request_builder(kit.Host(tmp_path, 1).members, view)
    (request,) = await builder.build_changes(Verb.ADOPT, AdoptArgs("p", (path,), "old", True))
    assert request.change.state.exclusive is exclusive
    chosen = AdoptArgs("p", (path,), "old", True, exclusive=not exclusive)
    (request,) = await builder.build_changes(Verb.ADOPT, chosen)
    assert request.change.state.exclusive is not exclusive
