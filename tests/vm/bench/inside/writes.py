"""Writes 4 KiB with O_DIRECT at each of these byte offsets of a device.

python -I -S tests/vm/bench/inside/writes.py DEVICE OFFSET ...
"""

import mmap
import os
import sys

BLOCK_BYTES = 4096


def main(device: str, *offsets: str) -> None:
    file = os.open(device, os.O_WRONLY | os.O_DIRECT)
    with mmap.mmap(-1, BLOCK_BYTES) as buffer:
        buffer[:] = os.urandom(BLOCK_BYTES)
        for offset in offsets:
            os.pwritev(file, [buffer], int(offset))


if __name__ == "__main__":
    main(*sys.argv[1:])
