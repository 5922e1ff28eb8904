"""The output of `--detail`, `--mdstat` and `--cluster` for fixed sample data."""

import io
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.control import mdstat_text
from mdcluster.control.arrays import (
    ArrayDetail,
    ArrayStateName,
    FailureInfo,
    Health,
    MemberInfo,
    MemberStateName,
    SyncInfo,
    SyncKindName,
    SyncState,
    WaitInfo,
)
from mdcluster.control.status import LinkInfo, WhyData
from mdcluster.tools.output import Output, duration, one_line
from mdcluster.tools.render import cluster, detail
from tests.unit.control.samples import DETAIL, MDSTAT, STATUS, SYNC

pytestmark = pytest.mark.usefixtures("utc")

GOLDEN = """\
/dev/md/data:
           Version : 1.2
     Creation Time : Tue Nov 14 22:13:20 2023
        Raid Level : raid1
        Array Size : 1046528 (1022.00 MiB 1071.64 MB)
     Used Dev Size : 1046528 (1022.00 MiB 1071.64 MB)
      Raid Devices : 2
     Total Devices : 4
       Persistence : Superblock is persistent

     Intent Bitmap : Internal(Clustered)

       Update Time : Tue Nov 14 23:13:20 2023
             State : active, degraded, recovering 
    Active Devices : 1
   Working Devices : 3
    Failed Devices : 1
     Spare Devices : 2

Consistency Policy : bitmap

    Rebuild Status : 12% complete

              Name : data
      Cluster Name : blue
              UUID : 8a2d4b1c:0f3e4a5b:9c6d7e8f:90a1b2c3
            Events : 12884901898
        Running On : a, b, c
           Waiting : resync: window of node c (for 1.5 s)

    Number   Major   Minor   RaidDevice State
       0       8        0        0      active sync   /dev/sda
       3       8       48        1      spare rebuilding   /dev/sdd

       1       8       16        -      faulty   /dev/sdb
       2       0        0        -      spare   missing
"""  # noqa: W291  mdadm prints a space after the state.


def test_detail_is_mdadms_line_by_line() -> None:
    assert detail.detail_text(DETAIL) == GOLDEN


def raid10(states: str, layout: int = 0x102) -> ArrayDetail:
    """Return a raid10 with one role per character of `states`: "U" is in sync, "_" is removed."""
    members = tuple(
        MemberInfo(n, n, MemberStateName.IN_SYNC, f"d{n}", f"/dev/sd{n}", 8, n)
        for n, state in enumerate(states)
        if state == "U"
    )
    return DETAIL._replace(
        level=10,
        layout=layout,
        chunk_sectors=1024,
        raid_disks=len(states),
        members=members,
        sync=None,
        bitmap=None,
        waiting=(),
        state=ArrayStateName.CLEAN,
    )


def test_detail_of_a_raid10_with_removed_members() -> None:
    text = detail.detail_text(raid10("U_UU"))
    assert "            Layout : near=2\n        Chunk Size : 512K\n\n" in text
    assert "Consistency Policy : resync\n" in text
    assert "             State : clean, degraded \n" in text
    assert "       0       8        0        0      active sync set-A   /dev/sd0\n" in text
    assert "       -       0        0        1      removed\n" in text
    assert "       3       8        3        3      active sync set-B   /dev/sd3\n" in text
    assert text.endswith("/dev/sd3\n")


@pytest.mark.parametrize(
    ("states", "health", "code"),
    [
        ("UUUU", Health.HEALTHY, 0),
        ("UUU", Health.HEALTHY, 0),
        ("U_UU", Health.DEGRADED, 1),
        ("U__U", Health.DEGRADED, 1),
        ("U_U", Health.DEGRADED, 1),
        ("__UU", Health.DEGRADED, 2),
        ("UU__", Health.DEGRADED, 2),
        ("UUUU", Health.BLOCKED, 2),
        ("UUUU", None, 2),
    ],
)
def test_the_exit_codes_of_test(states: str, health: Health | None, code: int) -> None:
    assert detail.test_exit_code(raid10(states)._replace(health=health)) == code


def test_a_raid1_is_usable_with_one_member_and_not_without() -> None:
    degraded = DETAIL._replace(health=Health.DEGRADED)
    assert detail.test_exit_code(degraded) == 1
    assert detail.test_exit_code(degraded._replace(members=DETAIL.members[1:])) == 2
    assert detail.state_text(DETAIL._replace(members=())) == "active, FAILED, recovering"


@pytest.mark.parametrize("layout", [0, 0x100, 2, 0x10201, 0xFFFF])
def test_an_invalid_layout_does_not_raise(layout: int) -> None:
    array = raid10("UU", layout)
    detail.detail_text(array)
    assert detail.test_exit_code(array._replace(health=Health.HEALTHY)) == 0


@pytest.mark.parametrize(
    ("kind", "state", "words"),
    [
        (SyncKindName.RESYNC, SyncState.RUNNING, "resyncing"),
        (SyncKindName.BITMAP, SyncState.PENDING, "resyncing (PENDING)"),
        (SyncKindName.CHECK, SyncState.RUNNING, "checking"),
        (SyncKindName.RECOVER, SyncState.RUNNING, "recovering"),
    ],
)
def test_the_state_names_the_sync_operation(
    kind: SyncKindName, state: SyncState, words: str
) -> None:
    array = raid10("UU")._replace(sync=SyncInfo(kind, state, 0, 100))
    assert detail.state_text(array) == f"clean, {words}"


def test_a_replacement_has_a_row_behind_the_member_it_replaces() -> None:
    members = (
        MemberInfo(0, 0, MemberStateName.IN_SYNC, "d0", "/dev/sda", 8, 0),
        MemberInfo(2, 0, MemberStateName.RECOVERING, "d2", "/dev/sdc", 8, 32, replacement=True),
        MemberInfo(1, 1, MemberStateName.IN_SYNC, "d1", "/dev/sdb", 8, 16),
    )
    rows = detail.detail_text(DETAIL._replace(members=members)).splitlines()[-3:]
    assert rows == [
        "       0       8        0        0      active sync   /dev/sda",
        "       2       8       32        0      spare rebuilding   /dev/sdc",
        "       1       8       16        1      active sync   /dev/sdb",
    ]
    text = mdstat_text.mdstat((MDSTAT.arrays[0]._replace(members=members, raid_disks=2),))
    assert " raid1 sda[0] sdc[2](R) sdb[1]\n" in text and "[2/2] [UU]" in text


def test_mismatches_have_a_row() -> None:
    assert "Mismatches" not in detail.detail_text(DETAIL)
    text = detail.detail_text(DETAIL._replace(mismatched_sectors=24))
    assert "        Mismatches : 24 sectors at the last check or repair\n" in text


def test_members_whose_devices_are_called_alike_have_lines_of_their_own() -> None:
    first, second, *_ = DETAIL.members
    named = (first._replace(path="/dev/vg1/data"), second._replace(path="/dev/vg2/data"))
    lines = detail.export_text(DETAIL._replace(members=named)).splitlines()
    keys = [line.partition("=")[0] for line in lines]
    assert len(keys) == len(set(keys)) and "MD_DEVICE_dev_data_DEV=/dev/vg1/data" in lines


def test_brief_and_export() -> None:
    uuid = "8a2d4b1c:0f3e4a5b:9c6d7e8f:90a1b2c3"
    assert detail.brief_text(DETAIL) == (
        f"ARRAY /dev/md/data metadata=1.2 spares=2 name=data UUID={uuid}\n"
    )
    assert detail.brief_text(DETAIL._replace(state=ArrayStateName.INACTIVE), verbose=True) == (
        "INACTIVE-ARRAY /dev/md/data level=raid1 num-devices=2 metadata=1.2 spares=2 name=data "
        f"UUID={uuid}\n   devices=/dev/sda,/dev/sdb,/dev/sdd\n"
    )
    assert detail.export_text(DETAIL) == (
        "MD_LEVEL=raid1\nMD_DEVICES=2\nMD_METADATA=1.2\n"
        f"MD_UUID={uuid}\nMD_DEVNAME=data\nMD_NAME=data\n"
        "MD_DEVICE_dev_sda_ROLE=0\nMD_DEVICE_dev_sda_DEV=/dev/sda\n"
        "MD_DEVICE_dev_sdd_ROLE=1\nMD_DEVICE_dev_sdd_DEV=/dev/sdd\n"
        "MD_DEVICE_dev_sdb_ROLE=spare\nMD_DEVICE_dev_sdb_DEV=/dev/sdb\n"
        "MD_DEVICE_dev_missing_2_ROLE=spare\n"
    )


def test_quotes_as_in_mdadm() -> None:
    assert detail.quoted("plain") == "plain"
    assert detail.quoted("two words") == '"two words"'
    assert detail.quoted('a"b') == "'a\"b'"


@given(st.text(min_size=1, max_size=20), st.integers(2, (1 << 64) - 1))
def test_any_name_keeps_the_line_count_and_is_escaped(name: str, number: int) -> None:
    array = DETAIL._replace(name=name, created_s=number, array_sectors=number, cluster=name)
    text = detail.detail_text(array)
    assert text.count("\n") == GOLDEN.count("\n")
    assert "\x1b" not in text + detail.brief_text(array) + detail.export_text(array)


# --- mdcadm --mdstat ---------------------------------------------------------------------

MDSTAT_GOLDEN = """\
Personalities : [raid1] [raid10] 
md_data : active raid1 sda[0] sdd[3] sdb[1](F) missing-2[2](S)
      1046528 blocks super 1.2 [2/1] [U_]
      [==>..................]  recovery = 12.6% (132096/1046528) finish=0.1min speed=132096K/sec
      bitmap: 0/1 pages [0KB], 65536KB chunk

md_logs : active raid10 sde[0] sdf[1] sdg[2] sdh[3]
      2093056 blocks super 1.2 512K chunks 2 near-copies [4/4] [UUUU]
      

md_old : inactive my_disk.img[0]
      500 blocks super 1.2
       
unused devices: <none>
"""  # noqa: W291, W293  The kernel prints the same trailing spaces.


def test_mdstat_is_the_kernels_line_by_line() -> None:
    assert mdstat_text.mdstat(MDSTAT.arrays) == MDSTAT_GOLDEN


def test_mdstat_matches_the_regexes_of_monitoring() -> None:
    text = mdstat_text.mdstat(MDSTAT.arrays)
    status = re.findall(r"(\d+) blocks .*\[(\d+)/(\d+)\] \[([U_]+)\]", text)
    assert status == [("1046528", "2", "1", "U_"), ("2093056", "4", "4", "UUUU")]
    bar = text.splitlines()[3]
    for pattern, found in (
        (r"= *([0-9.]+)%", "12.6"),  # node_exporter, telegraf and check_mk parse this field.
        (r"\((\d+/\d+)\)", "132096/1046528"),
        (r"finish=([0-9.]+)min", "0.1"),
        (r"speed=(\d+)[A-Z]", "132096"),
        (r"(resync|recovery|check|reshape) *=", "recovery"),
    ):
        match = re.search(pattern, bar)
        assert match is not None, pattern
        assert match[1] == found
    assert re.findall(r"^(md\S*) : (active|inactive)", text, re.M) == [
        ("md_data", "active"),
        ("md_logs", "active"),
        ("md_old", "inactive"),
    ]
    assert re.findall(r"(\S+?)\[(\d+)\](\([A-Z]\))?", text.splitlines()[1])[2] == (
        "sdb",
        "1",
        "(F)",
    )


def test_mdstat_of_a_pending_sync() -> None:
    waits = SYNC._replace(state=SyncState.PENDING)
    assert mdstat_text.sync_line(waits) == "\trecovery=PENDING"


@given(st.integers(0, 1 << 64), st.integers(0, 1 << 64), st.integers(0, 1 << 40))
def test_the_progress_bar_has_a_fixed_width(position: int, end: int, speed: int) -> None:
    sync = SyncInfo(SyncKindName.CHECK, SyncState.RUNNING, position, end, speed)
    line = mdstat_text.sync_line(sync)
    assert re.fullmatch(
        r"\[=*>\.*\]  check = *\d+\.\d% \(\d+/\d+\) finish=\d+\.\dmin speed=\d+K/sec", line
    )
    assert line.index("]") == 22


# --- mdcadm --cluster and --why ----------------------------------------------------------

CLUSTER_GOLDEN = """\
   Cluster : blue (0f0f0f0f-1111-2222-3333-444444444444)
 This node : a (voter)
    Writer : b
      Term : 3
     Lease : 412 ms left
    Quorum : 2 of 3 voters alive, 2 needed
  Features : level 2

NODE  ROLE     STATE    SINCE                VERSION  LINKS
a*    voter    alive    2023-11-14 22:13:20  -        -
b     writer   suspect  2023-11-14 22:13:20  -        \
10.0.0.1:7600-10.0.0.2:7600 up 0.3 ms, 10.1.0.1:7600-10.1.0.2:7600 DOWN
c     unknown  silent   -                    -        -

Waiting
  data: c has not applied the change
      for 1.5 s; waiting on c; ends when it has applied it, or is fenced
"""


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_cluster_in_a_pipe_has_no_colours() -> None:
    output = Output(io.StringIO(), io.StringIO())
    assert cluster.cluster_text(STATUS, output) == CLUSTER_GOLDEN


def test_cluster_on_a_terminal_has_colours_unless_no_color(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    output = Output(Terminal(), Terminal())
    text = cluster.cluster_text(STATUS, output)
    assert "\x1b[33msuspect\x1b[0m" in text
    assert re.sub(r"\x1b\[\d+m", "", text) == CLUSTER_GOLDEN
    monkeypatch.setenv("NO_COLOR", "1")
    assert cluster.cluster_text(STATUS, output) == CLUSTER_GOLDEN


def test_cluster_without_writer_and_quorum_says_so() -> None:
    quorum = STATUS.quorum._replace(alive=1)
    status = STATUS._replace(writer="", lease_ms_left=None, quorum=quorum)
    text = cluster.cluster_text(status, Output(io.StringIO(), io.StringIO()))
    assert "Writer : none\n" in text
    assert "Lease : unknown\n" in text
    assert "1 of 3 voters alive, 2 needed - NO QUORUM\n" in text


def test_a_link_that_is_down_shows_no_local_address() -> None:
    node = STATUS.nodes[1]._replace(links=(LinkInfo("", "10.0.0.2:7600", False),))
    text = cluster.cluster_text(
        STATUS._replace(nodes=(node,)), Output(io.StringIO(), io.StringIO())
    )
    assert "  10.0.0.2:7600 DOWN\n" in text


def test_a_refused_connection_is_reported_once_per_node() -> None:
    link = LinkInfo("", "10.0.0.2:7600", False, refusal="mdcluster 1 (format a) meets 2 (format b)")
    node = STATUS.nodes[1]._replace(links=(link, link))
    text = cluster.cluster_text(
        STATUS._replace(nodes=(node,)), Output(io.StringIO(), io.StringIO())
    )
    assert f"\nRefused\n  {node.name}: {link.refusal}\n\nWaiting\n" in text


def test_why_on_a_follower_refers_to_the_writer() -> None:
    assert cluster.why_text(WhyData((), "a", "a")) == "nothing is blocked\n"
    assert cluster.why_text(WhyData((), "a", "")) == "nothing is blocked\n"
    assert cluster.why_text(WhyData((), "a", "b")) == (
        "nothing is blocked\nthis is node a's view; for pending changes and syncs, run --why on "
        "the writer, b\n"
    )


def test_a_wait_that_names_no_node() -> None:
    wait = WaitInfo("data", "paused", 0, "paused", (), "somebody resumes it: mdcadm --resume data")
    assert cluster.why_text(WhyData((wait,), "a", "a")).splitlines() == [
        "data: paused",
        "    ends when somebody resumes it: mdcadm --resume data",
    ]


@pytest.mark.parametrize(
    ("ms", "text"),
    [(0, "0 ms"), (999, "999 ms"), (1500, "1.5 s"), (180_000, "3 min"), (9_000_000, "2.5 h")],
)
def test_durations(ms: int, text: str) -> None:
    assert duration(ms) == text


def test_messages_are_one_line() -> None:
    assert one_line("a\n  b\n\n") == "a; b"
    assert one_line("x\x1b[2J") == "x\\x1b[2J"


def test_failure_rows_have_no_path() -> None:
    failures = (FailureInfo(1, "/dev/sdb: I/O error", 60, 2), FailureInfo(2, "an I/O error", 0, 0))
    assert (
        "  Member 1 Failure : Thu Jan  1 00:01:00 1970 (2 times in 30 days), the disk: I/O error\n"
        "  Member 2 Failure : an I/O error\n"
    ) in detail.detail_text(DETAIL._replace(failures=failures))
    members = (DETAIL.members[0]._replace(number=1, path="/my lun"),)
    array = DETAIL._replace(members=members, failures=(FailureInfo(1, "/my lun: gone", 0, 0),))
    assert "Failure : the disk: gone\n" in detail.detail_text(array)


def test_rows_about_members_are_plain_and_in_the_order_of_their_numbers() -> None:
    file = MemberInfo(2, 0, MemberStateName.IN_SYNC)._replace(write_cache="file", ordering="fsync")
    disk = file._replace(number=1, role=1, write_cache="write back", ordering="flush+fua")
    members = file._replace(thin=True), disk._replace(thin=True)
    assert (
        "    Member 1 Cache : write back, made durable by flushes and FUA\n"
        "    Member 2 Cache : file, made durable by fsync\n"
        "      Thin Members : 1, 2\n"
    ) in detail.detail_text(DETAIL._replace(members=members))
