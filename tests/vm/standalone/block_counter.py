"""A writer with the rhythm and the reports of the nested guest `cluster/counter.s`.

Its arguments are its name, a device, and the offset in bytes of the block in which it counts.
"""

import mmap
import os
import sys
import time

BLOCK = 4096
NUMBER = slice(512, 516)
SLEEP_S = 0.22


def main():
    name, device, offset = sys.argv[1], sys.argv[2], int(sys.argv[3])
    fd, block = os.open(device, os.O_RDWR | os.O_DIRECT | os.O_DSYNC), mmap.mmap(-1, BLOCK)

    def read():
        os.preadv(fd, [block], offset)
        return int.from_bytes(block[NUMBER], "little")

    def report(kind, number):
        with open("/dev/console", "w") as console:
            console.write(f"counter {name} {kind}{number:08x}\n")

    report("S", number := read())
    while True:
        if (found := read()) != number:
            report("X", found)
        number += 1
        block[NUMBER] = number.to_bytes(4, "little")
        os.pwrite(fd, block, offset)
        report("W", number)
        time.sleep(SLEEP_S)


if __name__ == "__main__":
    main()
