"""The volume groups and md arrays on our arrays that the guests' udev rule would leave inactive."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final
from uuid import UUID

from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.failover import LayerKind
from mdcluster.failover.guests.checks.safeguards import has_udev_rule
from mdcluster.failover.host.host import array_device
from mdcluster.failover.host.stack import Devices
from mdcluster.host import mdadmconf
from mdcluster.host.programs import run_program, system_program

_TIMEOUT_S: Final = 30.0


def autoactivation_dangers(arrays: Iterable[ArrayState], root: Path = Path("/")) -> list[Finding]:
    """Find the active devices that rely on udev, on a host that has yet to get the rule.

    Once the rule is installed, their mounts would fail at the next boot.
    """
    if has_udev_rule(root):
        return []
    found = list[str]()
    for array in arrays:
        devices = Devices(root, [array_device(root, array.name)])
        found += (
            f"udev will no longer activate the volume group {group} on {array.name}; if it is this "
            f"host's, give it a failover, or a unit that runs vgchange -ay {group}, and then run "
            f"vgchange --setautoactivation n {group}; if it is a guest's, run vgchange -an {group}"
            for group in _autoactivated_groups(devices)
        )
        found += _autoassembled_arrays(root, devices, array.name)
    return errors(Topic.HOST, *found)


def _direct(devices: Devices) -> list[str]:
    """Return the array and its partitions."""
    return [*devices.arrays, *(one for one in devices.above() if devices.partition(one)[1])]


def _autoactivated_groups(devices: Devices) -> Iterator[str]:
    active = {one.name for one in devices.open_layers() if one.kind is LayerKind.LVM}
    if not active:
        return
    # The rule does not cover a volume group inside a LUKS device, so LVM is not shown those.
    only = f"--devices={','.join(map(devices.path, _direct(devices)))}"
    report = "--readonly", "--noheadings", "--binary", "--separator=|"
    columns = "--options=vg_name,vg_autoactivation,vg_shared"
    done = run_program([system_program("lvm"), "vgs", only, *report, columns], _TIMEOUT_S)
    for name, *flags in (line.strip().split("|") for line in done.stdout.splitlines()):
        if name in active and flags == ["1", "0"]:  # lvmlockd's groups never relied on udev.
            yield name


def _autoassembled_arrays(root: Path, devices: Devices, array: str) -> Iterator[str]:
    """The rule covers members that are the array, its partitions, or logical volumes on those."""

    def below(device: str) -> set[str]:
        return {one.name for one in root.glob(f"sys/class/block/{device}/slaves/*")}

    direct, above = set(_direct(devices)), devices.above()
    volumes = (one for one in above if (x := devices.layer(one)) and x.kind is LayerKind.LVM)
    covered = direct | {one for one in volumes if below(one) & direct}
    for stacked in (one for one in above if one.startswith("md") and below(one) & covered):
        path, members = devices.path(stacked), sorted(map(devices.path, below(stacked)))
        done = run_program([system_program("mdadm"), "--detail", "--export", path], _TIMEOUT_S)
        facts = dict(line.partition("=")[::2] for line in done.stdout.splitlines())
        if (uuid := facts.get("MD_UUID")) and _may_assemble(uuid, facts, members):
            yield (
                f"udev will no longer assemble {path}, which lies on {array}; if it is this "
                f"host's, give it a unit that runs mdadm --assemble with --uuid={uuid} and its "
                f"members, and then put 'ARRAY <ignore> UUID={uuid}' in place of its line in "
                f"mdadm.conf; if it is a guest's, run mdadm --stop {path}"
            )


def _may_assemble(uuid: str, facts: dict[str, str], members: list[str]) -> bool:
    try:
        name = facts.get("MD_NAME", "")
        return mdadmconf.may_assemble(UUID(uuid.replace(":", "")), name, members)
    except mdadmconf.ConfError:  # mdadm assembles every array if it cannot read that file.
        return True
