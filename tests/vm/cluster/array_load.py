"""Guest program that writes and reads back one block a second on every array that appears.

    python -I -S tests/vm/cluster/array_load.py REPORT LANE

Twice a second it replaces the file REPORT with each array's `Record`, as JSON. SIGUSR1 resets the
longest writes. Programs with different numbers as LANE write different blocks.
"""

import json
import mmap
import os
import signal
import sys
import threading
import time
from contextlib import suppress
from dataclasses import dataclass

sys.path.insert(0, os.path.normpath(f"{__file__}/../../../.."))

from tests.blocks import BLOCK_BYTES, decode_block, encode_block

BLOCKS = 16
STRIDE_BYTES = 1 << 19


@dataclass
class Record:
    found: int = 0  # the newest version on the array when it appeared
    acknowledged: int = 0
    longest_s: float = 0.0
    began_s: float = 0.0  # of the write in flight
    error: str = ""

    def report(self):
        waiting_s = time.monotonic() - self.began_s if self.began_s else 0.0
        return vars(self) | {"waiting_s": waiting_s, "longest_s": max(self.longest_s, waiting_s)}


def write_for_ever(fd, number, lane, record):
    buffer = mmap.mmap(-1, BLOCK_BYTES)

    def read(block):
        os.preadv(fd, [buffer], block * STRIDE_BYTES + lane * BLOCK_BYTES)
        return decode_block(buffer, 0, block)

    version = record.found = max(map(read, range(BLOCKS)))
    while True:
        version += 1
        block = version % BLOCKS
        buffer[:] = encode_block(0, block, version)
        record.began_s = time.monotonic()
        os.pwrite(fd, buffer, block * STRIDE_BYTES + lane * BLOCK_BYTES)
        record.longest_s = max(record.longest_s, time.monotonic() - record.began_s)
        record.acknowledged, record.began_s = version, 0.0
        if version % 4 == 0:
            assert read(block) == version, "an acknowledged write is lost"
        # The golden ratio spreads the arrays' writes evenly over the second.
        time.sleep(1 - (time.monotonic() + number * 0.618) % 1)


def run(fd, number, lane, record):
    try:
        write_for_ever(fd, number, lane, record)
    except Exception as error:  # noqa: BLE001 - the test reports it
        record.error = repr(error)


def main(report, lane):
    records = {}

    def reset(*_):
        for record in records.values():
            record.longest_s = 0.0

    signal.signal(signal.SIGUSR1, reset)
    while True:
        with suppress(FileNotFoundError):
            for name in set(os.listdir("/dev/md")) - records.keys():
                fd = os.open(f"/dev/md/{name}", os.O_RDWR | os.O_DIRECT | os.O_DSYNC)
                records[name] = Record()
                arguments = fd, int(name[1:]), lane, records[name]
                threading.Thread(target=run, args=arguments, daemon=True).start()
        with open(f"{report}.new", "w") as file:
            file.write(json.dumps({name: record.report() for name, record in records.items()}))
        os.rename(f"{report}.new", report)
        time.sleep(0.5)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
