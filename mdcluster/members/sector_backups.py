"""Backups of data that a sync overwrites, although it may be the only good copy.

A recovery writes poison to the sectors that no in-sync member can supply, because they may have
been written while the member was away. A repair overwrites the copies that it does not choose.
In both cases only an administrator can judge the old data.
"""

import logging
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count, groupby
from pathlib import Path
from typing import Final

from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.ranges import Ranges, intersection, overlaps
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.copies.syncs import guarded_ranges
from mdcluster.core.rules.data_loss import sectors_to_salvage
from mdcluster.host.files import Sync, replace_file, sync_dir
from mdcluster.md.raid import geometry_of
from mdcluster.md.results import DriverError
from mdcluster.md.salvage import PAGE_SECTORS, poison
from mdcluster.md.scrub import SaveOverwritten
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DeviceError, MetadataError
from mdcluster.metadata.superblock import SECTOR
from mdcluster.scheduling.workers import IoTimeoutError, Workers

log = logging.getLogger(__name__)

DEADLINE_MS: Final = 3000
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
        self._workers = Workers()

    async def save(self, state: ArrayState, new: Ranges, paths: Mapping[DeviceId, str]) -> None:
        """Back up the `new` unreadable ranges before the driver poisons them. Errors are logged."""
        for member in state.members:
            spans = intersection(new, sectors_to_salvage(state, member))
            if not spans or (path := paths.get(member.device)) is None:
                continue
            try:
                await self._workers.run(
                    path, DEADLINE_MS, partial(self._save, state, spans, member, path)
                )
            except (IoTimeoutError, MetadataError, OSError) as error:
                log.warning("array %s: cannot save old data of %s: %s", state.name, path, error)

    def saver_for_repair(self, array_name: str) -> SaveOverwritten:
        """Return the function with which one repair saves data. Several threads may call it."""
        return self._saver(array_name, tuple)

    def saver_for_sync(self, state: Callable[[], ArrayState]) -> SaveOverwritten:
        return self._saver(state().name, lambda: guarded_ranges(Copies(state())))

    def _saver(self, array_name: str, guarded: Callable[[], Ranges]) -> SaveOverwritten:
        """The `guarded` ranges get twice the room, and are never overwritten unsaved."""
        lock, used_bytes, has_warned = threading.Lock(), None, False

        def save(device: DeviceId, sector: int, data: bytes) -> None:
            nonlocal used_bytes, has_warned
            with lock, _as_driver_error(array_name, self._folder):
                if used_bytes is None:
                    used_bytes = sum(_cost_bytes(x.stat().st_size) for x in self._folder.glob("*"))
                needed_bytes = used_bytes + _cost_bytes(len(data))
                if needed_bytes > REPAIR_BACKUPS_MAX_BYTES:
                    if not overlaps(guarded(), sector, sector + len(data) // SECTOR):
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

    def _save(self, state: ArrayState, spans: Ranges, member: Member, path: str) -> None:
        with DeviceReader(path) as reader:
            found = [
                (sector, data)
                for sector, data in _read_member_sectors(reader, state, spans, member)
                if data != poison(sector, sector + 1)  # Skip sectors that are already overwritten.
            ]
        for _, run in groupby(enumerate(found), lambda one: one[1][0] - one[0]):
            sectors, contents = zip(*(one for _, one in run), strict=True)
            if any(data := b"".join(contents)):  # Sectors of all zeros are not worth saving.
                log.warning(
                    "a recovering member's data for unreadable sectors, which may be outdated, is "
                    "saved in %s",
                    self._write(f"{state.name}.{sectors[0]}.{member.device}", data),
                )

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


def _read_member_sectors(
    reader: DeviceReader, state: ArrayState, spans: Ranges, member: Member
) -> Iterator[tuple[int, bytes]]:
    """Yield (array sector, data) for each readable sector that the member holds in `spans`."""
    for piece in (piece for span in spans for piece in geometry_of(state).pieces(*span)):
        for copy in (copy for copy in piece.copies if copy.role == member.role):
            shift = member.data_offset_sectors + copy.offset_sectors - piece.lo_sectors
            for lo in range(piece.lo_sectors, piece.hi_sectors, PAGE_SECTORS):
                length = min(PAGE_SECTORS, piece.hi_sectors - lo)
                with suppress(DeviceError):
                    page = reader.read((lo + shift) * SECTOR, length * SECTOR)
                    for n in range(length):
                        yield lo + n, page[n * SECTOR : (n + 1) * SECTOR]
