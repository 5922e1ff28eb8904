"""Syncs and reads of disputed sectors. A letter stands for a sector, and "?" is unreadable."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

import mdcluster
from mdcluster.core.local.read_pinning import must_pin
from mdcluster.core.model.array import ActiveSync, MemberState, Mismatch, RepairPolicy, SyncKind
from mdcluster.core.model.changes import AdoptArray
from mdcluster.core.model.syncs import ScrubPhase
from mdcluster.core.rules.copies.reads import (
    copies_from_first,
    members_to_avoid,
    passed_over,
    sync_sources,
)
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.sync import mismatches, scrubs
from mdcluster.md.results import DriverError
from mdcluster.md.salvage import PartialRead
from mdcluster.md.sector_sync import SectorSync
from mdcluster.members import sector_backups
from tests.support.md_builders import make_scrub
from tests.unit.md.driver_suite import array, device, member, unfinished_repair

TIE, FIRST_OUTVOTED = ((0,), (1,)), ((1, 2), (0,))
RETURNING = {"state": MemberState.RECOVERING, "bitmap_covered": True}
NEW = {"state": MemberState.RECOVERING}


def mirror(count, groups=None, last=None, **fields):
    members = [member(n) for n in range(count)]
    members[-1] = replace(members[-1], **last or {})
    listed = () if groups is None else (Mismatch(0, 1, groups),)
    shape = {"raid_disks": count, "members": tuple(members), "resync_sectors": None}
    return replace(array(), **shape, mismatches=listed, **fields)


def sync(state, kind, *copies):
    """Return the copies after the sync, with "m" for poison, and the saved data by member."""
    saved = {}
    scrub = make_scrub(
        mismatches.repair_policy(state),
        lambda uuid, _, data: saved.update({state.member(uuid).number: data[::512].decode()}),
        Copies(state),
    )
    return copies_after(scrub, state, kind, copies), saved


def copies_after(scrub, state, kind, copies, unit_sectors=1):
    read = [
        PartialRead.joined(
            [
                PartialRead.all_poison(n, n + 1) if letter == "?" else letter.encode() * 512
                for n, letter in enumerate(copy)
            ]
        )
        for copy in copies
    ]
    pairs, sources = list(zip(state.members, read, strict=True)), len(state.in_sync)
    job = SectorSync(scrub, kind, (0, len(copies[0])), unit_sectors, state.unreadable)
    after = [bytearray(copy.encode()) for copy in copies]
    for index, at, data, _ in job.plan(pairs[:sources], pairs[sources:]).writes:
        after[index][at : at + len(data) // 512] = data[::512]
    return [one.decode() for one in after]


@pytest.mark.parametrize(
    ("state", "before", "target", "saved"),
    [
        (mirror(2, TIE, RETURNING), ("xn", "ao"), "xn", {1: "a"}),
        (mirror(3, FIRST_OUTVOTED, RETURNING), ("xn", "an", "ao"), "an", {}),
        (mirror(3, FIRST_OUTVOTED, NEW), ("x", "a", "\0"), "a", {}),
        (mirror(3, (), RETURNING), ("x", "a", "a"), "a", {}),
        (mirror(3, TIE, NEW | {"role": 1, "replacement": True}), ("x", "a", "\0"), "a", {}),
        (mirror(3, FIRST_OUTVOTED, RETURNING), ("n", "n", "a"), "n", {2: "a"}),
    ],
)
def test_a_recovery_gives_damage_no_majority(state, before, target, saved):
    assert sync(state, SyncKind.RECOVER, *before) == ([*before[:-1], target], saved)


def test_a_resync_saves_only_disputed_data_and_passes_over_an_outvoted_source():
    assert sync(mirror(2, TIE), SyncKind.BITMAP, "xn", "ao") == (["xn"] * 2, {1: "a"})
    state = mirror(3, FIRST_OUTVOTED)
    assert sync(state, SyncKind.BITMAP, "xn", "ao", "ao") == (["ao"] * 3, {0: "x"})


@pytest.mark.parametrize(("trusted", "kept"), [(None, "aaa"), (device(0), "xaa")])
def test_a_repair_keeps_the_trusted_copy_or_the_majority(trusted, kept):
    state = mirror(3, sync=ActiveSync(1, SyncKind.REPAIR, 0, trusted=trusted))
    after, saved = sync(state, SyncKind.REPAIR, "x?a", "aay", "aaa")
    assert (after, saved[1]) == ([kept] * 3, "y")


@pytest.mark.parametrize(
    ("policy", "copies", "kept"),
    [
        (RepairPolicy(), ("xa", "aa", "aa"), "xa"),
        (RepairPolicy(by_majority=True), ("xaa", "aya", "aaz"), "aaa"),
        (RepairPolicy(by_majority=True), ("x", "y", "z"), "x"),
        (RepairPolicy(by_majority=True), ("x", "y", "y", "x"), "x"),
        (RepairPolicy(by_majority=True), ("?", "?", "a"), "a"),
        (RepairPolicy(by_majority=True, trusted=device(2)), ("xx", "xa", "a?"), "ax"),
        (RepairPolicy(by_majority=True, trusted="elsewhere"), ("x", "a", "a"), "a"),
    ],
)
def test_the_copy_that_a_repair_keeps(policy, copies, kept):
    assert set(copies_after(make_scrub(policy), mirror(len(copies)), SyncKind.REPAIR, copies)) == {
        kept
    }


def test_a_check_lists_who_agrees():
    copies_after(scrub := make_scrub(), mirror(3), SyncKind.CHECK, ("xxaa?a", "aaaya?", "aaaaaz"))
    assert scrub.take_mismatches() == (
        Mismatch(0, 2, ((1, 2), (0,))),
        Mismatch(3, 4, ((0, 2), (1,))),
        Mismatch(5, 6, ((0,), (2,))),
    )
    assert scrub.take_mismatches() == ()


def test_a_repair_saves_exactly_the_data_that_it_overwrites():
    saved = []
    scrub = make_scrub(RepairPolicy(by_majority=True, saves=True), lambda *one: saved.append(one))
    copies_after(scrub, mirror(3), SyncKind.REPAIR, ("x?a", "aay", "aaa"))
    assert saved == [(device(0), 0, b"x" * 512), (device(1), 2, b"y" * 512)]


@pytest.mark.parametrize(
    ("kind", "target"), [(SyncKind.RECOVER, "amaa"), (SyncKind.REPAIR, "ooaa")]
)
def test_a_repair_brings_a_recovering_member_no_poison(kind, target):
    state = mirror(2, last=NEW, unreadable=((1, 2),))
    assert copies_after(make_scrub(), state, kind, ("a?aa", "oooo"), unit_sectors=2)[1] == target


@pytest.mark.parametrize(
    ("phase", "kept", "saved"),
    [
        (ScrubPhase.DUE, "a", {0: "x"}),
        (ScrubPhase.TRUSTED_LEFT, "a", {0: "x"}),
        (ScrubPhase.MEMBERS_CHANGED, "x", {1: "a"}),
        (ScrubPhase.CANCELLED, "x", {}),
    ],
)
def test_a_resync_respects_an_unfinished_repair(phase, kept, saved):
    state = mirror(2, scrub=unfinished_repair(1, phase=phase))
    assert sync(state, SyncKind.BITMAP, "x", "a") == ([kept] * 2, saved)
    assert sync_sources(state) == {device("xa".index(kept))}


@pytest.mark.parametrize(("trusted", "saved"), [(1, {1: "a"}), (0, {})])
def test_a_returning_members_data_is_saved_if_it_was_trusted(trusted, saved):
    state = mirror(
        2, last=RETURNING, scrub=unfinished_repair(trusted, phase=ScrubPhase.TRUSTED_LEFT)
    )
    assert sync(state, SyncKind.RECOVER, "x", "a") == (["x"] * 2, saved)
    assert bool(
        make_scrub(copies=Copies(state)).rules(SyncKind.RECOVER).permit_copy((0, 1))
    ) != bool(saved)


def test_a_full_recovery_saves_a_trusted_members_data_however_much_it_differs():
    state = mirror(2, last=NEW, scrub=unfinished_repair(1, phase=ScrubPhase.TRUSTED_LEFT))
    assert sync(state, SyncKind.RECOVER, "x" * 128, "a" * 128)[1] == {1: "a" * 128}
    assert (
        not make_scrub(copies=Copies(state)).rules(SyncKind.RECOVER).permit_filling_blank_members()
    )


@pytest.mark.parametrize(("role", "avoided"), [(1, (0,)), (0, (0, 2))])
def test_reads_may_take_a_trusted_members_replacement_as_soon_as_it_is_in_sync(role, avoided):
    new = {**NEW, "role": role, "replacement": True}
    copies = Copies(replace(mirror(3, last=new, scrub=unfinished_repair(1)), raid_disks=2))
    assert {*passed_over(copies)} == {*members_to_avoid(copies, "")} == {*map(device, avoided)}


@pytest.mark.parametrize("kind", [SyncKind.REPAIR, SyncKind.BITMAP])
@pytest.mark.parametrize("crash", [None, 0])
def test_a_sync_keeps_the_first_copy_where_the_trusted_member_has_none(kind, crash):
    """After a crash, the kernel's applications have read that copy."""
    sync = ActiveSync(1, kind, 0, trusted=device(1) if kind is SyncKind.REPAIR else None)
    state = replace(array(10, 5), sync=sync, scrub=unfinished_repair(1), repair_sectors=crash)
    rules = make_scrub(mismatches.repair_policy(state), copies=Copies(state)).rules(kind)
    assert rules.choose(128, [(member(2), b"first"), (member(3), b"second")]) == b"first"
    assert sync_sources(state) == set(map(device, (1, 2, 3, 4)))


def test_a_degraded_raid10_notices_a_trusted_second_copy_although_every_member_is_a_source():
    state = replace(array(10, 5), scrub=unfinished_repair(1))
    state = replace(state, members=state.members[:4])
    assert len(sync_sources(state)) == 4 and not copies_from_first(state)


@pytest.mark.parametrize("due", ["repair_sectors", "resync_sectors"])
def test_a_recovery_after_a_crash_brings_the_data_that_applications_read(due):
    """The returning member may become the first. It lacks a torn write, as does one source."""
    state = mirror(3, last=RETURNING, scrub=unfinished_repair(None, phase=ScrubPhase.OVERRULED))
    assert sync(replace(state, **{due: 0}), SyncKind.RECOVER, "n", "o", "o")[0] == list("non")


@pytest.mark.parametrize(
    ("dropped", "kept", "source"),
    [
        (None, unfinished_repair(1), 1),
        (unfinished_repair(0), unfinished_repair(1), 1),
        (unfinished_repair(1, phase=ScrubPhase.TRUSTED_LEFT), None, 0),
    ],
)
def test_only_the_trust_of_the_kept_half_outlasts_a_fork(dropped, kept, source):
    half = mirror(2, scrub=kept, active=False)
    change = AdoptArray(half.uuid, half, (), 0)
    state = scrubs.follow(mirror(2, scrub=dropped), half, change)
    assert sync_sources(state) == {device(source)}


def test_the_repair_of_a_bad_sector_leaves_its_neighbour():
    state = mirror(2, sync=ActiveSync(1, SyncKind.REPAIR, 0, background=True, span=((0, 2),)))
    assert sync(state, SyncKind.REPAIR, "?x", "aa") == (["ax", "aa"], {})


@pytest.mark.parametrize(("old", "saved"), [("a", {1: "a"}), ("f", {}), ("\0", {})])
def test_a_new_members_data_is_saved_only_if_it_is_the_arrays(old, saved):
    state = mirror(2, last=NEW, unreadable=((0, 1),))
    after, found = sync(state, SyncKind.RECOVER, "?" + "a" * 199, old * 200)
    assert (after[1], found) == ("m" + "a" * 199, saved)


@pytest.mark.parametrize(("earlier", "saved"), [("a", 1), ("f", 0)])
def test_damage_that_fills_a_range_does_not_make_a_trusted_disk_foreign(earlier, saved):
    """The trusted member 7 was removed, and its disk may have been added anew."""
    state = mirror(2, last=NEW, scrub=unfinished_repair(7, phase=ScrubPhase.TRUSTED_LEFT))
    losses = []
    scrub = make_scrub(None, lambda *loss: losses.append(loss), Copies(state))
    for copies in ("a" * 128, earlier * 128), ("x" * 128, "a" * 128):
        copies_after(scrub, state, SyncKind.RECOVER, copies)
    assert losses == [(device(1), 0, b"a" * 128 * 512)] * saved


@pytest.mark.parametrize("kind", [SyncKind.BITMAP, SyncKind.RECOVER])
def test_a_raid10_copies_no_outvoted_member_where_a_full_list_names_nobody(kind):
    listed = Mismatch(0, 1, FIRST_OUTVOTED), Mismatch(8, 1 << 30)
    state = replace(array(10, 3), layout=0x103, mismatches=listed, mismatched_sectors=1 << 30)
    rules = make_scrub(copies=Copies(state)).rules(kind)
    assert min(state.in_sync, key=rules.rank).number == 1
    assert not rules.permit_copy_of_first((128, 256))


def test_trust_in_a_raid10s_neighbour_does_not_make_an_outvoted_member_the_source():
    listed = (Mismatch(0, 1, FIRST_OUTVOTED),)
    state = replace(array(10, 4), layout=0x103, mismatches=listed, scrub=unfinished_repair(3))
    rules = make_scrub(copies=Copies(state)).rules(SyncKind.BITMAP)
    assert min(state.members[:3], key=rules.rank).number == 1


def test_a_spare_gets_no_outvoted_members_data_where_a_full_list_names_nobody():
    listed = Mismatch(0, 1, ((1, 7), (0,))), Mismatch(1, 2)
    state = replace(mirror(3, last=NEW), mismatches=listed)
    assert sync(state, SyncKind.RECOVER, "xx", "aa", "\0\0")[0][2] == "aa"


def test_a_check_fills_a_bad_sector_from_the_majority():
    assert sync(mirror(4), SyncKind.CHECK, "?", "x", "a", "a")[0] == list("axaa")


def test_scattered_old_sectors_of_one_range_are_saved_as_one_file():
    state = replace(mirror(2, last=RETURNING), mismatches=(Mismatch(0, 5),))
    assert sync(state, SyncKind.RECOVER, "nnnnnn", "nonono") == (["n" * 6] * 2, {1: "ono"})


def test_an_array_that_differs_everywhere_is_left_to_md():
    wide = replace(mirror(2), mismatches=(Mismatch(0, 1 << 30),))
    for kind, count, is_blind in (
        (SyncKind.CHECK, 0, True),
        (SyncKind.BITMAP, 1 << 30, True),
        (SyncKind.BITMAP, 400, False),
    ):
        rules = make_scrub(copies=Copies(replace(wide, mismatched_sectors=count))).rules(kind)
        assert bool(rules.permit_copy((0, 8))) == is_blind


def test_listed_data_is_not_overwritten_while_the_folder_is_full(tmp_path, monkeypatch):
    monkeypatch.setattr(sector_backups, "REPAIR_BACKUPS_MAX_BYTES", 64 << 10)
    save = sector_backups.SectorBackups(tmp_path).saver_for_sync(lambda: mirror(2, TIE))
    for sector in (8, 9, 0):
        save("d", sector, b"x" * 512)
    assert sorted(x.name.split(".")[1] for x in tmp_path.glob("*/*")) == ["0", "8"]
    with pytest.raises(DriverError, match="move old files"):
        save("e", 0, b"y" * 512)


def test_reads_go_to_the_trusted_member_even_if_it_is_remote_and_write_mostly():
    repair = ActiveSync(1, SyncKind.REPAIR, 0, trusted=device(1))
    state = mirror(2, last={"site": "west", "write_mostly": True}, sync=repair)
    assert members_to_avoid(Copies(state), "east") == (device(0),)
    assert not must_pin(state, frozenset())


def test_reads_avoid_an_outvoted_member_until_a_crash_pins_them():
    state = mirror(3, FIRST_OUTVOTED)
    assert members_to_avoid(Copies(state), "") == (device(0),)
    assert members_to_avoid(Copies(mirror(2, TIE)), "") == ()
    assert must_pin(replace(state, repair_sectors=0), frozenset())


@pytest.mark.parametrize("kind", [SyncKind.CHECK, SyncKind.REPAIR])
def test_a_mismatch_stays_listed_until_all_its_members_were_compared(kind):
    state = mirror(3, FIRST_OUTVOTED, sync=ActiveSync(1, kind, 0))
    assert mismatches.advance(state, 0, ()).mismatches == state.mismatches
    assert mismatches.advance(state, 8, ()).mismatches == ()
    absent = replace(member(0), state=MemberState.FAULTY, role=-1, bitmap_covered=True)
    assert mismatches.advance(state.with_member(absent), 8, ()).mismatches == state.mismatches


def test_only_the_records_make_permits():
    files = Path(mdcluster.__file__).parent.rglob("*.py")
    assert {x.parent.name for x in files if re.search(r"\bPermit\(", x.read_text())} == {"copies"}
