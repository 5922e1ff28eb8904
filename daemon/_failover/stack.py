"""The devices above a group's arrays, as sysfs shows them. Nothing here waits for held I/O."""

import re
from collections.abc import Iterable, Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import Final

from mdcluster._mounts import Mount, mounts_of
from mdcluster.blockdev import partitions_and_holders, read_attribute
from mdcluster.core.model._failover import FileSystem, Layer, LayerKind
from mdcluster.daemon._failover.records import MAPPER
from mdcluster.requests._failover.stacks import Stack

_IMPLIED_OPTION: Final = re.compile(
    r"rw|relatime|seclabel|data=ordered|attr2|inode64|logbufs=8|logbsize=32k|noquota|ssd"
    r"|space_cache=v2|subvol=/|(stripe|sunit|swidth|subvolid)=\d+"
)
"""The kernel lists these mount options unasked, and a later kernel may refuse them."""


class Devices:
    """A device is known by its kernel name, such as dm-3. `arrays` may also be paths."""

    def __init__(self, root: Path, arrays: Iterable[str]) -> None:
        self._block = root / "sys/class/block"
        self.arrays = [Path(array).name for array in arrays]

    def exists(self, device: str) -> bool:
        return read_attribute(self._block / device, "size") not in ("", "0")

    @property
    def are_read_only(self) -> bool:
        return any(read_attribute(self._block / array, "ro") == "1" for array in self.arrays)

    def name(self, device: str) -> str:
        """Return the name in /dev/mapper, or '' for any other device."""
        return read_attribute(self._block / device, "dm/name")

    def path(self, device: str) -> str:
        return MAPPER + name if (name := self.name(device)) else f"/dev/{device}"

    def above(self) -> list[str]:
        """Return all devices above the arrays, each before the devices below it."""
        found = {device for array in self.arrays for device in self._users(array)}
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

    def open_layers(self) -> set[Layer]:
        return {layer for device in self.above() if (layer := self.layer(device))}

    def foreign(self) -> set[str]:
        """Return the mapped devices on the host's other disks."""
        in_use = {slave.parents[1].name for slave in self._block.glob("dm-*/slaves/*")}
        return in_use - {*self.above()}

    def ordered_layers(self) -> tuple[Layer, ...]:
        """Return the open layers, each after those that it needs. Raise `CycleError` otherwise."""
        order: TopologicalSorter[Layer] = TopologicalSorter()
        for device in sorted(self.above(), key=self.name):
            if layer := self.layer(device):
                order.add(layer)
                for upper in map(self.layer, sorted(self._users(device), key=self.name)):
                    if upper and upper != layer:
                        order.add(upper, layer)
        return tuple(order.static_order())

    def mounts(self, device: str, table: Iterable[Mount]) -> list[Mount]:
        number, path = read_attribute(self._block / device, "dev"), self.path(device)
        return [one for one in table if one.number == number or one.source == path]

    def problems(self, device: str) -> Iterator[str]:
        """Yield the reasons why another host could not set up this device."""
        directory, path = self._block / device, self.path(device)
        is_integrity = read_attribute(directory, "dm/uuid").startswith("CRYPT-SUBDEV")
        if not (self.layer(device) or is_integrity or read_attribute(directory, "partition")):
            yield f"{path} is neither a logical volume nor a LUKS device; remove it"
        slaves = {slave.name for slave in directory.glob("slaves/*")}
        for other in sorted(slaves - {*self.arrays, *self.above()}):
            cure = "name its array with --with-array, or move the data off it"
            yield f"{path} also uses {self.path(other)}; {cure}"


def find_stack(root: Path, arrays: Mapping[str, str]) -> Stack:
    """Describe what is open and mounted on the arrays, which are given as devices by name."""
    devices = Devices(root, arrays.values())
    names = dict(zip(devices.arrays, arrays, strict=True))
    # The daemon has a mount namespace of its own, in which most mounts are read-only.
    table = mounts_of(root / "proc/1").values()
    problems = [
        f"{name} is not active there; run mdcadm --activate {name} on that node"
        for device, name in names.items()
        if not devices.exists(device)
    ]
    problems += [text for device in devices.above() for text in devices.problems(device)]
    mapped, direct = list[FileSystem](), list[FileSystem]()
    for device in (*names, *devices.above()):
        mounts, path = devices.mounts(device, table), devices.path(device)
        if len(mounts) > 1:
            problems.append(f"{path} is mounted twice; unmount {mounts[-1].point}")
        if mounts and device in names:
            direct.append(_file_system(names[device], mounts[0]))
        elif mounts and devices.name(device):
            mapped.append(_file_system(devices.name(device), mounts[0]))
        elif mounts:
            problems.append(f"a failover cannot mount the partition {path}; use LVM instead")
    try:
        layers = devices.ordered_layers()
    except CycleError:
        layers = ()
        problems.append("a volume group lies on one of its own volumes; split it with vgsplit")
    mapped.sort(key=lambda one: one.mount_point)
    return Stack(layers, tuple(mapped), tuple(direct), tuple(problems))


def _file_system(name: str, mount: Mount) -> FileSystem:
    chosen = (one for one in mount.options if not _IMPLIED_OPTION.fullmatch(one))
    return FileSystem(name, str(mount.point), ",".join(dict.fromkeys(chosen)))
