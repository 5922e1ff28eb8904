"""The daemon's command line: the findings of `--check`, exit codes and process priority."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from mdcluster.daemon import main as command
from mdcluster.daemon.checks import host
from mdcluster.daemon.main import EXIT_INTERNAL_ERROR, main
from mdcluster.daemon.service import Service
from tests.unit.tools import schemas


@pytest.fixture(autouse=True)
def no_host_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide this host's own files from the checks."""
    monkeypatch.setattr(host, "ROOT", Path("/nowhere"))


LOCAL = "127.0.0.1:7001 a\n127.0.0.1:7002 b\n127.0.0.1:7003 c\n"


def check(folder: Path, clusterips: str, settings: str = "", *options: str) -> int:
    (folder / "clusterips").write_text(clusterips)
    (folder / "a.toml").write_text(settings)
    files = [f"--config={folder}/a.toml", f"--clusterips={folder}/clusterips"]
    code: int = main(["--check", "--name=a", *files, *options])
    return code


def test_check_lists_the_nodes_as_parsed(tmp_path, capsys):
    lines = "127.0.0.1:7001 a priority=7\n127.0.0.2\n127.0.0.3,[::1]:7003 c spectator\n"
    assert check(tmp_path, lines) == 0
    assert capsys.readouterr().out.splitlines()[:5] == [
        "this node: a",
        "nodes:",
        "  a          voter, priority 7     127.0.0.1 port 7001",
        "  127.0.0.2  voter, priority 100   127.0.0.2 port 17946",
        "  c          spectator             127.0.0.3 port 17946, ::1 port 7003",
    ]


@pytest.mark.parametrize(("lines", "settings"), [(LOCAL, "[timing"), ("127.0.0.1:x a", "")])
def test_check_reports_an_invalid_file_in_json(tmp_path, capsys, lines, settings):
    assert check(tmp_path, lines, settings, "--json") == 1
    report = json.loads(capsys.readouterr().out)
    schemas.check("doctor", report)
    (finding,) = report["findings"]
    assert finding["severity"] == "error" and str(tmp_path) in finding["text"]


def test_two_voters_are_warned_of(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert check(tmp_path, LOCAL) == 0
    assert not capsys.readouterr().err
    assert check(tmp_path, LOCAL.replace(" c", " c spectator")) == 0
    said = capsys.readouterr()
    assert "warning: clusterips has two voters" in said.err
    assert said.out.endswith("Verdict: mdclusterd can start; 1 warning to act on.\n")


@pytest.mark.parametrize("there", [True, False])
def test_check_fails_if_the_daemon_would_not_start(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], *, there: bool
) -> None:
    """`--check` uses the daemon's exit codes: 7 for a bad watchdog, 4 for a bad address."""
    device = "/dev/null" if there else "/dev/no-watchdog"
    settings = f"[timing]\nwatchdog_ms = 10000\n[fence]\nwatchdog = '{device}'\n"
    assert check(tmp_path, LOCAL, settings) == (0 if there else 7)
    assert ("watchdog /dev/no-watchdog: No such file" in capsys.readouterr().err) != there
    assert check(tmp_path, "127.0.1.1 a\n192.0.2.3 b\n", settings) == (4 if there else 7)
    assert "other nodes cannot reach the loopback address 127.0.1.1" in capsys.readouterr().err


def test_an_address_that_this_host_lacks_is_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A missing address is a warning if the node has another address, and an error otherwise."""
    private = "[network]\nprivate = ['192.0.2.1']\n"
    assert check(tmp_path, LOCAL.replace(" a", ",192.0.2.1 a"), private) == 0
    assert "warning: address 192.0.2.1 of node 'a' is not configured" in capsys.readouterr().err
    assert check(tmp_path, "192.0.2.1 a\n192.0.2.3 b\n192.0.2.4 c\n") == 4
    assert "mdclusterd: address 192.0.2.1 of node 'a'" in capsys.readouterr().err


def test_an_unexpected_start_failure_lets_systemd_retry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Python's default exit code 1 means a bad configuration, and systemd would not restart."""

    async def run(_: Service) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(Service, "run", run)
    for what_lasts in ("log_to_stderr", "tune_process"):
        monkeypatch.setattr(command, what_lasts, lambda *_: None)
    (tmp_path / "clusterips").write_text(LOCAL)
    assert main(["--name=a", f"--clusterips={tmp_path}/clusterips"]) == EXIT_INTERNAL_ERROR
    assert "cannot start: can't start new thread" in caplog.text
    assert "Traceback" in caplog.text


def test_the_daemon_is_real_time_and_locked_in_memory() -> None:
    """Memory locking needs CAP_IPC_LOCK (bit 14), and SCHED_RR needs CAP_SYS_NICE (bit 23)."""
    program = (
        "from mdcluster.daemon.resources import tune_process; import os; tune_process();"
        "print(open('/proc/self/status').read(), 'Policy:', os.sched_getscheduler(0))"
    )
    shown = subprocess.check_output([sys.executable, "-c", program], text=True)
    status = dict(re.findall(r"(\w+):\s*(\w+)", shown))
    may = int(status["CapEff"], 16)
    assert (int(status["VmLck"]) > 0) is bool(may >> 14 & 1)
    assert (int(status["Policy"]) == os.SCHED_RR) is bool(may >> 23 & 1)


def test_background_work_ranks_below_the_rest_of_the_daemon() -> None:
    program = (
        "from mdcluster.daemon.resources import *; tune_process()\n"
        "show = lambda: print(os.sched_getparam(0).sched_priority)\n"
        "show(); lower_priority()(show)(); show()"
    )
    shown = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert shown in (["2", "1", "2"], ["1"] * 3, ["0"] * 3)  # The host may limit the priority.


@pytest.mark.extended
@pytest.mark.parametrize(
    ("options", "tuned_early"),
    [([], True), (["--name", "a"], True), (["--check"], False), (["-h"], False)],
)
def test_only_a_node_takes_its_priority_before_the_slow_imports(tmp_path, options, tuned_early):
    script = (
        "import sys; from mdcluster import launch; from mdcluster.daemon import resources\n"
        "resources.tune_process = lambda: print('tuned', 'mdcluster.core' in sys.modules)\n"
        "launch.mdclusterd()"
    )
    words = [sys.executable, "-c", script, f"--config={tmp_path}/missing", *options]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert done.stdout.startswith("tuned False") is tuned_early
    assert "Traceback" not in done.stderr
