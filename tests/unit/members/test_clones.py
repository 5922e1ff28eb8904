"""Storage snapshots beside their members: naming, erasing, reusing and importing them."""

import re
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

import mdcluster
from mdcluster.control import verbs
from mdcluster.control.verbs import Verb
from mdcluster.core.model.changes import DeviceClaim, FailMember, SetPaused, SplitMember, StopArray
from mdcluster.core.model.ids import CommitVersion
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies import importing
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.copies.twins import Answer, Clone, Original, Sighting, Undecided, identify
from mdcluster.core.rules.hints import restore_mirror_hint
from mdcluster.core.rules.snapshots import new_snapshot
from mdcluster.errors import RequestError
from mdcluster.handlers.clone_monitor import clone_waits
from mdcluster.members import overwriting
from mdcluster.members.discovery.device_scan import scan_device
from mdcluster.members.errors import MembersError
from tests.unit.md.driver_suite import unfinished_repair
from tests.unit.members import kit
from tests.unit.members.kit import ARRAY, Host
from tests.unit.requests.kit import request_builder, view

OLD, NEW = CommitVersion(1, 2), CommitVersion(1, 3)


async def mirror(folder):
    host, paths = Host(folder), [kit.image(folder, name) for name in "ab"]
    return host, await host.create(kit.create_request(*paths, clean=True)), paths


async def build(host, verb, *args, **more):
    builder = request_builder(host.members, lambda: view(*host.members.access.arrays()))
    requests = await builder.build_changes(verb, verbs.ARGS[verb]("p", *args, **more))
    return [request.change for request in requests]


@pytest.mark.parametrize(
    ("named", "others", "found"),
    [
        (Sighting("x", NEW), [], None),
        (Sighting("x", OLD, is_outdated=True), [], Undecided(())),
        (Sighting("x", NEW), [Sighting("y", OLD, is_attached=True)], Clone("y")),
        (Sighting("x", NEW), [Sighting("y", OLD)], Original()),
        (Sighting("x", NEW), [Sighting("y", NEW)], Undecided(("y",))),
        (Sighting("x", NEW), [Sighting("y", OLD, is_known=True)], Undecided(("y",))),
    ],
)
def test_which_twin_is_the_member(named, others, found):
    assert identify(named, others, Answer(), is_in_use=True) == found


async def test_a_clone_is_reported_and_erased_but_never_taken_for_the_member(tmp_path):
    host, _, (a, b) = await mirror(tmp_path)
    clone, before = shutil.copy(a, f"{a}-clone"), Path(a).read_bytes()
    for verb, *args in (
        *((verb, clone) for verb in (Verb.FAIL, Verb.REMOVE, Verb.READD, Verb.REPLACE)),
        (Verb.ACTION, verbs.SyncActionName.REPAIR, clone),
        (Verb.SPLIT, "snap", clone),
        (Verb.ASSEMBLE, (clone, b)),
    ):
        with pytest.raises(RequestError, match="is a copy of member"):
            await build(host, verb, "data", *args)
    assert [wait.by for wait in clone_waits(host.members, "n")] == [("n", kit.device(0))]
    with pytest.raises(RequestError, match="appears to be a clone"):
        await build(host, Verb.ATTACH, "data", clone)
    assert await build(host, Verb.ATTACH, "data", clone, force=True)
    (erase,) = await build(host, Verb.ERASE, clone)
    assert "is a member" in str(await host.members.eraser.erase(ARRAY, erase.device, a, True))
    assert await host.members.eraser.erase(ARRAY, erase.device, clone, False) is None
    assert scan_device(clone).member_ids is None
    # A second path to the member passes for a clone until it is written.
    with pytest.raises(MembersError, match="another path"):
        overwriting.erase_metadata(a, replace(scan_device(a), twin=Clone(a)), host.gate.check)
    assert Path(a).read_bytes() == before
    renamed = shutil.move(a, f"{a}-renamed")
    with pytest.raises(RequestError, match="is not a member"):
        await build(host, Verb.FAIL, "data", kit.image(tmp_path, "a"))
    assert (await build(host, Verb.FAIL, "data", renamed))[0].device == kit.device(0)


async def test_an_import_outlives_its_writers_and_keeps_the_unreadable_ranges(tmp_path):
    host, state, paths = await mirror(tmp_path)
    host.set_entry(commit := kit.entry(replace(state, unreadable=((8, 16),)), 3))
    await host.write_superblocks(commit)
    clones = [shutil.copy(path, f"{path}-clone") for path in paths]
    with pytest.raises(RequestError, match="not a clone"):
        await build(host, Verb.ADOPT, (clones[0], paths[1]), "copy", True, clone=True)
    host.set_entry(commit := kit.entry(state, 4))
    await host.write_superblocks(commit)
    for number in (1, 2):  # One writer dies before the commit, and the next one after it.
        (create,) = await build(host, Verb.ADOPT, clones, "copy", clone=True)
        assert not isinstance(
            await host.members.claims.write_nonces(2, create.array, create.members, True), Refusal
        )
        host = Host(tmp_path, number)
        host.set_entry(commit)
    host.set_entry(made := kit.entry(kit.state_after(None, create)))
    assert (await host.write_superblocks(made))[1] == ()
    scans = [scan_device(path, probe=False) for path in (*paths, *clones)]
    assert [seen.array for seen in scans] == [ARRAY, ARRAY, create.array, create.array]
    assert len({seen.device for seen in scans}) == 4 and made.state.unreadable == ((8, 16),)


@pytest.mark.parametrize(
    ("level", "was_running", "versions", "sources", "risks"),
    [
        (1, False, (NEW, NEW), "ab", 0),
        (1, True, (NEW, NEW), "a", 0),
        (1, False, (OLD, NEW), "b", 1),
        (10, False, (NEW, NEW, NEW, NEW), "abcd", 0),
        (10, True, (NEW, NEW, NEW, NEW), "ac", 1),
        (10, False, (NEW, NEW, OLD, OLD), "", 0),
    ],
)
def test_an_import_has_the_data_of_one_moment(level, was_running, versions, sources, risks):
    paths = "abcd"[: len(versions)]
    create = kit.create_request(*paths, level=level, raid_disks=len(paths), clean=True)
    state = kit.state_after(None, create, runners=kit.INCARNATIONS if was_running else ())
    rows = zip(paths, versions, Copies(state), strict=True)
    plan = importing.plan_import([importing.Image(p, v, state, copy) for p, v, copy in rows])
    if sources:
        assert ("".join(one.path for one in plan.sources), len(plan.risks)) == (sources, risks)
    else:
        assert plan.code == Code.INVALID


def test_an_import_takes_the_member_that_an_unfinished_repair_trusts():
    state = kit.state_after(None, kit.create_request("a", "b", clean=True), runners=())
    state = replace(state, scrub=unfinished_repair(1))
    rows = zip("ab", Copies(state), strict=True)
    plan = importing.plan_import([importing.Image(path, NEW, state, copy) for path, copy in rows])
    assert ([one.path for one in plan.sources], plan.are_equal) == (["b"], False)


@pytest.mark.parametrize(("count", "trusted"), [(n, x) for n in (3, 5) for x in range(n)])
def test_the_resync_of_an_odd_raid10_does_not_overwrite_the_trusted_snapshot(count, trusted):
    paths = "abcde"[:count]
    create = kit.create_request(*paths, level=10, raid_disks=count, clean=True)
    state = replace(kit.state_after(None, create), scrub=unfinished_repair(trusted))
    rows = zip(paths, Copies(state), strict=True)
    images = [importing.Image(path, NEW, state, copy) for path, copy in rows]
    sources = importing.plan_import(images).sources
    assert images[trusted] in sources and images[trusted - 1] not in sources
    del images[trusted - 2]
    assert "that a repair trusts" in importing.plan_import(images).risks[0]


async def test_a_release_with_a_distrusted_member_needs_the_name_of_its_array(tmp_path):
    host, state, _ = await mirror(tmp_path)
    host.set_entry(kit.entry(replace(state, scrub=unfinished_repair(1)), 3))
    builder = request_builder(host.members, lambda: view(*host.members.access.arrays()))
    args = verbs.ReleaseArgs("p", "data", force=True)
    with pytest.raises(RequestError, match="--action=repair --trust="):
        await builder.build_changes(Verb.RELEASE, args)
    (request,) = await builder.build_changes(Verb.RELEASE, args._replace(accept_risk=("data",)))
    assert "raid device 0 has unrepaired damage" in request.warning


async def test_the_advice_after_wipefs_is_accepted(tmp_path):
    host, state, paths = await mirror(tmp_path)
    host.set_entry(kit.entry(replace(kit.state_after(state, StopArray(ARRAY)), exclusive=True)))
    for path in paths:
        with open(path, "r+b") as file:
            file.write(bytes(4100))
    assert len(await build(host, Verb.CREATE, "data", 1, 2, paths, run=True)) == 2
    assert len(await build(host, Verb.ERASE, paths[0])) == 2
    assert (await build(host, Verb.ASSEMBLE, "data", paths, force=True))[-1].exclusive
    blank = [kit.image(tmp_path, name) for name in "ab"]
    with pytest.raises(RequestError) as refused:
        await build(host, Verb.CREATE, "data", 1, 2, blank, run=True)
    assert list(map(str, refused.value.refusal.cures)) == ["mdcadm --forget data"]


@pytest.mark.parametrize("verb", [Verb.FAIL, Verb.REMOVE])
@pytest.mark.parametrize("wiped_at", [4096, 256 << 10], ids=["superblock", "cluster area"])
async def test_a_stopped_array_keeps_its_only_intact_member(tmp_path, verb, wiped_at):
    host, state, (a, b) = await mirror(tmp_path)
    shutil.copy(a, f"{a}-clone")
    host.set_entry(stop := kit.entry(kit.state_after(state, StopArray(ARRAY)), 3))
    await host.write_superblocks(stop)
    host.members.registry.forget(kit.device(0))
    assert await build(host, verb, "data", a)
    with open(b, "r+b") as file:
        file.seek(wiped_at)
        file.write(bytes(8192))
    with pytest.raises(RequestError, match="last intact copy"):
        await build(host, verb, "data", a, force=True)
    assert await build(host, verb, "data", b)


async def test_one_command_cannot_fail_both_intact_members_of_a_stopped_array(tmp_path):
    host, paths = Host(tmp_path), [kit.image(tmp_path, name) for name in "abc"]
    state = await host.create(kit.create_request(*paths, raid_disks=3, clean=True))
    host.set_entry(stop := kit.entry(kit.state_after(state, StopArray(ARRAY)), 3))
    await host.write_superblocks(stop)
    with open(paths[2], "r+b") as file:
        file.write(bytes(8192))
    steps = tuple(verbs.MemberStep(Verb.FAIL, path) for path in paths[:2])
    assert await build(host, Verb.MANAGE, "data", steps[:1])
    with pytest.raises(RequestError, match="last intact copy"):
        await build(host, Verb.MANAGE, "data", steps)


def test_the_member_that_an_unfinished_repair_trusts_is_not_split_off():
    create = kit.create_request(*"abc", raid_disks=3, clean=True)
    state = replace(kit.state_after(None, create), scrub=unfinished_repair(2))
    other, trusted = (
        new_snapshot(state, SplitMember(ARRAY, kit.device(n), "uuid", "backup", 0), (), force=True)
        for n in (1, 2)
    )
    assert (other.device, trusted.code) == (kit.device(1), Code.BUSY)


async def test_a_mirror_beside_its_clone_counts_as_intact(tmp_path):
    host, state, (a, b) = await mirror(tmp_path)
    host.set_entry(stop := kit.entry(kit.state_after(state, StopArray(ARRAY)), 3))
    await host.write_superblocks(stop)
    other = kit.Host(tmp_path, path_cache=tmp_path / "cache")
    other.entries = host.entries
    await other.members.present()
    await other.members.registry.save_paths()
    shutil.copy(b, f"{b}-clone")
    other.members.registry.forget(kit.device(1))
    assert await build(other, Verb.FAIL, "data", a)


def test_a_paused_array_is_resumed_before_a_re_add():
    changes = SetPaused(ARRAY, True, 1), FailMember(ARRAY, kit.device(0), "")
    create = kit.create_request("a", "b", clean=True)
    state = kit.state_after(None, create, *changes, runners=kit.INCARNATIONS)
    assert restore_mirror_hint(state).cures[0].commands[0] == ("mdcadm", "--resume", "data")


async def test_each_node_refuses_a_disk_that_its_md_cannot_attach(tmp_path, monkeypatch):
    host, *_ = await mirror(tmp_path)
    host.runs_array, new = True, kit.new_member(kit.image(tmp_path, "c"), 2, -1)
    ((device, nonce),) = await host.members.claims.write_nonces(2, ARRAY, (new,), True)
    kit.give_block_size(monkeypatch, new.path, 8192)
    found = await host.members.verifier.prepare([DeviceClaim(device, new.path, nonce)])
    assert "a running array cannot take it" in found.missing[0][1]
    with pytest.raises(RequestError, match="a running array cannot take it"):
        await build(host, Verb.ADD, "data", new.path, force=True)


def test_no_module_claims_or_erases_without_a_permit():
    sources = Path(mdcluster.__file__).parent.rglob("*.py")
    uses = re.compile(r"(?<![=\w])claim_disk\b")
    users = {path.name for path in sources if uses.search(path.read_text())}
    assert users == {"claims.py", "overwriting.py"}
