"""Backups of a recovering member's old data in sectors that no in-sync member can supply.

The recovery overwrites these sectors with poison, because they may have been written while the
member was away. The old data may still be the only copy, which only an administrator can judge.
"""

import logging
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import count, groupby
from pathlib import Path
from typing import Final

from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.ranges import Ranges, intersection
from mdcluster.core.rules.data_loss import sectors_to_salvage
from mdcluster.files import sync_dir, write_synced
from mdcluster.md.raid import geometry_of
from mdcluster.md.salvage import PAGE_SECTORS, poison
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import DeviceError, MetadataError
from mdcluster.metadata.superblock import SECTOR
from mdcluster.workers import IoTimeoutError, Workers

log = logging.getLogger(__name__)

DEADLINE_MS: Final = 3000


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
                self._write(f"{state.name}.{sectors[0]}.{member.device}", data)

    def _write(self, name: str, data: bytes) -> None:
        self._folder.mkdir(mode=0o700, exist_ok=True)
        names = (self._folder / (f"{name}.{n}" if n > 1 else name) for n in count(1))
        target = next(one for one in names if not one.exists() or one.read_bytes() == data)
        unfinished = target.with_name(f".{target.name}")
        write_synced(unfinished, data)
        unfinished.rename(target)
        # The backup must be durable before the recovery overwrites the member's data.
        for folder in (self._folder, self._folder.parent):
            sync_dir(folder)
        log.warning(
            "a recovering member's data for unreadable sectors, which may be outdated, is saved "
            "in %s",
            target,
        )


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
