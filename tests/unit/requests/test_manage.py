"""Requests with several member changes, and checks of the data on the named devices."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from uuid import UUID

import pytest

from mdcluster.control.verbs import AdoptArgs, GrowArgs, ManageArgs, MemberArgs, MemberStep, Verb
from mdcluster.core.model import (
    AddMember,
    AdoptArray,
    DeviceId,
    FailMember,
    RemoveMember,
    ReplaceMember,
)
from mdcluster.errors import IF_OVERWRITTEN
from mdcluster.members.look import Look
from mdcluster.requests import RequestError, Requests, Wish
from tests.unit.members import kit as disks
from tests.unit.metadata import images
from tests.unit.requests import kit

A, B, C, D = "/dev/a", "/dev/b", "/dev/c", "/dev/d"


class Devices:
    paths: Mapping[DeviceId, str] = {disks.device(0): A, disks.device(1): B}
    former_paths: Mapping[DeviceId, str] = {}

    async def look(self, paths: Iterable[str]) -> dict[str, Look]:
        return {path: kit.seen(path) for path in paths if path.startswith("/dev/")} | {
            path: Look(path, problem=f"{path}: cannot be opened") for path in paths if path == "/no"
        }

    async def present(self) -> Mapping[DeviceId, str]:
        return self.paths

    async def adoption(self, paths: object, name: object, force: bool) -> AdoptArray:
        raise AssertionError


async def test_what_the_cluster_has_is_not_adopted() -> None:
    """The refusal must not suggest `--force`, which is for members of a cluster that is gone."""

    class Members(Devices):
        async def look(self, paths: Iterable[str]) -> dict[str, Look]:
            ours = replace(images.superblock(), set_uuid=UUID(kit.ARRAY))
            return {path: replace(kit.seen(path), superblock=ours) for path in paths}

    view = kit.view(kit.mirror())
    with pytest.raises(RequestError, match="/dev/a already belongs to array data of this cluster"):
        await Requests(Members(), lambda: view).wishes(Verb.ADOPT, AdoptArgs("p", (A,)))


async def test_a_member_that_is_gone_is_known_by_the_path_that_it_had() -> None:
    class Members(Devices):
        paths = {disks.device(0): A}  # noqa: RUF012
        former_paths = {disks.device(1): "/no"}  # noqa: RUF012

    view = kit.view(kit.mirror())
    requests = Requests(Members(), lambda: view)
    (wish,) = await requests.wishes(Verb.FAIL, MemberArgs("p", "data", "/no"))
    assert isinstance(wish.change, FailMember) and wish.change.device == disks.device(1)


async def manage(*steps: tuple[str, ...]) -> tuple[Wish, ...]:
    view = kit.view(kit.mirror())
    asked = tuple(MemberStep(Verb(verb), *devices) for verb, *devices in steps)
    return await Requests(Devices(), lambda: view).wishes(
        Verb.MANAGE, ManageArgs("p", "data", asked)
    )


async def test_each_step_is_meant_of_what_those_before_it_leave() -> None:
    wishes = await manage(("fail", A), ("remove", "faulty"), ("add", C), ("replace", B, C))
    fail, remove, add, replace = (wish.change for wish in wishes)
    assert isinstance(fail, FailMember) and fail.device == disks.device(0)
    assert isinstance(remove, RemoveMember) and remove.device == disks.device(0)
    assert isinstance(add, AddMember) and add.member.path == C
    assert isinstance(replace, ReplaceMember)
    assert (replace.device, replace.by) == (disks.device(1), add.member.device)
    told = [(wish.step.verb, wish.step.device) for wish in wishes if wish.step]
    assert told == [("fail", A), ("remove", A), ("add", C), ("replace", B)]


async def test_a_word_that_no_member_fits_asks_for_nothing() -> None:
    assert await manage(("remove", "faulty"), ("fail", "detached")) == ()


async def test_a_mistake_in_the_last_step_is_found_before_the_first_is_made() -> None:
    with pytest.raises(RequestError, match="/no: cannot be opened"):
        await manage(("fail", A), ("remove", A), ("add", "/no"))


async def test_the_first_step_that_is_refused_is_told_not_what_follows_from_it() -> None:
    """The second `--fail` is refused. Errors of the later steps would hide that cause."""
    with pytest.raises(RequestError, match=f"cannot set {B} faulty: it has the last copy"):
        await manage(("fail", A), ("fail", B), ("remove", B), ("add", "/no"))


async def test_force_is_asked_for_with_all_that_it_would_overrule() -> None:
    """The user must see the contents of every new member before repeating with `--force`."""

    class Used(Devices):
        async def look(self, paths: Iterable[str]) -> dict[str, Look]:
            held = {C: "swap space", D: "an xfs file system"}
            found = await super().look(paths)
            return {path: replace(seen, foreign=held[path]) for path, seen in found.items()}

    view = kit.view(kit.mirror())
    steps = (MemberStep(Verb.ATTACH, C), MemberStep(Verb.ATTACH, D))
    for verb, args in (
        (Verb.MANAGE, ManageArgs("p", "data", steps)),
        (Verb.GROW, GrowArgs("p", "data", 4, devices=(C, D))),
    ):
        with pytest.raises(RequestError) as refused:
            await Requests(Used(), lambda: view).wishes(verb, args)
        told = str(refused.value)
        assert f"{C} appears to contain swap space" in told
        assert f"{D} appears to contain an xfs file system; {IF_OVERWRITTEN}" in told
        assert told.count(IF_OVERWRITTEN) == 1
        assert len(await Requests(Used(), lambda: view).wishes(verb, args._replace(force=True))) > 1
