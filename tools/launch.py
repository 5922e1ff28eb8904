"""The `mdcadm` executable: `mdcadm.main` with the garbage collector tuned for a short process."""

import gc

_GC_THRESHOLD = 50_000
"""Allocations between garbage collections, set so high that short commands never collect."""


def mdcadm() -> int:
    gc.set_threshold(_GC_THRESHOLD)
    from mdcluster.tools.mdcadm import main  # noqa: PLC0415  import after tuning the collector

    code = main()
    gc.freeze()  # Skip the garbage collections at interpreter exit.
    return code
