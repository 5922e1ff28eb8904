"""Device-mapper tables that inject disk faults. This module does no I/O.

dm-delay can send reads to one device and writes to another. If either is a device that always
fails, only reads or only writes fail. This works on every kernel.

>>> table("/dev/vdb", "/dev/mapper/broken", 100, Faults(bad=(Stretch(10, 20),)))
'0 10 linear /dev/vdb 0\\n10 10 error\\n20 80 linear /dev/vdb 20\\n'
"""

import itertools
from dataclasses import dataclass

from tests.vm.lab.errors import LabError

STALL_MS = 3_600_000


@dataclass(frozen=True, slots=True)
class BadRange:
    """A range [start, end) of 512-byte sectors in which reads, writes or both fail."""

    start: int
    end: int
    reads: bool = True
    writes: bool = True

    def __post_init__(self) -> None:
        if not 0 <= self.start < self.end or not (self.reads or self.writes):
            raise LabError(f"no stretch of failing sectors: {self}")


@dataclass(frozen=True, slots=True)
class Faults:
    """The faults in force on one disk. The default is a healthy disk."""

    bad: tuple[BadRange, ...] = ()
    read_delay_ms: int = 0
    write_delay_ms: int = 0
    stalls_from: int | None = None
    """Writes from this sector on wait until the next table is loaded. Flushes do not wait."""
    loses_writes: bool = False
    """Writes are acknowledged and dropped. This cannot be combined with other faults."""

    @property
    def any(self) -> bool:
        return self != Faults()


def table(device: str, broken: str, sectors: int, faults: Faults) -> str:
    """Return a table for `dmsetup load`. `broken` is an equally large device that always fails."""
    if faults.loses_writes:
        if faults != Faults(loses_writes=True):
            raise LabError("a disk that loses writes cannot have another fault as well")
        return f"0 {sectors} flakey {device} 0 0 86400 1 drop_writes\n"
    edges = {0, sectors, faults.stalls_from or 0}
    for one in faults.bad:
        edges |= {min(one.start, sectors), min(one.end, sectors)}
    pieces = itertools.pairwise(sorted(edges))
    return "".join(
        f"{start} {end - start} {_target(device, broken, start, faults)}\n" for start, end in pieces
    )


def _target(device: str, broken: str, start: int, faults: Faults) -> str:
    """Return the device-mapper target for the segment that begins at sector `start`."""
    if faults.stalls_from is not None and start >= faults.stalls_from:
        return f"delay {device} {start} 0 {device} {start} {STALL_MS} {device} {start} 0"
    here = [one for one in faults.bad if one.start <= start < one.end]
    reads_fail = any(one.reads for one in here)
    writes_fail = any(one.writes for one in here)
    if reads_fail and writes_fail:
        return "error"
    if not (reads_fail or writes_fail or faults.read_delay_ms or faults.write_delay_ms):
        return f"linear {device} {start}"
    reads = f"{broken if reads_fail else device} {start} {faults.read_delay_ms}"
    writes = f"{broken if writes_fail else device} {start} {faults.write_delay_ms}"
    return f"delay {reads} {writes}"
