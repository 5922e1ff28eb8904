"""The test's reservation keys. They are not the nodes' own, so a preemption fences no host."""

from collections.abc import Collection
from typing import Final
from uuid import UUID

from mdcluster.control.storage_test import StorageTestError
from mdcluster.daemon.storage_test import survey
from mdcluster.fence.reservations.commands import Lun

_PREFIX: Final = int.from_bytes(b"mdt")


def keys_of(run: str) -> range:
    """Return a test's keys, by slot. They identify a LUN while a reservation hides its mark."""
    first = _PREFIX << 40 | UUID(run).time_low << 8
    return range(first, first + 256)


def has_test_key(path: str) -> bool:
    return any(key >> 40 == _PREFIX for key in survey.reservation_keys(path))


def register(path: str, key: int) -> None:
    lun = Lun(path)
    # The second form succeeds where all paths of a port share one registration.
    if not (lun.register(0, key) or lun.register(key, key)):
        raise StorageTestError(f"{path} has another node's key; give each node its own initiator")


def clear(path: str, run: str, node_keys: Collection[int] = ()) -> None:
    """Remove the reservation, unless the LUN has a key that is neither the test's nor listed."""
    ours = keys_of(run)

    def may_clear(keys: frozenset[int]) -> bool:
        return bool(keys) and all(key in ours or key in node_keys for key in keys)

    # Ask on every path, because faulty storage has separate keys in each controller.
    for one, seen in survey.on_each(survey.io_paths(path), survey.reservation_keys).items():
        if isinstance(seen, Exception) or not may_clear(keys := survey.reservation_keys(one)):
            continue
        lun = Lun(one)
        lun.register(0, ours[-1])  # This is refused if the path has one of `keys`.
        if not any(lun.register(key, key) and lun.clear(key) for key in (ours[-1], *keys)):
            raise StorageTestError(f"{one} refuses to clear its reservation keys")
