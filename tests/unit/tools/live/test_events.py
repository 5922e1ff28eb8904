"""`mdcadm --events` against a fake daemon: filters, daemon restarts and closed pipes."""

import json
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mdcluster.control.event_kinds import KINDS
from mdcluster.control.protocol import EventLine
from mdcluster.runtime import observe
from mdcluster.tools import mdcadm
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.live import events, stream
from tests.unit.control.fake import FakeDaemon, canned_handler
from tests.unit.control.samples import ARRAYS, DETAIL
from tests.unit.limits import LIMIT_S

ROOT = Path(__file__).parents[4]


class EventsProcess:
    """A child process that runs `mdcadm --events`."""

    def __init__(self, path: Path, *words: str) -> None:
        command = [sys.executable, "-m", "mdcluster.tools.mdcadm", "--events", *words]
        self.process = subprocess.Popen(
            [*command, f"--socket={path}"], stdout=subprocess.PIPE, stderr=subprocess.PIPE
        )
        assert self.process.stdout is not None
        self.out = self.process.stdout

    def line(self) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(self.out.readline())
        return found

    def end(self, limit_s: float = LIMIT_S) -> tuple[int, str]:
        assert self.process.stderr is not None
        code = self.process.wait(limit_s)
        with self.process:
            return code, self.process.stderr.read().decode()


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "control.sock"


@pytest.fixture
def daemon(path: Path) -> Iterator[FakeDaemon]:
    with FakeDaemon(path, canned_handler({"arrays": ARRAYS})) as made:
        yield made


def test_lines_come_as_they_happen(daemon: FakeDaemon, path: Path) -> None:
    reader = EventsProcess(path)
    assert reader.line()["event"] == stream.STREAM_BEGUN
    daemon.publish("writer_changed", node="b", term=4)
    assert reader.line() == {"event": "writer_changed", "node": "b", "term": 4}
    reader.process.send_signal(signal.SIGINT)
    assert reader.end() == (130, "")


def test_kinds_and_arrays_are_chosen(daemon: FakeDaemon, path: Path) -> None:
    reader = EventsProcess(path, f"/dev/md/{DETAIL.uuid}", "new", "--kinds=committed,node_up")
    reader.line()
    for kind, array in (("node_up", ""), ("committed", "x"), ("sync_moved", "data")):
        daemon.publish(kind, array=array)
    daemon.publish("committed", array="new")
    daemon.publish("committed", array="data")
    assert [reader.line()["array"] for _ in range(2)] == ["new", "data"]
    reader.process.terminate()
    reader.end()


def test_a_restart_of_the_daemon_is_reported_and_survived(path: Path) -> None:
    begun_s = time.monotonic()
    with FakeDaemon(path, canned_handler({})):
        reader = EventsProcess(path)
        assert reader.line()["event"] == stream.STREAM_BEGUN
    lost = reader.line()
    assert lost["event"] == stream.STREAM_LOST and "closed the connection" in lost["why"]
    time.sleep(0.2)
    with FakeDaemon(path, canned_handler({})) as again:
        resumed = reader.line()
        assert resumed["event"] == stream.STREAM_RESUMED
        assert 200 <= resumed["gap_ms"] <= (time.monotonic() - begun_s) * 1000
        again.publish("node_up", node="c")
        assert reader.line()["node"] == "c"
    assert reader.line()["event"] == stream.STREAM_LOST
    reader.process.send_signal(signal.SIGINT)
    assert reader.end() == (130, "")


@pytest.mark.parametrize("told", [True, False])
def test_a_closed_pipe_ends_the_command(daemon: FakeDaemon, path: Path, told: bool) -> None:
    reader = EventsProcess(path)
    reader.line()
    reader.out.close()
    if told:
        daemon.publish("node_up", node="c")
    assert reader.end() == (0, "")


def test_the_command_fails_without_a_daemon(path: Path) -> None:
    code, said = EventsProcess(path).end()
    assert code == 1 and "no daemon listens" in said and said.count("\n") == 1


def test_reconnecting_backs_off_and_finally_gives_up(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = [0.0]
    waited: list[float] = []

    def select(*args: Any) -> tuple[list[Any], list[Any], list[Any]]:
        waited.append(args[3])
        now_s[0] += args[3]
        return [], [], []

    with FakeDaemon(path, canned_handler({})):
        one = stream.EventSubscription(str(path), now_s=lambda: now_s[0])
        while not one.is_subscribed:
            one.wait_for_events(1)
    while one.is_subscribed:
        one.wait_for_events(1)
    monkeypatch.setattr("mdcluster.tools.live.stream.select.select", select)
    with pytest.raises(Exception, match="no daemon for 600 s"):
        while True:
            one.wait_for_events(1000)
    assert waited[0] == pytest.approx(stream.RETRY_MIN_S)
    assert max(waited) == pytest.approx(stream.RETRY_MAX_S)
    assert len(waited) < 2 * stream.GIVE_UP_S / stream.RETRY_MAX_S


def test_an_unknown_kind_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(UsageError, match="the kinds are"):
        events.parse_kinds("node_up,node_wup")
    assert events.parse_kinds("node_up,,node_up") == ("node_up",)
    assert mdcadm.main(["--detail", "x", "--kinds=node_up"]) == 2
    assert "only meaningful with --events" in capsys.readouterr().err


def test_every_emitted_kind_is_known() -> None:
    told = set()
    for file in [*(ROOT / "mdcluster").rglob("*.py"), *(ROOT / "daemon").rglob("*.py")]:
        text = file.read_text()
        told |= set(re.findall(r"(?:notify|tell)\(\s*\"(\w+)\"", text))
        told |= set(re.findall(r"self\._notify\(\"(\w+)\"\)", text))
    told |= {"io_held", "io_resumed"}  # The regexes miss the conditional that selects these kinds.
    assert told == set(KINDS)


def test_events_carry_names_as_well_as_uuids(monkeypatch: pytest.MonkeyPatch) -> None:
    published: list[tuple[str, dict[str, Any]]] = []

    class Sink:
        def wanted(self, kind: str) -> bool:
            return kind != "sync_moved"

        def publish(self, kind: str, **fields: Any) -> None:
            del fields["time"]
            published.append((kind, fields))

    one = observe.EventStream(Sink(), "a", {"u1": "data", "n2": "b"}.get)
    one.receive("committed", {"key": "u1", "seq": 4})
    one.receive("committed", {"key": "cluster", "seq": 4})
    one.receive("node_up", {"node": "n2"})
    one.receive("member_failed", {"array": "gone", "device": "d1"})
    one.receive("sync_moved", {"array": "data"})
    assert published == [
        ("committed", {"on": "a", "array": "data", "array_uuid": "u1", "seq": 4}),
        ("committed", {"on": "a", "seq": 4}),
        ("node_up", {"on": "a", "node": "b", "node_uuid": "n2"}),
        ("member_failed", {"on": "a", "array": "gone", "device": "d1"}),
    ]


def test_filtering_events_by_array() -> None:
    line = EventLine("committed", {"array": "data"})
    assert events.matches_arrays(line, ()) and events.matches_arrays(line, {"data"})
    assert not events.matches_arrays(line, {"other"})
    assert events.matches_arrays(EventLine(stream.STREAM_LOST, {}), {"other"})
