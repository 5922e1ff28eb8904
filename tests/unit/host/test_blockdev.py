"""Block device queries, against a fake sysfs."""

import pytest

from mdcluster.host import blockdev

FILES = {
    "sda/device/wwid": "naa.6001",
    "sda/queue/io_timeout": "30000",
    "sda/sda1/partition": "1",
    "sdb/device/wwid": "naa.6001",
    "sdb/queue/io_timeout": "180000",
    "sdb/sdb1/partition": "1",
    "nvme0n1/wwid": "eui.77",
}


@pytest.fixture(autouse=True)
def sysfs(tmp_path, monkeypatch):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    (tmp_path / "dm-0/slaves").mkdir(parents=True)
    for disk in ("sda", "sdb"):
        (tmp_path / "dm-0/slaves" / disk).symlink_to(tmp_path / disk)
    monkeypatch.setattr(blockdev, "sysfs_dir", lambda path: tmp_path / path)


@pytest.mark.parametrize(
    ("one", "other", "advice"),
    [
        ("sda", "sdb", "(WWID naa.6001), so wipe neither; set up multipath"),
        ("sda/sda1", "sdb/sdb1", "so wipe neither"),
        ("dm-0", "sdb", "so wipe neither"),
        ("sda", "nvme0n1", "wipe the clone"),
        ("vda", "vdb", "wipe neither until you know"),
    ],
)
def test_wiping_is_advised_only_for_a_proven_clone(one, other, advice):
    assert advice in blockdev.duplicate_device_advice(one, other)


def test_command_timeout_is_that_of_the_slowest_path():
    found = [blockdev.command_timeout_ms(path) for path in ("sda/sda1", "dm-0", "vda")]
    assert found == [30_000, 180_000, 0]
