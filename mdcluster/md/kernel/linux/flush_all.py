"""Flushing the write caches of several devices in parallel."""

import os
from collections.abc import Sequence

from mdcluster.host import disk_io
from mdcluster.scheduling.threads import start_call


def flush_all(paths: Sequence[str]) -> str | None:
    """Flush all devices, wait for them, and return the reason for the first failure, or None."""
    problems: dict[str, str | None] = dict.fromkeys(paths, "not flushed")

    def flush(path: str) -> None:
        try:
            with disk_io.opened(path, os.O_RDONLY) as fd:
                disk_io.fsync(fd)
        except OSError as error:
            problems[path] = f"flush: {error.strerror}"
        else:
            problems[path] = None

    others = [start_call(flush, path) for path in paths[1:]]
    for path in paths[:1]:
        flush(path)
    for other in others:
        other.wait()
    return next((f"{path}: {why}" for path, why in problems.items() if why), None)
