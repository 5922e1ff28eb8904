"""Guest program that submits one asynchronous request per block, all at once.

    python -I -S tests/vm/cluster/batch.py DEVICE read|write|flush VERSION BLOCK...

It prints `BLOCK ok` or `BLOCK <error>` for each completion. A read must find the given version.
"""

import mmap
import os
import sys
import threading

sys.path.insert(0, os.path.normpath(f"{__file__}/../../../.."))

from tests.blocks import BLOCK_BYTES, encode_block
from tests.vm.cluster import aio

OPCODES = {"read": aio.READ, "write": aio.WRITE, "flush": aio.FSYNC}


def main(device, operation, version, numbers):
    fd = os.open(device, os.O_RDWR | os.O_DIRECT)
    buffers = {n: mmap.mmap(-1, BLOCK_BYTES) for n in numbers if operation != "flush"}
    if operation == "write":
        for number, buffer in buffers.items():
            buffer[:] = encode_block(0, number, version)
    requests = [
        aio.request(n, OPCODES[operation], fd, buffers.get(n), n * BLOCK_BYTES) for n in numbers
    ]

    def verdict(number, result):
        if result < 0:
            return os.strerror(-result)
        if operation == "read" and buffers[number][:] != encode_block(0, number, version):
            return "wrong data"
        return "ok"

    # Requests can complete while the submission of later ones still sleeps.
    context = aio.Context(len(numbers))
    threading.Thread(target=context.submit, args=(requests,), daemon=True).start()
    left = len(numbers)
    while left:
        completed = context.completions()
        os.write(1, "".join(f"{n} {verdict(n, result)}\n" for n, result in completed).encode())
        left -= len(completed)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]), [int(word) for word in sys.argv[4:]])
