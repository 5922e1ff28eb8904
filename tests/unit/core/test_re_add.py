"""State changes for re-added members, deferred fences and sites."""

from dataclasses import replace

import pytest

from mdcluster.core import model as m
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.sites import placement_problem, without_full_copy
from tests.unit.core.samples import (
    ARRAY,
    MIB,
    N1,
    N2,
    A,
    B,
    C,
    D,
    change,
    create_change,
    mirror,
    new,
    refusal,
)


def fail(device):
    return m.FailMember(ARRAY, device, "", io_error=True)


def re_add(device):
    return m.ReAddMember(ARRAY, device, "")


def resynced(state):
    state = change(state, m.BeginSync(ARRAY, m.SyncKind.BITMAP))
    return change(state, m.EndSync(ARRAY, state.last_serial, (N2,)))


def site_lost(state, *devices, aware=False):
    end = m.EndLife(ARRAY, N2, lost_bits=True, unaware_of=() if aware else devices)
    state = change(state, m.DeferFence(ARRAY, N2, devices), end)
    return change(resynced(state), m.CloseRanks(ARRAY))


@pytest.mark.parametrize("aware", [False, True])
def test_a_lost_site_returns_by_bitmap_unless_its_host_wrote_without_it(aware):
    state = site_lost(mirror(N1, N2), B, aware=aware)
    assert "may still write" in refusal(state, re_add(B))
    state = change(state, m.SettleFence(ARRAY, N2), re_add(B))
    assert state.member(B).by_bitmap != aware


@pytest.mark.parametrize(("lost", "by_bitmap"), [((B, D), True), ((A, C), False)])
def test_a_raid10_keeps_its_roles_so_first_copies_are_recovered_in_full(lost, by_bitmap):
    whole = mirror(N1, N2, level=10, raid_disks=4)
    state = change(site_lost(whole, *lost), m.SettleFence(ARRAY, N2), *map(re_add, lost[::-1]))
    for device in lost:
        member = state.member(device)
        assert (member.role, member.by_bitmap) == (whole.member(device).role, by_bitmap)


def test_a_recovery_continues_after_each_failure():
    state = change(mirror(), fail(B), m.AddMember(ARRAY, new(C, -1)))
    for position in (8 * MIB, 24 * MIB, 4 * MIB):
        state = change(state, m.BeginSync(ARRAY, m.SyncKind.RECOVER))
        state = change(state, m.Checkpoint(ARRAY, state.last_serial, position), fail(C), re_add(C))
    member = state.member(C)
    assert (member.by_bitmap, member.full_recovery, member.resume_sectors) == (True, True, 24 * MIB)


def test_a_spare_takes_only_the_role_of_its_own_site():
    state = change(mirror(), m.SetSites(ARRAY, ((A, "east"), (B, "west"))), fail(B))
    assert without_full_copy(state) == ("west",)
    for device, site, role in ((C, "east", -1), (D, "west", 1)):
        state = change(state, m.AddMember(ARRAY, replace(new(device, -1), site=site)))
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
        replace(new(device, role), site=site, path=f"/dev/{device}")
        for role, (device, site) in enumerate(zip((A, B, C, D), sites, strict=False))
    )
    made = replace(
        create_change(), members=members, level=level, raid_disks=len(members), layout=0x102
    )
    problem = placement_problem(made)
    assert words in problem and bool(words) == bool(problem)


@pytest.mark.parametrize(("projected", "shows"), [(20, 10), (22, 22)])
def test_a_member_that_fails_as_it_returns_is_no_old_copy(projected, shows):
    state = mirror()
    for one, seq in ((fail(B), 10), (re_add(B), 20), (fail(B), projected)):
        state = apply_change(state, one, others=(), projected=m.Stamp(1, seq))
    assert state.member(B).left_at == m.Stamp(1, shows)
