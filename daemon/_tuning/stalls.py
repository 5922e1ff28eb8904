"""The settings below a member that let a dead storage box stall its array for a minute."""

import math
from collections.abc import Iterable, Iterator
from pathlib import Path

from mdcluster import blockdev
from mdcluster.blockdev import read_attribute
from mdcluster.control._remedies import TRANSPORT_TIMEOUT_S, Remedy
from mdcluster.daemon._tuning.fix import Stall, on_new_disk, udev_fix, udev_pattern, udev_write
from mdcluster.daemon._tuning.multipath import PATH_TIMEOUT_FIX, MultipathConfig, maps_below

_WAIT_MAX_S = 40
"""The rest of the minute is for noticing the silence, the gate's retries and failing the member."""
_VALUE = str(TRANSPORT_TIMEOUT_S)
_SCSI_TRANSPORTS = (
    ("iSCSI", "iscsi_session", "recovery_tmo"),
    ("Fibre Channel", "fc_remote_ports", "fast_io_fail_tmo"),
)


def long_stalls(members: Iterable[str]) -> Iterator[tuple[str, Stall]]:
    config = MultipathConfig()
    for member in members:
        if (device := blockdev.sysfs_dir(member)) is None:
            continue
        maps = maps_below(device)
        found = [config.stall(one) for one in maps]
        for disk in blockdev.disks_below(device):
            found += _nvme_stalls(disk)
            found += (x._replace(fix=PATH_TIMEOUT_FIX) if maps else x for x in _scsi_stalls(disk))
        yield from ((member, stall) for stall in found if stall.wait_s > _WAIT_MAX_S)


def _scsi_stalls(disk: Path) -> Iterator[Stall]:
    wwid = udev_pattern(disk, "device/wwid")
    for transport, folder, name in _SCSI_TRANSPORTS:
        glob = f"device/../../{folder}/*/{name}"
        for attribute in disk.glob(glob):
            rule = f"{on_new_disk(wwid)}, {udev_write(glob, _VALUE)}\n"
            fix = udev_fix(Remedy.TRANSPORT, f"{folder}-{wwid}", rule, attribute, _VALUE)
            wait_s = _shortest_s(attribute.parent, name, "dev_loss_tmo")
            yield Stall(f"{transport}'s {name}", wait_s, fix if wwid else None)


def _nvme_stalls(disk: Path) -> Iterator[Stall]:
    """The fix leaves `ctrl_loss_tmo` alone, because that timeout deletes the disk."""
    name = "fast_io_fail_tmo"
    for attribute in (*disk.glob(f"device/{name}"), *disk.glob(f"device/nvme*/{name}")):
        nqn = udev_pattern(attribute.parent, "subsysnqn")
        # A new controller knows its subsystem only at the change event that follows the connect.
        rule = (
            f'ACTION=="add|change", SUBSYSTEM=="nvme", ATTR{{subsysnqn}}=="{nqn}", '
            f'ATTR{{{name}}}="{_VALUE}"\n'
        )
        fix = udev_fix(Remedy.TRANSPORT, nqn, rule, attribute, _VALUE)
        wait_s = _shortest_s(attribute.parent, name, "ctrl_loss_tmo")
        yield Stall(f"NVMe's {name}", wait_s, fix if nqn else None)


def _shortest_s(device: Path, *timeouts: str) -> float:
    values = (read_attribute(device, name) for name in timeouts)
    return min((int(value) for value in values if value.isdecimal()), default=math.inf)
