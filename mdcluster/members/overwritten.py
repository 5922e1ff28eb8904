"""Saves what a re-added member holds in sectors that its mirror cannot read.

The recovery overwrites those sectors with poison, since the bitmaps cannot rule out a write while
the member was away. They may still be the only copy, which only an administrator can judge.
"""

import logging
import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Final

from mdcluster.core.model import ArrayState, DeviceId, Member, MemberState
from mdcluster.core.ranges import Ranges
from mdcluster.files import sync_dir
from mdcluster.md.raid import geometry_of
from mdcluster.md.salvage import SECTOR_BYTES, has_poison
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import MetadataError
from mdcluster.workers import AccessLateError, Workers

log = logging.getLogger(__name__)

DEADLINE_MS: Final = 3000


class OverwrittenSectors:
    """One file per range in the state directory of every node that runs the array."""

    def __init__(self, state_dir: Path) -> None:
        self._folder = state_dir / "overwritten"
        self._workers = Workers()

    async def save(self, state: ArrayState, new: Ranges, paths: Mapping[DeviceId, str]) -> None:
        """Before the driver learns of these ranges. A failure does not stop the recovery."""
        for member in state.members:
            returns = member.state is MemberState.RECOVERING and member.by_bitmap
            if not returns or (path := paths.get(member.device)) is None:
                continue
            try:
                await self._workers.run(
                    path, DEADLINE_MS, partial(self._save, state, new, member, path)
                )
            except (AccessLateError, MetadataError, OSError) as error:
                log.warning("array %s: cannot save old data of %s: %s", state.name, path, error)

    def _save(self, state: ArrayState, new: Ranges, member: Member, path: str) -> None:
        pieces = (piece for span in new for piece in geometry_of(state).pieces(*span))
        with DeviceReader(path) as reader:
            for piece in pieces:
                for copy in (copy for copy in piece.copies if copy.role == member.role):
                    at_bytes = (member.data_offset_sectors + copy.offset_sectors) * SECTOR_BYTES
                    data = reader.read(at_bytes, piece.length_sectors * SECTOR_BYTES)
                    if not has_poison(piece.lo_sectors, data):  # else the writer was faster
                        self._write(state, piece.lo_sectors, member, data)

    def _write(self, state: ArrayState, sector: int, member: Member, data: bytes) -> None:
        self._folder.mkdir(mode=0o700, exist_ok=True)
        target = self._folder / f"{state.name}.{sector}.{member.device}"
        unfinished = target.with_name(f".{target.name}")
        with unfinished.open("wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        unfinished.rename(target)
        for folder in (self._folder, self._folder.parent):  # before the only other copy goes
            sync_dir(folder)
        log.warning(
            "array %s: sector %d is unreadable; the re-added member's data for it, which may be "
            "outdated, is saved in %s",
            *(state.name, sector, target),
        )
