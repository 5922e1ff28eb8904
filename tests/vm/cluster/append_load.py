"""Guest program that writes a new block every second to each array that is named in a folder.

    python -I -S tests/vm/cluster/append_load.py FOLDER REPORT LANE

No block is written twice, so a later write hides no loss. Twice a second the program replaces the
file REPORT with each array's record, as JSON. LANE is 0 or 1.
"""

import json
import mmap
import os
import random
import sys
import threading
import time

sys.path.insert(0, os.path.normpath(f"{__file__}/../../../.."))

from tests.blocks import BLOCK_BYTES, encode_block

WRITES_MAX = 1000


def offset_bytes(lane, number):
    """Scatter the writes, so that most of them need a bitmap write."""
    return (number * 197 % WRITES_MAX * 2 + lane) * BLOCK_BYTES


def append(path, lane, record):
    buffer = mmap.mmap(-1, BLOCK_BYTES)
    try:
        fd = os.open(path, os.O_RDWR | os.O_DIRECT | os.O_DSYNC)
        for number in range(1, WRITES_MAX):
            buffer[:] = encode_block(lane, number, 1)
            os.pwrite(fd, buffer, offset_bytes(lane, number))
            record["acknowledged"] = number
            time.sleep(random.uniform(0.5, 1.5))
    except OSError as error:
        record["error"] = repr(error)


def main(folder, report, lane):
    records = {}
    while True:
        for name in set(os.listdir(folder)) - records.keys():
            if os.path.exists(path := f"/dev/md/{name}"):
                records[name] = {"acknowledged": 0, "error": ""}
                threading.Thread(target=append, args=(path, lane, records[name])).start()
        with open(f"{report}.new", "w") as file:
            file.write(json.dumps(records))
        os.rename(f"{report}.new", report)
        time.sleep(0.5)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
