"""Drive a resync in windows, as the daemon does on an idle array, and do nothing else.

The working directory is the array's folder in sysfs, and the arguments are its members.
"""

import os
import select
import sys
import time
from pathlib import Path

FIRST_SECTORS, WINDOW_MAX_SECTORS, WINDOW_S = 1 << 17, 1 << 21, 0.67


def main():
    members = [os.open(path, os.O_RDONLY) for path in sys.argv[1:]]
    end = 2 * int(Path("component_size").read_text())
    completed, poller = os.open("sync_completed", os.O_RDONLY), select.poll()
    poller.register(completed, select.POLLPRI)
    Path("sync_max").write_text("0")
    Path("sync_action").write_text("idle")
    began_s, hi, lead = time.monotonic(), FIRST_SECTORS, 2 * FIRST_SECTORS
    while lead < end:
        Path("sync_max").write_text(str(lead))
        while not (done := os.pread(completed, 64, 0).split()[0]).isdigit() or int(done) < hi:
            poller.poll(200)
        for member in members:
            os.fsync(member)
        size = int(hi * WINDOW_S / (time.monotonic() - began_s)) // 128 * 128
        hi, lead = lead, lead + min(size, WINDOW_MAX_SECTORS)
    Path("sync_max").write_text("max")


if __name__ == "__main__":
    main()
