"""`mdcadm --watch`: the layout for each window size, and the output to terminals and pipes."""

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from rich.text import Text

from mdcluster.control.arrays import (
    Health,
    MdstatData,
    MemberStateName,
    SyncInfo,
    SyncState,
    WaitInfo,
)
from mdcluster.control.event_kinds import KINDS
from mdcluster.control.failover import FailoverInfo
from mdcluster.control.forecast import ForecastStatus
from mdcluster.control.history import HistoryData, HistoryEntry
from mdcluster.control.member_io import MemberIoData
from mdcluster.control.protocol import EventLine, Request
from mdcluster.control.server import ReplySink
from mdcluster.control.status import NodeInfo, NodeRole, QuorumInfo
from mdcluster.core.model.cures import mdcadm
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.writer.waits import fencing_hint
from mdcluster.tools.live import watch
from mdcluster.tools.live.latency import MemberLatency
from mdcluster.tools.live.screen import Screen
from mdcluster.tools.live.watch_view import (
    WatchState,
    allocate_lines,
    event_text,
    fit_blocks,
    layout_screen,
    progress_text,
    snapshot_text,
)
from tests.terminal import Terminal
from tests.unit.control.fake import FakeDaemon, canned_handler
from tests.unit.control.samples import ARRAYS, MDSTAT, STATUS, SYNC
from tests.unit.limits import LIMIT_S
from tests.unit.tools import schemas

pytestmark = [pytest.mark.usefixtures("utc"), pytest.mark.extended]
STATUS_WITHOUT_WAITS = STATUS._replace(waiting=())
NAMED_ARRAYS = tuple(
    array._replace(name=name)
    for array, name in zip(MDSTAT.arrays, ("data", "logs", "old"), strict=True)
)
EVENTS = (
    EventLine(
        "node_down",
        {"time": "2023-11-14T22:13:05Z", "on": "b", "node": "c", "node_uuid": "nc", "name": "c"},
    ),
    EventLine(
        "writer_changed", {"time": "2023-11-14T22:10:00.5Z", "on": "a", "node": "b", "term": 3}
    ),
)
SCENE = WatchState(STATUS, NAMED_ARRAYS, {"data": 3, "logs": 1}, EVENTS, "", 1_700_000_000.0)


def render_window(scene: WatchState, width: int, height: int) -> str:
    lines = layout_screen(scene, width, height)
    assert len(lines) <= height
    assert all(line.cell_len <= width for line in lines)
    return "\n".join(line.plain.rstrip() for line in lines)


# --- layout --------------------------------------------------------------------------------------

WIDE = """\
blue at 22:13, seen from a: writer b, term 3, 2 of 3 voters, 2 needed                         q:quit
Nodes: 2 of 3 alive
  b            writer    suspect links 1 of 2 up, 10.1.0.1:7600-10.1.0.2:7600 DOWN
  c            unknown   silent
  a*           voter     alive
Arrays: 3
  /dev/md/data  raid1  1/2  1022.00MiB  on 3 nodes  degraded
    sdb[1] faulty, sdd[3] recovering, sda[0] in sync, #2 spare
    recovery [==>                 ]  12.6%  132096 KiB/s  0:07 left
  /dev/md/logs  raid10  4/4  2044.00MiB  on 1 node
    sde[0] in sync, sdf[1] in sync, sdg[2] in sync, sdh[3] in sync
  /dev/md/old  raid1  1/2  inactive
    my disk.img[0] in sync
Waiting: 1
  data: c has not applied the change
      for 1.0 s; waiting on c; ends when it has applied it, or is fenced
Events, newest first
  22:13:05 b disconnected from c
  22:10:00 a new writer b: term 3"""

SMALL = """\
blue at 22:13, seen from a: writer b,
  term 3, 2 of 3 voters, 2 needed
Nodes: 2 of 3 alive
  b            writer    suspect links
    1 of 2 up,
    10.1.0.1:7600-10.1.0.2:7600 DOWN
  ... 2 more
Arrays: 3
  /dev/md/data  raid1  1/2  1022.00MiB
  ... 2 more
Waiting: 1
  data: c has not applied the change
  ..."""


def test_members_with_errors_come_first_then_the_slowest():
    members = (m._replace(uuid=m.path[-3:]) for m in NAMED_ARRAYS[1].members)
    arrays = (NAMED_ARRAYS[1]._replace(name="logs", members=tuple(members)),)
    a, b, c = (member.uuid for member in arrays[0].members[:3])
    found = [(a, "a", 1.0, 0), (a, "b", None, 0), (b, "a", 250.0, 0), (c, "a", 2.0, 3)]
    scene = SCENE._replace(arrays=arrays, latencies=tuple(MemberLatency(*one) for one in found))
    assert render_window(scene, 100, 40).partition("Member latency by node\n")[2].splitlines()[
        :3
    ] == [
        f"  logs {c}: a 2.0 ms (3 errors)",
        f"  logs {b}: a 250.0 ms",
        f"  logs {a}: a 1.0 ms, b idle",
    ]


def test_a_wide_window_has_room_for_all() -> None:
    assert render_window(SCENE, 100, 40) == WIDE
    lines = WIDE.replace("                    q:quit", "").splitlines()
    assert snapshot_text(SCENE).splitlines() == [line.rstrip() for line in lines]


def test_a_small_window_counts_what_it_has_no_room_for() -> None:
    assert render_window(SCENE, 40, 13) == SMALL
    assert render_window(SCENE, 60, 1).startswith("blue at 22:13")
    assert render_window(SCENE, 1, 3) == "b"
    many = SCENE._replace(
        arrays=tuple(NAMED_ARRAYS[0]._replace(name=f"d{n:02}") for n in range(64))
    )
    lines = render_window(many, 80, 24).splitlines()
    assert 22 <= len(lines) <= 24  # Lines may stay unused, because an array is never cut in half.
    (title,) = (line for line in lines if line.startswith("Arrays: 64 (64 syncing, 0 queued, "))
    assert title.endswith(" left for all)")
    assert lines[lines.index(title) + 1].startswith("  /dev/md/d00  raid1")
    assert f"  ... {64 - sum('/dev/md/d' in line for line in lines)} more" in lines
    assert "Waiting: 1" in lines and lines[-1].startswith("  22:10:00")


@pytest.mark.parametrize("width", [40, 80])
def test_no_line_loses_its_end(width: int) -> None:
    path = "/dev/disk/by-id/" + "wwn-0x6001405" * 6
    members = tuple(m._replace(path=f"{path}{m.number}") for m in NAMED_ARRAYS[1].members)
    cure = "the node answers; only if its host is powered off " * 3 + f"mdcadm r --fail {path}0"
    waits = tuple(
        WaitInfo("logs", f"{path}0 is {x} " * 3, 2000, x, ("c",), cure) for x in WaitCause
    )
    events = tuple(EventLine(kind, {"why": f"{path}1: no answer " * 3}) for kind in KINDS)
    scene = SCENE._replace(
        status=STATUS._replace(name="a-cluster-with-a-long-name", waiting=waits),
        arrays=(NAMED_ARRAYS[1]._replace(members=members, mismatched_sectors=1 << 40),),
        events=events,
    )
    text = "".join(render_window(scene, width, 5000).replace("q:quit", "").split())
    assert text == "".join(snapshot_text(scene).split())
    assert text.count("/dev/disk") == text.count("--fail/dev/disk") > 0


def test_the_first_cure_is_whole_on_a_standard_terminal() -> None:
    wait = WaitInfo("data", "c is not fenced yet: " + "why " * 30, 2000, "fencing", ("c",))
    status = STATUS._replace(waiting=(wait._replace(ends=fencing_hint("c")),))
    text = render_window(SCENE._replace(status=status, events=EVENTS * 20), 80, 24)
    assert fencing_hint("c") in " ".join(text.split())


def test_the_header_stays_when_the_nodes_do_not_fit() -> None:
    crowd = STATUS._replace(
        nodes=tuple(NodeInfo(f"n{n}", str(n), NodeRole.VOTER, n > 2) for n in range(32)),
        quorum=QuorumInfo(32, 17, 16),
        writer="",
    )
    scene = SCENE._replace(status=crowd, problem="no daemon listens")
    lines = render_window(scene, 80, 24).splitlines()
    assert "no writer, term 3, NO QUORUM: 16 of 32 voters" in lines[0]
    assert lines[2] == "RECONNECTING: no daemon listens"
    assert lines[4].split() == ["n0", "voter", "silent"]
    for height in range(1, 60):
        for width in (1, 7, 39, 80):
            render_window(scene, width, height)


def test_an_empty_cluster_and_a_daemon_not_heard_yet() -> None:
    assert (
        render_window(WatchState(None, (), {}, (), "no daemon", 0.0), 30, 24)
        == "RECONNECTING: no daemon"
    )
    assert (
        render_window(WatchState(STATUS_WITHOUT_WAITS, (), {}, (), "", 0.0), 80, 24)
        .splitlines()[-1]
        .startswith("  a*")
    )


def test_names_from_disks_do_not_reach_the_terminal() -> None:
    evil = NAMED_ARRAYS[0]._replace(name="x\x1b[2J\n", members=())
    event = EventLine("committed", {"time": "?", "array": "\x1b]0;x\x07"})
    text = snapshot_text(SCENE._replace(arrays=(evil,), events=(event,)))
    assert "\x1b" not in text and "\x07" not in text
    assert event_text(EventLine("x", {"time": 10**400})) == "? - x"


def test_allot_and_cut() -> None:
    assert allocate_lines([(3, 2, 2), (9, 2, 4), (1, 1, 2)], 20) == [3, 9, 1]
    assert allocate_lines([(9, 2, 2), (9, 2, 4), (9, 2, 1)], 12) == [4, 6, 2]
    blocks = [[Text("a"), Text("b")], [Text("c")], [Text("d")]]
    assert [line.plain for line in fit_blocks(blocks, 4)] == ["a", "b", "c", "d"]
    assert [line.plain for line in fit_blocks(blocks, 3)] == ["a", "b", "  ... 2 more"]
    assert [line.plain for line in fit_blocks(blocks, 2)] == ["a", "  ... 2 more"]
    assert [line.plain for line in fit_blocks(blocks[:1], 1)] == ["  ..."]
    assert fit_blocks(blocks, 0) == []


def test_progress() -> None:
    pending = SYNC._replace(state=SyncState.PENDING)
    assert progress_text(pending) == "recovery: pending"
    whole = SyncInfo(SYNC.kind, SYNC.state, 9, 9, 5, 12_000)
    assert progress_text(whole) == f"recovery [{'=' * 20}] 100.0%  5 KiB/s  3:20:00 left"


# --- output to a terminal ------------------------------------------------------------------------


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "control.sock"


class DaemonReplies:
    """The fake daemon's replies, which a test may change while the daemon runs."""

    def __init__(self) -> None:
        self.answers: dict[str, Any] = {
            "member_io": MemberIoData(),
            "status": STATUS_WITHOUT_WAITS,
            "mdstat": MdstatData(NAMED_ARRAYS),
            "arrays": ARRAYS,
        }

    def daemon(self, path: Path) -> FakeDaemon:
        return FakeDaemon(path, canned_handler(self.answers))


def watch_command(path: Path, *words: str) -> list[str]:
    return [sys.executable, "-m", "mdcluster.tools.mdcadm", "--watch", *words, f"--socket={path}"]


@pytest.mark.parametrize(("key", "code"), [(b"q", 0), (b"\x03", 130)])
def test_a_key_ends_the_watch_and_restores_the_terminal(path: Path, key: bytes, code: int) -> None:
    with DaemonReplies().daemon(path), Terminal(watch_command(path)) as terminal:
        screen = terminal.until_screen(lambda text: "my disk.img" in text)
        assert screen.splitlines()[1] == "Nodes: 2 of 3 alive"
        assert terminal.attributes() != terminal.initial_attributes
        terminal.press(b"\x1a?")  # Ctrl-Z and unknown keys must not suspend or end the watch.
        terminal.press(key)
        assert terminal.wait_exit() == code
        assert terminal.attributes() == terminal.initial_attributes
        assert terminal.output.count(b"\x1b[?1049h") == terminal.output.count(b"\x1b[?1049l") == 1
        assert terminal.output.rindex(b"\x1b[?25h") > terminal.output.rindex(b"\x1b[?25l")
        assert terminal.output.endswith(b"\x1b[?1049l") or b"\x1b[?1049l" in terminal.output[-20:]


def test_a_signal_restores_the_terminal_too(path: Path) -> None:
    with DaemonReplies().daemon(path), Terminal(watch_command(path)) as terminal:
        terminal.until_screen(lambda text: "my disk.img" in text)
        os.kill(terminal.pid, signal.SIGTERM)
        terminal.wait_exit()
        assert terminal.attributes() == terminal.initial_attributes
        assert b"\x1b[?1049l" in terminal.output


def test_a_hangup_ends_the_watch_silently(path: Path, tmp_path: Path) -> None:
    said = tmp_path / "said"
    command = ["sh", "-c", f'exec "$@" 2>{said}', "sh", *watch_command(path)]
    with DaemonReplies().daemon(path), Terminal(command) as terminal:
        terminal.until_screen(lambda text: "my disk.img" in text)
        terminal.hang_up()
        assert terminal.wait_exit() in (0, 1)
    assert said.read_text() == ""


def test_only_what_changed_is_sent(path: Path) -> None:
    world = DaemonReplies()
    with world.daemon(path) as daemon, Terminal(watch_command(path)) as terminal:
        terminal.until_screen(lambda text: "12.6%" in text)
        before = len(terminal.output)
        sync = SYNC._replace(position_sectors=SYNC.end_sectors // 2)
        world.answers["mdstat"] = MdstatData(
            (NAMED_ARRAYS[0]._replace(sync=sync), *NAMED_ARRAYS[1:])
        )
        daemon.publish("sync_moved", array="data")
        terminal.until_screen(lambda text: "50.0%" in text)
        told = re.split(rb"\x1b\[(\d+);1H", terminal.output[before:])
        lines = dict(zip(told[1::2], told[2::2], strict=True))
        lines.pop(b"1", None)  # The header shows the time, so it changes when a minute begins.
        (line,) = lines.values()
        assert b"recover" in line and len(line) < 100
        terminal.press(b"q")
        assert terminal.wait_exit() == 0


def test_the_watch_starts_with_recent_history(path: Path) -> None:
    world = DaemonReplies()
    entry = HistoryEntry(
        7, "2026-01-31T12:00:00Z", "a", "changed", 3, "r", by="x@a", text="paused: no"
    )
    world.answers["history"] = HistoryData((entry,), 7, 7)
    with world.daemon(path) as daemon, Terminal(watch_command(path)) as terminal:
        screen = terminal.until_screen(lambda text: "changed r" in text)
        assert "  12:00:00 a changed r: paused: no (requested by x@a)" in screen
        asked = [one.args.get("after", 0) for one in daemon.requests if one.verb == "history"]
        assert asked[1:] == [0]
        terminal.press(b"q")
        assert terminal.wait_exit() == 0


def test_a_window_that_becomes_smaller_is_drawn_anew(path: Path) -> None:
    with DaemonReplies().daemon(path) as daemon, Terminal(watch_command(path)) as terminal:
        terminal.until_screen(lambda text: "my disk.img" in text)
        terminal.resize(40, 8)
        daemon.publish("node_up", node="c")
        screen = terminal.until_screen(lambda text: "... 2 more" in text)
        assert max(map(len, screen.splitlines())) <= 40
        terminal.press(b"q")
        assert terminal.wait_exit() == 0


def test_a_restart_of_the_daemon_is_shown_and_survived(path: Path) -> None:
    world = DaemonReplies()
    with world.daemon(path):
        terminal = Terminal(watch_command(path))
        terminal.until_screen(lambda text: "my disk.img" in text)
    with terminal:
        screen = terminal.until_screen(lambda text: "RECONNECTING: " in text)
        assert "my disk.img" in screen
        with world.daemon(path):
            screen = terminal.until_screen(lambda text: "RECONNECTING" not in text)
            screen = terminal.until_screen(lambda text: "stream resumed" in text)
            terminal.press(b"q")
            assert terminal.wait_exit() == 0


def test_a_silent_daemon_is_reported_and_reconnected(path: Path) -> None:
    world = DaemonReplies()

    async def never(request: Request, sink: ReplySink) -> None:
        await asyncio.Event().wait()

    world.answers["mdstat"] = never
    with world.daemon(path), Terminal(watch_command(path)) as terminal:
        screen = terminal.until_screen(lambda text: "RECONNECTING" in text)
        assert "Nodes: 2 of 3 alive" in screen
        assert "has been silent for 2 s" in " ".join(screen.split())
        world.answers["mdstat"] = MdstatData(NAMED_ARRAYS)
        terminal.until_screen(lambda text: "my disk.img" in text and "RECONNECTING" not in text)
        terminal.press(b"q")
        assert terminal.wait_exit() == 0


def test_colours_only_where_they_are_wanted(path: Path) -> None:
    red = re.compile(rb"\x1b\[[\d;]*3[1-6][\d;]*m")
    for env, coloured in (({}, True), ({"NO_COLOR": "1"}, False)):
        with DaemonReplies().daemon(path), Terminal(watch_command(path), env=env) as terminal:
            terminal.until_screen(lambda text: "my disk.img" in text)
            terminal.press(b"q")
            assert terminal.wait_exit() == 0
            assert bool(red.search(terminal.output)) is coloured, env


def test_a_dumb_terminal_gets_plain_lines(path: Path) -> None:
    with (
        DaemonReplies().daemon(path),
        Terminal(watch_command(path), env={"TERM": "dumb"}) as terminal,
    ):
        terminal.until_output(b"my disk.img[0] in sync")
        terminal.press(b"\x03")
        assert terminal.wait_exit() == 130
        assert b"\x1b" not in terminal.output


def test_the_last_column_is_not_wiped(tmp_path: Path) -> None:
    with (tmp_path / "out").open("w+") as out, (tmp_path / "in").open("w+") as keys:
        screen = Screen(out, keys)
        screen.draw([Text("abcd"), Text("abc")], (4, 2))
        assert screen.input_streams == []
        out.seek(0)
        assert out.read() == "\x1b[2J\x1b[1;1Habcd\x1b[2;1Habc\x1b[K"


# --- output to a pipe ----------------------------------------------------------------------------


class WatchProcess:
    def __init__(self, path: Path, *words: str) -> None:
        self.process = subprocess.Popen(
            watch_command(path, *words), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
        assert self.process.stdout is not None
        self.out = self.process.stdout

    def block(self) -> list[str]:
        lines = []
        while line := self.out.readline().rstrip("\n"):
            lines.append(line)
        return lines

    def end(self) -> tuple[int, str]:
        self.process.send_signal(signal.SIGINT)
        code = self.process.wait(LIMIT_S)
        assert self.process.stderr is not None
        with self.process:
            return code, self.process.stderr.read()


def test_a_pipe_gets_a_snapshot_for_each_change(path: Path) -> None:
    world = DaemonReplies()
    with world.daemon(path) as daemon:
        reader = WatchProcess(path)
        assert "Arrays: 3" in reader.block()
        world.answers["status"] = STATUS_WITHOUT_WAITS._replace(
            lease_ms_left=1
        )  # This must print no snapshot.
        daemon.publish("sync_moved", array="data")
        world.answers["status"] = STATUS_WITHOUT_WAITS._replace(writer="a", term=4)
        daemon.publish("writer_changed", node="a", term=4)
        blocks = [reader.block()]
        while "writer a, term 4" not in blocks[-1][0]:
            blocks.append(reader.block())
        assert len(blocks) <= 2  # The stream's opening event may cause one extra snapshot.
        assert reader.end() == (130, "")


def test_json_lines_fit_the_schema(path: Path) -> None:
    world = DaemonReplies()
    with world.daemon(path) as daemon:
        reader = WatchProcess(path, "--json")
        first = json.loads(reader.out.readline())
        assert first["cluster"]["writer"] == "b" and len(first["arrays"]) == 3
        world.answers["mdstat"] = MdstatData(())
        daemon.publish("array_left", time="2026-01-31T12:00:00.000Z", on="a", array="data")
        documents = [first]
        while documents[-1]["arrays"]:
            documents.append(json.loads(reader.out.readline()))
    documents.append(json.loads(reader.out.readline()))
    assert "daemon" in documents[-1]["problem"]
    for document in documents:
        schemas.check("watch", document)
    told = [event["event"] for document in documents for event in document["events"]]
    assert told.count("array_left") == 1
    assert reader.end() == (130, "")


def test_the_watch_fails_without_a_daemon(path: Path) -> None:
    done = subprocess.run(
        watch_command(path), capture_output=True, text=True, timeout=LIMIT_S, check=False
    )
    assert done.returncode == 1 and "no daemon listens" in done.stderr
    assert done.stderr.count("\n") == 1


def test_a_closed_pipe_ends_the_watch(path: Path) -> None:
    with DaemonReplies().daemon(path):
        reader = WatchProcess(path)
        reader.block()
        reader.out.close()
        assert reader.process.wait(LIMIT_S) == 0
        reader.end()


# --- deciding whether the display has changed ----------------------------------------------------


def test_a_new_forecast_or_step_of_a_failover_counts_as_a_change() -> None:
    info = FailoverInfo("data", (), "automatic", "starting")
    old = STATUS._replace(failovers=(info,), forecast=ForecastStatus("as_promised"))
    shown = watch.comparable_state(SCENE._replace(status=old))
    for new in (
        old._replace(forecast=ForecastStatus("at_risk")),
        old._replace(failovers=(info._replace(step="checking"),)),
    ):
        assert watch.comparable_state(SCENE._replace(status=new)) != shown


def test_progress_counts_as_a_change_but_elapsed_time_does_not() -> None:
    waiting = STATUS.waiting[0]
    later = STATUS._replace(lease_ms_left=9, waiting=(waiting._replace(since_ms=9900),))
    assert watch.comparable_state(SCENE._replace(status=later, now_s=0)) == watch.comparable_state(
        SCENE
    )
    other = STATUS._replace(waiting=(waiting._replace(reason="something else"),))
    assert watch.comparable_state(SCENE._replace(status=other)) != watch.comparable_state(SCENE)
    brief = STATUS._replace(waiting=(waiting, WaitInfo("array logs", "a quorum", 200)))
    assert watch.comparable_state(SCENE._replace(status=brief)) == watch.comparable_state(SCENE)
    assert render_window(SCENE._replace(status=brief), 80, 40) == render_window(SCENE, 80, 40)
    first, second = (
        SCENE._replace(status=STATUS._replace(waiting=(waiting._replace(reason=f"at {n}"),)))
        for n in (1, 20)
    )
    assert watch.comparable_state(first) == watch.comparable_state(second)
    for sectors, same in ((1, True), (SYNC.end_sectors // 100 + 1, False)):
        moved = SYNC._replace(position_sectors=SYNC.position_sectors + sectors, speed_kib=1)
        arrays = (NAMED_ARRAYS[0]._replace(sync=moved), *NAMED_ARRAYS[1:])
        assert (
            watch.comparable_state(SCENE._replace(arrays=arrays)) == watch.comparable_state(SCENE)
        ) is same


@pytest.mark.parametrize("health", [Health.DEGRADED, Health.BLOCKED])
def test_an_array_with_all_its_members_shows_its_rating(health):
    in_sync = tuple(
        m._replace(state=MemberStateName.IN_SYNC, role=n)
        for n, m in enumerate(NAMED_ARRAYS[0].members)
    )
    array = NAMED_ARRAYS[0]._replace(members=in_sync, health=health)
    problem = WaitInfo("data", "requests fail", 0, "requests")
    text = snapshot_text(
        SCENE._replace(arrays=(array,), status=STATUS_WITHOUT_WAITS._replace(problems=(problem,)))
    )
    assert f"on 3 nodes  {health}" in text and "Problems: 1\n  data: requests fail" in text


@pytest.mark.parametrize("width", [24, 33, 60, 200])
def test_a_shell_accepts_a_command_from_a_window_of_any_width(width: int) -> None:
    words = ("data", "--fail", "/dev/disk/by-id/wwn-0x6001405a0b1c2d3e", "/it's  my $lun #1/盘盘")
    cure = mdcadm(*words, node="b")
    wait = WaitInfo("data", "gone", 5000, "member", (), f"you run {cure}", (cure,))
    scene = SCENE._replace(status=STATUS._replace(waiting=(wait,), problems=()), events=())
    pasted = render_window(scene, width, 200).partition("run:\n")[2]
    script = f'mdcadm() {{ printf "%s\\n" "$@"; }}\n{pasted}'
    assert subprocess.check_output(["sh", "-ec", script], text=True).splitlines() == [*words]
    assert "# on b" in pasted
