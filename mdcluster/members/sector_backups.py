"""Backups of data that a sync overwrites, although it may be the only good copy.

A recovery writes poison to the sectors that no in-sync member can supply, because they may have
been written while the member was away. A repair overwrites the copies that it does not choose.
In both cases only an administrator can judge the old data.
"""

import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Final

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.ranges import overlaps
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.copies.syncs import guarded_ranges
from mdcluster.host.files import Sync, replace_file, sync_dir
from mdcluster.md.results import DriverError
from mdcluster.md.scrub import SaveOverwritten
from mdcluster.metadata.superblock import SECTOR

log = logging.getLogger(__name__)

REPAIR_BACKUPS_MAX_BYTES: Final = 64 << 20
"""Once the folder holds this much, a sync saves only listed sectors."""
FILE_COST_MIN_BYTES: Final = 64 << 10
"""Each file counts as at least this much, which also bounds the number of files."""
_FULL_TEXT: Final = (
    "array %s: %s is full, so the sync saves nothing from sector %d on but small listed ranges"
)


class SectorBackups:
    def __init__(self, state_dir: Path) -> None:
        self._folder = state_dir / "overwritten"

    def saver_for_sync(self, state: Callable[[], ArrayState]) -> SaveOverwritten:
        """Return the function with which one sync saves data. Several threads may call it.
        The array's guarded ranges get twice the room, and are never overwritten unsaved."""
        array_name = state().name
        lock, used_bytes, has_warned = threading.Lock(), None, False

        def save(device: DeviceId, sector: int, data: bytes) -> None:
            nonlocal used_bytes, has_warned
            with lock, _as_driver_error(array_name, self._folder):
                if used_bytes is None:
                    used_bytes = sum(_cost_bytes(x.stat().st_size) for x in self._folder.glob("*"))
                needed_bytes = used_bytes + _cost_bytes(len(data))
                if needed_bytes > REPAIR_BACKUPS_MAX_BYTES:
                    guarded = guarded_ranges(Copies(state()))
                    if not overlaps(guarded, sector, sector + len(data) // SECTOR):
                        if not has_warned:
                            log.warning(_FULL_TEXT, array_name, self._folder, sector)
                        has_warned = True
                        return
                    if needed_bytes > 2 * REPAIR_BACKUPS_MAX_BYTES:
                        raise OSError("the folder is full")
                target = self._write(f"{array_name}.{sector}.{device}", data)
                used_bytes = needed_bytes
                log.warning("array %s: data that the sync overwrites is in %s", array_name, target)

        return save

    def _write(self, name: str, data: bytes) -> Path:
        self._folder.mkdir(mode=0o700, exist_ok=True)
        names = (self._folder / (f"{name}.{n}" if n > 1 else name) for n in count(1))
        target = next(one for one in names if not one.exists() or one.read_bytes() == data)
        # The backup must be durable before the sync overwrites the member's data.
        replace_file(target, data, Sync.ALL, staged_name=f".{target.name}")
        sync_dir(self._folder.parent)
        return target


def _cost_bytes(size_bytes: int) -> int:
    return max(size_bytes, FILE_COST_MIN_BYTES)


@contextmanager
def _as_driver_error(array_name: str, folder: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        text = (
            f"array {array_name}: cannot save the data that the sync would overwrite "
            f"({error.strerror or error}); on the writer, make {folder} a writable folder, and "
            "move old files out of it"
        )
        raise DriverError(text) from error
