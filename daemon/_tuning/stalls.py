"""The settings below a member that let a dead storage box stall its array for a minute."""

from collections.abc import Iterable, Iterator

from mdcluster import blockdev
from mdcluster.daemon._tuning.fix import Stall
from mdcluster.daemon._tuning.multipath import PATH_TIMEOUT_FIX, MultipathConfig, maps_below
from mdcluster.daemon._tuning.transports import nvme_stalls, scsi_stalls

_WAIT_MAX_S = 40
"""The rest of the minute is for noticing the silence, the gate's retries and failing the member."""


def long_stalls(members: Iterable[str]) -> Iterator[tuple[str, Stall]]:
    config = MultipathConfig()
    for member in members:
        if (device := blockdev.sysfs_dir(member)) is None:
            continue
        maps = maps_below(device)
        found = [config.stall(one) for one in maps]
        for disk in blockdev.disks_below(device):
            found += nvme_stalls(disk)
            found += (x._replace(fix=PATH_TIMEOUT_FIX) if maps else x for x in scsi_stalls(disk))
        yield from ((member, stall) for stall in found if stall.wait_s > _WAIT_MAX_S)
