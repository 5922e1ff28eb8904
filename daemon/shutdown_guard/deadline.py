"""The last deadline, at which the kernel is told to reset or power off the host.

It has a process of its own, so that it outlasts a guard that hangs, and systemd's final SIGKILL.
"""

import logging
import os
from contextlib import suppress
from typing import BinaryIO, Final

from mdcluster.host.access import HostAccess
from mdcluster.host.processes import stat_fields

log = logging.getLogger("mdcluster.daemon")

DEADLINE_S: Final = 600.0
SYNC_WAIT_S: Final = 5.0
POWER_OFF_WAIT_S: Final = 60.0


def start_deadline(host: HostAccess, *, reboot: bool, after_s: float | None = None) -> None:
    try:
        with (host.proc / "sysrq-trigger").open("wb", buffering=0) as sysrq:
            ready, not_ready = os.pipe()
            if not os.fork():
                try:
                    _mark_as_essential(host)
                    os.close(not_ready)
                    count_down(host, sysrq, reboot=reboot, after_s=after_s)
                finally:
                    os._exit(0)
    except OSError as error:
        log.error("the shutdown has no deadline (%s); reset this host if it hangs", error)
        return
    os.close(not_ready)
    os.read(ready, 1)  # systemd may send its SIGKILL as soon as the guard exits.
    os.close(ready)
    action = "reset" if reboot else "powered off"
    log.warning("this host will be %s if it is still up in %d s", action, after_s or DEADLINE_S)


def count_down(
    host: HostAccess, sysrq: BinaryIO, *, reboot: bool, after_s: float | None = None
) -> None:
    host.sleep(after_s or DEADLINE_S)
    sysrq.write(b"s")
    host.sleep(SYNC_WAIT_S)
    if not reboot:
        sysrq.write(b"o")
        host.sleep(POWER_OFF_WAIT_S)  # Unlike a reset, a power-off waits for md and the disks.
    sysrq.write(b"b")


def _mark_as_essential(host: HostAccess) -> None:
    """Begin this process's command line with "@", which makes systemd spare it."""
    with suppress(OSError), (host.proc / "self/mem").open("r+b", buffering=0) as memory:
        memory.seek(int(stat_fields(host.proc / "self")[45]))  # arg_start
        memory.write(b"@")
