"""The paths and connections of NVMe namespaces, from sysfs. No device is opened.

A box can keep a controller connected, and declare a namespace inaccessible through it (asymmetric
namespace access, ANA). That is normal for a standby path. But if no other path is usable, Linux
queues the namespace's I/O without a timeout (`nvme_available_path` in multipath.c), because
`fast_io_fail_tmo` and `ctrl_loss_tmo` run only while a controller reconnects.
"""

import re
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

_ACCESSIBLE: Final = ("", "optimized", "non-optimized")  # A box without ANA has no such state.
_CONNECTED: Final = ("live", "resetting", "connecting")
_ADDRESS_PARTS: Final = ("traddr", "trsvcid", "host_traddr", "host_iface")


class Namespace(NamedTuple):
    nqn: str  # the name of its subsystem
    disk: str  # such as nvme0n1; '' if no path has been accessible since the connect
    is_inaccessible: bool  # No path is usable, although a controller is live.
    connections: frozenset[tuple[str, ...]]  # the options of `nvme connect` for each path


class Fabrics(NamedTuple):
    """This host's view of NVMe over fabrics."""

    subsystems: frozenset[str]  # the NQNs that have a controller, even one without namespaces
    namespaces: dict[str, Namespace]  # by WWID


def is_accessible(controller: Path, disk: Path) -> bool:
    """Return whether the box lets the controller serve the disk. nvme0c1n2 is a path of nvme0n2."""
    number = disk.resolve().name.rpartition("n")[2]
    return all(map(_is_accessible_path, controller.glob(f"nvme*c*n{number}")))


def read_fabrics(sysfs: Path) -> Fabrics:
    subsystems, paths = set(), defaultdict(list)
    for controller in sorted(sysfs.glob("class/nvme/*")):
        # Only a controller on a fabric has a host NQN.
        if _read(controller / "hostnqn") and _read(controller / "state") in _CONNECTED:
            subsystems.add(_read(controller / "subsysnqn"))
            for path in controller.glob("nvme*n*"):
                paths[_read(path / "wwid")].append(path)
    namespaces = {wwid: _namespace(sysfs, found) for wwid, found in paths.items() if wwid}
    return Fabrics(frozenset(subsystems), namespaces)


def _namespace(sysfs: Path, paths: Sequence[Path]) -> Namespace:
    live = [path for path in paths if _read(path.parent / "state") == "live"]
    disk = re.sub(r"c\d+", "", paths[0].name)
    return Namespace(
        _read(paths[0].parent / "subsysnqn"),
        disk if (sysfs / "block" / disk).exists() else "",
        bool(live) and not any(map(_is_accessible_path, live)),
        frozenset(filter(None, (_connect_options(path.parent) for path in paths))),
    )


def _connect_options(controller: Path) -> tuple[str, ...]:
    """Include the host's identity, on which the box's access lists and reservations depend."""
    address = dict(part.partition("=")[::2] for part in _read(controller / "address").split(","))
    options = {
        "transport": _read(controller / "transport"),
        **{name.replace("_", "-"): address[name] for name in _ADDRESS_PARTS if name in address},
        "nqn": _read(controller / "subsysnqn"),
        "hostnqn": _read(controller / "hostnqn"),
        "hostid": _read(controller / "hostid"),
    }
    if not all(options.values()):
        return ()  # The controller has just been deleted.
    return tuple(f"--{name}={value}" for name, value in options.items())


def _is_accessible_path(path: Path) -> bool:
    return _read(path / "ana_state") in _ACCESSIBLE


def _read(attribute: Path) -> str:
    try:
        return attribute.read_text(errors="replace").strip()
    except OSError:
        return ""
