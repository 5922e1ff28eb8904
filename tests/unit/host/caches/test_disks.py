"""The switch of each kind of disk, and of the disks below a member."""

import threading

import pytest

from mdcluster.host.blockdev import write_cache_mode
from mdcluster.host.caches import members
from mdcluster.host.caches.disks import switch_off
from mdcluster.host.caches.verdict import CacheState
from mdcluster.scheduling.workers import Workers
from tests.unit.host.caches.kit import Controller, ScsiDisk, Storage


@pytest.fixture
def storage(tmp_path, monkeypatch):
    return Storage(tmp_path, monkeypatch)


@pytest.mark.parametrize("can_save", [False, True])
@pytest.mark.parametrize("has_long_commands", [False, True])
def test_a_scsi_cache_is_switched_off_and_linux_keeps_flushing(
    storage, can_save, has_long_commands
):
    model = ScsiDisk(can_save=can_save, has_long_commands=has_long_commands)
    disk = storage.scsi("sda", model)
    assert switch_off(disk, trial=True) is CacheState.SWITCHED_OFF and model.caches
    assert switch_off(disk) is CacheState.SWITCHED_OFF
    assert (model.caches, model.is_saved, model.commands[-1]) == (False, can_save, 0x35)
    assert (disk / "device/scsi_disk/0/cache_type").read_text() == "temporary write back\n"
    model.commands.clear()
    assert switch_off(disk) is CacheState.OFF
    assert len(model.commands) == 2 - has_long_commands


@pytest.mark.parametrize(
    ("model", "before", "state", "after"),
    [
        (ScsiDisk(is_changeable=False), "write back", CacheState.KEPT_ON, "write back"),
        (ScsiDisk(obeys=False), "write back", CacheState.KEPT_ON, "write back"),
        (ScsiDisk(has_page=False), "write back", CacheState.KEPT_ON, "write back"),
        (ScsiDisk(has_page=False), "write through", CacheState.OFF, "write through"),
        (ScsiDisk(is_ready=False), "write back", CacheState.NO_ANSWER, "write back"),
        (ScsiDisk(False, is_changeable=False), "write through", CacheState.OFF, "write through"),
        # Another host has switched it off, and the disk may forget that.
        (ScsiDisk(caches=False), "write through", CacheState.OFF, "write back"),
        # It has forgotten, so this host's view is out of date.
        (ScsiDisk(), "write through", CacheState.SWITCHED_OFF, "write back"),
        (ScsiDisk(is_changeable=False), "write through", CacheState.KEPT_ON, "write back"),
    ],
)
def test_the_disk_is_believed_and_not_sysfs(storage, model, before, state, after):
    disk = storage.scsi("sda", model, before)
    assert (switch_off(disk), write_cache_mode(disk)) == (state, after)


def test_an_override_in_the_kernel_keeps_the_cache_on_and_costs_one_rescan(storage):
    model = ScsiDisk(is_overridden=True)
    disk = storage.scsi("sda", model, "write through")
    assert switch_off(disk) is CacheState.DECLARED
    (disk / "device/rescan").unlink()
    assert switch_off(disk) is CacheState.DECLARED and not (disk / "device/rescan").exists()
    assert model.caches and write_cache_mode(disk) == "write through"


def test_an_override_of_the_queue_is_not_undone_by_a_rescan(storage):
    disk = storage.scsi("sda", model := ScsiDisk())
    storage.put("sda", {"queue/write_cache": "write through"})
    assert switch_off(disk) is CacheState.DECLARED and model.caches


@pytest.mark.parametrize("caches", [False, True])
@pytest.mark.parametrize("supports_fua", [False, True])
def test_a_disk_that_has_stopped_supporting_fua_is_rescanned(storage, caches, supports_fua):
    disk = storage.scsi("sda", ScsiDisk(caches, supports_fua=supports_fua))
    storage.put("sda", {"queue/fua": "1"})
    switch_off(disk)
    assert (disk / "device/rescan").exists() != supports_fua
    assert write_cache_mode(disk) == "write back"


def test_a_path_that_is_down_gets_no_command(storage):
    disk = storage.scsi("sda", model := ScsiDisk())
    storage.put("sda", {"device/state": "blocked"})
    assert switch_off(disk) is CacheState.NO_ANSWER and not model.commands


def test_every_live_nvme_controller_is_switched(storage):
    paths = {"nvme0": Controller(can_save=True), "nvme1": Controller(), "nvme2": Controller()}
    disk = storage.nvme("nvme0n1", paths)
    storage.put("nvme0n1/device/nvme2", {"state": "connecting"})
    assert switch_off(disk, trial=True) is CacheState.SWITCHED_OFF and paths["nvme0"].caches
    assert switch_off(disk) is CacheState.SWITCHED_OFF
    assert [one.caches for one in paths.values()] == [False, False, True]
    assert switch_off(disk) is CacheState.OFF


@pytest.mark.parametrize("trial", [False, True])
def test_one_nvme_controller_that_keeps_its_cache_decides(storage, trial):
    disk = storage.nvme("nvme0n1", {"nvme0": Controller(), "nvme1": Controller(True, False)})
    assert switch_off(disk, trial=trial) is CacheState.KEPT_ON
    storage.put("nvme0n1", {"queue/write_cache": "write through"})
    assert switch_off(disk, trial=trial) is CacheState.OFF


@pytest.mark.parametrize(
    ("mode", "queue", "access", "state"),
    [
        ("write back", "write back", 0o644, CacheState.SWITCHED_OFF),
        ("write back", "write back", 0o444, CacheState.KEPT_ON),
        ("write back", "write through", 0o644, CacheState.DECLARED),
        ("write through", "write through", 0o644, CacheState.OFF),
    ],
)
def test_virtio(storage, mode, queue, access, state):
    disk = storage.put("vda", {"cache_type": mode, "queue/write_cache": queue})
    (disk / "cache_type").chmod(access)
    assert switch_off(disk) is state


def test_any_other_driver_keeps_its_cache(storage):
    assert (
        switch_off(storage.put("nbd0", {"queue/write_cache": "write back"})) is CacheState.KEPT_ON
    )


async def test_an_image_file_has_no_disk_to_switch(tmp_path):
    (image := tmp_path / "image").touch()
    assert await members.switch_off(str(image), Workers(), 1000) == {}
    assert members.BlockingSwitch().run(str(image)) == {}


class HungDisk(ScsiDisk):
    def __init__(self):
        super().__init__()
        self.released, self.calls = threading.Event(), 0

    def execute(self, cdb, data):
        self.calls += 1
        self.released.wait()
        return super().execute(cdb, data)


@pytest.mark.parametrize("blocks", [False, True])
async def test_a_hung_path_gets_one_command_and_holds_up_no_other(storage, blocks):
    hung, good = storage.scsi("sda", model := HungDisk()), storage.scsi("sdb", ScsiDisk())
    storage.stack("volume", storage.stack("map", hung, good))
    workers, switch = Workers(), members.BlockingSwitch()
    try:
        for state in (CacheState.SWITCHED_OFF, CacheState.OFF):
            if blocks:
                found = switch.run("/dev/volume", 500)
            else:
                found = await members.switch_off("/dev/volume", workers, 500)
            assert found == {hung: CacheState.NO_ANSWER, good: state}
        assert model.calls == 1
    finally:
        model.is_ready = False
        model.released.set()
        await workers.wait_idle()
        for thread in threading.enumerate():
            if thread.name == "write cache":
                thread.join()
