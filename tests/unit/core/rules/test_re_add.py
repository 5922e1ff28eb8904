"""State changes for re-added members, deferred fences and sites."""

from dataclasses import replace

import pytest

from mdcluster.core.model import changes
from mdcluster.core.model.array import SyncKind
from mdcluster.core.model.ids import CommitVersion
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.site_placement import placement_problem, sites_without_full_copy
from tests.unit.core.samples import (
    ARRAY,
    MIB_SECTORS,
    N1,
    N2,
    A,
    B,
    C,
    D,
    apply_changes,
    create_change,
    new_member,
    refusal,
    running_array,
)


def fail(device):
    return changes.FailMember(ARRAY, device, "", io_error=True)


def re_add(device):
    return changes.ReAddMember(ARRAY, device, "")


def resynced(state):
    state = apply_changes(state, changes.BeginSync(ARRAY, SyncKind.BITMAP))
    return apply_changes(state, changes.EndSync(ARRAY, state.last_sync_serial, (N2,)))


def after_site_loss(state, *devices, aware=False):
    end = changes.EndIncarnation(
        ARRAY, N2, lost_bits=True, unsent_failures=() if aware else devices
    )
    state = apply_changes(state, changes.DeferFence(ARRAY, N2, devices), end)
    return apply_changes(resynced(state), changes.CompactRoles(ARRAY))


@pytest.mark.parametrize("aware", [False, True])
def test_a_lost_site_returns_by_bitmap_unless_its_host_wrote_without_it(aware):
    state = after_site_loss(running_array(N1, N2), B, aware=aware)
    assert "may still write" in refusal(state, re_add(B))
    state = apply_changes(state, changes.CompleteFence(ARRAY, N2), re_add(B))
    assert state.member(B).bitmap_covered != aware


@pytest.mark.parametrize(("lost", "by_bitmap"), [((B, D), True), ((A, C), False)])
def test_a_raid10_keeps_its_roles_so_first_copies_are_recovered_in_full(lost, by_bitmap):
    whole = running_array(N1, N2, level=10, raid_disks=4)
    state = apply_changes(
        after_site_loss(whole, *lost), changes.CompleteFence(ARRAY, N2), *map(re_add, lost[::-1])
    )
    for device in lost:
        member = state.member(device)
        assert (member.role, member.bitmap_covered) == (whole.member(device).role, by_bitmap)


def test_a_recovery_continues_after_each_failure():
    state = apply_changes(running_array(), fail(B), changes.AddMember(ARRAY, new_member(C, -1)))
    for position in (8 * MIB_SECTORS, 24 * MIB_SECTORS, 4 * MIB_SECTORS):
        state = apply_changes(state, changes.BeginSync(ARRAY, SyncKind.RECOVER))
        state = apply_changes(
            state, changes.Checkpoint(ARRAY, state.last_sync_serial, position), fail(C), re_add(C)
        )
    member = state.member(C)
    assert (member.bitmap_covered, member.full_recovery, member.resume_sectors) == (
        True,
        True,
        24 * MIB_SECTORS,
    )


def test_a_spare_takes_only_the_role_of_its_own_site():
    state = apply_changes(
        running_array(), changes.SetSites(ARRAY, ((A, "east"), (B, "west"))), fail(B)
    )
    assert sites_without_full_copy(state) == ("west",)
    for device, site, role in ((C, "east", -1), (D, "west", 1)):
        state = apply_changes(
            state, changes.AddMember(ARRAY, replace(new_member(device, -1), site=site))
        )
        assert state.member(device).role == role


@pytest.mark.parametrize(
    ("level", "sites", "words"),
    [
        (1, "ew", ""),
        (1, "ee", "all its devices are at site e"),
        (10, "ewew", ""),
        (10, "eeww", "in this order: /dev/dev-a /dev/dev-c /dev/dev-b /dev/dev-d"),
        (10, "eeew", "the same number"),
    ],
)
def test_a_new_array_needs_a_copy_at_each_site(level, sites, words):
    members = tuple(
        replace(new_member(device, role), site=site, path=f"/dev/{device}")
        for role, (device, site) in enumerate(zip((A, B, C, D), sites, strict=False))
    )
    made = replace(
        create_change(), members=members, level=level, raid_disks=len(members), layout=0x102
    )
    problem = str(placement_problem(made) or "")
    assert words in problem and bool(words) == bool(problem)


@pytest.mark.parametrize(("on_members", "shows"), [(20, 10), (22, 22)])
def test_a_member_that_fails_as_it_returns_is_not_an_old_copy(on_members, shows):
    state = running_array()
    for one, seq in ((fail(B), 10), (re_add(B), 20), (fail(B), on_members)):
        state = apply_change(state, one, others=(), on_members=CommitVersion(1, seq))
    assert state.member(B).version_at_failure == CommitVersion(1, shows)
