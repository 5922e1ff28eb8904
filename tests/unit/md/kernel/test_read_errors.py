"""Tests of finding a member's failed reads in the kernel log."""

from mdcluster.md.kernel.parts import read_errors
from mdcluster.md.kernel.parts.read_errors import ASSUMED_READ_SECTORS, failed_reads, kernel_log

LOG = """\
3,1,1000,-;md/raid1:md_data: dm-6: rescheduling sector 8
3,2,90000000,-;md/raid1:md_data: dm-6: rescheduling sector 100000
3,3,90000001,-,caller=T1;md/raid10:md_data: dm-6: rescheduling sector 300000
3,4,90000002,-;md/raid1:md_data: dm-60: rescheduling sector 500000
3,5,90000003,-;md/raid1:md_other: dm-6: rescheduling sector 700000
12,6,90000004,-;md/raid1:md_data: dm-6: rescheduling sector 900000
2,7,90000005,-;md/raid1:md_data: Disk failure on dm-6, disabling device.
"""


def test_only_recent_kernel_records_of_this_member_count():
    assert failed_reads(LOG.splitlines(), "md_data", "dm-6") == tuple(
        (start, start + ASSUMED_READ_SECTORS) for start in (100000, 300000)
    )


def test_without_the_log_there_is_no_hint(monkeypatch, tmp_path):
    monkeypatch.setattr(read_errors, "KMSG", str(tmp_path / "none"))
    assert failed_reads(kernel_log(), "md_data", "dm-6") == ()
