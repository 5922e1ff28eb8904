"""The programs of a host, as threads in its guest's agent. They use only the standard library.

Each array has a writer and a reader. A host announces its acknowledged writes to the others, and a
read on any host must then find that version or a later one.
"""

import math
import mmap
import os
import random
import socket
import threading
import time
from collections import defaultdict

from tests.blocks import BLOCK_BYTES, Block, ContentError, encode_block, is_torn

HOSTS_MAX = 4
PLACES = 384
"""The blocks that each host writes in turn. A lost write is visible until its next turn."""
STRIDE = 197
"""Coprime with `PLACES`. Successive writes are far apart, so most of them set a bit."""
USED_BYTES = PLACES * HOSTS_MAX * BLOCK_BYTES
PORT = 4711
PRIORITY = 10
TORN_READS_MAX = 20


def block_of(host, version):
    """Return the block of this write. It may hold any later version."""
    number = version * STRIDE % PLACES * HOSTS_MAX + host
    return Block(number, host, issued=math.inf, acknowledged=version)


def check_block(block, read, where):
    """Raise `ContentError` if `read` returns old data. A read that meets a write may be torn."""
    for _ in range(TORN_READS_MAX):
        if not is_torn(data := read(block.number * BLOCK_BYTES)):
            break
        time.sleep(0.05)
    block.check(data, block.acknowledged, where)


class Programs:
    def __init__(self, host, addresses, arrays, period_s):
        self._host, self._addresses, self._period_s = host, addresses, period_s
        self._acknowledged = defaultdict(int)  # the newest version, by array and host
        self._reads = dict.fromkeys(arrays, 0)
        self._problems, self._longest_write_s = [], 0.0
        self._is_ending = False
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((addresses[host], PORT))
        _start_thread(self._listen)
        steps = self._write, self._read
        self._threads = [_start_thread(self._repeat, x, array) for array in arrays for x in steps]

    def report(self):
        return {
            "writes": {array: self._acknowledged[array, self._host] for array in self._reads},
            "reads": dict(self._reads),
            "problems": self._problems,
            "longest_write_s": self._longest_write_s,
        }

    def end(self):
        self._is_ending = True
        return not any(thread.is_alive() for thread in self._threads)

    def _listen(self):
        while True:
            array, host, version = self._socket.recv(64).decode().split()
            key = array, int(host)
            self._acknowledged[key] = max(self._acknowledged[key], int(version))

    def _repeat(self, step, array):
        try:
            fd = os.open(f"/dev/md/{array}", os.O_RDWR | os.O_DIRECT | os.O_DSYNC)
            with open(fd, "rb", buffering=0), mmap.mmap(-1, BLOCK_BYTES) as buffer:
                while not self._is_ending:
                    step(array, fd, buffer)
                    time.sleep(self._period_s * random.uniform(0.5, 1.5))
        except (OSError, ContentError) as error:
            when = time.strftime("%T", time.gmtime())
            self._problems.append(f"a {step.__name__[1:]} of {array} at {when}: {error}")

    def _write(self, array, fd, buffer):
        version = self._acknowledged[array, self._host] + 1
        number = block_of(self._host, version).number
        buffer[:] = encode_block(self._host, number, version)
        began_s = time.monotonic()
        os.pwrite(fd, buffer, number * BLOCK_BYTES)
        self._longest_write_s = max(self._longest_write_s, time.monotonic() - began_s)
        self._acknowledged[array, self._host] = version
        for host, address in enumerate(self._addresses):
            if host != self._host:
                self._socket.sendto(f"{array} {self._host} {version}".encode(), (address, PORT))

    def _read(self, array, fd, buffer):
        """Read one of the newest writes of some host, or an older one."""

        def read(offset):
            os.preadv(fd, [buffer], offset)
            return buffer[:]

        hosts = [host for host in range(HOSTS_MAX) if self._acknowledged[array, host]]
        if hosts:
            newest = self._acknowledged[array, host := random.choice(hosts)]
            age = random.randrange(min(newest, random.choice((2, PLACES))))
            check_block(block_of(host, newest - age), read, f"a write of node{host + 1}")
            self._reads[array] += 1


def _start_thread(work, *arguments):
    def run():
        # A real host has more CPUs, so its programs do not wait for the daemon's.
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(PRIORITY))
        work(*arguments)

    (thread := threading.Thread(target=run, daemon=True)).start()
    return thread


# --- the calls of the rig --------------------------------------------------------------------

_running = []


def start(*arguments):
    _running.append(Programs(*arguments))


def report():
    return _running[0].report()


def end():
    """Ask the programs to close the arrays. Return whether all have."""
    return _running[0].end()
