"""The volume groups on arrays that would stay inactive once the guests' udev rule is installed."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.failover import LayerKind
from mdcluster.failover.guests.safeguards import has_udev_rule
from mdcluster.failover.host.host import array_device
from mdcluster.failover.host.stack import Devices
from mdcluster.host.programs import run_program, system_program

_LVM_TIMEOUT_S: Final = 30.0


def autoactivation_dangers(arrays: Iterable[ArrayState], root: Path = Path("/")) -> list[Finding]:
    """Find the active volume groups that rely on udev. Their mounts would fail at the next boot."""
    if has_udev_rule(root):
        return []
    return errors(
        Topic.HOST,
        *(
            f"udev will no longer activate the volume group {group} on {array.name}; if it is this "
            f"host's, give it a failover, or a unit that runs vgchange -ay {group}, and then run "
            f"vgchange --setautoactivation n {group}; if it is a guest's, run vgchange -an {group}"
            for array in arrays
            for group in _autoactivated_groups(root, array.name)
        ),
    )


def _autoactivated_groups(root: Path, array: str) -> Iterator[str]:
    devices = Devices(root, [array_device(root, array)])
    active = {one.name for one in devices.open_layers() if one.kind is LayerKind.LVM}
    if not active:
        return
    # The rule does not cover a volume group inside a LUKS device, so LVM is not shown those.
    direct = (*devices.arrays, *(one for one in devices.above() if devices.partition(one)[1]))
    only = f"--devices={','.join(map(devices.path, direct))}"
    report = "--readonly", "--noheadings", "--binary", "--separator=|"
    columns = "--options=vg_name,vg_autoactivation,vg_shared"
    done = run_program([system_program("lvm"), "vgs", only, *report, columns], _LVM_TIMEOUT_S)
    for name, *flags in (line.strip().split("|") for line in done.stdout.splitlines()):
        if name in active and flags == ["1", "0"]:  # lvmlockd's groups never relied on udev.
            yield name
