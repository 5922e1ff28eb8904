"""How long iSCSI, Fibre Channel and NVMe over fabrics hold I/O for a target that is gone."""

import math
from collections.abc import Iterator
from pathlib import Path

from mdcluster.blockdev import read_attribute
from mdcluster.control._remedies import TRANSPORT_TIMEOUT_S, Remedy
from mdcluster.daemon._tuning.fix import Stall, on_new_disk, udev_fix, udev_pattern, udev_write

_VALUE = str(TRANSPORT_TIMEOUT_S)
_SCSI_TRANSPORTS = (
    ("iSCSI", "iscsi_session", "recovery_tmo"),
    ("Fibre Channel", "fc_remote_ports", "fast_io_fail_tmo"),
)


def scsi_stalls(disk: Path) -> Iterator[Stall]:
    wwid = udev_pattern(disk, "device/wwid")
    for transport, folder, name in _SCSI_TRANSPORTS:
        glob = f"device/../../{folder}/*/{name}"
        for attribute in disk.glob(glob):
            rule = f"{on_new_disk(wwid)}, {udev_write(glob, _VALUE)}\n"
            fix = udev_fix(Remedy.TRANSPORT, f"{folder}-{wwid}", rule, attribute, _VALUE)
            wait_s = _shortest_s(attribute.parent, name, "dev_loss_tmo")
            yield Stall(f"{transport}'s {name}", wait_s, fix if wwid else None)


def nvme_stalls(disk: Path) -> Iterator[Stall]:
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
