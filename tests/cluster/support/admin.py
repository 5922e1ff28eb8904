"""Administrators that run mdcadm in the test's process."""

import json

import pytest

from mdcluster.tools import mdcadm
from tests.cluster.support.harness import Daemon
from tests.cluster.support.pattern_io import pattern_io

CODES = {"healthy": 0, "degraded": 1, "blocked": 2}


class InProcessMdcadm:
    """Runs mdcadm in the test's process, and returns its exit code, stdout and stderr."""

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self._capsys = capsys

    def __call__(self, daemon: Daemon, *words: str) -> tuple[int, str, str]:
        code = mdcadm.main(["--socket", str(daemon.socket), *words])
        out, err = self._capsys.readouterr()
        return code, out, err


def mdcadm_runner(cluster, capsys):
    def mdcadm(*words, code=0):
        got, out, err = InProcessMdcadm(capsys)(cluster["a"], *map(str, words))
        assert got == code, out + err
        return out + err

    return mdcadm


class Admin:
    def __init__(self, cluster, capsys):
        self.cluster, self._mdcadm = cluster, InProcessMdcadm(capsys)
        self.legs = [cluster.image(f"m{leg}", 13) for leg in range(3)]

    def __call__(self, node, *words, code=0):
        got, out, err = self._mdcadm(self.cluster[node], *map(str, words))
        assert code in (None, got), out + err
        return out + err

    def create(self, *options):
        self.cluster.start_all()
        self("a", "-CR", "r", "-l1", "-n2", "--assume-clean", *options, *self.legs[:2])
        assert pattern_io(self.cluster, "write -P 7 0 4M")

    def _shows(self, node, health):
        def code(*words):
            return self._mdcadm(self.cluster[node], *words)[0]

        detail = json.loads(self(node, "--detail", "r", "--json"))["arrays"][0]
        return (
            detail["health"] == json.loads(self(node, "--mdstat", "--json"))["arrays"][0]["health"]
            and detail["health"] == health
            and code("--cluster", "--test") == CODES[health]
            and code("--detail", "--test", "r") == (4 if detail["stopped_here"] else CODES[health])
            and ("nothing is blocked" in self(node, "--why")) == (health == "healthy")
            and ("State : clean \n" in self(node, "--detail", "r")) <= (health == "healthy")
        )

    def until_all_show(self, health):
        for daemon in self.cluster.live_daemons:
            self.cluster.until(lambda d=daemon: self._shows(d.name, health), f"all say {health}")

    def until_degraded(self, node):
        """Return the report of `--cluster --test`. A stall of the machine can end a lease,
        and the cluster is then blocked for a moment."""

        def report():
            code, out, err = self._mdcadm(self.cluster[node], "--cluster", "--test")
            assert code, out + err
            return code == 1 and out + err

        return self.cluster.until(report, "the cluster is degraded")

    def waits(self, node):
        why = json.loads(self(node, "--why", "--json"))
        return why["waiting"] + why["problems"]

    def cure(self, node, cause=""):
        """Run the first cure that --why prints for `cause`, or for any cause if it is empty."""
        cures = []

        def is_printed():
            waits = [wait for wait in self.waits(node) if cause in ("", wait["cause"])]
            cures.extend(cure for wait in waits for cure in wait["cures"])
            return bool(cures)

        self.cluster.until(is_printed, f"{node} prints a cure")
        for command in cures[0]["commands"]:
            self(cures[0]["node"] or node, *command[1:])

    def verify(self, *nodes):
        self.cluster.until_running("r", nodes)
        assert all(pattern_io(self.cluster, "read -P 7 0 4M", node) for node in nodes)
