"""Transport timeouts are shortened only where every disk is the cluster's, and are put back."""

import pytest

from mdcluster.config.short_timings import STORAGE_TIMINGS
from mdcluster.core.timing import Timing
from mdcluster.daemon.tuning.command_timeouts import lower_command_timeouts
from mdcluster.host import blockdev
from mdcluster.md.kernel.linux.queueing import limit_queueing

ISCSI, NVME = "class/iscsi_session/session1", "class/nvme/nvme1"


@pytest.fixture
def put(tmp_path, monkeypatch):
    monkeypatch.setattr(blockdev, "SYS", tmp_path)

    def put(name, text=""):
        (path := tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    return put


@pytest.mark.parametrize(
    ("files", "before", "after"),
    [
        ({}, "120", "20"),
        ({}, "off", "20"),
        ({}, "5", "5"),
        ({"sdb/dev": "8:16"}, "120", "120"),
        ({"sda/holders/md0/dev": "9:0"}, "120", "120"),
        ({"sdb/holders/dm-0/holders/dm-1/dm/name": "mdcluster-gate-253_0"}, "120", "20"),
        ({"sdb/sdb1/partition": "1", "sdb/sdb1/dev": "8:17"}, "120", "20"),
        (
            {"sdb/sdb1/partition": "1", "sdb/sdb1/dev": "8:17", "sdb/sdb2/partition": "2"},
            "120",
            "120",
        ),
    ],
)
def test_iscsi(tmp_path, put, files, before, after):
    for name, text in {"sda/dev": "8:0", **files}.items():
        put(f"{ISCSI}/device/target1/1:0:0:0/block/{name}", text)
    timeout = put(f"{ISCSI}/recovery_tmo", before)
    for own, wanted in (({"8:0", "8:17"}, after), ({"8:0", "8:17"}, after), ((), before)):
        limit_queueing(tmp_path / "records", own)
        assert timeout.read_text() == wanted


@pytest.mark.parametrize(("meanwhile", "wanted"), [("20", "-1"), ("7", "7")])
def test_nvme_is_put_back_unless_the_administrator_has_set_it(tmp_path, put, meanwhile, wanted):
    put(f"{NVME}/nvme0c1n2/size")
    put("block/nvme0n2/dev", "259:1")
    timeout = put(f"{NVME}/fast_io_fail_tmo", "off")
    limit_queueing(tmp_path / "records", {"259:1"})
    assert timeout.read_text() == "20"
    timeout.write_text(meanwhile)
    limit_queueing(tmp_path / "records", ())
    assert timeout.read_text() == wanted


@pytest.mark.parametrize(
    ("changes", "before", "after"),
    [(STORAGE_TIMINGS, "30000", "8000"), (STORAGE_TIMINGS, "5000", "5000"), ({}, "60000", "60000")],
)
def test_short_timings_lower_a_members_command_timeout(put, monkeypatch, changes, before, after):
    timeout = put("block/sda/queue/io_timeout", before)
    monkeypatch.setattr(blockdev, "sysfs_dir", {"/dev/sda": timeout.parents[1]}.get)
    lower_command_timeouts(["/dev/gone", "/dev/sda"], Timing(**changes))
    assert timeout.read_text() == after
