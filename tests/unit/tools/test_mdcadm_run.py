"""Whole `mdcadm` commands, from arguments to exit code, against a fake daemon on a real socket."""

import io
import json
import os
import re
import shlex
import subprocess
import sys
import tarfile
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from mdcluster.control.arrays import (
    ArrayStateName,
    Health,
    MemberStateName,
    StartResult,
    WaitInfo,
    WaitResult,
)
from mdcluster.control.json_records import to_json
from mdcluster.control.protocol import Request
from mdcluster.control.server import ReplySink
from mdcluster.control.status import WhyData
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.refusal_texts import OVERWRITE_HINT
from mdcluster.tools import mdcadm
from mdcluster.tools.cli import grammar
from mdcluster.tools.cli.checks import check
from mdcluster.tools.cli.command import Command
from mdcluster.tools.cli.options import CliMode
from mdcluster.tools.cli.table import OPTIONS
from mdcluster.tools.output import Output
from mdcluster.tools.render import progress
from tests.terminal import Terminal
from tests.unit.control.fake import FakeDaemon, canned_handler
from tests.unit.control.samples import ARRAYS, DETAIL, MDSTAT, STATUS, SYNC
from tests.unit.limits import LIMIT_S
from tests.unit.tools import schemas

Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "control.sock"


@pytest.fixture
def run(path: Path, capsys: pytest.CaptureFixture[str]) -> Run:
    """Return a function that runs a command line and returns its exit code, stdout and stderr."""

    def call(line: str) -> tuple[int, str, str]:
        code = mdcadm.main([*shlex.split(line), f"--socket={path}"])
        captured = capsys.readouterr()
        return code, captured.out, captured.err

    return call


async def handle_wait(request: Request, sink: ReplySink) -> None:
    sink.waiting("", SYNC)
    sink.waiting("", SYNC._replace(position_sectors=SYNC.end_sectors))
    sink.done("", WaitResult(True))


async def slow_stop(request: Request, sink: ReplySink) -> None:
    sink.waiting("node c to apply")
    sink.waiting("node c to apply")
    sink.done()


async def handle_manage(request: Request, sink: ReplySink) -> None:
    """Report each step as done, but refuse the request at the first device named "used"."""
    steps = request.args["steps"]
    for count, step in enumerate(steps):
        if step["device"].endswith("/used"):
            sink.refused(Refusal(Code.FAILED, "it is still in use, cannot remove."))
            return
        sink.waiting("", {"done": steps[: count + 1]})
    sink.done("", {"done": steps})


DEFAULT_REPLIES: dict[str, Any] = {
    "manage": handle_manage,
    "status": STATUS,
    "arrays": ARRAYS,
    "detail": DETAIL,
    "mdstat": MDSTAT,
    "why": WhyData(()),
    "create": StartResult("data", ("a", "b"), 2, 2),
    "assemble": StartResult("old", ("a",), 1, 2, 1, 1),
    "adopt": StartResult("data", ("a", "b"), 2, 2),
    "release": None,
    "stop": slow_stop,
    "wait": handle_wait,
}
OLD_STARTED = (
    "mdcadm: /dev/md/old has been started with 1 drive (out of 2), 1 rebuilding and 1 spare.\n"
)


def test_no_daemon_is_one_clear_line(run: Run, path: Path) -> None:
    for line, code in (
        ("-D x", 1),
        ("-Dt x", 4),
        ("-W x", 2),
        ("--wait-clean x", 2),
        ("-C x -l1 -n2 a b", 1),
        ("--cluster", 1),
    ):
        assert run(line) == (
            code,
            "",
            f"mdcadm: no daemon listens on {path}; start that daemon, "
            "or name another socket with --socket or MDCLUSTER_SOCKET\n",
        )


def test_usage_errors_exit_2(run: Run) -> None:
    assert run("--detial x") == (2, "", "mdcadm: unknown option --detial; did you mean --detail?\n")


@pytest.mark.parametrize(
    ("line", "code", "out", "err"),
    [
        ("-C /dev/md/data -l1 -n2 a b", 0, "", "mdcadm: array /dev/md/data started.\n"),
        ("-qC /dev/md/data -l1 -n2 a b", 0, "", ""),
        (
            "-A old",
            0,
            "",
            OLD_STARTED,
        ),
        (
            "-As",
            0,
            "",
            OLD_STARTED,
        ),
        (
            "-S data",
            0,
            "",
            "mdcadm: waiting: node c to apply\nmdcadm: stopped /dev/md/data\n",
        ),
        (
            f"-S {ARRAYS.arrays[0].uuid}",
            0,
            "",
            f"mdcadm: waiting: node c to apply\nmdcadm: stopped {ARRAYS.arrays[0].uuid}\n",
        ),
        (
            "data --fail a --remove a --add b --re-add c",
            0,
            "",
            "mdcadm: set a faulty in /dev/md/data\nmdcadm: hot removed a from /dev/md/data\n"
            "mdcadm: added b\nmdcadm: re-added c\n",
        ),
        (
            "--adopt /dev/x /dev/y",
            0,
            "",
            "mdcadm: /dev/md/data has been started with 2 drives.\n",
        ),
        (
            "--release /dev/md/data",
            0,
            "",
            "mdcadm: released /dev/md/data: it is a plain md array now.\n",
        ),
        (
            "data --replace a b --with c",
            0,
            "",
            "mdcadm: marked a in /dev/md/data for replacement by c\n"
            "mdcadm: marked b in /dev/md/data for replacement\n",
        ),
        (
            "-G data -n3 --add b",
            0,
            "",
            "mdcadm: raid_disks for /dev/md/data set to 3\n",
        ),
        (
            "-G data --size=max",
            0,
            "",
            "mdcadm: component size of /dev/md/data unchanged at 1046528K: this host sees no more "
            "room; if the disks were enlarged, rescan them on every host\n",
        ),
        (
            "-G data --size=1046528",
            0,
            "",
            "mdcadm: component size of /dev/md/data has been set to 1046528K\n",
        ),
        ("-G data -b clustered", 1, "", "mdcadm: bitmap already present on /dev/md/data\n"),
        ("--wait-clean data", 0, "", ""),
        ("--wait-clean --scan", 0, "", ""),
        ("--wait-clean data none old", 2, "", "mdcadm: no array none in this cluster\n"),
        ("data --add-spare a", 0, "", "mdcadm: added a\n"),
        (
            "-A old --home-cluster=blue",
            0,
            "",
            OLD_STARTED,
        ),
        (
            "-A old --home-cluster=red",
            1,
            "",
            "mdcadm: this node belongs to cluster blue, not red\n",
        ),
        ("--action=repair data", 0, "", "mdcadm: started a repair of /dev/md/data\n"),
        ("--action=check data", 0, "", "mdcadm: started a check of /dev/md/data\n"),
        (
            "--action=idle data",
            0,
            "",
            "mdcadm: no requested check or repair runs on /dev/md/data now\n",
        ),
        ("--sync-speed=max", 0, "", "mdcadm: the sync speed is now unlimited.\n"),
        ("--transfer b", 0, "", "mdcadm: b is the writer now.\n"),
        ("--fence-ack b", 0, "", "mdcadm: b is declared fenced.\n"),
        ("--admit b", 0, "", "mdcadm: b is admitted.\n"),
        ("--reload", 0, "", "mdcadm: configuration reloaded.\n"),
        (
            "data",
            0,
            "data: 1022.00MiB raid1 2 devices, 1 spare. Use mdcadm --detail for more detail.\n",
            "",
        ),
        ("--why", 0, "nothing is blocked\n", ""),
        ("--why old", 0, "nothing is blocked\n", ""),
    ],
)
def test_changes_and_their_messages(
    run: Run, path: Path, line: str, code: int, out: str, err: str
) -> None:
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES)):
        assert run(line) == (code, out, err)


def test_stop_scan_stops_what_is_active_with_a_proposal_each(run: Run, path: Path) -> None:
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES)) as daemon:
        code, _, _ = run("-Ss -v")
        run("-S data")
    assert code == 0
    stops = [request.args for request in daemon.requests if request.verb == "stop"]
    assert [args["array"] for args in stops] == ["data", "data"]
    assert stops[0]["proposal"] != stops[1]["proposal"]


def test_stop_scan_continues_after_a_busy_array(run: Run, path: Path) -> None:
    """mdadm's `stop_scan` behaves the same way."""

    async def stop(request: Request, sink: ReplySink) -> None:
        if request.args["array"] == "data":
            sink.refused(Refusal(Code.FAILED, "it is in use"))
        else:
            sink.done("")

    both = ARRAYS._replace(arrays=tuple(a._replace(active=True) for a in ARRAYS.arrays))
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES | {"arrays": both, "stop": stop})):
        code, _, said = run("--stop --scan")
    assert (code, said) == (1, "mdcadm: it is in use\nmdcadm: stopped /dev/md/old\n")


def test_fence_ack_promises_no_more_than_the_daemon(run: Run, path: Path) -> None:
    async def vouched(request: Request, sink: ReplySink) -> None:
        sink.done("b is taken as dead, unless the writer still hears it")

    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES | {"fence_ack": vouched})):
        said = "mdcadm: b is taken as dead, unless the writer still hears it.\n"
        assert run("--fence-ack b") == run("--fence-ack b -v") == (0, "", said)
        assert (
            "unless the writer" in json.loads(run("--fence-ack b --json")[1])["results"][0]["text"]
        )


def test_assemble_reports_nodes_that_do_not_run_the_array_yet(run: Run, path: Path) -> None:
    with FakeDaemon(
        path,
        canned_handler(
            DEFAULT_REPLIES | {"assemble": StartResult("old", ("b",), 2, 2, pending=("a", "c"))}
        ),
    ):
        assert run("-A old") == (
            0,
            "",
            "mdcadm: /dev/md/old has been started with 2 drives.\nmdcadm: /dev/md/old is not "
            "running on a, c yet; see --why\n",
        )


def test_assemble_scan_with_a_configuration_file(run: Run, path: Path, tmp_path: Path) -> None:
    old = ARRAYS.arrays[1]
    conf = tmp_path / "mdadm.conf"
    for text, found in (
        (f"ARRAY /dev/md/any UUID={old.uuid}\nARRAY /dev/md0 UUID=1", ["old"]),
        ("ARRAY <ignore> name=old", None),
        ("ARRAY /dev/md7 name=host:old", ["old"]),
        ("ARRAY /dev/md/old", ["old"]),
        ("ARRAY /dev/md/old name=other", None),
        ("ARRAY /dev/md/data", []),
    ):
        conf.write_text(f"{text}\n")
        with FakeDaemon(path, canned_handler(DEFAULT_REPLIES)) as daemon:
            code, _, err = run(f"-As -c {conf}")
        started = [one.args["array"] for one in daemon.requests if one.verb == "assemble"]
        assert (code, started) == (1 if found is None else 0, found or []), (text, err)
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES)):
        assert run("-As -c /none")[0] == 1


def test_adopt_is_one_request_for_all_its_devices(run: Run, path: Path) -> None:
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES)) as daemon:
        run("--adopt --name=new -f /dev/x /dev/y")
        run("--release data old -f")
    first, *rest = [request.args for request in daemon.requests]
    assert (first["devices"], first["name"], first["force"]) == (["/dev/x", "/dev/y"], "new", True)
    assert [(args["array"], args["force"]) for args in rest] == [("data", True), ("old", True)]


@pytest.mark.parametrize(
    ("line", "asked"),
    [
        ("-C data -l1 -n3 d1 ../disks/link missing", ["{here}/d1", "{here}/link", "missing"]),
        ("-A data d1 ./link", ["{here}/d1", "{here}/link"]),
        ("--adopt d1 /srv/d2", ["{here}/d1", "/srv/d2"]),
        ("-G data -n3 -a d1", ["{here}/d1"]),
        ("data --add d1 1", ["{here}/d1", "{here}/1"]),
        ("data --fail d1 sdz1 ./sdz1 null", ["{here}/d1", "/dev/sdz1", "{here}/sdz1", "/dev/null"]),
        ("data --remove failed 1 ./1", ["failed", "1", "{here}/1"]),
        ("data --re-add missing 0:0:0:1 link", ["missing", "{here}/0:0:0:1", "{here}/link"]),
        ("data --replace d1 --with link", ["{here}/d1", "{here}/link"]),
        (f"data --fail {ARRAYS.arrays[0].uuid}", [ARRAYS.arrays[0].uuid]),
    ],
)
def test_the_daemon_is_given_absolute_device_paths(
    run: Run, path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str, asked: str
) -> None:
    """The daemon has another working directory. `--fail` and `--remove` also take kernel names."""
    here = tmp_path / "disks"
    here.mkdir()
    for name in ("d1", "null"):
        (here / name).touch()
    (here / "link").symlink_to("d1")
    monkeypatch.chdir(here)
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES)) as daemon:
        assert run(line)[0] == 0
    args = [request.args for request in daemon.requests if "proposal" in request.args]
    found = [one for each in args for one in each.get("devices", ())]
    steps = [step for each in args for step in each.get("steps", ())]
    found += [step[key] for key in ("device", "by") for step in steps if step[key]]
    assert found == [one.format(here=here) for one in asked]


def test_a_refusal_ends_manage_mode_and_is_reported(run: Run, path: Path) -> None:
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES)) as daemon:
        code, out, err = run("data -f a -r used -a b --json")
    assert code == 1
    assert err.splitlines() == [
        "mdcadm: set a faulty in /dev/md/data",
        "mdcadm: it is still in use, cannot remove.",
    ]
    assert [request.verb for request in daemon.requests] == ["manage"]
    results = json.loads(out)["results"]
    assert [(one["action"], one["state"]) for one in results] == [
        ("fail", "done"),
        ("manage", "refused"),
    ]


@pytest.mark.parametrize(
    ("line", "subject"),
    [
        ("--transfer b", {"node": "b"}),
        ("--adopt a b", {"devices": "a b"}),
        ("--release data", {"array": "data"}),
        ("--zero-superblock a", {"device": "a"}),
        ("--reload", {}),
    ],
)
def test_a_json_refusal_names_its_subject(
    run: Run, path: Path, line: str, subject: dict[str, str]
) -> None:
    async def no(request: Request, sink: ReplySink) -> None:
        sink.refused(Refusal(Code.FAILED, "no"))

    verbs = ("transfer", "adopt", "release", "erase", "reload")
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES | dict.fromkeys(verbs, no))):
        (result,) = json.loads(run(f"{line} --json")[1])["results"]
    told = {key: result[key] for key in result if key not in ("action", "state", "text", "code")}
    assert (result["state"], told) == ("refused", subject)


def test_why_of_an_array_includes_cluster_wide_waits(path: Path, run: Run) -> None:
    told = (
        WaitInfo("cluster", "no quorum", 0, "writer"),
        WaitInfo("data", "b misses d1", 0, "member"),
        WaitInfo("old", "paused", 0, "paused"),
    )
    with FakeDaemon(path, canned_handler({**DEFAULT_REPLIES, "why": WhyData(told)})):
        seen = json.loads(run("--why old --json")[1])["waiting"]
    assert [wait["subject"] for wait in seen] == ["cluster", "old"]


def test_all_reports_are_json_too(run: Run, path: Path) -> None:
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES)):
        assert json.loads(run("-D data --json")[1]) == {"arrays": [to_json(DETAIL)]}
        assert json.loads(run("--cluster --json")[1]) == to_json(STATUS)
        assert json.loads(run("--mdstat --json")[1]) == to_json(MDSTAT)
        assert json.loads(run("--why --json")[1]) == {
            "waiting": [],
            "node": "",
            "writer": "",
            "answered": [],
            "problems": [],
        }
        results = [{"array": "data", "waited": True}]
        assert json.loads(run("-W data --json")[1]) == {"results": results}
        results = [{"array": name, "clean": True} for name in ("data", "old")]
        document = json.loads(run("--wait-clean --scan --json")[1])
        assert document == {"results": results}
        schemas.check("wait-clean", document)
        created = json.loads(run("-C data -l1 -n2 a b --json")[1])
    assert created["results"][0]["array"] == "data"


def test_detail_and_its_exit_codes(run: Run, path: Path) -> None:
    degraded = {"detail": DETAIL._replace(health=Health.DEGRADED)}
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES | degraded)):
        assert run("-D data")[0] == 0
        assert run("-D data")[1].startswith("/dev/md/data:\n")
        assert run("-D /dev/md5")[1].startswith("/dev/md5:\n")  # Scripts expect the name they gave.
        assert run("-Dt data")[0] == 1
        assert run("-Ds")[1].count("ARRAY /dev/md/data") == 1  # The second array is stopped.
        assert len(json.loads(run("-Ds --json")[1])["arrays"]) == len(ARRAYS.arrays)
        assert "   devices=" in run("-Db -v data")[1]
        assert "   devices=" not in run("-Db -v data --no-devices")[1]
        assert run("-DY data")[1].startswith("MD_LEVEL=raid1\n")
    whole = tuple(one._replace(state=MemberStateName.IN_SYNC) for one in DETAIL.members[:2])
    fine = {
        "detail": DETAIL._replace(members=whole, state=ArrayStateName.CLEAN, health=Health.HEALTHY)
    }
    with FakeDaemon(path, canned_handler(fine)):
        assert run("-Dt data")[0] == 0
    down = {"detail": DETAIL._replace(members=whole, state=ArrayStateName.INACTIVE)}
    with FakeDaemon(path, canned_handler(down)):
        assert run("-Dt data")[0] == 2
    with FakeDaemon(path, canned_handler({"detail": ["no array is called data"]})):
        assert run("-D data") == (1, "", "mdcadm: no array is called data\n")
        assert run("-Dt data")[0] == 4


async def refuse_unless_run(request: Request, sink: ReplySink) -> None:
    if request.args.get("run"):
        sink.done("")
    else:
        cause = "/dev/sdb appears to contain swap space"
        sink.refused(Refusal(Code.NEEDS_CONFIRMATION, cause, OVERWRITE_HINT))


@pytest.mark.parametrize(
    ("said", "code", "last"),
    [
        ("y\n", 0, "mdcadm: array /dev/md/data started."),
        ("what\nYes\n", 0, "mdcadm: array /dev/md/data started."),
        ("n\n", 1, "mdcadm: create aborted."),
    ],
)
def test_create_asks_before_it_overwrites_something(
    run: Run, path: Path, monkeypatch: pytest.MonkeyPatch, said: str, code: int, last: str
) -> None:
    """Many guides use `yes | mdadm --create ...`, so the answer may come from a pipe."""
    monkeypatch.setattr(sys, "stdin", io.StringIO(said))
    with FakeDaemon(path, canned_handler({"create": refuse_unless_run})):
        found, out, err = run("-C data -l1 -n2 /dev/sdb /dev/sdc")
    assert (found, out) == (code, "")
    assert err.startswith("mdcadm: /dev/sdb appears to contain swap space\nContinue creating")
    assert err.splitlines()[-1].endswith(last)


def test_create_explains_its_refusal_if_stdin_is_empty(
    run: Run, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO(""))
    create, reason = "-C data -l1 -n2 /dev/sdb /dev/sdc", "/dev/sdb appears to contain swap space"
    with FakeDaemon(path, canned_handler({"create": refuse_unless_run})):
        hint = "add --run to create it anyway"
        told = f"mdcadm: {reason}\nContinue creating array? \nmdcadm: no answer; {hint}\n"
        assert run(create) == (1, "", told)
        results = json.loads(run(f"{create} --json")[1])["results"]
        assert results[0]["text"] == f"{reason}; {OVERWRITE_HINT}"


def test_create_asks_before_it_reads_the_answer(
    run: Run, path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Under `ssh host mdcadm --create ...`, stdin is a pipe that blocks until the user types."""
    seen = []

    def typed() -> str:
        seen.append(capsys.readouterr().err)
        return "y\n"

    monkeypatch.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: False, readline=typed))
    with FakeDaemon(path, canned_handler({"create": refuse_unless_run})):
        assert run("-C data -l1 -n2 /dev/sdb /dev/sdc")[0] == 0
    reason = "mdcadm: /dev/sdb appears to contain swap space"
    assert seen == [f"{reason}\nContinue creating array? "]


@pytest.mark.parametrize("closed", ["2>&-", ">&-", "<&-"])
def test_closed_standard_streams_are_tolerated(path: Path, closed: str) -> None:
    """Old shutdown scripts close the standard streams, and the command must still succeed."""
    with FakeDaemon(path, canned_handler({"stop": slow_stop, **DEFAULT_REPLIES})):
        for words in ("--stop data old", "--detail data"):
            line = f"{sys.executable} -m mdcluster.tools.mdcadm {words} --socket={path} {closed}"
            done = subprocess.run(
                ["/bin/sh", "-c", line],
                capture_output=True,
                text=True,
                timeout=LIMIT_S,
                check=False,
            )
            assert (done.returncode, "Traceback" in done.stderr) == (0, False), done.stderr


def test_wait_in_a_pipe_prints_lines_and_exits_as_mdadm(run: Run, path: Path) -> None:
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES)):
        code, out, err = run("-W data")
    assert (code, out) == (0, "")
    assert [line.split("%")[0].split()[-1] for line in err.splitlines()] == ["12.6", "=100.0"]
    with FakeDaemon(path, canned_handler({"wait": WaitResult(False)})):
        assert run("-W data") == (1, "", "")
    with FakeDaemon(path, canned_handler({"wait": ["no array is called data"]})):
        assert run("-W data")[0] == 2


def test_wait_on_a_terminal_shows_a_bar(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True, raising=False)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True, raising=False)
    shown = progress.make_progress("/dev/md/data", Output(sys.stdout, sys.stderr))
    try:
        assert isinstance(shown, progress.BarProgress)
        shown.show(None, "for node c")
        shown.show(SYNC, "")
    finally:
        shown.close()
    quiet = progress.make_progress("x", Output(sys.stdout, sys.stderr, quiet=True))
    assert isinstance(quiet, progress.LineProgress)


def test_examine_needs_no_daemon(run: Run, tmp_path: Path) -> None:
    image = tmp_path / "zeros.img"
    image.write_bytes(bytes(1 << 20))
    assert run(f"-E {image}") == (1, "", f"mdcadm: No md superblock detected on {image}.\n")
    code, out, err = run(f"-E --json {tmp_path}/none")
    assert code == 1
    assert json.loads(out)["members"][0]["problems"][0]["kind"] == "device"
    assert "No such file" in err


def test_check_timing_prints_the_proof(run, tmp_path, monkeypatch):
    monkeypatch.setattr("mdcluster.tools.commands.reports.SETTINGS_FILE", tmp_path / "toml")
    assert run("--check-timing")[1].startswith("The timings are safe. These are the defaults,")
    (tmp_path / "toml").touch()
    code, out, err = run("--check-timing")
    assert (code, err) == (0, "")
    assert out.startswith("The timings are safe.\nLongest write stall") and "holds" in out
    assert "VIOLATED" not in out
    bad = tmp_path / "mdcluster.toml"
    bad.write_text("[timing]\nlease_ms = 5000\n")
    code, out, err = run(f"--check-timing --config={bad}")
    assert code == 1
    assert err.startswith("mdcadm: ")
    code, out, err = run(f"--check-timing -c {tmp_path}/none.toml")
    assert code == 1
    assert err.count("\n") == 1


def test_a_terminal_gets_the_problems_of_the_cluster_once(path: Path) -> None:
    problem = WaitInfo("c", "the node does not answer", 0, "answer", ("c",))
    status = STATUS._replace(health=Health.DEGRADED, problems=(problem,))
    command = [sys.executable, "-m", "mdcluster.tools.mdcadm", "--cluster", "--test"]
    with (
        FakeDaemon(path, canned_handler(DEFAULT_REPLIES | {"status": status})),
        Terminal([*command, f"--socket={path}"]) as terminal,
    ):
        assert terminal.wait_exit() == 1
        assert terminal.output.count(problem.reason.encode()) == 1


def test_help_and_version(run: Run) -> None:
    code, out, err = run("--help")
    assert (code, err) == (0, "")
    assert "Example:\n  mdcadm --create /dev/md/data" in out
    for option in ("--fence-ack=NODE", "-n  : number of active devices"):
        assert option in run("--help-options")[1]
    assert max(map(len, out.splitlines())) < 80
    assert re.search(rf"\n  --drain NODE +{OPTIONS['drain'].help_text}\n", out)
    assert set(re.findall(r"--([a-z-]+)", out)) <= set(OPTIONS)
    assert "--fail" not in run("-C -h")[1].partition("Options:")[2].partition("Example")[0]
    assert run("--version")[1].startswith("mdcadm - v")
    assert " mdadm - v4.2" in run("--version")[1]  # libblockdev searches for this text.


@pytest.mark.parametrize("mode", [mode for mode in CliMode if mode is not CliMode.AUTODETECT])
def test_help_of_a_mode_has_its_options_alone_and_examples_that_are_understood(
    run: Run, mode: CliMode
) -> None:
    code, out, err = run(f"--{mode} --help")
    assert (code, err) == (0, "")
    head, _, examples = out.partition("Example:\n")
    for word in ("--create", "--examine", "--transfer"):
        assert (f"  {word}" in head) == (mode is CliMode.MISC and word != "--create"), word
    assert examples
    for line in examples.splitlines():
        command = grammar.parse_unchecked(shlex.split(line)[1:])
        assert isinstance(command, Command) and command.mode is mode
        if mode not in (CliMode.BUILD, CliMode.INCREMENTAL):
            check(command)
        else:
            assert "Not supported for cluster arrays" in " ".join(head.split())


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_a_full_stdout_gives_one_error_line(unbuffered, monkeypatch) -> None:
    monkeypatch.setenv("PYTHONUNBUFFERED", unbuffered)
    with open("/dev/full", "w") as full:
        done = subprocess.run(
            [sys.executable, "-m", "mdcluster.tools.mdcadm", "--help"],
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )
    assert done.returncode == 1
    assert done.stderr == "mdcadm: cannot print: No space left on device\n"


IMPORT_CHECK_SCRIPT = """
import sys
from mdcluster.tools.mdcadm import main
code = main(sys.argv[1:])
bad = {"zmq", "msgpack", "asyncio", "rich", "blinker", "tenacity", "dataclasses", "inspect"}
bad &= set(sys.modules)
sys.exit(f"imported: {sorted(bad)}" if bad else code)
"""


def test_detail_imports_little(path: Path) -> None:
    """`--detail` must finish within 100 ms, which leaves no time for importing large libraries."""
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES)):
        done = subprocess.run(
            [sys.executable, "-c", IMPORT_CHECK_SCRIPT, "--detail", "data"],
            env={**os.environ, "MDCLUSTER_SOCKET": str(path)},
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith("/dev/md/data:\n")


def test_detail_generates_only_the_records_that_it_uses(path: Path) -> None:
    script = (
        "import sys; from mdcluster.launch import mdcadm; "
        "sys.addaudithook(lambda event, args: event == 'compile' and print(args, file=sys.stderr));"
        "sys.exit(mdcadm())"
    )
    command = [sys.executable, "-c", script, f"--socket={path}", "--detail", "data"]
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES)):
        done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=True)
    assert 0 < done.stderr.count("(b'lambda _cls") <= 20


def test_the_executable_flushes_and_runs_exit_handlers_before_it_exits() -> None:
    script = (
        "import atexit, sys; from mdcluster.launch import mdcadm; code = mdcadm(); "
        "atexit.register(print, 'handled', end=''); sys.exit(code)"
    )
    command = [sys.executable, "-c", script, "--no-such-option"]
    done = subprocess.run(
        command, env={}, capture_output=True, text=True, timeout=LIMIT_S, check=False
    )
    assert (done.returncode, done.stdout) == (2, "handled")


def test_changes_import_little():
    modules = ("changes", "create", "grow", "manage", "array_changes", "cluster_changes")
    script = "import sys; " + "".join(f"import mdcluster.tools.commands.{m}; " for m in modules)
    script += "print(*sys.modules)"
    loaded = subprocess.check_output(
        [sys.executable, "-c", script], text=True, timeout=LIMIT_S
    ).split()
    slow = {
        "uuid",
        "asyncio",
        "dataclasses",
        "mdcluster.control.status",
        "mdcluster.tools.commands.assembly",
    }
    assert not slow & set(loaded)


def test_the_executable_fails_a_member_without_the_modules_of_reports(path: Path) -> None:
    script = "import sys; from mdcluster.launch import mdcadm; print(mdcadm(), *sys.modules)"
    command = [sys.executable, "-c", script, f"--socket={path}", "data", "--fail", "/dev/sdb"]
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES)):
        code, *loaded = subprocess.check_output(command, text=True, timeout=LIMIT_S).split()
    assert code == "0"
    slow = {"socket", "mdcluster.control.arrays", "mdcluster.tools.commands.reports"}
    slow |= {"mdcluster.tools.cli.usage", "mdcluster.tools.cli.verb_help"}
    assert not slow & set(loaded)


def test_a_drill_of_the_writer_waits_for_the_witness_to_follow_the_transfer(run: Run, path: Path):
    alive = [3, 2, 2, 3]

    async def status(request: Request, sink: ReplySink) -> None:
        quorum = STATUS.quorum._replace(voters=3, needed=2, alive=alive.pop(0))
        sink.done("", STATUS._replace(writer="b", quorum=quorum))

    async def drill(request: Request, sink: ReplySink) -> None:
        if alive and not request.dry_run:
            sink.refused(Refusal(Code.FAILED, "there would be no quorum without b"))
        else:
            sink.done("b was fenced after 1 s")

    with FakeDaemon(
        path, canned_handler({"status": status, "transfer": None, "fence_drill": drill})
    ):
        code, _, said = run("--fence-drill b")
    assert (code, alive) == (0, []), said


@pytest.mark.parametrize(
    ("option", "terminal", "answer", "code", "asks"),
    [
        ("--fence", True, "n\n", 1, True),
        ("--fence", True, "y\n", 0, True),
        ("--fence", False, "", 0, False),
        ("--fence-ack", True, "", 0, False),
    ],
)
def test_fence_asks_on_a_terminal(run, path, monkeypatch, option, terminal, answer, code, asks):
    monkeypatch.setattr(os, "isatty", lambda fd: terminal and fd == 0)
    monkeypatch.setattr(sys, "stdin", io.StringIO(answer))
    with FakeDaemon(path, canned_handler(DEFAULT_REPLIES)):
        got, _, err = run(f"{option} b")
    assert (got, "Is b powered off?" in err) == (code, asks)
    assert ("b is declared fenced" in err) == (code == 0)


def test_a_report_without_a_daemon(run, tmp_path, monkeypatch):
    (tmp_path / "toml").write_text(
        f"[paths]\nstate_dir = '{tmp_path}'\n"
        "[fence.agent]\ncommand = '/bin/true'\noptions.password = 'swordfish'\n"
    )
    monkeypatch.setattr("mdcluster.tools.commands.support_bundle.SETTINGS_FILE", tmp_path / "toml")
    monkeypatch.setattr(
        "mdcluster.daemon.checks.bundle._run", lambda command: ["it said swordfish"]
    )
    code, _, err = run(f"--report {tmp_path}/report.tar.gz")
    assert code == 1 and "run --report on another node too" in err
    with tarfile.open(tmp_path / "report.tar.gz") as tar:
        files = {Path(one.name).name: tar.extractfile(one).read().decode() for one in tar}
    assert "/bin/true" in files["settings.txt"] and "it said" in files["daemon.log"]
    assert "swordfish" not in "".join(files.values())
