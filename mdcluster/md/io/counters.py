"""Per-member counters of requests, I/O time and errors on this node, for latency reports."""

from dataclasses import dataclass

from mdcluster.host import blockdev


@dataclass(slots=True)
class IoCounters:
    requests: int = 0
    time_ms: float = 0
    errors: int = 0


def disk_counters(number: tuple[int, int], errors: int) -> IoCounters:
    """Read a disk's read and write counters from sysfs (Documentation/block/stat.rst)."""
    fields = blockdev.read_attribute(
        blockdev.SYS / "dev/block/{}:{}".format(*number), "stat"
    ).split()
    if len(fields) < 8:  # The disk has just been removed.
        return IoCounters(errors=errors)
    return IoCounters(int(fields[0]) + int(fields[4]), int(fields[3]) + int(fields[7]), errors)
