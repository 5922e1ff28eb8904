"""Syncs that keep thin members thin, for both drivers (docs/adr/resync.md).

A sync saves space and time in two ways. First, it does not write zeroes where a thin member has
zeroes already (`zeroes.py`). Second, it does not even read blank space, which is space that is
unmapped on every member with a role.

`luns.py` recognizes thin LUNs. `survey.py` asks one member's storage for its map, which says which
space is allocated. `blank.py` combines the members' surveys into the ranges that a window has to
copy. `map_policy.py` stops the asking if the answers are too slow or have been wrong.

The copying is in `md/kernel/sync/thin_copy.py` and `md/embedded/sync.py`. They report blank space
to the core as `BlankSpace`, from which `core/writer/sync/windows.py` sizes the next window.
"""
