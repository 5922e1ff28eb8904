"""`mdclusterd --run-failover`: the agent's process."""

import asyncio
import fcntl
import logging
import os
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from mdcluster.daemon import resources
from mdcluster.daemon.shutdown_guard import deadline
from mdcluster.failover.agent.agent import Agent, Ending
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.host.network import Network
from mdcluster.failover.model.records import UNIT_RUN_DIR, Mailbox
from mdcluster.host import access as guard
from mdcluster.scheduling.clock import boottime_ms

REBOOT_DEADLINE_S: Final = 90.0


def main(run_dir: Path = UNIT_RUN_DIR) -> int:
    mailbox = Mailbox(run_dir)
    try:
        lock = os.open(mailbox.directory / "lock", os.O_CREAT | os.O_WRONLY, 0o600)
        fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        why = "it runs already" if isinstance(error, BlockingIOError) else error
        hint = "the daemon starts it when it is needed"
        print(f"mdclusterd: cannot run the failover agent: {why}; {hint}", file=sys.stderr)
        return 2
    with suppress(OSError):
        (mailbox.directory / "pid").write_text(f"{os.getpid()}\n")
    stamp = "" if mailbox.plan().setup.has_systemd else "%(asctime)s "
    logging.basicConfig(level=logging.INFO, format=f"{stamp}%(message)s")
    resources.tune_failover_agent()
    commands_of, installed_ns = partial(Commands, mailbox.directory), _installed_ns()
    host = Host(Path("/"), mailbox, Network(), commands_of, os.kill, boottime_ms, _reset_later)
    agent = Agent(host, lambda: _installed_ns() not in (0, installed_ns))
    # `asyncio.run` would wait for the thread of a check that hangs on a file system.
    if asyncio.new_event_loop().run_until_complete(agent.serve()) is Ending.OUTDATED:
        host.prober.close()
        os.execv(sys.executable, sys.orig_argv)
    os._exit(0)


def _installed_ns() -> int:
    """Return when this code was installed, or 0 in the middle of an upgrade."""
    try:
        return os.stat(__file__).st_ctime_ns
    except OSError:
        return 0


def _reset_later() -> None:
    host = guard.Host(Path("/"), os.kill, guard.output_of, time.monotonic, time.sleep)
    deadline.start_deadline(host, reboot=True, after_s=REBOOT_DEADLINE_S)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
