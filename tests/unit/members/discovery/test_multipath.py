"""Tests of recognising multipath paths that neither udev nor multipathd has seen yet."""

import os

import pytest

from mdcluster.members.discovery.disks import is_multipath_path, multipath_wwids

FILES = {
    "dm-0/dm/uuid": "mpath-36001",
    "dm-1/dm/uuid": "mpath-eui.77",
    "dm-2/dm/uuid": "LVM-36002",
    "sda/device/wwid": "naa.6001",
    "sda/sda1/partition": "1",
    "sdb/device/wwid": "naa.6002",
    "nvme0n1/wwid": "eui.77",
}


@pytest.mark.parametrize(
    ("device", "is_path"),
    [("sda", True), ("sda/sda1", True), ("nvme0n1", True), ("sdb", False), ("dm-0", False)],
)
def test_paths_are_known_by_their_wwid(tmp_path, device, is_path):
    for name, text in FILES.items():
        (tmp_path / "block" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "block" / name).write_text(f"{text}\n")
    (tmp_path / "dev/block").mkdir(parents=True)
    (tmp_path / "dev/block/8:0").symlink_to(tmp_path / "block" / device)
    assert is_multipath_path(multipath_wwids(tmp_path), os.makedev(8, 0), tmp_path) == is_path
