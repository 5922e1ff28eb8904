"""The tables of an error gate's shim, with one that reads a member's data from a mirror's disk."""

from dataclasses import dataclass

from mdcluster.host.blockdev import ERROR_GATE_PREFIX, read_attribute
from mdcluster.md.kernel.error_gates.state import Reachability
from mdcluster.md.kernel.linux.sysfs import SYS

Targets = list[tuple[int, str, str]]


@dataclass(frozen=True, slots=True)
class Redirect:
    data_offset_sectors: int
    size_sectors: int
    source: tuple[int, int]  # the major and minor number of the mirror's disk
    source_offset_sectors: int

    def targets(self, disk: str, guard: str, disk_sectors: int) -> Targets:
        start = self.data_offset_sectors
        reads = f"{self.source[0]}:{self.source[1]} {self.source_offset_sectors} 0"
        targets = [
            guarded_target(disk, guard, start),
            (self.size_sectors, "delay", f"{reads} {disk} {start} 0"),
        ]
        return extended(targets, disk, disk_sectors)


def guarded_target(disk: str, guard: str, sectors: int) -> tuple[int, str, str]:
    """Return a target that sends only the writes to `guard`, and reads and flushes to the disk.
    dm-delay is the one stock target that can tell them apart."""
    return sectors, "delay", f"{disk} 0 0 {guard} 0 0 {disk} 0 0"


def extended(targets: Targets, disk: str, disk_sectors: int) -> Targets:
    """Return a table that leaves the rest of the disk as it is."""
    end = sum(sectors for sectors, _, _ in targets)
    rest = disk_sectors - end, "linear", f"{disk} {end}"
    return [target for target in (*targets, rest) if target[0] > 0]


def shared_reachability(own: Reachability, source: Reachability) -> Reachability:
    """Return the time in which both disks have answered. Writes need one, and reads the other."""
    starts = [x.answering_since_ms for x in (own, source) if x.answering_since_ms is not None]
    last_ms = min(own.last_probe_ms, source.last_probe_ms)
    return Reachability(min(max(starts), last_ms) if len(starts) == 2 else None, last_ms)


def is_held_only_by_redirects(disk: tuple[int, int]) -> bool:
    """Return whether other members' error gates use this disk, and nothing else does."""
    own = f"{ERROR_GATE_PREFIX}{disk[0]}_{disk[1]}-"
    holders = SYS.glob(f"dev/block/{disk[0]}:{disk[1]}/holders/*")
    names = [read_attribute(holder, "dm/name") + "-" for holder in holders]
    return bool(names) and all(
        name.startswith(ERROR_GATE_PREFIX) and not name.startswith(own) for name in names
    )
