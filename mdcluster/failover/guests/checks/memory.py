"""The memory that this host has left for guests. Each guest counts with its maximum.

Huge pages are set aside for the guests that ask for them, so they are counted apart.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final

from mdcluster.failover.guests.libvirt.domain import Domain
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.processes import find_qemu
from mdcluster.host.blockdev import read_attribute

RESERVE_SHARE: Final = 0.1
RESERVE_MAX_KIB: Final = 4 << 20


def shortfall(files: LibvirtFiles, domains: Iterable[Domain]) -> str | None:
    """Return None if the guests fit, or else a sentence with the needed and the available memory.

    A guest that already runs on this host needs no further memory.
    """
    running = _running(files)
    wanted = [one for one in {x.name: x for x in domains}.values() if one.name not in running]
    host_kib = _host_kib(files)
    if lack := _huge_page_shortfall(files, wanted, host_kib.get("Hugepagesize", 0)):
        return lack
    total_kib, needed_kib = host_kib.get("MemTotal"), sum(map(_ordinary_kib, wanted))
    if not (total_kib and needed_kib):
        return None
    used_kib = host_kib.get("Hugetlb", 0) + sum(map(_ordinary_kib, running.values()))
    return _lack("memory", needed_kib, _usable_kib(total_kib) - used_kib)


def for_failovers_mib(files: LibvirtFiles, uuids: Collection[str]) -> int:
    """Return the memory that the host has for the guests in `uuids`, or 0 if that is unknown."""
    if not (total_kib := _host_kib(files).get("MemTotal")):
        return 0
    others_kib = sum(x.memory_kib for x in _running(files).values() if x.uuid not in uuids)
    return max((_usable_kib(total_kib) - others_kib) // 1024, 1)


def _usable_kib(total_kib: int) -> int:
    return total_kib - min(round(total_kib * RESERVE_SHARE), RESERVE_MAX_KIB)


def _running(files: LibvirtFiles) -> dict[str, Domain]:
    started = (guest for guest in files.started_guests() if find_qemu(files, guest))
    return {one.name: one for one in map(files.live_domain, started) if one}


def _host_kib(files: LibvirtFiles) -> dict[str, int]:
    table = read_attribute(files.root, "proc/meminfo")
    return {name: int(kib) for name, kib in re.findall(r"(\w+): *(\d+) kB", table)}


def _ordinary_kib(domain: Domain) -> int:
    return domain.memory_kib - sum(domain.huge_kib.values())


def _huge_page_shortfall(files: LibvirtFiles, wanted: list[Domain], default_kib: int) -> str | None:
    needed_kib = Counter[int]()
    for size_kib, kib in (one for domain in wanted for one in domain.huge_kib.items()):
        needed_kib[size_kib or default_kib] += kib
    for size_kib, kib in needed_kib.items():
        pool = files.root / f"sys/kernel/mm/hugepages/hugepages-{size_kib}kB"
        free, reserved, allowed_surplus, surplus = (
            int(read_attribute(pool, f"{name}_hugepages") or 0)
            for name in ("free", "resv", "nr_overcommit", "surplus")
        )
        left = free - reserved + max(allowed_surplus - surplus, 0)
        kind = f"huge pages of {size_kib} KiB" if size_kib else "huge pages"
        if lack := _lack(kind, kib, left * size_kib):
            return lack
    return None


def _lack(kind: str, needed_kib: int, left_kib: int) -> str | None:
    if needed_kib <= left_kib:
        return None
    needed_mib, left_mib = -(-needed_kib // 1024), max(left_kib, 0) // 1024
    return f"{needed_mib} MiB of {kind} are needed, and {left_mib} MiB are left"
