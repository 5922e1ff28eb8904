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
from mdcluster.failover.agent.agent import Agent
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.host.network import Network
from mdcluster.failover.model import installation
from mdcluster.failover.model.records import UNIT_RUN_DIR, Mailbox
from mdcluster.host import access as guard
from mdcluster.scheduling.clock import boottime_ms

REBOOT_DEADLINE_S: Final = 90.0
LOCK_POLL_S: Final = 0.05
LOCK_POLLS: Final = 20


def main(run_dir: Path = UNIT_RUN_DIR) -> int:
    mailbox = Mailbox(run_dir)
    try:
        _take_lock(mailbox)
    except OSError as error:
        why = "it runs already" if isinstance(error, BlockingIOError) else error
        hint = "the daemon starts it when it is needed"
        print(f"mdclusterd: cannot run the failover agent: {why}; {hint}", file=sys.stderr)
        return 2
    with suppress(OSError):
        (mailbox.directory / "pid").write_text(f"{os.getpid()}\n")
        installation.stamp_file(mailbox).write_bytes(installation.stamp(os.getpid()))
    stamp = "" if mailbox.plan().setup.has_systemd else "%(asctime)s "
    logging.basicConfig(level=logging.INFO, format=f"{stamp}%(message)s")
    resources.tune_failover_agent()
    commands_of = partial(Commands, mailbox.directory)
    host = Host(Path("/"), mailbox, Network(), commands_of, os.kill, boottime_ms, _reset_later)
    # `asyncio.run` would wait for the thread of a check that hangs on a file system.
    asyncio.new_event_loop().run_until_complete(Agent(host).serve())
    os._exit(0)


def _take_lock(mailbox: Mailbox) -> None:
    """Become the only agent. An agent that is being replaced gets a moment to end."""
    lock = os.open(mailbox.directory / "lock", os.O_CREAT | os.O_WRONLY, 0o600)
    for _ in range(LOCK_POLLS):
        with suppress(BlockingIOError):
            fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return
        time.sleep(LOCK_POLL_S)
    fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)


def _reset_later() -> None:
    host = guard.HostAccess.real(Path("/"), os.kill)
    deadline.start_deadline(host, reboot=True, after_s=REBOOT_DEADLINE_S)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
