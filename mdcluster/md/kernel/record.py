"""The state of a running kernel array that is saved for the next daemon (`notes.py`)."""

import threading
from dataclasses import dataclass, field
from pathlib import Path

from mdcluster.md.kernel.notes import Notes, write_notes
from mdcluster.md.kernel.state import ArrayDevice
from mdcluster.md.kernel.table import MemberTable


@dataclass(eq=False)
class Record:
    md: ArrayDevice
    table: MemberTable
    folder: Path
    slot_offset_sectors: int = -1
    copies_all: bool = False
    """Whether md's next sync ignores the bitmap (`fullsync` in raid1.c and raid10.c). This holds
    from the moment a device gets a new role until a sync completes."""
    grown: bool = False  # The array has grown, and this host has not resynced the new space.
    _noting: threading.Lock = field(default_factory=threading.Lock)

    @property
    def path(self) -> Path:
        return self.folder / f"{self.md.dir.name}.json"

    def save(self) -> None:
        """Write the notes and wake `Watch`. Call this after any change of the saved state."""
        with self._noting:  # An older snapshot must not be written after a newer one.
            write_notes(self.path, self._snapshot())
        self.table.members_changed()

    def _snapshot(self) -> Notes:
        members = [*self.table.members.values()]
        return Notes(
            self.md.state.uuid,
            self.slot_offset_sectors,
            self.md.read_only,
            {m.dir.name: (m.number, m.device, m.path) for m in members},
            self.copies_all or self.grown,
            tuple(m.dir.name for m in members if m.gate),
            tuple(m.device for m in self.table.just_failed),
            tuple(m.device for m in members if m.standing_in),
        )

    def set_copies_all(self, on: bool) -> None:
        if self.copies_all != on:
            self.copies_all = on
            self.save()

    def resynced(self) -> None:
        """Record that md has completed a resync, so that its next sync follows the bitmap."""
        self.copies_all = self.grown = False
        self.save()
