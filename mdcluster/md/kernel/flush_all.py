"""Flushes the write caches of several devices at once. Blocking."""

import os
import threading
from collections.abc import Sequence


def flush_all(paths: Sequence[str]) -> str:
    """Why one of them was not flushed, or ''. Returns when all have answered."""
    problems = dict.fromkeys(paths, "not flushed")

    def flush(path: str) -> None:
        try:
            fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            try:
                os.fsync(fd)
            finally:
                os.close(fd)
        except OSError as error:
            problems[path] = f"flush: {error.strerror}"
        else:
            problems[path] = ""

    # Daemon threads, so that a disk that hangs does not keep the process from exiting.
    threads = [threading.Thread(target=flush, args=(path,), daemon=True) for path in paths[1:]]
    for thread in threads:
        thread.start()
    for path in paths[:1]:
        flush(path)
    for thread in threads:
        thread.join()
    return next((f"{path}: {why}" for path, why in problems.items() if why), "")
