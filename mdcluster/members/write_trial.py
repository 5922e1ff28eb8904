"""Tries whether this node could write to a member, without changing a byte. All calls block.

A node that does not run an array is neither fenced nor waited for when a member is given up. A
write of that node could hang, and land after the disk has been put to another use. So the trial
makes a write of no bytes, which meets the checks of this host but never reaches the disk.
"""

import errno
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final
from uuid import uuid4

from mdcluster.host import disk_io
from mdcluster.host.blockdev import read_attribute, sysfs_dir
from mdcluster.metadata.device import open_direct

REFUSAL_ERRNOS: Final = (errno.EROFS, errno.EACCES, errno.EPERM, errno.ETXTBSY, errno.EBUSY)
"""These errors refuse the write. Any other error means that the disk has just been lost."""
DEV: Final = Path("/dev")


def check_permissions(path: str) -> None:
    """Raise OSError if the member is marked as unwritable. The member is not opened."""
    if (folder := sysfs_dir(path)) and read_attribute(folder, "ro") == "1":
        raise OSError(errno.EROFS, "see blockdev --getro")
    if not os.access(path, os.W_OK, effective_ids=True):
        os.stat(path)  # A disk that is gone raises its own error.
        raise OSError(errno.EACCES, "check its mode, its attributes and the mount's options")


def try_writing(path: str) -> None:
    """Open the member for writing and write no bytes, or raise OSError."""
    check_permissions(path)
    status = os.stat(path)
    if not stat.S_ISBLK(status.st_mode):
        _write_nothing(path)
        return
    # udev probes a disk whenever its device file is closed after writing, so use another file.
    node = DEV / f".mdcluster-{uuid4().hex}"
    try:
        os.mknod(node, stat.S_IFBLK | 0o600, status.st_rdev)
    except OSError:  # Without that file, a probe of every member in each round would cost too much.
        return
    try:
        _write_nothing(str(node))
    finally:
        with suppress(FileNotFoundError):
            node.unlink()


def _write_nothing(path: str) -> None:
    fd, _ = open_direct(path, os.O_RDWR | os.O_DSYNC)
    try:
        os.pwrite(fd, b"", 0)
    finally:
        disk_io.close(fd)
