"""A half re-added member stands in for its lost source."""

from mdcluster.core.model.changes import ReAddMember
from mdcluster.members.adoption import check_for_newer_member, plan_adoption, read_plain_member
from mdcluster.members.discovery.device_scan import scan_device
from mdcluster.tools.mdcinspect import main
from tests.unit.members.kit import ARRAY, device
from tests.unit.tools.committed import create_committed_array


def adopt(*paths):
    return plan_adoption([read_plain_member(path, True) for path in paths], None)


def test_it_is_used_only_without_its_source(tmp_path, capsys):
    array = create_committed_array(tmp_path)
    source, target = array.paths
    array.fail(1)
    array.commit(ReAddMember(ARRAY, device(1), target))
    assert [m.device for m in adopt(source, target).state.in_sync] == [device(0)]
    assert [m.device for m in adopt(target).state.in_sync] == [device(1)]
    assert source in str(check_for_newer_member(adopt(target), map(scan_device, array.paths)))
    assert main(["extract", f"--output={tmp_path}/out", target]) == 0
    assert "check the file system" in capsys.readouterr().out
