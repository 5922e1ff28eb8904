"""The writes that an earlier daemon's helper process still has in flight.

A write to a hung disk survives SIGKILL, and can land minutes later. So can a write to one of md's
attributes. The thread that makes a write holds a lock for each of its *subjects*: the disk or the
attribute, and the array if that is known. The kernel frees these locks only when the write has
returned. Each helper has its own lock file, in which a subject is one byte.

The next daemon treats such a write as it would treat its own late one. It leaves the disk alone,
tells the writer, and does not trust md's suspended range. All other work goes on.
"""

import fcntl
import os
import tempfile
import zlib
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from mdcluster.host.files import open_fd

ANY_DISK: Final = "any disk"
_PREFIX: Final = "writes-"

_fds: list[int] = []  # the lock files of earlier helpers that had a write in flight at the start


def take_over(run_dir: Path) -> int:
    """Find the earlier writes, and return a new lock file for this daemon's helper. The caller must
    hold the state directory's lock, so that no earlier helper can begin another write."""
    run_dir.mkdir(mode=0o755, parents=True, exist_ok=True)
    while _fds:
        os.close(_fds.pop())
    for path in run_dir.glob(f"{_PREFIX}*.lock"):
        fd = os.open(path, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
        if _is_locked(fd, 0, 0):
            _fds.append(fd)
        else:
            os.close(fd)
            path.unlink()
    return tempfile.mkstemp(".lock", _PREFIX, run_dir)[0]


def is_any_left(run_dir: Path) -> bool:
    """Return whether any helper, including this daemon's, may have a write in flight."""
    try:
        for path in run_dir.glob(f"{_PREFIX}*.lock"):
            with open_fd(path, os.O_RDWR) as fd:
                if _is_locked(fd, 0, 0):
                    return True
    except OSError:
        return True
    return False


def offsets_of(subjects: Iterable[str]) -> list[int]:
    """Two subjects that share a byte only cause a needless wait."""
    return [zlib.crc32(subject.encode()) for subject in subjects]


def is_pending(subject: str) -> bool:
    return any(_is_locked(fd, offsets_of([subject])[0], 1) for fd in _fds)


def disk_subject(status: os.stat_result) -> str:
    return device_subject(status.st_rdev) if status.st_rdev else f"{status.st_dev}/{status.st_ino}"


def device_subject(number: int) -> str:
    return f"{os.major(number)}:{os.minor(number)}"


def _is_locked(fd: int, offset: int, length: int) -> bool:
    try:
        fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB, length, offset)
    except BlockingIOError, PermissionError:
        return True
    fcntl.lockf(fd, fcntl.LOCK_UN, length, offset)
    return False
