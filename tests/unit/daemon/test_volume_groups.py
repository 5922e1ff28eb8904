"""The upgrade's check for volume groups that rely on udev."""

from subprocess import CompletedProcess
from types import SimpleNamespace

import pytest

from mdcluster.daemon.checks import volume_groups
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
