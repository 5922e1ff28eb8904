"""Requests with several member changes, and checks of the data on the named devices."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from uuid import UUID

import pytest

from mdcluster.control.verbs import AdoptArgs, GrowArgs, ManageArgs, MemberArgs, MemberStep, Verb
from mdcluster.core.model.changes import (
    AddMember,
    AdoptArray,
    FailMember,
    RemoveMember,
    ReplaceMember,
)
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.refusal_texts import OVERWRITE_HINT
from mdcluster.errors import RequestError
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.requests.change_request import ChangeRequest
from tests.unit.members import kit as disks
from tests.unit.metadata import images
from tests.unit.requests import kit
from tests.unit.requests.kit import request_builder

A, B, C, D = "/dev/a", "/dev/b", "/dev/c", "/dev/d"


class Devices:
    paths: Mapping[DeviceId, str] = {disks.device(0): A, disks.device(1): B}
    former_paths: Mapping[DeviceId, str] = {}

    async def look(self, paths: Iterable[str]) -> dict[str, DeviceScan]:
        return {path: kit.device_scan(path) for path in paths if path.startswith("/dev/")} | {
            path: DeviceScan(path, problem=f"{path}: cannot be opened")
            for path in paths
            if path == "/no"
        }

    async def present(self) -> Mapping[DeviceId, str]:
        return self.paths

    async def adoption(self, paths: object, name: object, force: bool) -> AdoptArray:
        raise AssertionError


async def test_a_member_of_this_cluster_is_not_adopted() -> None:
    """The refusal must not suggest `--force`, which is for members of a cluster that is gone."""

    class Members(Devices):
        async def look(self, paths: Iterable[str]) -> dict[str, DeviceScan]:
            ours = replace(images.superblock(), set_uuid=UUID(kit.ARRAY))
            return {path: replace(kit.device_scan(path), superblock=ours) for path in paths}

    view = kit.view(kit.mirror())
    with pytest.raises(RequestError, match="/dev/a already belongs to array data of this cluster"):
        await request_builder(Members(), lambda: view).build_changes(
            Verb.ADOPT, AdoptArgs("p", (A,))
        )


async def test_a_member_that_is_gone_is_known_by_the_path_that_it_had() -> None:
    class Members(Devices):
        paths = {disks.device(0): A}  # noqa: RUF012
        former_paths = {disks.device(1): "/no"}  # noqa: RUF012

    view = kit.view(kit.mirror())
    requests = request_builder(Members(), lambda: view)
    (request,) = await requests.build_changes(Verb.FAIL, MemberArgs("p", "data", "/no"))
    assert isinstance(request.change, FailMember) and request.change.device == disks.device(1)


async def manage(*steps: tuple[str, ...]) -> tuple[ChangeRequest, ...]:
    view = kit.view(kit.mirror())
    asked = tuple(MemberStep(Verb(verb), *devices) for verb, *devices in steps)
    return await request_builder(Devices(), lambda: view).build_changes(
        Verb.MANAGE, ManageArgs("p", "data", asked)
    )


async def test_each_step_sees_the_result_of_the_earlier_steps() -> None:
    requests = await manage(("fail", A), ("remove", "faulty"), ("add", C), ("replace", B, C))
    fail, remove, add, replace = (request.change for request in requests)
    assert isinstance(fail, FailMember) and fail.device == disks.device(0)
    assert isinstance(remove, RemoveMember) and remove.device == disks.device(0)
    assert isinstance(add, AddMember) and add.member.path == C
    assert isinstance(replace, ReplaceMember)
    assert (replace.device, replace.by) == (disks.device(1), add.member.device)
    told = [(request.step.verb, request.step.device) for request in requests if request.step]
    assert told == [("fail", A), ("remove", A), ("add", C), ("replace", B)]


async def test_a_keyword_that_matches_no_member_gives_no_change() -> None:
    assert await manage(("remove", "faulty"), ("fail", "detached")) == ()


async def test_an_error_in_the_last_step_is_found_before_the_first_runs() -> None:
    with pytest.raises(RequestError, match="/no: cannot be opened"):
        await manage(("fail", A), ("remove", A), ("add", "/no"))


async def test_only_the_first_refused_step_is_reported() -> None:
    """The second `--fail` is refused. Errors of the later steps would hide that cause."""
    with pytest.raises(RequestError, match=f"cannot set {B} faulty: it has the last copy"):
        await manage(("fail", A), ("fail", B), ("remove", B), ("add", "/no"))


async def test_the_request_for_force_lists_all_warnings() -> None:
    """The user must see the contents of every new member before repeating with `--force`."""

    class Used(Devices):
        async def look(self, paths: Iterable[str]) -> dict[str, DeviceScan]:
            held = {C: "swap space", D: "an xfs file system"}
            found = await super().look(paths)
            return {path: replace(seen, foreign_data=held[path]) for path, seen in found.items()}

    view = kit.view(kit.mirror())
    steps = (MemberStep(Verb.ATTACH, C), MemberStep(Verb.ATTACH, D))
    for verb, args in (
        (Verb.MANAGE, ManageArgs("p", "data", steps)),
        (Verb.GROW, GrowArgs("p", "data", 4, devices=(C, D))),
    ):
        with pytest.raises(RequestError) as refused:
            await request_builder(Used(), lambda: view).build_changes(verb, args)
        told = str(refused.value)
        assert f"{C} appears to contain swap space" in told
        assert f"{D} appears to contain an xfs file system; {OVERWRITE_HINT}" in told
        assert told.count(OVERWRITE_HINT) == 1
        assert (
            len(
                await request_builder(Used(), lambda: view).build_changes(
                    verb, args._replace(force=True)
                )
            )
            > 1
        )
