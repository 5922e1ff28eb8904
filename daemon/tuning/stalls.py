"""The settings below a member that let a dead storage box stall its array for a minute, or that
keep the box from returning."""

import math
from collections.abc import Iterable, Iterator
from pathlib import Path

from mdcluster.control.remedies import TRANSPORT_TIMEOUT_S, HostRemedy
from mdcluster.daemon.tuning.fix import (
    Deletion,
    Fix,
    Stall,
    on_new_disk,
    udev_fix,
    udev_pattern,
    udev_write,
)
from mdcluster.daemon.tuning.multipath import PATH_TIMEOUT_FIX, MultipathConfig, maps_below
from mdcluster.host import blockdev
from mdcluster.host.blockdev import read_attribute

_WAIT_MAX_S = 40
"""The rest of the minute is for noticing the silence, the gate's retries and failing the member."""
_VALUE = str(TRANSPORT_TIMEOUT_S)
_FAIL_FAST, _LOSS = "fast_io_fail_tmo", "ctrl_loss_tmo"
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
            fix = udev_fix(HostRemedy.TRANSPORT, f"{folder}-{wwid}", rule, attribute, _VALUE)
            wait_s = _shortest_s(attribute.parent, name, "dev_loss_tmo")
            yield Stall(f"{transport}'s {name}", wait_s, fix if wwid else None)


def _nvme_stalls(disk: Path) -> Iterator[Stall]:
    """A short `ctrl_loss_tmo` also ends the wait, but `nvme_deletions` then warns of it."""
    for controller in _nvme_controllers(disk):
        wait_s = _shortest_s(controller, _FAIL_FAST, _LOSS)
        yield Stall(f"NVMe's {_FAIL_FAST}", wait_s, _fail_fast_fix(controller))


def nvme_deletions(members: Iterable[str]) -> Iterator[tuple[str, Deletion]]:
    for member in members:
        device = blockdev.sysfs_dir(member)
        disks = blockdev.disks_below(device) if device else ()
        for controller in (one for disk in disks for one in _nvme_controllers(disk)):
            if (after_s := read_attribute(controller, _LOSS)).isdecimal():
                yield member, Deletion(int(after_s), tuple(_reconnect_fixes(controller)))


def _nvme_controllers(disk: Path) -> list[Path]:
    found = *disk.glob(f"device/{_FAIL_FAST}"), *disk.glob(f"device/nvme*/{_FAIL_FAST}")
    return [attribute.parent for attribute in found]


def _fail_fast_fix(controller: Path) -> Fix | None:
    nqn = udev_pattern(controller, "subsysnqn")
    rule = f'{_on_connect(nqn)}, ATTR{{{_FAIL_FAST}}}="{_VALUE}"\n'
    return (
        udev_fix(HostRemedy.TRANSPORT, nqn, rule, controller / _FAIL_FAST, _VALUE) if nqn else None
    )


def _reconnect_fixes(controller: Path) -> Iterator[Fix]:
    """Without `ctrl_loss_tmo`, only `fast_io_fail_tmo` ends a wait, so that must be set too."""
    if (fail_fast := _fail_fast_fix(controller)) is None:
        return
    if _shortest_s(controller, _FAIL_FAST) > TRANSPORT_TIMEOUT_S:
        yield fail_fast
    nqn = udev_pattern(controller, "subsysnqn")
    rules = (
        f'{_on_connect(nqn)}, ATTR{{{_FAIL_FAST}}}=="off", ATTR{{{_FAIL_FAST}}}="{_VALUE}"\n'
        f'{_on_connect(nqn)}, ATTR{{{_LOSS}}}="-1"\n'
    )
    fix = udev_fix(HostRemedy.TRANSPORT, f"{nqn}-reconnect", rules, controller / _LOSS, "-1")
    yield fix._replace(shown_as="off")


def _on_connect(nqn: str) -> str:
    """A new controller knows its subsystem only at the change event that follows the connect."""
    return f'ACTION=="add|change", SUBSYSTEM=="nvme", ATTR{{subsysnqn}}=="{nqn}"'


def _shortest_s(device: Path, *timeouts: str) -> float:
    values = (read_attribute(device, name) for name in timeouts)
    return min((int(value) for value in values if value.isdecimal()), default=math.inf)
