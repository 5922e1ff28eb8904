"""Directories that act as hosts for `mdcadm --setup`, with real helpers and daemons on loopback.

Fake ssh and systemctl scripts come first in PATH. All hosts get the same settings, so each host
reaches its own directory through /proc/self/cwd.
"""

import os
import signal
import subprocess
import sys
from contextlib import suppress

from tests.cluster.support.fence_agent import AGENT
from tests.cluster.support.harness import TIMEOUT_S, free_ports

PROGRAMS = {
    "ssh": """
        [ "$1" != -G ] || { echo hostname 127.0.0.1; exit; }
        until [ "$1" = -- ]; do shift; done
        cd "../${2#*@}" 2>/dev/null && [ ! -e down ] || exit 255
        echo a login script prints this
        exec sh -c "$3"
    """,
    "sudo": 'shift; exec "$@"',
    "mdclusterd": f"""
        set -- {sys.executable} -m mdcluster.daemon.main --config=$PWD/mdcluster.toml \\
            --clusterips=$PWD/clusterips --name=${{PWD##*/}} "$@"
        [ -e drop ] || exec "$@"
        exec bash -c 'exec "$@" < <(sed -u "/$(cat drop)/Q")' - "$@"
    """,
    "systemctl": """
        alive() { grep -qs '^State:.[^Z]' /proc/$(cat pid 2>/dev/null || echo 0)/status; }
        case $1 in
            enable) alive || { setsid mdclusterd >>log 2>&1 & echo $! >pid; } ;;
            disable) ! alive || kill $(cat pid); while alive; do sleep 0.1; done; rm -f pid ;;
            *) exit 1 ;;
        esac
    """,
    "sync": "",
    "fence_process": AGENT,
}


class FakeHosts:
    def __init__(self, base, names="abc"):
        self.base = base
        self.ports = dict(zip(names, free_ports(len(names)), strict=True))
        for name in ("bin", "images", *names):
            (base / name).mkdir()
        for name, text in PROGRAMS.items():
            (base / "bin" / name).write_text(f"#!/bin/sh\n{text}\n")
            (base / "bin" / name).chmod(0o755)
        self.settings = (
            "# written by the administrator\n"
            "[paths]\nstate_dir = '/proc/self/cwd/state'\nrun_dir = '/proc/self/cwd/run'\n"
            f"lock_dir = '{base}/lock'\n"
            f"[driver]\nkind = 'embedded'\nmembers = ['{base}/images']\n"
        )
        for name in names:
            (base / name / "mdcluster.toml").write_text(self.settings)

    def spec(self, name, *, plug=True):
        fence = f",fence.plug={self.base}/{name}/pid" * plug
        return f"admin@{name},address=127.0.0.1:{self.ports[name]}{fence}"

    def mdcadm(self, on, *words, code=0):
        """Run mdcadm on the host `on`. Return stdout and stderr, or only stdout with --json."""
        done = subprocess.run(
            [sys.executable, "-m", "mdcluster.tools.mdcadm", *map(str, words)],
            cwd=self.base / on,
            env=os.environ
            | {
                "PATH": f"{self.base}/bin:{os.environ['PATH']}",
                "MDCLUSTER_SOCKET": "run/control.sock",
            },
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        assert done.returncode == code and "Traceback" not in done.stderr, done.stdout + done.stderr
        return done.stdout if "--json" in words else done.stdout + done.stderr

    def run_interrupted(self, on, words, host, request):
        """Run mdcadm, and break its connection to `host` before the first matching `request`."""
        (self.base / host / "drop").write_text(request)
        assert f"{host}: connection lost" in self.mdcadm(on, *words, code=1), request
        (self.base / host / "drop").unlink()

    def files(self, name):
        paths = (self.base / name / file for file in ("clusterips", "mdcluster.toml"))
        return [path.read_text() if path.exists() else "" for path in paths]

    def image(self, name, mib=16):
        with (self.base / "images" / name).open("xb") as file:
            file.truncate(mib << 20)
        return self.base / "images" / name

    def kill(self, name):
        with suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int((self.base / name / "pid").read_text()), signal.SIGKILL)

    def close(self):
        for name in self.ports:
            self.kill(name)
