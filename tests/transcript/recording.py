"""Runs the transcript on one release's daemons and `mdcadm`, and returns the facts of each row."""

import json
import os
import re
import subprocess
import time
from contextlib import contextmanager

from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.tools.monitor.retries import FIRST_DELAY_MS
from tests.cluster.support.mixed_releases import MixedCluster
from tests.released import ROOT
from tests.timings import TIMEOUT_S
from tests.transcript.rows import ROWS

MODES = ("pipe", "terminal", "json")
PROGRAMS = {
    "alert": '[ "$1" != Fail ]',  # Like many scripts for mdadm, it ends with a false test.
    "service": "",
    "mdadm": "",
    "ssh": '[ "$1" = -G ] && echo hostname 127.0.0.1 || exit 255',
    **dict.fromkeys(("mdclusterd", "sudo", "systemctl", "journalctl", "dmesg"), "exit 1"),
}
"""Stand-ins that log their calls, and keep the commands away from this host and all others."""


class Stage(MixedCluster):
    """Daemons of one release."""

    def __init__(self, base, python, nodes):
        (base / "bin").mkdir(parents=True)
        self.python, self._log = python, base / "calls"
        self._log.touch()
        for name, text in PROGRAMS.items():
            (base / "bin" / name).write_text(f'#!/bin/sh\necho {name} "$@" >>{self._log}\n{text}\n')
            (base / "bin" / name).chmod(0o755)
        super().__init__(base, nodes)
        for name in "ABCDEF":
            self.image(name, 16)
        self.image("../quorum", 256)
        for daemon in self.daemons.values():
            daemon.python = python

    def calls(self):
        return self._log.read_text().replace(f"{self.base}/", "").splitlines()

    @contextmanager
    def running(self, *words, **options):
        env = os.environ | {
            "PATH": f"{self.base}/bin:{os.environ['PATH']}",
            "MDCLUSTER_SOCKET": str(self["a"].socket),
            "MDCADM_MDADM": "mdadm",
            "TERM": "xterm",
        }
        with subprocess.Popen([*self.python, *words], cwd=self.base, env=env, **options) as process:
            try:
                yield process
            finally:
                process.kill()

    def add_service_programs(self):
        program = self.base / "bin/service"
        settings = f"[failover]\nstart_program = '{program}'\nstop_program = '{program}'\n"
        for daemon in self.daemons.values():
            daemon.config.write_text(daemon.config.read_text() + settings)

    def is_at_rest(self):
        """Whether no sync runs or is due on any node."""
        for daemon in self.daemons.values():
            for array in daemon.request(Verb.MDSTAT, NoArgs())["arrays"]:
                states = [member["state"] for member in array["members"]]
                awaits_spare = "spare" in states and states.count("in_sync") < array["raid_disks"]
                if array["sync"] or awaits_spare or "recovering" in states:
                    return False
        return True


def record_commands(stage, mode):
    launcher, found = ROOT / "tests/transcript/launcher.py", {}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with stage, stage.running(launcher, **pipes) as process:

        def run(*words, is_endless=False):
            request = {"words": words, "mode": mode, "is_endless": is_endless}
            print(json.dumps(request | {"timeout_s": TIMEOUT_S}), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline().replace(f"{stage.base}/", ""))

        def is_known(row):
            return run(*row.split(), "--help")["exit"] == 0

        stage.add_service_programs()
        stage.start_all()
        stage.until(lambda: run("--transfer", "a") and stage.writer().name == "a", "a writes")
        stage.until(lambda: run("--cluster", "--test")["exit"] == 0, "the cluster is healthy")
        for row, code in ROWS.items():
            stage.until(stage.is_at_rest, f"the arrays are at rest before {row}")
            before = len(stage.calls())
            result = run(*row.split(), *["--json"] * (mode == "json"), is_endless=code == "-")
            if result["exit"] == 2 and not is_known(row):
                continue
            result["programs"] = stage.calls()[before:]
            if mode == "json" and result["out"].startswith(("{", "[")):
                result["json"] = json.JSONDecoder().raw_decode(result["out"])[0]
            elif {"--export", "--brief"} & set(row.split()):  # Scripts read these like JSON.
                result["json"] = dict(re.findall(r"(\S+)=(\S*)", result["out"]))
            found[f"{mode}: {row}"] = result
    return found


def record_alerts(stage):
    def calls_for(event):
        return [call for call in stage.calls() if call.split()[1] == event]

    def cause(event, *words):
        before = len(calls_for(event))
        stage.mdcadm(stage.python, "a", *words)
        stage.until(lambda: len(calls_for(event)) > before, f"the alert {event}")

    legs = stage.images / "A", stage.images / "B"
    monitor = "--monitor", "--test", "--config=/dev/null", "--program=bin/alert", "r"
    with stage:
        stage.start_all()
        stage.mdcadm(stage.python, "a", "-CR", "r", "-l1", "-n2", "--assume-clean", *legs)
        with stage.running("-m", "mdcluster.tools.mdcadm", *monitor, stderr=subprocess.DEVNULL):
            stage.until(lambda: calls_for("TestMessage"), "the monitor runs")
            cause("Fail", "r", "--fail", legs[0])
            cause("SpareActive", "r", "--re-add", legs[0])
            # After this time a retry is due. Two more alerts prove that it has had its turn.
            time.sleep(FIRST_DELAY_MS / 1000)
            cause("DeviceDisappeared", "--stop", "r")
            cause("NewArray", "--assemble", "r")
    return {
        f"monitor: {event}": {
            "programs": calls_for(event)[:1],
            "repeated": len(calls_for(event)) > 1,
        }
        for event in ("TestMessage", "Fail", "SpareActive", "DeviceDisappeared", "NewArray")
    }


def start_recording(pool, base, python):
    """Return the futures of a release's parts. They mostly wait, so they run side by side."""
    parts = [pool.submit(record_commands, Stage(base / x, python, 2), x) for x in MODES]
    return [*parts, pool.submit(record_alerts, Stage(base / "monitor", python, 1))]
