"""The settings in a host's lvm.conf that concern a failover. Asking for them reads no disk."""

import re
from collections.abc import Awaitable, Callable, Collection
from enum import Enum, auto
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.failover.host.commands import CommandOutcome
from mdcluster.failover.model.records import MAPPER

Run = Callable[..., Awaitable[CommandOutcome]]
"""A function that runs a command, given as one argument for each word."""

_ANY_HOST_TAG: Final = "@*"


class LvmAdmission(Enum):
    ADMITTED = auto()
    SKIPPED = auto()
    # The tags are in the group's metadata, which only the owner of the arrays can read.
    DEPENDS_ON_TAGS = auto()


class VolumeList(NamedTuple):
    """LVM's activation filter, `activation/volume_list` in lvm.conf.

    vgchange skips the volumes that the filter does not admit, and still reports success.
    """

    entries: tuple[str, ...] | None  # None if the setting is absent
    has_host_tags: bool

    def admission(self, group: str, devices: Collection[str] = ()) -> LvmAdmission:
        """Return whether LVM would activate the volumes of the volume group `group` among
        `devices`, would skip them, or would decide by their tags.

        If `devices` has no volume of that group, the admission of any one volume is enough.
        """
        if self.entries is None:  # With host tags, LVM's default is the list ["@*"].
            return LvmAdmission.DEPENDS_ON_TAGS if self.has_host_tags else LvmAdmission.ADMITTED
        prefix = _device(group, "")
        needed = {one for one in devices if re.match(f"{re.escape(prefix)}[^-]", one)}
        pairs = (entry.partition("/") for entry in self.entries)
        listed = {_device(group, volume) for name, _, volume in pairs if name == group and volume}
        if group in self.entries or (listed and needed <= listed):
            return LvmAdmission.ADMITTED
        tags = {entry for entry in self.entries if entry.startswith("@")}
        if tags - {_ANY_HOST_TAG} or (tags and self.has_host_tags):
            return LvmAdmission.DEPENDS_ON_TAGS
        return LvmAdmission.SKIPPED

    def cure(self, group: str) -> str:
        if self.entries is None:
            return f'set activation/volume_list = ["{_ANY_HOST_TAG}", "{group}"] in lvm.conf'
        return f'add "{group}" to activation/volume_list in lvm.conf'


def _device(group: str, volume: str) -> str:
    return f"{MAPPER}{group.replace('-', '--')}-{volume.replace('-', '--')}"


async def volume_list(run: Run) -> VolumeList:
    value = _setting(await run("lvm", "lvmconfig", "activation/volume_list"), "volume_list")
    entries = None if value is None else tuple(re.findall(r'"([^"]+)"', value))
    tags = await run("lvm", "tags")
    # Each tag has a line of its own, and LVM's warnings have several words.
    has_tags = not tags.code and any(len(line.split()) == 1 for line in tags.output.splitlines())
    return VolumeList(entries, has_tags)


async def locking_directory(run: Run) -> str:
    done = await run("lvm", "lvmconfig", "--typeconfig=full", "global/locking_dir")
    return (_setting(done, "locking_dir") or "/run/lock/lvm").strip('"')


async def visible_devices(run: Run, root: Path) -> set[str] | None:
    """Return the paths in the host's devices file, or None if LVM uses no such file.

    `run` runs the command that asks LVM for the file's name.
    """
    names = "devices/use_devicesfile", "devices/devicesfile"
    done = await run("lvm", "lvmconfig", "--typeconfig=full", *names)
    name = (_setting(done, "devicesfile") or "").strip('"')
    if _setting(done, "use_devicesfile") != "1" or not name:
        return None
    try:
        text = (root / "etc/lvm/devices" / name).read_text(errors="replace")
    except OSError:  # Without the file, LVM sees all devices.
        return None
    entries = (line for line in text.splitlines() if not line.startswith("#"))
    return {path for line in entries for path in re.findall(r"\b(?:ID|DEV)NAME=(/\S+)", line)}


def _setting(done: CommandOutcome, name: str) -> str | None:
    found = re.search(rf"^\s*{name}=(.*)$", done.output, re.MULTILINE)
    return found[1].strip() if found else None
