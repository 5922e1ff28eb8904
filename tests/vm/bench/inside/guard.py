"""Build error gates with or without guards, and print their cost and paths. This needs mdcluster.

    guard.py with|without DISK...

Without a guard, the gate lies directly on the disk, which must be a device-mapper device.
"""

import json
import os
import re
import sys
import time
from pathlib import Path

from mdcluster.md.kernel.error_gates.device import GateDevice

DATA_OFFSET_SECTORS = 4096


class UnguardedGate(GateDevice):
    def _insert_guard(self, data_offset_sectors):
        self._shim.remove()
        self._main_path = "{}:{}".format(*self.disk_major_minor)


def usage():
    free_kib = int(re.search(r"MemFree: *(\d+)", Path("/proc/meminfo").read_text())[1])
    tasks = int(Path("/proc/loadavg").read_text().split()[3].partition("/")[2])
    return {"seconds": time.monotonic(), "MiB": -free_kib / 1024, "threads": tasks}


def main(side, *disks):
    before, paths = usage(), []
    for disk in disks:
        number = os.stat(disk).st_rdev
        kind = GateDevice if side == "with" else UnguardedGate
        gate = kind((os.major(number), os.minor(number)))
        gate.create(disk, DATA_OFFSET_SECTORS)
        paths.append(gate.path)
    cost = {key: value - before[key] for key, value in usage().items()}
    print(json.dumps({"cost": cost, "paths": paths}))


if __name__ == "__main__":
    main(*sys.argv[1:])
