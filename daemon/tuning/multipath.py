"""How long a multipath map is configured to queue I/O when it has no path.

The map's table does not tell, because the daemon turns queueing off below an error gate.
"""

import math
import re
from collections import defaultdict
from functools import cached_property
from pathlib import Path
from typing import Final

from mdcluster.control.remedies import MULTIPATH_TIMEOUT_S, HostRemedy
from mdcluster.daemon import host_changes
from mdcluster.daemon.tuning.fix import Fix, Stall, file_stem
from mdcluster.host.blockdev import disks_below, read_attribute
from mdcluster.host.programs import system_program

_Section = dict[str, str]
_FOLDER = "etc/multipath/conf.d"
_RELOAD = ("multipathd", "reconfigure")
_UUID_PREFIX = "mpath-"

PATH_TIMEOUT_FIX: Final = Fix(
    HostRemedy.PATH_TIMEOUT,
    f"{_FOLDER}/zz-mdcluster-path-timeout.conf",
    f"overrides {{\n    fast_io_fail_tmo {MULTIPATH_TIMEOUT_S}\n}}\n",
    _RELOAD,
)
"""multipathd sets the timeouts of its SCSI paths, and would undo a udev rule."""


def maps_below(device: Path) -> list[Path]:
    if read_attribute(device, "dm/uuid").startswith(_UUID_PREFIX):
        return [device]
    return [one for slave in device.glob("slaves/*") for one in maps_below(slave.resolve())]


class MultipathConfig:
    """The host's files, merged with the vendors' built-in entries. It is read at the first use."""

    def stall(self, device: Path) -> Stall:
        wwid = read_attribute(device, "dm/uuid").removeprefix(_UUID_PREFIX)
        quoted = wwid.replace('"', '""')
        entry = f'    multipath {{\n        wwid "{quoted}"\n        no_path_retry fail\n    }}\n'
        file = f"{_FOLDER}/zz-{file_stem(HostRemedy.QUEUEING, wwid)}.conf"
        fix = Fix(HostRemedy.QUEUEING, file, f"multipaths {{\n{entry}}}\n", _RELOAD)
        wait_s = _queueing_s(self._options(wwid, disks_below(device)[0]))
        return Stall("multipath's no_path_retry", wait_s, fix)

    def _options(self, wwid: str, disk: Path) -> _Section:
        """Merge the sections that apply to a map, in multipath.conf(5)'s order of precedence."""
        sections = (
            *self._sections["defaults"],
            *(one for one in self._sections["device"] if _matches(one, disk)),
            *self._sections["overrides"],
            *(one for one in self._sections["multipath"] if one.get("wwid") == wwid),
        )
        return {key: value for section in sections for key, value in section.items()}

    @cached_property
    def _sections(self) -> defaultdict[str, list[_Section]]:
        found = defaultdict[str, list[_Section]](list)
        nesting: list[_Section] = []
        dump = host_changes.run([system_program("multipath"), "-t"]).out
        for line in dump.splitlines():
            key, _, value = line.strip().partition(" ")
            if value == "{":
                nesting.append({})
                found[key].append(nesting[-1])
            elif key == "}":
                del nesting[-1:]
            elif nesting:
                nesting[-1][key] = value.strip('"')
        return found


def _matches(entry: _Section, disk: Path) -> bool:
    names = {
        "vendor": "NVME" if disk.name.startswith("nvme") else read_attribute(disk, "device/vendor"),
        "product": read_attribute(disk, "device/model"),
        "revision": read_attribute(disk, "device/rev"),
    }
    try:
        return all(re.search(entry.get(key, ""), name) for key, name in names.items())
    except re.error:
        return False


def _queueing_s(options: _Section) -> float:
    implied = "queue" if "queue_if_no_path" in options.get("features", "") else "fail"
    retries = options.get("no_path_retry", implied)
    if retries.isdecimal():
        return int(retries) * int(options.get("polling_interval", "5"))
    return math.inf if retries == "queue" else 0
