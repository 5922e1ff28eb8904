"""Assemble plain md arrays on gates, four at a time, and print the seconds.

    plain_starts.py FIRST END [MOUNTS]

Array N has the members /dev/mapper/d?-N. With MOUNTS, it is checked, and systemd mounts it on
MOUNTS + N once udev has announced it. Otherwise it gets the name /dev/md/rN.
"""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from mdcluster.md.kernel.error_gates.device import GateDevice
from mdcluster.runtime.effects.start_turns import STARTS_MAX

DATA_OFFSET_SECTORS = 4096


def gate_of(disk):
    number = os.stat(disk).st_rdev
    gate = GateDevice((os.major(number), os.minor(number)))
    gate.create(disk, DATA_OFFSET_SECTORS)
    return gate.path


def main(first, end, mounts=""):
    def start(number):
        disks, array = [f"/dev/mapper/d{box}-{number}" for box in (1, 2)], f"/dev/md{number}"
        commands = [["mdadm", "--assemble", "--quiet", array, *map(gate_of, disks)]]
        if mounts:
            mount = ["systemd-mount", "--quiet", "--fsck=no", array, f"{mounts}{number}"]
            commands += [["fsck", "-a", "-T", array], mount]
        for command in commands:
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        if not mounts:
            # Otherwise md would write its superblocks twice for each of the load's writes.
            Path(f"/sys/block/md{number}/md/safe_mode_delay").write_text("0")
            os.symlink(array, f"/dev/md/r{number}")

    began_s = time.monotonic()
    with ThreadPoolExecutor(STARTS_MAX) as pool:
        list(pool.map(start, range(int(first), int(end))))
    print(time.monotonic() - began_s)


if __name__ == "__main__":
    main(*sys.argv[1:])
