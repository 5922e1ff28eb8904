"""A harmless trial of the steps that replace a file. All calls block."""

import os
from contextlib import suppress
from pathlib import Path

from mdcluster.host.files import sync_dir


def try_replacing_a_file(scratch: Path, offset_bytes: int = 0) -> None:
    """Create, write, sync, rename and remove a scratch file, or raise OSError.

    Each caller uses one fixed name, so that a trial removes what a crash has left of the last one.
    """
    new = scratch.with_name(f"{scratch.name}.new")
    fd = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    try:
        os.pwrite(fd, b"\n", offset_bytes)
        os.fsync(fd)
        os.rename(new, scratch)
    except OSError:
        with suppress(OSError):
            new.unlink()
        raise
    finally:
        os.close(fd)
    scratch.unlink()
    sync_dir(scratch.parent)
