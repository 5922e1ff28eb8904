"""The memory that this host has left for guests. Each guest counts with its maximum."""

import re
from typing import Final

from mdcluster.failover.guests.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.processes import find_qemu
from mdcluster.host.blockdev import read_attribute

RESERVE_SHARE: Final = 0.1
RESERVE_MAX_KIB: Final = 4 << 20


def running_kib(files: LibvirtFiles) -> dict[str, int]:
    """Return the memory of each guest that runs here, also of those that have no failover."""
    running = (guest for guest in files.started_guests() if find_qemu(files, guest))
    return {guest: live.memory_kib for guest in running if (live := files.live_domain(guest))}


def shortfall(files: LibvirtFiles, wanted_kib: dict[str, int]) -> str | None:
    """Return None if the guests fit, or else a sentence with the needed and the available memory.

    A guest that already runs on this host needs no further memory.
    """
    total = re.search(r"MemTotal: *(\d+)", read_attribute(files.root, "proc/meminfo"))
    running = running_kib(files)
    needed_kib = sum(kib for guest, kib in wanted_kib.items() if guest not in running)
    if not (total and needed_kib):
        return None
    reserve_kib = min(round(int(total[1]) * RESERVE_SHARE), RESERVE_MAX_KIB)
    left_kib = max(int(total[1]) - reserve_kib - sum(running.values()), 0)
    if needed_kib <= left_kib:
        return None
    return f"{-(-needed_kib // 1024)} MiB of memory are needed, and {left_kib // 1024} MiB are left"
