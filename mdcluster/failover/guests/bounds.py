"""How many guests start or migrate side by side on this host."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.host.host import MIGRATIONS_MAX
from mdcluster.host.blockdev import read_attribute

STARTS_MIN: Final = 4
"""A start also waits for disks and helpers, so even a small host gains from several."""
STARTS_MAX: Final = 16
"""Each start takes one of libvirtd's 20 workers, and other calls need some too."""
MIGRATIONS_MIN: Final = 2
"""One guest can use the link while the other's QEMU starts or ends."""
CPUS_PER_MIGRATION: Final = 2
MBIT_PER_MIGRATION: Final = 1250
"""Migrations share the link, and QEMU slows down each guest that changes its memory faster."""


def starts(files: LibvirtFiles) -> int:
    return min(max(_cpus(files), STARTS_MIN), STARTS_MAX)


def migrations(files: LibvirtFiles) -> int:
    """This blocks. The fastest card stands for the link, since ssh and libvirt choose the route."""
    cards = (one.parent for one in files.root.glob("sys/class/net/*/device"))
    speeds = (read_attribute(card, "speed") for card in cards)  # -1 or unreadable if unknown
    mbit = max((int(one) for one in speeds if one.isdecimal()), default=0)
    room = min(_cpus(files) // CPUS_PER_MIGRATION, mbit // MBIT_PER_MIGRATION)
    return min(max(room, MIGRATIONS_MIN), MIGRATIONS_MAX)


def _cpus(files: LibvirtFiles) -> int:
    """Count the host's online CPUs. The agent itself may be confined to fewer than the guests."""
    return len([*files.root.glob("sys/devices/system/cpu/cpu[0-9]*/topology")])


async def side_by_side[T](
    work: Callable[[T], Awaitable[None]], items: Iterable[T], count: int
) -> None:
    """Work on `count` of the items at a time. An error is raised only after all have ended."""
    slots = asyncio.Semaphore(count)

    async def in_turn(item: T) -> None:
        async with slots:
            await work(item)

    for result in await asyncio.gather(*map(in_turn, items), return_exceptions=True):
        if result:
            raise result
