"""Suspend and resume tiny windows beyond the first 128 MiB, as a follower does in a limited sync.

The arguments are the array's folder in sysfs, and the windows per second.
"""

import itertools
import signal
import sys
import time
from pathlib import Path

FIRST_SECTOR = 192 << 11


def main():
    folder, rate = Path(sys.argv[1]), int(sys.argv[2])
    (folder / "suspend_lo").write_text(str(FIRST_SECTOR))
    if not rate:
        signal.pause()
    for sector in itertools.count(FIRST_SECTOR + 1):
        for name in ("suspend_hi", "suspend_lo"):
            (folder / name).write_text(str(sector))
            time.sleep(-time.monotonic() % (0.5 / rate))


if __name__ == "__main__":
    main()
