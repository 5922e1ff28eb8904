"""Linux's native asynchronous I/O (linux/aio_abi.h), for programs that run in x86-64 guests."""

import ctypes
import os
import struct

from mdcluster.host import linux_calls

READ, WRITE, FSYNC = 0, 1, 2
IO_SETUP, IO_GETEVENTS, IO_SUBMIT = 206, 208, 209
IOCB = struct.Struct("=QIIHhIQQqQII")
EVENT = struct.Struct("=QQqq")
LIBC = ctypes.CDLL(None, use_errno=True)


def _syscall(*arguments):
    result = LIBC.syscall(*(ctypes.c_long(a) if isinstance(a, int) else a for a in arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def request(tag, opcode, fd, buffer=None, offset=0, flags=0):
    """Build an iocb. The caller must keep `buffer` alive until the request completes."""
    address = ctypes.addressof(ctypes.c_char.from_buffer(buffer)) if buffer else 0
    length = len(buffer) if buffer else 0
    packed = IOCB.pack(tag, 0, flags, opcode, 0, fd, address, length, offset, 0, 0, 0)
    return ctypes.create_string_buffer(packed)


class Context:
    def __init__(self, depth):
        self._id = ctypes.c_ulong()
        self._depth = depth
        _syscall(IO_SETUP, depth, ctypes.byref(self._id))

    def submit(self, requests):
        """Submit all requests in one system call, which sleeps while md blocks any of them."""
        pointers = (ctypes.c_void_p * len(requests))(*map(ctypes.addressof, requests))
        assert _syscall(IO_SUBMIT, self._id, len(requests), pointers) == len(requests)

    def completions(self):
        """Wait for a completion. Return a list of (tag, bytes transferred or -errno)."""
        events = ctypes.create_string_buffer(EVENT.size * self._depth)
        while True:
            try:
                count = _syscall(IO_GETEVENTS, self._id, 1, self._depth, events, None)
            except InterruptedError:
                continue
            found = EVENT.iter_unpack(events.raw[: count * EVENT.size])
            return [(tag, result) for tag, _, result, _ in found]

    def write_fua(self, fd, buffer, offset):
        """Do one FUA write. A synchronous O_DSYNC write would be followed by a flush. md blocks
        that flush after a failure, which would hide an early acknowledgement."""
        self.submit([request(0, WRITE, fd, buffer, offset, linux_calls.RWF_DSYNC)])
        ((_, result),) = self.completions()
        if result < 0:
            raise OSError(-result, os.strerror(-result))
        assert result == len(buffer)
