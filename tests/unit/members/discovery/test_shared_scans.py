"""Scans that serve many arrays: their turns, the disks that they skip, and recent scans."""

import asyncio
import os
import shutil
from unittest.mock import AsyncMock, Mock

import pytest

from mdcluster.core.model.changes import DeviceClaim
from mdcluster.members.discovery import registry as registry_module
from mdcluster.members.discovery import scan_turns
from mdcluster.members.discovery.device_scan import scan_device
from mdcluster.members.discovery.scan_turns import ScanTurns
from mdcluster.scheduling.scheduler import Urgency, current_priority, with_urgency
from tests.unit.members import kit
from tests.unit.members.kit import Host, device, image


@pytest.fixture
async def host(tmp_path):
    """Return a host that has scanned the members a and b of a stopped array."""
    made = Host(tmp_path)
    await made.create(kit.create_request(image(tmp_path, "a"), image(tmp_path, "b")))
    await made.members.registry.scan()
    return made


@pytest.fixture
def read(host, monkeypatch):
    """Return the names of the disks that are read from now on."""
    names = []

    def counted(path, **options):
        names.append(os.path.basename(path))
        return scan_device(path, **options)

    monkeypatch.setattr(registry_module, "scan_device", counted)
    return names


async def test_a_scan_is_as_urgent_as_the_most_urgent_caller_that_waits():
    turns, entered = ScanTurns(), []

    async def wait(urgency):
        with with_urgency(urgency):
            async with turns.turn():
                entered.append(urgency)

    async with turns.turn():
        others = [asyncio.create_task(wait(x)) for x in (Urgency.REPAIR, Urgency.WRITES)]
        with turns.scanning():
            priority = current_priority.get()
            assert priority.urgency is Urgency.START
            await asyncio.sleep(0)
            assert priority.urgency is Urgency.WRITES and not entered
            others[1].cancel()
            await asyncio.wait(others[1:])
            assert priority.urgency is Urgency.START
        assert current_priority.get() is not priority
    await others[0]
    assert entered == [Urgency.REPAIR]


@pytest.mark.parametrize(("scan_s", "rest_s"), [(0.5, 4), (60, scan_turns.REST_MAX_S)])
async def test_only_background_callers_rest_between_scans(monkeypatch, scan_s, rest_s):
    turns, clock, sleep = ScanTurns(), Mock(**{"monotonic.return_value": 0}), AsyncMock()
    monkeypatch.setattr(scan_turns, "time", clock)
    monkeypatch.setattr(scan_turns, "asyncio", Mock(sleep=sleep))
    monkeypatch.setattr(scan_turns, "after_rush", after_rush := AsyncMock())
    with turns.scanning():
        clock.monotonic.return_value = scan_s
    for urgency in Urgency:
        with with_urgency(urgency):
            async with turns.turn():
                assert sleep.called == after_rush.called == (urgency is Urgency.BACKGROUND)
    sleep.assert_awaited_once_with(rest_s)


async def test_known_disks_are_skipped_and_stay_known(host, read, tmp_path):
    registry = host.members.registry
    image(tmp_path, "new")
    await registry.scan(only=[device(0)], skips_known=True)
    assert sorted(read) == ["a", "new"]
    assert {one.device for one in registry.cluster_members} == {device(0), device(1)}
    assert registry.path_of(device(1)) == f"{tmp_path}/b" and not registry.absent


@pytest.mark.parametrize(("skips_known", "names"), [(True, "aa"), (False, "aaab")])
async def test_a_scan_that_skipped_known_disks_is_shared_only_with_its_like(
    host, read, skips_known, names
):
    scan = host.members.registry.scan
    # The last two callers arrive during the first scan, and may share the second one.
    await asyncio.gather(
        *(scan(only=[device(0)], skips_known=x) for x in (True, True, skips_known))
    )
    assert "".join(sorted(read)) == names


async def test_a_new_clone_does_not_take_the_place_of_a_skipped_member(host, tmp_path):
    registry = host.members.registry
    shutil.copyfile(tmp_path / "b", tmp_path / "clone")
    await registry.scan(only=[device(0)], skips_known=True)
    assert registry.path_of(device(1)) == f"{tmp_path}/b"
    assert [*registry.twins] == [device(1)]


async def test_a_disk_is_not_skipped_as_the_member_that_it_no_longer_is(host, tmp_path):
    registry = host.members.registry
    shutil.copyfile(tmp_path / "a", tmp_path / "b")
    await registry.scan()
    for _ in range(2):
        await registry.scan(only=[device(0)], skips_known=True)
        assert [*registry.twins] == [device(0)]


async def test_a_nonce_is_found_on_a_disk_that_was_another_member_at_the_last_look(host, tmp_path):
    (tmp_path / "far").mkdir()
    writer, path = Host(tmp_path / "far", 1), image(tmp_path / "far", "disk")
    nonces = await writer.members.claims.write_nonces(
        1, kit.ARRAY, [kit.new_member(path, 5, 0)], False
    )
    shutil.copyfile(path, tmp_path / "b")
    found = await host.members.verifier.prepare([DeviceClaim(device(5), "", nonces[0][1])])
    assert [*dict(found.found)] == [device(5)]
    assert host.members.registry.path_of(device(5)) == f"{tmp_path}/b"


async def test_only_a_scan_of_the_known_disks_too_counts_as_recent(host, monkeypatch, tmp_path):
    assert not Host(tmp_path).members.registry.has_recent_scan
    registry = host.members.registry
    monkeypatch.setattr(registry_module, "_now_ms", now_ms := Mock(return_value=0))
    await registry.scan(only=[device(0)])
    assert registry.has_recent_scan
    now_ms.return_value = registry_module._RECENT_SCAN_MS
    await registry.scan(only=[device(0)], skips_known=True)
    assert not registry.has_recent_scan


@pytest.mark.parametrize(("is_recent", "is_named"), [(True, False), (False, False), (True, True)])
async def test_only_an_automatic_re_add_relies_on_a_recent_scan(
    host, monkeypatch, tmp_path, is_recent, is_named
):
    monkeypatch.setattr(registry_module, "_RECENT_SCAN_MS", float("inf") if is_recent else 0)
    os.rename(tmp_path / "a", tmp_path / "moved")
    member = kit.new_member(f"{tmp_path}/a" if is_named else "", 0, 0)
    found = await host.members.claims._with_local_path(member)
    assert found.path.endswith("moved") == (is_named or not is_recent)


@pytest.mark.parametrize(
    ("few_disks", "later_ms", "names"), [(1, 0, "a"), (2, 0, "ab"), (1, 10_000, "ab")]
)
async def test_starts_share_a_look_at_the_other_members_only_briefly_and_among_many_disks(
    host, read, monkeypatch, few_disks, later_ms, names
):
    monkeypatch.setattr(registry_module, "FEW_DISKS_MAX", few_disks)
    monkeypatch.setattr(registry_module, "_now_ms", now_ms := Mock(side_effect=[0, 5000]))
    await host.members.registry.scan()
    now_ms.side_effect, now_ms.return_value = None, 5000 + later_ms
    read.clear()
    found = await host.members.verifier.prepare([DeviceClaim(device(0), "", b"")])
    assert [*dict(found.found)] == [device(0)] and "".join(sorted(read)) == names


async def test_a_start_that_shares_that_look_still_finds_a_clone_on_a_new_disk(
    host, monkeypatch, tmp_path
):
    monkeypatch.setattr(registry_module.DeviceRegistry, "is_resting", True)
    shutil.copyfile(tmp_path / "a", tmp_path / "clone")
    found = await host.members.verifier.prepare([DeviceClaim(device(0), "", b"")])
    assert "both show the UUID" in found.problem.text
