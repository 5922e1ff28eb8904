"""`mdcadm --history`: text and JSON output, paging, and the count of dropped entries."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from mdcluster.control.history import HistoryData, HistoryEntry
from mdcluster.control.protocol import Request
from mdcluster.control.server import ReplySink
from mdcluster.tools import mdcadm
from mdcluster.tools.commands.changes import new_proposal_id
from tests.unit.control.fake import FakeDaemon, canned_handler
from tests.unit.control.samples import ARRAYS
from tests.unit.tools import schemas

pytestmark = pytest.mark.usefixtures("utc")
TIME = "2026-01-31T12:00:00.000Z"
UUID = "8a2d4b1c-0f3e-4a5b-9c6d-7e8f90a1b2c3"
ENTRIES = (
    HistoryEntry(5, TIME, "a", "writer_changed", 3, node="b"),
    HistoryEntry(
        6, TIME, "a", "changed", 3, "data", UUID, by="root@a", text="/dev/sda: in sync -> faulty"
    ),
    HistoryEntry(8, "?", "a", "member_failed", 3, "x\x1b[2J", text="why=no\nway"),
)
TEXT = """\
(4 older entries are no longer kept)
2026-01-31 12:00:00 a term 3 new writer b
2026-01-31 12:00:00 a term 3 changed data: /dev/sda: in sync -> faulty (requested by root@a)
? a term 3 member failed in x\\x1b[2J: why=no; way
"""
PAGE = 2
Run = Callable[..., tuple[int, str, str]]


async def paged(request: Request, sink: ReplySink) -> None:
    found = [entry for entry in ENTRIES if entry.number > request.args.get("after", 0)]
    sink.done("", HistoryData(tuple(found[:PAGE]), 5, 8))


@pytest.fixture
def run(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Run]:
    path = tmp_path / "control.sock"
    with FakeDaemon(path, canned_handler({"history": paged, "arrays": ARRAYS})):

        def call(*words: str) -> tuple[int, str, str]:
            code = mdcadm.main(["--history", *words, f"--socket={path}"])
            captured = capsys.readouterr()
            return code, captured.out, captured.err

        yield call


def test_lines(run: Run) -> None:
    assert run() == (0, TEXT, "")


@pytest.mark.parametrize("name", ["data", "/dev/md/data", UUID])
def test_of_one_array(run: Run, name: str) -> None:
    code, out, _ = run(name)
    assert code == 0
    assert out.splitlines()[1:] == TEXT.splitlines()[2:3]


def test_an_unknown_array_is_refused_but_one_without_events_is_not(run: Run) -> None:
    assert run("dat") == (1, "", "mdcadm: no array dat in this cluster\n")
    assert run("old") == (0, TEXT.splitlines(keepends=True)[0], "")


def test_json_output(run: Run) -> None:
    code, out, _ = run("--json")
    document = json.loads(out)
    assert code == 0
    schemas.check("history", document)
    assert document["dropped"] == 4 and len(document["entries"]) == len(ENTRIES)


def test_an_empty_history(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "control.sock"
    with FakeDaemon(path, canned_handler({"history": HistoryData((), 0, 0)})):
        assert mdcadm.main(["--history", f"--socket={path}"]) == 0
    assert capsys.readouterr().out == "no events recorded\n"


def test_paging_ends_if_the_daemon_repeats_a_page(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "control.sock"
    with FakeDaemon(path, canned_handler({"history": HistoryData(ENTRIES[:1], 5, 8)})) as daemon:
        assert mdcadm.main(["--history", f"--socket={path}"]) == 0
    assert capsys.readouterr().out.count("new writer") == 1
    assert len(daemon.requests) < 100


def test_a_proposal_id_names_the_user_and_host(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pwd.getpwuid", lambda _: SimpleNamespace(pw_name="x/y @" + "z" * 100))
    who, _, rest = new_proposal_id().partition("/")
    user, _, host = who.partition("@")
    assert user == "x_y__" + "z" * 27 and host
    assert len(rest) == 36
    monkeypatch.undo()
    assert new_proposal_id().partition("@")[0]
