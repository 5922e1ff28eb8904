"""Tries what the start of an embedded array touches on this host, besides its members."""

import os
import socket
import stat
from collections.abc import Collection
from pathlib import Path
from typing import Final

_SOCKET_PATH_BYTES_MAX: Final = 107
_SCRATCH_NAME: Final = ".trial"
"""No array's socket has a shorter name, so this one fits wherever any of them does."""


def start_problem(nbd_dir: Path, names: Collection[str]) -> str | None:
    """Return why one of these arrays could not be served, or None. This call blocks."""
    scratch = nbd_dir / _SCRATCH_NAME
    try:
        for path in (nbd_dir / f"{name}.sock" for name in sorted(names)):
            if len(os.fsencode(path)) > _SOCKET_PATH_BYTES_MAX:
                return f"the path of a socket is too long; shorten [paths] nbd_dir: {path}"
            if _is_in_the_way(path):
                return f"{path} exists and is not a socket"
        scratch.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
            listener.bind(str(scratch))
        scratch.unlink()
    except OSError as error:
        return f"no socket can be created in {nbd_dir}: {error.strerror}"
    return None


def _is_in_the_way(path: Path) -> bool:
    try:
        return not stat.S_ISSOCK(path.lstat().st_mode)
    except FileNotFoundError:
        return False
