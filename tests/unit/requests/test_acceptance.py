"""A command that can lose data needs `--accept-risk` with its array's name, and not `--force`."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from mdcluster.control.verbs import (
    EraseArgs,
    GrowArgs,
    ManageArgs,
    MemberStep,
    ReleaseArgs,
    Verb,
)
from mdcluster.core.model.changes import FailMember
from mdcluster.core.model.reasons import Code
from mdcluster.core.rules.arrays import apply_change
from mdcluster.errors import RequestError
from mdcluster.members.discovery.device_scan import scan_device
from mdcluster.tools.cli import grammar
from mdcluster.tools.commands.grow import grow_args
from tests.unit.members import kit as disks
from tests.unit.requests.kit import device_scan, mirror, request_builder, view


def builder_for(state, *scans):
    by_path = {seen.path: seen for seen in scans}
    devices = SimpleNamespace(
        look=AsyncMock(side_effect=lambda paths: {x: by_path[x] for x in paths if x in by_path}),
        with_history=AsyncMock(side_effect=dict),
        present=AsyncMock(return_value={}),
        paths={},
        former_paths={},
        md_raises_block_size=True,
    )
    return request_builder(devices, lambda: view(state))


async def changes_once_accepted(builder, verb, args, name):
    """Assert that only the array's own name overrides the refusal, and return the changes."""
    for others in ((), ("other",)):
        with pytest.raises(RequestError, match=f"--accept-risk={name}") as raised:
            await builder.build_changes(verb, args._replace(force=True, accept_risk=others))
        assert raised.value.refusal.code == Code.NEEDS_ACCEPTANCE
    return await builder.build_changes(verb, args._replace(accept_risk=(f"/dev/md/{name}",)))


async def test_a_shrink_needs_the_name_of_its_array():
    state = mirror()
    args = GrowArgs("p", state.name, size_sectors=200)
    (shrink,) = await changes_once_accepted(builder_for(state), Verb.GROW, args, state.name)
    assert shrink.change.size_sectors == 200


async def test_a_release_with_unreadable_sectors_needs_the_name_of_its_array():
    state = replace(mirror(), unreadable=((0, 8),))
    args = ReleaseArgs("p", state.name)
    (release,) = await changes_once_accepted(builder_for(state), Verb.RELEASE, args, state.name)
    assert apply_change(state, release.change, others=(), force=release.force).released


async def test_a_larger_block_size_needs_the_name_of_its_array():
    state, disk = mirror(), replace(device_scan("/dev/c"), block_bytes=4096)
    args = ManageArgs("p", state.name, (MemberStep(Verb.ADD, disk.path),), force=True)
    (add,) = await changes_once_accepted(builder_for(state, disk), Verb.MANAGE, args, state.name)
    assert add.change.member.path == disk.path


async def test_erasing_the_only_copy_in_sight_needs_the_name_of_its_array(tmp_path):
    host, paths = disks.Host(tmp_path), [disks.image(tmp_path, name) for name in "ab"]
    state = await host.create(disks.create_request(*paths, clean=True))
    stopped = replace(state, active=False, running=())
    builder = builder_for(stopped, *(await host.members.look(paths[:1])).values())
    *_, erase = await changes_once_accepted(
        builder, Verb.ERASE, EraseArgs("p", paths[0]), state.name
    )
    assert erase.change.path == paths[0]


@pytest.mark.parametrize("verb", [Verb.ADD, Verb.ATTACH])
async def test_overwriting_newer_data_needs_the_name_of_its_array(tmp_path, verb):
    """The array was adopted from its failed member, and the good one returns."""
    host, paths = disks.Host(tmp_path), [disks.image(tmp_path, name) for name in "ab"]
    state = await host.create(disks.create_request(*paths, clean=True))
    failure = FailMember(state.uuid, state.members[1].device, "EIO")
    failed = apply_change(state, failure, others=())
    await host.write_superblocks(disks.entry(failed, 4))
    adopted = replace(state, members=state.members[1:])
    builder = builder_for(adopted, scan_device(paths[0]))
    args = ManageArgs("p", state.name, (MemberStep(verb, paths[0]),), force=True)
    (add,) = await changes_once_accepted(builder, Verb.MANAGE, args, state.name)
    assert add.change.member.path == paths[0]


def test_the_option_can_be_repeated():
    command = grammar.parse(["--grow", "r", "--size=1M", "--accept-risk=r", "--accept-risk=s"])
    assert grow_args(command).accept_risk == ("r", "s")
