"""The simulated storage of a sandbox site, which is powered off while the file SITE.off exists."""

import subprocess
from pathlib import Path

from mdcluster.config.errors import ConfigError


class SiteStorage:
    def __init__(self, root: Path, site: str, disks: tuple[str, ...]) -> None:
        self._site = site
        self._power_off_marker = root / f"{site}.off"
        self._disks = [(root / "disks" / name, root / f"{site}-{name}.kept") for name in disks]

    @property
    def is_off(self) -> bool:
        return self._power_off_marker.exists()

    def apply_power_state(self) -> None:
        off = self.is_off
        moved = [(disk, kept) for disk, kept in self._disks if (disk if off else kept).exists()]
        for disk, kept in moved:
            if off:
                _unplug_disk(disk, kept)
            else:
                kept.rename(disk)
        if moved:
            print(f"Site {self._site} is {'off' if off else 'on'}.", flush=True)


def _unplug_disk(disk: Path, kept: Path) -> None:
    """Back up the disk image and delete it. A rename would not make the daemons' I/O fail."""
    with disk.open("rb") as source:
        disk.unlink()
        command = ["cp", "--sparse=always", "/dev/stdin", str(kept)]
        if subprocess.run(command, stdin=source, check=False).returncode:
            raise ConfigError(f"cannot keep a copy of {disk}; free some space in {kept.parent}")
