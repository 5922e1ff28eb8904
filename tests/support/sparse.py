"""Image files as thin disks."""

import os
from contextlib import suppress

from mdcluster.host.files import open_fd
from mdcluster.md.io.member import _punch_hole

PAGE_BYTES = 4096


def allocated_pages(path, from_bytes):
    pages, at = 0, from_bytes
    with open_fd(path, os.O_RDONLY) as fd, suppress(OSError):  # ENXIO follows the last data.
        while True:
            at = os.lseek(fd, at, os.SEEK_DATA) + PAGE_BYTES
            pages += 1
    return pages


def reclaim_zeroes(path, from_bytes):
    with open_fd(path, os.O_RDWR) as fd:
        for at in range(from_bytes, os.fstat(fd).st_size, PAGE_BYTES):
            if os.pread(fd, PAGE_BYTES, at) == bytes(PAGE_BYTES):
                assert not _punch_hole(fd, at, PAGE_BYTES)
