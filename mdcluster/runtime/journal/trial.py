"""Tries whether the journal could store a vote, on a node that has had nothing to store.

The trial writes the journal's first byte over itself, and syncs the file. That is harmless:

* `Store` only appends to a file or replaces it by a rename, so the first byte of a file never
  changes. The trial therefore needs no lock, and may even end after its daemon has stopped.
* The file has the same contents before and after the write, so a crash cannot tear it, the journal
  does not grow, and an older release still reads it.
* The trial has its own descriptor. Linux reports a failed sync to every descriptor of a file, so
  `Store` learns of the failure too, and rewrites the journal.

An append also needs room, and a compaction needs a new file. A scratch file tries both.
"""

import errno
import os
from pathlib import Path
from typing import Final

from mdcluster.host.file_trials import try_replacing_a_file
from mdcluster.host.files import open_fd

_ROOM_MIN_BYTES: Final = 64 * 1024
"""The room that the votes and commits of a takeover are assumed to need."""
_STAT_BLOCK_BYTES: Final = 512


def try_journal(path: Path) -> str | None:
    """Return why the journal could not be written, or None. This call blocks."""
    try:
        with open_fd(path, os.O_RDWR | os.O_NOFOLLOW) as fd:
            os.pwrite(fd, os.pread(fd, 1, 0), 0)
            os.fdatasync(fd)
            status = os.fstat(fd)
    except OSError as error:
        return f"{path} cannot be written: {error.strerror}"
    try:
        # The write goes beyond the journal's end, so that it meets a limit on the size of files.
        try_replacing_a_file(path.with_name(".journal-trial"), status.st_size + _ROOM_MIN_BYTES)
    except OSError as error:
        # On a full file system, the journal goes on in its preallocated blocks.
        has_reserve = status.st_blocks * _STAT_BLOCK_BYTES - status.st_size >= _ROOM_MIN_BYTES
        if not (error.errno in (errno.ENOSPC, errno.EDQUOT) and has_reserve):
            return f"no file can be written in {path.parent}: {error.strerror}"
    return None
