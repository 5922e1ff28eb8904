"""A blocking wrapper of Linux native AIO, which runs a batch of small requests in two system calls.

A killed daemon's requests cannot outlive its `ProcessLock`: the kernel waits for them as it frees
the address space, which holds the lock. Maintained AIO libraries all need their own event loop.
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
_SYSCALL_NUMBERS: Final = {  # the system call numbers of io_setup, io_submit and io_getevents
    "x86_64": (206, 209, 208),
    "aarch64": (0, 2, 4),
}.get(os.uname().machine if sys.maxsize > 1 << 32 else "")
# `struct iocb` of linux/aio_abi.h, with tag, opcode, fd, buffer, length and offset.
_IOCB: Final = struct.Struct("<Q8xHxxIQQq16x")
_EVENT: Final = struct.Struct("<Q8xq8x")  # `struct io_event`, with tag and result
_Long: Final = ctypes.c_long

_syscall = ctypes.CDLL(None, use_errno=True).syscall
_syscall.restype = _Long
_syscall.argtypes = [_Long] * 6


class AioTransfer(NamedTuple):
    fd: int
    is_write: bool
    offset_bytes: int
    buffer: memoryview


class Context:
    """An AIO context for one thread at a time. It is kept forever: io_destroy takes tens of ms."""

    def __init__(self) -> None:
        """Raise OSError if this host has no AIO, or has reached fs.aio-max-nr."""
        if _SYSCALL_NUMBERS is None:
            raise OSError(errno.ENOSYS, "no AIO on this architecture")
        setup, self._io_submit_number, self._io_getevents_number = _SYSCALL_NUMBERS
        handle = _Long()
        if _syscall(setup, BATCH_MAX, ctypes.addressof(handle), 0, 0, 0):
            raise _error_from_errno()
        self._handle = handle.value
        self._iocbs = ctypes.create_string_buffer(BATCH_MAX * _IOCB.size)
        first = ctypes.addressof(self._iocbs)
        self._iocb_pointers = (_Long * BATCH_MAX)(
            *range(first, first + len(self._iocbs), _IOCB.size)
        )
        self._events = ctypes.create_string_buffer(BATCH_MAX * _EVENT.size)

    def run(self, transfers: Sequence[AioTransfer]) -> Iterator[list[tuple[int, int]]]:
        """Submit the transfers, and yield (index, byte count or -errno) pairs as they complete.

        The caller must exhaust the iterator. Transfers that the kernel rejected yield no result.
        """
        for index, (fd, writes, offset_bytes, buffer) in enumerate(transfers):
            fields = index, writes, fd, _address(buffer), len(buffer), offset_bytes
            _IOCB.pack_into(self._iocbs, index * _IOCB.size, *fields)
        pointers, events = ctypes.addressof(self._iocb_pointers), ctypes.addressof(self._events)
        left = _syscall(self._io_submit_number, self._handle, len(transfers), pointers, 0, 0)
        while left > 0:
            count = _syscall(self._io_getevents_number, self._handle, 1, left, events, 0)
            if count >= 0:
                left -= count
                yield [_EVENT.unpack_from(self._events, n * _EVENT.size) for n in range(count)]
            elif ctypes.get_errno() != errno.EINTR:
                raise _error_from_errno()


class ContextPool:
    """A thread-safe pool of AIO contexts. It stops growing once the kernel refuses a context."""

    def __init__(self) -> None:
        self._free: list[Context] = []
        self._kernel_limit_reached = False

    def acquire(self) -> Context | None:
        with suppress(IndexError):
            return self._free.pop()
        if not self._kernel_limit_reached:
            with suppress(OSError):
                return Context()
        self._kernel_limit_reached = True
        return None

    def release(self, context: Context) -> None:
        self._free.append(context)


def _error_from_errno() -> OSError:
    number = ctypes.get_errno()
    return OSError(number, os.strerror(number))


def _address(buffer: memoryview) -> int:
    if not buffer.readonly:
        return ctypes.addressof(ctypes.c_char.from_buffer(buffer))
    view = (_Long * 10)()  # A Py_buffer starts with the address. `from_buffer` needs write access.
    ctypes.pythonapi.PyObject_GetBuffer(ctypes.py_object(buffer), view, 0)
    address: int = view[0]
    ctypes.pythonapi.PyBuffer_Release(view)
    return address
