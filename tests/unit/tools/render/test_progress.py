"""The progress display of `mdcadm --wait`: a bar on a terminal, lines in a pipe, and NO_COLOR."""

import asyncio
import io
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from mdcluster.control.arrays import SyncState, WaitInfo, WaitResult
from mdcluster.control.protocol import Request
from mdcluster.control.routine_waits import ROUTINE_MS, notable_reasons
from mdcluster.control.server import ReplySink
from mdcluster.tools.output import Output
from mdcluster.tools.render.progress import LineProgress
from tests.terminal import Terminal
from tests.unit.control.fake import FakeDaemon, canned_handler
from tests.unit.control.samples import STATUS, SYNC
from tests.unit.limits import LIMIT_S

COLOUR = re.compile(rb"\x1b\[[\d;]*[34][0-8][\d;]*m")
HALF = SYNC._replace(position_sectors=SYNC.end_sectors // 2)


class FakeRecovery:
    """A fake recovery that stays half done until `finish` is called."""

    def __init__(self) -> None:
        self._over = asyncio.Event()
        self.daemon: FakeDaemon

    async def wait(self, request: Request, sink: ReplySink) -> None:
        sink.waiting("", HALF)
        await self._over.wait()
        sink.done("", WaitResult(True))

    def finish(self) -> None:
        self.daemon._loop.call_soon_threadsafe(self._over.set)


def test_a_pipe_gets_one_line_per_ten_percent() -> None:
    err = io.StringIO()
    lines = LineProgress("/dev/md/r", Output(io.StringIO(), err))
    for percent in range(0, 100, 5):
        done = SYNC.end_sectors * percent // 100 + 1
        for text in ("", "node b to hold its writes", ""):
            lines.show(SYNC._replace(position_sectors=done), text)
    assert err.getvalue().count("\n") == 10


def test_no_end_is_predicted_before_the_speed_is_known() -> None:
    err = io.StringIO()
    lines = LineProgress("/dev/md/r", Output(io.StringIO(), err))
    lines.show(SYNC._replace(speed_kib=0, eta_s=None), "")
    lines.show(HALF, "")
    first, second = err.getvalue().splitlines()
    assert "%" in first and "finish=" not in first and "finish=" in second


def test_a_pending_sync_is_shown_with_its_reason() -> None:
    err = io.StringIO()
    lines = LineProgress("/dev/md/r", Output(io.StringIO(), err))
    for text in ("an election is under way", "no node runs it", "no node runs it"):
        lines.show(SYNC._replace(state=SyncState.PENDING), text)
    assert err.getvalue() == (
        "mdcadm: /dev/md/r: recovery=PENDING: an election is under way\n"
        "mdcadm: /dev/md/r: recovery=PENDING: no node runs it\n"
    )


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "control.sock"


@pytest.fixture
def sync(path: Path) -> Iterator[FakeRecovery]:
    made = FakeRecovery()
    with FakeDaemon(path, canned_handler({"wait": made.wait})) as made.daemon:
        yield made
        made.finish()


def wait_command(path: Path, *words: str) -> list[str]:
    return [
        sys.executable,
        "-m",
        "mdcluster.tools.mdcadm",
        "--wait",
        "r",
        *words,
        f"--socket={path}",
    ]


def test_a_terminal_shows_a_bar_and_is_restored(sync: FakeRecovery, path: Path) -> None:
    with Terminal(wait_command(path)) as terminal:
        screen = terminal.until_screen(lambda text: "50.0%" in text)
        assert re.search(r"/dev/md/r recovery +\S*━+\S* +50.0% +132096 KiB/s +0:07 left", screen)
        sync.finish()
        assert terminal.wait_exit() == 0
        assert COLOUR.search(terminal.output)
        assert terminal.screen().strip() == ""
        assert terminal.output.rindex(b"\x1b[?25h") > terminal.output.rindex(b"\x1b[?25l")
        assert terminal.attributes() == terminal.initial_attributes


def test_an_interrupt_restores_the_terminal(sync: FakeRecovery, path: Path) -> None:
    with Terminal(wait_command(path)) as terminal:
        terminal.until_screen(lambda text: "50.0%" in text)
        terminal.press(b"\x03")
        assert terminal.wait_exit() == 130
        assert terminal.output.rindex(b"\x1b[?25h") > terminal.output.rindex(b"\x1b[?25l")
        assert b"interrupted" in terminal.output


def test_no_color_has_a_bar_without_colours(sync: FakeRecovery, path: Path) -> None:
    with Terminal(wait_command(path), env={"NO_COLOR": "1"}) as terminal:
        terminal.until_screen(lambda text: "50.0%" in text and "━" in text)
        sync.finish()
        assert terminal.wait_exit() == 0
        assert not COLOUR.search(terminal.output)


@pytest.mark.parametrize("words", [(), ("--quiet",)])
def test_a_dumb_terminal_gets_lines(sync: FakeRecovery, path: Path, words: tuple[str, ...]) -> None:
    with Terminal(wait_command(path, *words), env={"TERM": "dumb"}) as terminal:
        if not words:
            terminal.until_output(b"recovery = 50.0%")
        sync.finish()
        assert terminal.wait_exit() == 0
        assert b"\x1b" not in terminal.output
        assert bool(terminal.output) is (not words)


def test_a_pipe_gets_lines(sync: FakeRecovery, path: Path) -> None:
    process = subprocess.Popen(wait_command(path), stderr=subprocess.PIPE, text=True)
    assert process.stderr is not None
    line = process.stderr.readline()
    assert "recovery = 50.0%" in line and line.startswith("mdcadm: /dev/md/r: [==========>")
    sync.finish()
    assert process.wait(LIMIT_S) == 0
    with process:
        assert process.stderr.read() == ""


@pytest.mark.extended
def test_a_bar_is_not_sent_too_often(sync: FakeRecovery, path: Path) -> None:
    """A thread redraws the bar even without progress, and frequent redraws clog a slow link."""
    with Terminal(wait_command(path)) as terminal:
        terminal.until_screen(lambda text: "50.0%" in text)
        begun_s = time.monotonic()
        for _ in range(5):  # The first bar may have been sent before `begun_s`.
            terminal.until_new_output(b"50.0%")
        assert time.monotonic() - begun_s > 1.4
        sync.finish()
        assert terminal.wait_exit() == 0


def test_reports_have_colours_on_a_terminal_that_wants_them(path: Path) -> None:
    command = [sys.executable, "-m", "mdcluster.tools.mdcadm", "--cluster", f"--socket={path}"]
    with FakeDaemon(path, canned_handler({"status": STATUS})):
        for env, coloured in (({}, True), ({"NO_COLOR": "1"}, False), ({"TERM": "dumb"}, False)):
            with Terminal(command, env=env) as terminal:
                assert terminal.wait_exit() == 0
                assert b"suspect" in terminal.output
                assert bool(COLOUR.search(terminal.output)) is coloured, env


def test_the_steps_of_a_commit_are_mentioned_only_once_they_last() -> None:
    commit, pause = WaitInfo("r", "storing", 0, "quorum"), WaitInfo("r", "paused", 0, "paused")
    assert notable_reasons([commit, pause]) == "paused"
    assert notable_reasons([commit._replace(since_ms=ROUTINE_MS), pause]) == "storing; paused"
