"""Commands to multipathd, which would undo a change made to its maps in any other way."""

import os
from pathlib import Path

from mdcluster.host.blockdev import read_attribute
from mdcluster.host.programs import run_program, system_program

_other_devices: set[tuple[str, int]] = set()


def is_map(device: Path) -> bool:
    return read_attribute(device, "dm/uuid").startswith("mpath-")


def maps(sys: Path) -> list[Path]:
    """Return this host's multipath maps. Each mapped device is examined only once, since every
    member brings up to three more. A new device under an old name has a new inode."""
    try:
        with os.scandir(sys / "block") as entries:
            devices = [(x.path, x.inode()) for x in entries if x.name.startswith("dm-")]
    except OSError:
        return []
    known = _other_devices.intersection(devices)
    uuids = {one: read_attribute(Path(one[0]), "dm/uuid") for one in devices if one not in known}
    others = {one for one, uuid in uuids.items() if uuid and not uuid.startswith("mpath-")}
    _other_devices.intersection_update(known)
    _other_devices.update(others)
    return [Path(path) for (path, _), uuid in uuids.items() if uuid.startswith("mpath-")]


def run(*words: str, timeout_s: float = 10) -> bool:
    """Return whether multipathd has carried out the command."""
    command = [system_program("multipathd"), *words]
    return run_program(command, timeout_s).returncode == 0
