"""The process that keeps a volume group locked, also while the agent restarts or is dead.

It inherits the lock from the agent. LVM would wait for that lock in silence, and keep all reports
waiting behind it. So the keeper writes the agent's notice to each waiting command's standard error,
and interrupts the command if the notice says so. LVM gives up cleanly, since it has changed nothing
before it has the lock.

The keeper ends when the notice no longer names it, or when this host has given up the arrays.
"""

import json
import os
import re
import select
import signal
import sys
import time
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple, Self

from mdcluster.host import linux_calls

POLL_S: Final = 0.2
PATIENCE_POLLS: Final = 5
"""A command that directly follows a move of the owner's role gets this long for the lock's end."""
FULL_SEARCH_POLLS: Final = 25
_STDERR: Final = 2


class Notice(NamedTuple):
    keeper_pid: int
    text: str
    is_refusal: bool  # Otherwise the command goes on waiting.
    awaits_arrays: bool = False  # The host is about to get them.

    @classmethod
    def read(cls, path: Path) -> Self | None:
        try:
            return cls(*json.loads(path.read_bytes()))
        except FileNotFoundError:
            return None


def waiting_writers(proc_locks: str, lock: os.stat_result) -> set[int]:
    """Return the processes that wait for an exclusive lock on the file."""
    file = f"{os.major(lock.st_dev):02x}:{os.minor(lock.st_dev):02x}:{lock.st_ino}"
    return {int(pid) for pid in re.findall(rf"-> FLOCK +\w+ +WRITE +(\d+) {file} ", proc_locks)}


def _tell(pid: int, notice: Notice) -> None:
    pidfd = linux_calls.pidfd_open(pid)
    try:
        with suppress(OSError):  # Reports wait behind the command, even if it cannot be told.
            stderr = linux_calls.pidfd_getfd(pidfd, _STDERR)
            try:
                if select.select([], [stderr], [], 0)[1]:
                    os.write(stderr, f"  mdcluster: {notice.text}\n".encode())
            finally:
                os.close(stderr)
        if notice.is_refusal:
            linux_calls.pidfd_send_signal(pidfd, signal.SIGINT)
    finally:
        os.close(pidfd)


def _has_size(path: Path) -> bool:
    try:
        return path.read_text().strip() != "0"
    except OSError:
        return False


def keep(notice_path: Path, lock_path: Path, array_sizes: list[Path]) -> None:
    sys.stdin.read()  # The agent closes it once the notice names this process.
    waited_polls: dict[int, int] = {}
    told: dict[int, Notice] = {}
    for poll in count():
        notice = Notice.read(notice_path)
        if notice is None or notice.keeper_pid != os.getpid():
            return
        if not (notice.awaits_arrays or any(map(_has_size, array_sizes))):
            notice_path.unlink(missing_ok=True)
            return
        # A read of /proc/locks stalls all locking on the host. By default, a writer has this file.
        if waited_polls or os.path.exists(f"{lock_path}:aux") or not poll % FULL_SEARCH_POLLS:
            with suppress(OSError):
                pids = waiting_writers(Path("/proc/locks").read_text(), lock_path.stat())
                waited_polls = {pid: waited_polls.get(pid, 0) + 1 for pid in pids}
                told = {pid: told[pid] for pid in pids & told.keys()}
                for pid in pids:
                    if waited_polls[pid] > PATIENCE_POLLS and told.get(pid) != notice:
                        _tell(pid, notice)
                        told[pid] = notice
        time.sleep(POLL_S)


def main() -> None:
    notice_path, lock_path, *array_sizes = map(Path, sys.argv[1:])
    keep(notice_path, lock_path, array_sizes)
