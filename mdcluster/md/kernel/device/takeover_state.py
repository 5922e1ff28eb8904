"""The state of a running kernel array that is saved for the next daemon (`takeover_file.py`)."""

import threading
from dataclasses import dataclass, field, replace
from pathlib import Path

from mdcluster.md.kernel.device.array_device import ArrayDevice
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.device.takeover_file import TakeoverFile, write_takeover_file


@dataclass(eq=False)
class TakeoverState:
    md: ArrayDevice
    table: MemberTable
    folder: Path
    slot_offset_sectors: int = -1
    full_sync: bool = False
    """Whether md's next sync ignores the bitmap (`fullsync` in raid1.c and raid10.c). It is True
    from the moment a disk gets a new role until a sync completes."""
    has_unsynced_growth: bool = False  # The array has new space that this host has not resynced.
    _write_lock: threading.Lock = field(default_factory=threading.Lock)

    @property
    def path(self) -> Path:
        return self.folder / f"{self.md.dir.name}.json"

    def save(self) -> None:
        """Write the takeover file and wake `ArrayWatcher`. Call this when saved state changes."""
        with self._write_lock:  # The lock keeps older contents from overwriting newer ones.
            write_takeover_file(self.path, self._snapshot())
        self.table.on_members_changed()

    def save_without_marks(self) -> None:
        """Tell the next daemon that md has no stale marks. Any later `save` takes that back."""
        with self._write_lock:
            write_takeover_file(self.path, replace(self._snapshot(), has_no_marks=True))

    def _snapshot(self) -> TakeoverFile:
        members = [*self.table.members.values()]
        return TakeoverFile(
            self.md.state.uuid,
            self.slot_offset_sectors,
            self.md.read_only,
            {m.dir.name: (m.disk_number, m.device, m.path) for m in members},
            self.full_sync or self.has_unsynced_growth,
            tuple(m.dir.name for m in members if m.gate),
            tuple(m.device for m in self.table.failed_since_unblock),
            tuple(m.device for m in members if m.blocked_for_other),
        )

    def set_full_sync(self, on: bool) -> None:
        if self.full_sync != on:
            self.full_sync = on
            self.save()

    def forget_growth(self) -> None:
        """Record that md has no marks left of a growth that another host has resynced."""
        if self.has_unsynced_growth:
            self.has_unsynced_growth = False
            self.save()

    def mark_resynced(self) -> None:
        """Record that md has completed a resync, so that its next sync follows the bitmap."""
        self.full_sync = self.has_unsynced_growth = False
        self.save()
