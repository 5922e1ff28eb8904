"""Assemble plain md arrays, four at a time, and print the seconds. This needs mdcluster.

    plain_starts.py bare|gated COUNT [MOUNTS]

Array N has the members /dev/mapper/d?-N. With MOUNTS, it is checked, and systemd mounts it on
MOUNTS + N once udev has announced it.
"""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from mdcluster.md.kernel.error_gates.device import GateDevice
from mdcluster.runtime.effects.start_turns import STARTS_MAX

DATA_OFFSET_SECTORS = 4096


def gate_of(disk):
    number = os.stat(disk).st_rdev
    gate = GateDevice((os.major(number), os.minor(number)))
    gate.create(disk, DATA_OFFSET_SECTORS)
    return gate.path


def main(kind, count, mounts=""):
    def start(number):
        disks, array = [f"/dev/mapper/d{box}-{number}" for box in (1, 2)], f"/dev/md{number}"
        members = map(gate_of, disks) if kind == "gated" else disks
        commands = [["mdadm", "--assemble", "--quiet", array, *members]]
        if mounts:
            mount = ["systemd-mount", "--quiet", "--fsck=no", array, f"{mounts}{number}"]
            commands += [["fsck", "-a", "-T", array], mount]
        for command in commands:
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    began_s = time.monotonic()
    with ThreadPoolExecutor(STARTS_MAX) as pool:
        list(pool.map(start, range(int(count))))
    print(time.monotonic() - began_s)


if __name__ == "__main__":
    main(*sys.argv[1:])
