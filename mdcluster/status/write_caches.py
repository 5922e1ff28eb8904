"""The write caches and provisioning of an array's members on this host, for `--detail`."""

import asyncio
import os
from contextlib import suppress

from mdcluster.control.arrays import ArrayDetail, MemberInfo
from mdcluster.host.blockdev import read_attribute, sysfs_dir
from mdcluster.md.thin.survey import thin_storage

READ_TIMEOUT_S = 1.0
"""The timeout for sysfs reads, which block while the kernel freezes a hanging disk's queue."""


async def with_write_caches(detail: ArrayDetail) -> ArrayDetail:
    read = asyncio.to_thread(lambda: tuple(map(_with_cache, detail.members)))
    try:
        return detail._replace(members=await asyncio.wait_for(read, READ_TIMEOUT_S))
    except TimeoutError:
        return detail


def _with_cache(member: MemberInfo) -> MemberInfo:
    with suppress(OSError):
        member = member._replace(thin=thin_storage(os.stat(member.path)) is not None)
    device = sysfs_dir(member.path)
    if device is None:
        is_file = os.path.isfile(member.path)
        return member._replace(write_cache="file", ordering="fsync") if is_file else member
    disk = device.parent if read_attribute(device, "partition") else device
    cache, fua = read_attribute(disk, "queue/write_cache"), read_attribute(disk, "queue/fua") == "1"
    orderings = {"write back": "flush+fua" if fua else "flush", "write through": "drain"}
    return member._replace(write_cache=cache, fua=fua, ordering=orderings.get(cache, ""))
