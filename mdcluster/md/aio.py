"""Linux native AIO: many small reads and writes for two system calls. Blocking.

A killed process's requests are waited for only when its address space goes; `ProcessLock` lasts
until then. No maintained library offers these calls without an event loop of its own.
"""

import ctypes
import errno
import os
import struct
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

BATCH_MAX: Final = 16
_SYSCALLS: Final = {  # io_setup, io_submit, io_getevents
    "x86_64": (206, 209, 208),
    "aarch64": (0, 2, 4),
}.get(os.uname().machine if sys.maxsize > 1 << 32 else "")
_IOCB: Final = struct.Struct(
    "<Q8xHxxIQQq16x"
)  # linux/aio_abi.h: tag, opcode, fd, buffer, length, offset
_EVENT: Final = struct.Struct("<Q8xq8x")  # tag, result
_Long: Final = ctypes.c_long

_syscall = ctypes.CDLL(None, use_errno=True).syscall
_syscall.restype = _Long
_syscall.argtypes = [_Long] * 6


class Transfer(NamedTuple):
    fd: int
    writes: bool
    offset_bytes: int
    buffer: memoryview


class Context:
    """For one thread at a time. Never destroyed: that takes the kernel tens of milliseconds."""

    def __init__(self) -> None:
        """OSError if this host has no AIO, or no more of it (fs.aio-max-nr)."""
        if _SYSCALLS is None:
            raise OSError(errno.ENOSYS, "no AIO on this architecture")
        setup, self._submit, self._get_events = _SYSCALLS
        handle = _Long()
        if _syscall(setup, BATCH_MAX, ctypes.addressof(handle), 0, 0, 0):
            raise _error()
        self._handle = handle.value
        self._iocbs = ctypes.create_string_buffer(BATCH_MAX * _IOCB.size)
        first = ctypes.addressof(self._iocbs)
        self._pointers = (_Long * BATCH_MAX)(*range(first, first + len(self._iocbs), _IOCB.size))
        self._events = ctypes.create_string_buffer(BATCH_MAX * _EVENT.size)

    def run(self, transfers: Sequence[Transfer]) -> Iterator[list[tuple[int, int]]]:
        """Yields indexes and results (bytes, or minus errno) as they come. Use it to its end.

        Those that the kernel did not accept are left out.
        """
        for index, (fd, writes, offset_bytes, buffer) in enumerate(transfers):
            fields = index, writes, fd, _address(buffer), len(buffer), offset_bytes
            _IOCB.pack_into(self._iocbs, index * _IOCB.size, *fields)
        pointers, events = ctypes.addressof(self._pointers), ctypes.addressof(self._events)
        left = _syscall(self._submit, self._handle, len(transfers), pointers, 0, 0)
        while left > 0:
            count = _syscall(self._get_events, self._handle, 1, left, events, 0)
            if count >= 0:
                left -= count
                yield [_EVENT.unpack_from(self._events, n * _EVENT.size) for n in range(count)]
            elif ctypes.get_errno() != errno.EINTR:
                raise _error()


class Contexts:
    """A pool, safe in any thread. It stops growing at the first refusal."""

    def __init__(self) -> None:
        self._free: list[Context] = []
        self._exhausted = False

    def take(self) -> Context | None:
        with suppress(IndexError):
            return self._free.pop()
        if not self._exhausted:
            with suppress(OSError):
                return Context()
        self._exhausted = True
        return None

    def give_back(self, context: Context) -> None:
        self._free.append(context)


def _error() -> OSError:
    number = ctypes.get_errno()
    return OSError(number, os.strerror(number))


def _address(buffer: memoryview) -> int:
    if not buffer.readonly:
        return ctypes.addressof(ctypes.c_char.from_buffer(buffer))
    view = (_Long * 10)()  # a Py_buffer, which begins with the address; from_buffer would refuse
    ctypes.pythonapi.PyObject_GetBuffer(ctypes.py_object(buffer), view, 0)
    address: int = view[0]
    ctypes.pythonapi.PyBuffer_Release(view)
    return address
