"""Reservations with silent paths, and on members that the settings do not list."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from mdcluster.core.model.ids import Incarnation
from mdcluster.fence.reservations.commands import ReservationError, key_of
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.runtime.effects.reservations import MemberReservations
from tests.support.fake_san import FakeLun, San


@pytest.mark.parametrize("silent", ["0", "0123456"])
async def test_silent_paths_do_not_stop_a_fence_and_get_only_one_query(tmp_path, silent):
    san = San(tmp_path)
    disk, writer = san.disks[san.d1], san.daemon("a")
    disk.ports = tuple("01234567")
    await san.daemon("b").register(san.d1)
    await writer.reserve(san.d1)
    disk.silent_ports = tuple(silent)
    try:
        assert await writer.preempt(san.d1, Incarnation("b", "1"), rebooted=lambda _: False)
        await writer.refresh(san.d1)
    finally:
        disk.timed_out.set()
    assert {*disk.keys.values()} == {key_of("a")}
    assert sorted(disk.hung_commands) == [(port, 0) for port in silent]


@pytest.mark.parametrize("fenced", [False, True])
async def test_a_fence_lasts_although_all_paths_are_replaced_at_that_moment(tmp_path, fenced):
    san = San(tmp_path)
    disk, host = san.disks[san.d1], san.daemon("b")
    await host.register(san.d1)
    await san.daemon("a").reserve(san.d1)
    disk.ports = ("new",)
    if fenced:
        writer = FakeLun(disk, "a", san.d1)
        disk.before_register = lambda: writer.preempt(key_of("a"), key_of("b"), abort=True)
    with pytest.raises(ReservationError) if fenced else nullcontext():
        await host.refresh(san.d1)
    assert [*disk.keys] == (["a"] if fenced else ["b", "a", "bnew"])


@pytest.fixture
def host(tmp_path):
    san = San(tmp_path)
    registrations = san.daemon("a")
    registrations.device_patterns, registrations.reserve_all_members = [san.d1], True
    cluster = SimpleNamespace(uuid="ours", voters=[SimpleNamespace(node=name) for name in "ab"])
    reservations = MemberReservations(registrations, SimpleNamespace(), cluster=lambda: cluster)
    return san, registrations, reservations._may_register


def member_of(cluster_uuid, path):
    superblock, header = (
        SimpleNamespace(has_guard_bit=True),
        SimpleNamespace(cluster_uuid=cluster_uuid),
    )
    return SimpleNamespace(path=path, problem="", superblock=superblock, header=header)


@pytest.mark.parametrize(("setting", "supported"), [(True, True), (True, False), (False, True)])
async def test_an_unlisted_member_counts_if_it_can_and_may(host, setting, supported):
    san, registrations, may_register = host
    disk = san.disks[san.d2]
    registrations.reserve_all_members, disk.supported = setting, supported
    for broken in (True, False):
        disk.broken = broken
        await may_register(member_of("ours", san.d2))
        assert registrations.is_listed(san.d2) == (setting and supported and not broken)


@pytest.mark.parametrize("was_member", [False, True])
@pytest.mark.parametrize("holder", ["b", "stranger"])
async def test_a_reserved_disk_is_known_by_its_keys(host, holder, was_member):
    san, registrations, may_register = host
    if was_member:
        await registrations.list_member(san.d2)
    await san.daemon(holder).reserve(san.d2)
    assert await may_register(DeviceScan(san.d2, problem="reserved")) == (holder == "b")
    assert registrations.is_listed(san.d2) == (holder == "b" or was_member)
    san.disks[san.d2].broken = True
    assert not await may_register(DeviceScan(san.d2, problem="reserved"))


async def test_a_member_of_another_cluster_does_not_count(host):
    san, registrations, may_register = host
    for uuid in ("theirs", "ours", "theirs"):
        await may_register(member_of(uuid, san.d2))
        assert registrations.is_listed(san.d2) == (uuid == "ours")
