"""Guest program that keeps rewriting a few blocks, checking each block's last version first.

It prints a dot for each write. On SIGTERM it checks all blocks and prints their versions.
"""

import mmap
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from tests.blocks import BLOCK_BYTES, decode_block, encode_block

THREADS = 4
NUMBERS = range(0, 2048, 64)


def main(device):
    fd = os.open(device, os.O_RDWR | os.O_DIRECT)
    versions = dict.fromkeys(NUMBERS, 0)
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())

    def check(number):
        buffer = mmap.mmap(-1, BLOCK_BYTES)
        os.preadv(fd, [buffer], number * BLOCK_BYTES)
        found = decode_block(buffer[:], 0, number)
        assert found == versions[number], (number, found, versions[number])
        return buffer

    def work(first):
        try:
            while not stop.wait(0.05):
                for number in NUMBERS[first::THREADS]:
                    buffer = check(number)
                    versions[number] += 1
                    buffer[:] = encode_block(0, number, versions[number])
                    os.pwrite(fd, buffer, number * BLOCK_BYTES)
                    os.write(1, b".")
        finally:
            stop.set()

    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(work, range(THREADS)))
    for number in NUMBERS:
        check(number)
    print("\n", *versions.values())


if __name__ == "__main__":
    main(sys.argv[1])
