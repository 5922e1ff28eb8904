"""Flushing the write caches of several devices in parallel."""

import os
import threading
from collections.abc import Sequence

from mdcluster.files import open_fd


def flush_all(paths: Sequence[str]) -> str:
    """Flush all devices, wait for them, and return the reason for the first failure, or ''."""
    problems = dict.fromkeys(paths, "not flushed")

    def flush(path: str) -> None:
        try:
            with open_fd(path, os.O_RDONLY) as fd:
                os.fsync(fd)
        except OSError as error:
            problems[path] = f"flush: {error.strerror}"
        else:
            problems[path] = ""

    # These are daemon threads, so that a hanging disk does not keep the process from exiting.
    threads = [threading.Thread(target=flush, args=(path,), daemon=True) for path in paths[1:]]
    for thread in threads:
        thread.start()
    for path in paths[:1]:
        flush(path)
    for thread in threads:
        thread.join()
    return next((f"{path}: {why}" for path, why in problems.items() if why), "")
