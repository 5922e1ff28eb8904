"""The upgrade's check for volume groups and md arrays that rely on udev."""

from subprocess import CompletedProcess
from types import SimpleNamespace

import pytest

from mdcluster.daemon.checks import volume_groups
from mdcluster.host import mdadmconf
from tests.support.mapper_host import MapperHost
from tests.support.mock_libvirt import RULE


@pytest.mark.parametrize(
    ("report", "has_rule", "count"),
    [("vg|1|0", False, 1), ("vg|1|0", True, 0), ("vg|0|0", False, 0), ("vg|1|1", False, 0)],
)
def test_only_a_group_that_udev_has_activated_stops_the_upgrade(
    tmp_path, monkeypatch, report, has_rule, count
):
    host = MapperHost(tmp_path)
    host.write("sys/block/md_data/md/metadata_version", "external:mdcluster")
    host.map("vg-a", "LVM-1", "md_data")
    if has_rule:
        host.write(f"etc/udev/rules.d/{RULE.name}", RULE.read_text())
    answer = CompletedProcess((), 0, f"  {report}\n")
    monkeypatch.setattr(volume_groups, "run_program", lambda *_: answer)
    arrays = [SimpleNamespace(name=name) for name in ("data", "logs")]
    found = volume_groups.autoactivation_dangers(arrays, tmp_path)
    assert ["volume group vg on data" in one.text for one in found] == [True] * count


UUID = "0badcafe:11112222:33334444:55556666"


@pytest.mark.parametrize(
    ("member", "conf", "count"),
    [
        ("md_data", "", 1),
        ("vg-a", "", 1),
        ("md_data", f"AUTO -all\nARRAY /dev/md/inner UUID={UUID} name=host:inner", 1),
        ("md_data", f"ARRAY <ignore> UUID={UUID}", 0),
        ("secret", "", 0),
        ("sda", "", 0),
    ],
)
def test_an_md_array_that_udev_has_assembled_stops_the_upgrade(
    tmp_path, monkeypatch, member, conf, count
):
    host = MapperHost(tmp_path)
    host.write("sys/block/md_data/md/metadata_version", "external:mdcluster")
    host.map("vg-a", "LVM-1", "md_data")
    host.map("secret", "CRYPT-LUKS2-1", "md_data")
    lower, stacked = host.dirs[member], tmp_path / "sys/block/md127"
    for links, target in ((stacked / "slaves", lower), (lower / "holders", stacked)):
        links.mkdir(parents=True, exist_ok=True)
        (links / target.name).symlink_to(target)
    host.write("mdadm.conf", conf)
    monkeypatch.setattr(mdadmconf, "FILES", (str(tmp_path / "mdadm.conf"),))
    answer = CompletedProcess((), 0, f"MD_UUID={UUID}\nMD_NAME=host:inner\n")
    monkeypatch.setattr(volume_groups, "run_program", lambda *_: answer)
    found = volume_groups.autoactivation_dangers([SimpleNamespace(name="data")], tmp_path)
    assert ["assemble /dev/md127, which lies on data" in x.text for x in found] == [True] * count
