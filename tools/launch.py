"""The `mdcadm` executable: `mdcadm.main` with the garbage collector tuned for a short process."""

import gc

_THRESHOLD = 50_000
"""Allocations between collections: more than any short command makes, yet --watch stays small."""


def mdcadm() -> int:
    gc.set_threshold(_THRESHOLD)
    from mdcluster.tools.mdcadm import main  # noqa: PLC0415  imports allocate most

    code = main()
    gc.freeze()  # spares the collections at exit
    return code
