"""The devices above a failover's arrays, as sysfs shows them. Nothing here waits for held I/O."""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import Final

from mdcluster.core.model.failover import ArrayPart, Bind, FileSystem, Layer, LayerKind
from mdcluster.core.model.ids import ArrayId
from mdcluster.failover.host import mount_search
from mdcluster.failover.model.records import MAPPER, Transient
from mdcluster.failover.model.restarts import is_within
from mdcluster.failover.model.stacks import Outsider, StorageStack
from mdcluster.host.blockdev import partitions_and_holders, read_attribute
from mdcluster.host.mounts import Mount, mounts_of

_NOTED_MAX: Final = 3
GUARD_UUID_PREFIX: Final = "MDCLUSTER-VOLUME-"
"""The mark of the devices that protect the volumes of another host's guests."""


class Devices:
    """The partitions and mapped devices above some arrays, by their kernel names, such as dm-3.

    `arrays` may be names or paths. The devices that `ignored` names in /dev/mapper, and those above
    them, do not count as above the arrays.
    """

    def __init__(self, root: Path, arrays: Iterable[str], ignored: Collection[str] = ()) -> None:
        self._block, self._ignored = root / "sys/class/block", ignored
        self.arrays = [Path(array).name for array in arrays]

    def exists(self, device: str) -> bool:
        return read_attribute(self._block / device, "size") not in ("", "0")

    @property
    def are_read_only(self) -> bool:
        return any(read_attribute(self._block / array, "ro") == "1" for array in self.arrays)

    def name(self, device: str) -> str:
        """Return the device's name in /dev/mapper, or '' if it is not a mapped device."""
        return read_attribute(self._block / device, "dm/name")

    def path(self, device: str) -> str:
        return MAPPER + name if (name := self.name(device)) else f"/dev/{device}"

    def above(self) -> list[str]:
        """Return all devices above the arrays, each before the devices below it."""
        found = {device for array in self.arrays for device in self._users(array)}
        for device in [one for one in found if self._ignored and self.name(one) in self._ignored]:
            found -= {device, *self._users(device)}
        return sorted(found, key=lambda device: (len(self._users(device)), self.name(device)))

    def _users(self, device: str) -> set[str]:
        return partitions_and_holders(self._block / device)

    def layer(self, device: str) -> Layer | None:
        name, uuid = self.name(device), read_attribute(self._block / device, "dm/uuid")
        if uuid.startswith("CRYPT-LUKS"):
            return Layer(LayerKind.LUKS, name)
        # LVM joins the names of group and volume by a hyphen, and doubles those within them.
        if uuid.startswith("LVM-") and (group := re.match(r"(?:[^-]|--)+", name)):
            return Layer(LayerKind.LVM, group[0].replace("--", "-"))
        return None

    def mapped_names(self) -> set[str]:
        """Return all names in /dev/mapper, also those of devices outside the arrays."""
        return {self.name(device.name) for device in self._block.glob("dm-*")}

    def is_guard(self, device: str) -> bool:
        return read_attribute(self._block / device, "dm/uuid").startswith(GUARD_UUID_PREFIX)

    def directly_below(self, device: str) -> list[str]:
        return [slave.name for slave in self._block.glob(f"{device}/slaves/*")]

    def size_path(self, device: str) -> Path:
        return self._block / device / "size"

    def is_encrypted(self, device: str) -> bool:
        """Return whether all of the device's data passes through LUKS."""
        layer, slaves = self.layer(device), [*self._block.glob(f"{device}/slaves/*")]
        if layer and layer.kind is LayerKind.LUKS:
            return True
        return bool(layer and slaves) and all(self.is_encrypted(one.name) for one in slaves)

    def open_layers(self) -> set[Layer]:
        return {layer for device in self.above() if (layer := self.layer(device))}

    def foreign(self) -> set[str]:
        """Return the kernel names of the device-mapper devices on this host that are not stacked on
        the arrays, or that are ignored. Devices with no device below them are left out."""
        in_use = {slave.parents[1].name for slave in self._block.glob("dm-*/slaves/*")}
        return in_use - {*self.above()}

    def ordered_layers(self) -> tuple[Layer, ...]:
        """Return the open LUKS devices and volume groups on the arrays, each after those that it
        lies on. Raise `CycleError` if there is no such order."""
        order: TopologicalSorter[Layer] = TopologicalSorter()
        for device in (above := sorted(self.above(), key=self.name)):
            if layer := self.layer(device):
                order.add(layer)
                users = self._users(device)
                for upper in (self.layer(one) for one in above if one in users):
                    if upper and upper != layer:
                        order.add(upper, layer)
        return tuple(order.static_order())

    def mounts(self, device: str, table: Iterable[Mount]) -> list[Mount]:
        number, path = read_attribute(self._block / device, "dev"), self.path(device)
        return [one for one in table if one.number == number or one.source == path]

    def partition(self, device: str) -> tuple[str, int]:
        """Return the array of which `device` is a partition, and the partition's number.

        For any other device, return the device itself and 0.
        """
        for array in self.arrays:
            if number := read_attribute(self._block / array, f"{device}/partition"):
                return array, int(number)
        return device, 0

    def is_read_only(self, device: str) -> bool:
        return read_attribute(self._block / device, "ro") == "1"

    def outside(self, device: str) -> list[str]:
        """Return the devices directly below this one that are not on the arrays."""
        slaves = {slave.name for slave in self._block.glob(f"{device}/slaves/*")}
        return sorted(slaves - {*self.arrays, *self.above()}) if slaves else []

    def lowest(self, device: str) -> set[str]:
        """Return the arrays and disks that store the device's data."""
        directory = self._block / device
        if read_attribute(directory, "partition"):
            return self.lowest(directory.resolve().parent.name)
        slaves = [] if (directory / "md").exists() else [*directory.glob("slaves/*")]
        return {one for slave in slaves for one in self.lowest(slave.name)} or {device}

    def by_number(self, number: str) -> str:
        found = (x.name for x in self._block.iterdir() if read_attribute(x, "dev") == number)
        return "" if number.startswith("0:") else next(found, "")

    def problems(self, device: str) -> Iterator[str]:
        """Yield the reasons why another host could not set up this device."""
        directory, path = self._block / device, self.path(device)
        is_integrity = read_attribute(directory, "dm/uuid").startswith("CRYPT-SUBDEV")
        is_known = self.layer(device) or is_integrity or self.is_guard(device)
        if not (is_known or read_attribute(directory, "partition")):
            yield f"{path} is neither a logical volume nor a LUKS device; remove it"
        for other in self.outside(device):
            cure = "name its array with --with-array, or move the data off it"
            yield f"{path} also uses {self.path(other)}; {cure}"


def find_stack(root: Path, arrays: Mapping[str, str], ignored: Transient) -> StorageStack:
    """Return the LUKS devices, volume groups and mounts on the arrays, and the reasons why any of
    them could not move to another host.

    `root` is the directory that holds sys/ and proc/. `arrays` has the device of each array, by the
    array's name. The temporary mounts and snapshots in `ignored` are left out.
    """
    devices = Devices(root, arrays.values(), ignored.devices)
    names, above = dict(zip(devices.arrays, arrays, strict=True)), devices.above()
    # The daemon has a mount namespace of its own, in which most mounts are read-only.
    table = [*mounts_of(root / "proc/1").values()]
    wanted = [one for one in table if str(one.point) not in ignored.mount_points]
    found = _mounts(devices, names, wanted, table)
    problems = [text for device in above for text in devices.problems(device)]
    try:
        layers = devices.ordered_layers()
    except CycleError:
        layers = ()
        problems.append("a volume group lies on one of its own volumes; split it with vgsplit")
    below = {
        low for one in above for other in devices.outside(one) for low in devices.lowest(other)
    }
    found = found._replace(
        layers=layers,
        problems=(*problems, *found.problems),
        outsiders=tuple(map(Outsider, sorted(below))),
        inactive=tuple(
            f"{name} is not active there; run mdcadm --activate {name} on that node"
            for device, name in names.items()
            if not devices.exists(device)
        ),
    )
    return _with_inner_mounts(found, Devices(root, arrays.values()), wanted)


def _mounts(
    devices: Devices, names: Mapping[str, str], wanted: Sequence[Mount], table: Sequence[Mount]
) -> StorageStack:
    mapped, direct, parts = list[FileSystem](), list[FileSystem](), list[ArrayPart]()
    binds, problems, notes = list[Bind](), list[str](), list[str]()
    for device in (*names, *devices.above()):
        mounts, is_read_only = devices.mounts(device, wanted), devices.is_read_only(device)
        found = mount_search.sort_out(mounts, table, is_device_read_only=is_read_only)
        binds += found.binds
        problems += found.problems
        array, number = devices.partition(device)
        for at, mount in enumerate(found.whole):
            point = str(mount.point)
            options, more = mount_search.options_of(mount, is_device_read_only=is_read_only)
            notes += more
            if array not in names:
                mapped.append(FileSystem(devices.name(device), point, options))
            elif number or at:
                parts.append(ArrayPart(ArrayId(names[array]), number, point, options))
            else:
                direct.append(FileSystem(names[array], point, options))
    return StorageStack(
        mapped=tuple(sorted(mapped, key=lambda one: one.mount_point)),
        direct=tuple(direct),
        problems=tuple(problems),
        array_parts=tuple(sorted(parts, key=lambda one: one.mount_point)),
        binds=tuple(sorted(binds, key=lambda one: one.mount_point)),
        notes=tuple(notes),
    )


def _with_inner_mounts(
    found: StorageStack, devices: Devices, table: Sequence[Mount]
) -> StorageStack:
    """Add the mounts of other devices that lie inside the failover's file systems."""
    ours = {x for one in (*devices.arrays, *devices.above()) for x in devices.mounts(one, table)}
    points = {str(one.point) for one in ours}
    inner = [
        one
        for one in table
        if one not in ours and any(is_within(str(one.point.parent), point) for point in points)
    ]
    outsiders = [
        Outsider(low, str(one.point))
        for one in inner
        if (device := devices.by_number(one.number))
        for low in sorted(devices.lowest(device))
    ]
    cure = "let one of the units mount it, or name its array with --with-array"
    notes = [f"the {x.kind} mount on {x.point} does not move; {cure}" for x in inner[:_NOTED_MAX]]
    return found._replace(outsiders=(*found.outsiders, *outsiders), notes=(*found.notes, *notes))
