"""The writes to shared disks that this process has in flight.

A write can hang for minutes and still land. The next daemon knows nothing of it, and would let
hosts write newer data to the same sectors. A daemon therefore keeps its state directory locked
while a write is in flight. The kernel frees that lock only when the last thread has returned.

A daemon with a helper process makes no write itself, and its successor knows of the helper's writes
(`host/earlier_writes.py`).
"""

from collections.abc import Iterator
from contextlib import contextmanager

from mdcluster.host import helper

_writes: set[object] = set()


@contextmanager
def write_in_flight() -> Iterator[None]:
    """Count a write. Check the write gate inside, so that none begins unseen after it closes."""
    _writes.add(write := object())
    try:
        yield
    finally:
        _writes.remove(write)


def has_writes_in_flight() -> bool:
    return bool(_writes) and not helper.is_used()
