"""The detection of members that share a disk, in a made-up sysfs."""

from mdcluster.daemon import shared_disks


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
