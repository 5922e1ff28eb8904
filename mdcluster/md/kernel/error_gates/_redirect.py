"""The device-mapper table with which a member's data is read from a mirror's disk."""

from dataclasses import dataclass

from mdcluster.blockdev import ERROR_GATE_PREFIX, read_attribute
from mdcluster.md.kernel.linux.sysfs import SYS


@dataclass(frozen=True, slots=True)
class Redirect:
    data_offset_sectors: int
    size_sectors: int
    source: tuple[int, int]  # the major and minor number of the mirror's disk
    source_offset_sectors: int

    def targets(self, disk: str, disk_sectors: int) -> list[tuple[int, str, str]]:
        """dm-delay is the one stock target that can send reads and writes to different disks."""
        start, end = self.data_offset_sectors, self.data_offset_sectors + self.size_sectors
        reads = f"{self.source[0]}:{self.source[1]} {self.source_offset_sectors} 0"
        targets = [
            (start, "linear", f"{disk} 0"),
            (self.size_sectors, "delay", f"{reads} {disk} {start} 0"),
            (disk_sectors - end, "linear", f"{disk} {end}"),
        ]
        return [target for target in targets if target[0]]


def is_held_only_by_redirects(disk: tuple[int, int]) -> bool:
    """Return whether other members' error gates use this disk, and nothing else does."""
    own = f"{ERROR_GATE_PREFIX}{disk[0]}_{disk[1]}-"
    holders = SYS.glob(f"dev/block/{disk[0]}:{disk[1]}/holders/*")
    names = [read_attribute(holder, "dm/name") + "-" for holder in holders]
    return bool(names) and all(
        name.startswith(ERROR_GATE_PREFIX) and not name.startswith(own) for name in names
    )
