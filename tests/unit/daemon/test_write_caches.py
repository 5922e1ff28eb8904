"""The monitor that keeps the caches off, and the check for those that stay on."""

from dataclasses import replace

import pytest

from mdcluster.daemon.checks.write_caches import cache_dangers
from mdcluster.daemon.monitors import write_caches
from mdcluster.host.caches import members
from tests.unit.host.caches.kit import Controller, ScsiDisk, Storage
from tests.unit.requests import kit

STATE = kit.mirror()
FIRST, SECOND = STATE.members[:2]
DECLARED = STATE.with_member(replace(SECOND, protected_cache=True))
PATHS = {FIRST.device: "/dev/a", SECOND.device: "/dev/b"}


@pytest.fixture
def storage(tmp_path, monkeypatch):
    made = Storage(tmp_path, monkeypatch)
    monkeypatch.setattr(write_caches, "sysfs_dir", members.sysfs_dir)
    return made


def keeper(quorum_disk=None):
    return write_caches.CacheKeeper(lambda: [DECLARED], PATHS.get, lambda: quorum_disk)


async def test_a_forgotten_mode_is_restored_unless_the_cache_is_protected(storage):
    storage.scsi("a", first := ScsiDisk())
    storage.scsi("b", second := ScsiDisk())
    monitor = keeper()
    for _ in range(2):
        first.caches = True
        await monitor.check()
        assert not first.caches and not second.commands


@pytest.mark.parametrize(("fua", "stays_on"), [("1", True), ("0", False)])
async def test_a_quorum_disk_is_switched_only_without_fua(storage, fua, stays_on):
    storage.scsi("q", model := ScsiDisk())
    storage.put("q", {"queue/fua": fua})
    await keeper("/dev/q").check()
    assert model.caches == stays_on


async def test_a_quorum_disk_does_not_undo_a_members_declaration(storage):
    storage.stack("q", storage.scsi("b", model := ScsiDisk()))
    await keeper("/dev/q").check()
    assert model.caches


async def test_a_map_that_drops_flushes_is_reloaded_once(storage, monkeypatch):
    commands = []
    monkeypatch.setattr(write_caches.multipathd, "run", lambda *x: commands.append(x) or True)
    path = storage.scsi("sda", ScsiDisk(caches=False), "write through")
    storage.stack("a", path, mode="write through")
    monitor = keeper()
    await monitor.check()
    await monitor.check()
    assert commands == [("reload", "map", "a")]


def test_only_a_cache_that_would_stay_on_stops_an_upgrade(storage):
    storage.scsi("a", model := ScsiDisk())
    storage.nvme("b", {"nvme0": Controller()}, model="Linux")
    old, new = (replace(kit.CLUSTER, level=level) for level in (9, 10))
    (danger,) = cache_dangers([STATE], PATHS, old)
    assert "/dev/b" in danger.text and "| tee /sys/block/b/queue/write_cache" in danger.text
    (danger,) = cache_dangers([STATE], PATHS, new)
    assert "mdcadm data --protected-cache=/dev/b" in danger.text
    assert not [*cache_dangers([DECLARED], PATHS, new)] and model.caches

    storage.put("b", {"queue/write_cache": "write through"})
    assert not [*cache_dangers([STATE], PATHS, old)]
