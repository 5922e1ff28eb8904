"""The detection of members that share a disk, in a made-up sysfs."""

from pathlib import Path
from unittest.mock import Mock

from mdcluster.daemon.monitors import shared_disks


def test_partitions_and_volumes_share_their_disk_but_members_of_one_array_do_not_count(
    tmp_path, monkeypatch
):
    folders = {}
    for name in ("sda/sda1", "sda/sda2", "sdb/sdb1", "sdb/sdb2"):
        folders[name[4:]] = tmp_path / name
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / "partition").write_text("1\n")
    (tmp_path / "dm-0/slaves").mkdir(parents=True)
    (tmp_path / "dm-0/slaves/sda2").symlink_to(folders["sda2"])
    monkeypatch.setattr(shared_disks, "sysfs_dir", (folders | {"lv": tmp_path / "dm-0"}).get)
    members = {"1": ("r", "sda1"), "2": ("s", "lv"), "3": ("r", "sdb1"), "4": ("r", "sdb2")}
    images = {"5": ("r", "a.img"), "6": ("s", "b.img")}
    assert shared_disks._find_shared(members | images, {}).disks == (("1", "sda"), ("2", "sda"))


async def test_a_disk_that_was_renamed_below_its_path_is_found_to_be_shared(monkeypatch):
    first, second = (Mock(uuid=n, members=[Mock(device=n)]) for n in "12")
    disks, reports = Mock(registry=Mock(paths={"1": "map1", "2": "map2"})), []
    disks.access.arrays.return_value, below = [first], [Path("sda")]

    async def two_polls(*_, **__):
        yield
        disks.access.arrays.return_value, below[0] = [first, second], Path("sdb")
        yield

    monkeypatch.setattr(shared_disks, "every", two_polls)
    monkeypatch.setattr(shared_disks, "sysfs_dir", Path)
    monkeypatch.setattr(shared_disks, "disks_below", lambda _: below)
    monkeypatch.setattr(shared_disks, "_KEEP_FINDINGS_S", 0)
    await shared_disks.report_shared_disks(disks, reports.append)
    assert reports[-1].disks == (("1", "sdb"), ("2", "sdb"))
