"""The start of the agent by the daemon: as a unit of its own, or else as a child."""

import asyncio
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.failover.model.names import AGENT_UNIT, DAEMON_UNIT
from mdcluster.failover.model.records import UNIT_RUN_DIR, Mailbox
from mdcluster.host.blockdev import read_attribute

AGENT_MODULE: Final = "mdcluster.daemon.failover_agent"
POLL_S: Final = 0.05
POLLS_PER_LAUNCH: Final = 40


class Launcher:
    def __init__(self, run_dir: Path) -> None:
        # A sandbox or a test on a host with systemd must leave the host's agent alone.
        cgroups = read_attribute(Path("/proc/self"), "cgroup").splitlines()
        self.has_systemd = any(line.endswith(f"/{DAEMON_UNIT}") for line in cgroups)
        self.mailbox = Mailbox(UNIT_RUN_DIR if self.has_systemd else run_dir)
        self._log = run_dir / "failover.log"
        self.log_hint = f"systemctl status {AGENT_UNIT}" if self.has_systemd else str(self._log)
        self._child: subprocess.Popen[bytes] | None = None

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to the agent, and start it if necessary. Raise OSError if it is not up yet."""
        for attempt in range(POLLS_PER_LAUNCH):
            with suppress(ConnectionError, FileNotFoundError):
                return await asyncio.open_unix_connection(self.mailbox.socket)
            if not attempt and not self._has_child():
                self._launch()
            await asyncio.sleep(POLL_S)
        return await asyncio.open_unix_connection(self.mailbox.socket)

    def launch_successor(self) -> None:
        """Make sure that another agent follows the one that is about to be ended."""
        if not self.has_systemd:  # systemd restarts the unit by itself.
            self._launch()

    def _has_child(self) -> bool:
        return self._child is not None and self._child.poll() is None

    def _launch(self) -> None:
        if self.has_systemd:
            self._child = subprocess.Popen(["systemctl", "start", "--no-block", AGENT_UNIT])
        else:
            with self._log.open("ab") as log:
                self._child = subprocess.Popen(
                    [sys.executable, "-P", "-m", AGENT_MODULE, self.mailbox.run_dir],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                )
        with suppress(OSError):  # At the daemon's real-time priority, it would delay heartbeats.
            os.sched_setscheduler(self._child.pid, os.SCHED_OTHER, os.sched_param(0))

    async def reap(self) -> None:
        """Wait up to two seconds for the child process that was launched to end, and reap it."""
        for _ in range(POLLS_PER_LAUNCH):
            if self._has_child():
                await asyncio.sleep(POLL_S)
