"""The `mdcadm` executable: `mdcadm.main`, without the work that only a lasting process needs."""

import atexit
import gc
import os
import sys

lazy from mdcluster.tools.mdcadm import main

_GC_THRESHOLD = 50_000
"""Allocations between garbage collections, set so high that short commands never collect."""


def mdcadm() -> int:
    gc.set_threshold(_GC_THRESHOLD)
    code: int | None = None
    # The first exit handler runs last, after all other handlers and the threads have ended.
    atexit.register(lambda: None if code is None else _exit_at_once(code))
    code = main()
    return code


def _exit_at_once(code: int) -> None:
    """Skip the interpreter's last step, which only frees every module and object."""
    try:
        sys.stdout.flush()
        sys.stderr.flush()
    except OSError, ValueError:  # The interpreter's own exit deals with a broken stream.
        return
    os._exit(code)
