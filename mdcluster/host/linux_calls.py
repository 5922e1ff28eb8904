"""System calls that `os` and `signal` offer only if Python was built against a recent C library.

Portable builds, such as conda-forge's, lack them even on a host that has them.
"""

import ctypes
import mmap
import os
from typing import Final

RWF_DSYNC: Final = 2
_MFD_CLOEXEC: Final = 1
# Every supported architecture has these numbers. glibc has the functions only from 2.36 on.
_PIDFD_SEND_SIGNAL: Final = 424
_PIDFD_OPEN: Final = 434
_PIDFD_GETFD: Final = 438

_LIBC: Final = ctypes.CDLL(None, use_errno=True)


def _checked(result: int) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result


def pidfd_open(pid: int) -> int:
    return _checked(_LIBC.syscall(*map(ctypes.c_long, (_PIDFD_OPEN, pid, 0))))


def pidfd_getfd(pidfd: int, fd: int) -> int:
    return _checked(_LIBC.syscall(*map(ctypes.c_long, (_PIDFD_GETFD, pidfd, fd, 0))))


def pidfd_send_signal(pidfd: int, number: int) -> None:
    _checked(_LIBC.syscall(*map(ctypes.c_long, (_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0))))


def memfd_create(name: str) -> int:
    return _checked(_LIBC.memfd_create(os.fsencode(name), _MFD_CLOEXEC))


def pwrite_with_flags(fd: int, buffer: mmap.mmap, offset_bytes: int, flags: int) -> int:
    """Call pwritev2(2) with one buffer, and return the number of bytes written."""
    iovec = (ctypes.c_size_t * 2)(ctypes.addressof(ctypes.c_char.from_buffer(buffer)), len(buffer))
    pwritev2 = getattr(_LIBC, "pwritev64v2", None) or _LIBC.pwritev2  # musl has only the latter.
    return _checked(pwritev2(fd, iovec, 1, ctypes.c_int64(offset_bytes), flags))
