"""The system calls that can sleep on a disk or an array, and the helper process that makes them.

`helper.py` runs this file as a script, so it imports only the standard library.

Each channel from the daemon has a thread. A thread that outlives SIGKILL keeps its whole table of
descriptors open. So only the threads for `ARRAY_CALLS` share a table. Every other thread has its
own, and a hung one holds nothing but its own disk and locks.
"""

import ctypes
import errno
import fcntl
import importlib
import itertools
import marshal
import mmap
import os
import signal
import socket
import stat
import struct
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

MESSAGE_BYTES: Final = 16_384
"""A message up to this size needs only one system call."""
SHARED: Final = b"s"
PRIVATE: Final = b"p"
_LENGTH: Final = struct.Struct("=I")
_FD: Final = struct.Struct("=i")
_POINTER: Final = struct.Struct("@P")
_REUSED_BUFFER_BYTES: Final = 1 << 20
_CLOSE_RANGE, _CLOSE_RANGE_UNSHARE = 436, 2  # the same on all supported architectures
_PR_SET_PDEATHSIG: Final = 1
_MCL_ALL: Final = 1 | 2 | 4  # MCL_CURRENT, MCL_FUTURE, MCL_ONFAULT
_STACK_BYTES: Final = 256 * 1024
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8  # mallopt(3)
_MALLOC_OPTIONS: Final = {_M_TRIM_THRESHOLD: 8 << 20, _M_MMAP_THRESHOLD: 2 << 20, _M_ARENA_MAX: 2}
_BLKGETSIZE64: Final = 0x80081272  # linux/fs.h, _IOR(0x12, 114, size_t)
_BLKSSZGET: Final = 0x1268  # linux/fs.h, _IO(0x12, 104)

type DiskFacts = tuple[tuple[int, int], int, int]
"""A disk's identity (`blockdev.DiskIdentity`), size in bytes, and logical block size."""


class _File:
    """A file descriptor that is closed only after the last call that uses it has returned."""

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def __del__(self) -> None:
        os.close(self.fd)


# Open devices by handle. Unlike descriptors, handles are never reused for another array.
_files: dict[int, _File] = {}
_handle_counter = itertools.count(1)
_per_thread = threading.local()


def write(path: str, data: bytes) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.write(fd, data)
    finally:
        os.close(fd)


def probe_exclusive(path: str) -> None:
    """Raise OSError (EBUSY) if the device is mounted or otherwise open exclusively."""
    os.close(os.open(path, os.O_RDONLY | os.O_EXCL | os.O_CLOEXEC))


def open_device(path: str) -> int:
    handle = next(_handle_counter)
    _files[handle] = _File(os.open(path, os.O_RDONLY | os.O_CLOEXEC))
    return handle


def close_device(handle: int) -> None:
    _files.pop(handle, None)


def ioctl(handle: int, request: int, argument: bytes | int) -> bytes:
    file = _file_of_handle(handle)
    result = fcntl.ioctl(file.fd, request, argument)
    return result if isinstance(result, bytes) else b""


def drop_page_cache(handle: int) -> None:
    file = _file_of_handle(handle)
    os.posix_fadvise(file.fd, 0, 0, os.POSIX_FADV_DONTNEED)


def _file_of_handle(handle: int) -> _File:
    if (file := _files.get(handle)) is None:
        raise OSError(errno.EBADF, os.strerror(errno.EBADF))
    return file


def open_disk(path: str, flags: int) -> int:
    return os.open(path, flags)


def release(_fd: int) -> None:
    """Do nothing. The helper closes the descriptor of every call."""


def pread(fd: int, length_bytes: int, offset_bytes: int) -> memoryview:
    buffer = _aligned_buffer(length_bytes)
    return buffer[: os.preadv(fd, [buffer], offset_bytes)]


def describe_disk(fd: int) -> DiskFacts:
    """Raise OSError unless this is a block device or a regular file. This call does not sleep."""
    status = os.fstat(fd)
    if stat.S_ISREG(status.st_mode):
        return (status.st_dev, status.st_ino), status.st_size, 512
    if not stat.S_ISBLK(status.st_mode):
        raise OSError(errno.EINVAL, "neither a block device nor a regular file")
    size_bytes = int.from_bytes(fcntl.ioctl(fd, _BLKGETSIZE64, bytes(8)), sys.byteorder)
    block_bytes = int.from_bytes(fcntl.ioctl(fd, _BLKSSZGET, bytes(4)), sys.byteorder)
    return (0, status.st_rdev), size_bytes, block_bytes


def read_disk(
    path: str, flags: int, extents: Sequence[tuple[int, int]]
) -> tuple[DiskFacts, list[bytes | int]]:
    """Open the disk, read each (offset, length) in turn, and close it. A failed read gives its
    errno, and is the last."""
    fd, results = os.open(path, flags), list[bytes | int]()
    try:
        facts = describe_disk(fd)
        try:
            for offset_bytes, length_bytes in extents:
                results.append(bytes(pread(fd, length_bytes, offset_bytes)))
        except OSError as error:
            results.append(error.errno or errno.EIO)
        return facts, results
    finally:
        os.close(fd)


def flush_disk(path: str, number: int) -> int:
    """Flush the disk, unless the path names another one by now. Return the flush's errno, or 0."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if os.fstat(fd).st_rdev == number:
            os.fsync(fd)
    except OSError as error:
        return error.errno or errno.EIO
    finally:
        os.close(fd)
    return 0


def pwrite(fd: int, data: memoryview, offset_bytes: int) -> int:
    buffer = _aligned_buffer(len(data))
    buffer[:] = data
    return os.pwrite(fd, buffer, offset_bytes)


def _aligned_buffer(length_bytes: int) -> memoryview:
    if length_bytes > _REUSED_BUFFER_BYTES:
        return memoryview(mmap.mmap(-1, length_bytes, mmap.MAP_PRIVATE))
    if not hasattr(_per_thread, "buffer"):
        _per_thread.buffer = mmap.mmap(-1, _REUSED_BUFFER_BYTES, mmap.MAP_PRIVATE)
    return memoryview(_per_thread.buffer)[:length_bytes]


def fsync(fd: int) -> None:
    os.fsync(fd)


def fdatasync(fd: int) -> None:
    os.fdatasync(fd)


def command(
    fd: int, request: int, header: bytes, buffers: dict[int, bytes]
) -> tuple[int, bytes, list[bytes]]:
    argument = bytearray(header)
    memory = {at: ctypes.create_string_buffer(data, len(data)) for at, data in buffers.items()}
    for at, buffer in memory.items():
        _POINTER.pack_into(argument, at, ctypes.addressof(buffer))
    status: int = fcntl.ioctl(fd, request, argument)
    return status, bytes(argument), [buffer.raw for buffer in memory.values()]


_ARRAY_CALLS: Final = (open_device, close_device, ioctl, drop_page_cache)
_PATH_CALLS: Final = (write, probe_exclusive, open_disk, read_disk, flush_disk)
_DESCRIPTOR_CALLS: Final = (release, pread, pwrite, fsync, fdatasync, command)
ARRAY_CALLS: Final = frozenset(call.__name__ for call in _ARRAY_CALLS)
_CALLS: Final[dict[str, Callable[..., Any]]] = {
    call.__name__: call for call in (*_ARRAY_CALLS, *_PATH_CALLS, *_DESCRIPTOR_CALLS)
}


def send(channel: socket.socket, message: Any, fd: int | None, *, gives: bool) -> None:
    """Send a message, and a copy of `fd`. With `gives`, the original is closed before the message
    is complete, so the receiver's copy is the last one."""
    body = marshal.dumps(message)
    data = memoryview(_LENGTH.pack(len(body)) + body)
    if fd is not None:
        try:
            data = data[socket.send_fds(channel, [data[:1] if gives else data], [fd]) :]
        finally:
            if gives:
                os.close(fd)
    if data:
        channel.sendall(data)


def receive(channel: socket.socket) -> tuple[Any, int | None]:
    """Return the next message and its descriptor, or raise EOFError."""
    space = socket.CMSG_SPACE(_FD.size)
    data, extras, flags, _ = channel.recvmsg(MESSAGE_BYTES, space, socket.MSG_CMSG_CLOEXEC)
    if flags & socket.MSG_CTRUNC:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
    while len(data) < _LENGTH.size:
        data += _receive_more(channel, MESSAGE_BYTES, 0)
    while missing := _LENGTH.size + _LENGTH.unpack_from(data)[0] - len(data):
        data += _receive_more(channel, missing, socket.MSG_WAITALL)
    fd = _FD.unpack(extras[0][2])[0] if extras else None
    return marshal.loads(memoryview(data)[_LENGTH.size :]), fd


def _receive_more(channel: socket.socket, length_bytes: int, flags: int) -> bytes:
    if not (data := channel.recv(length_bytes, flags)):
        raise EOFError
    return data


def _serve(channel_fd: int, lock_fd: int) -> None:
    with socket.socket(fileno=channel_fd) as channel, suppress(EOFError, ConnectionError):
        while True:
            (name, arguments, lock_offsets), fd = receive(channel)
            try:
                for offset in lock_offsets:
                    fcntl.lockf(lock_fd, fcntl.LOCK_SH, 1, offset)
                number, result = None, _CALLS[name](*([] if fd is None else [fd]), *arguments)
            except OSError as error:
                number, result = error.errno or errno.EIO, error.strerror or str(error)
            except (ValueError, OverflowError) as error:  # The path has a null byte, for example.
                number, result = errno.EINVAL, str(error)
            if lock_offsets:
                fcntl.lockf(lock_fd, fcntl.LOCK_UN)
            if fd is not None:
                with suppress(OSError):  # Each write has reported its own error.
                    os.close(fd)
            opened = result if number is None and name == open_disk.__name__ else None
            send(channel, (number, result), opened, gives=True)


def _serve_privately(channel_fd: int, lock_fd: int, has_copied: threading.Event) -> None:
    """A POSIX lock belongs to a table of descriptors, so this thread's locks are its own too."""
    first, last = sorted((channel_fd, lock_fd))
    close_range = ctypes.CDLL(None).syscall
    for lo, hi in ((last + 1, 0x7FFFFFFF), (first + 1, last - 1), (3, first - 1), (0, 0)):
        arguments = map(ctypes.c_long, (_CLOSE_RANGE, lo, hi, _CLOSE_RANGE_UNSHARE))
        if lo <= hi and close_range(*arguments):
            sys.stderr.write("the helper process needs close_range(2), of Linux 5.9 or later\n")
            os._exit(1)
    has_copied.set()
    _serve(channel_fd, lock_fd)


def tune_allocator() -> None:
    """Make glibc reuse the memory of large reads instead of mapping it anew, and limit its
    per-thread heaps, which would stay resident after a burst of device I/O."""
    with suppress(AttributeError):  # Other C libraries may lack `mallopt`.
        for option, value in _MALLOC_OPTIONS.items():
            ctypes.CDLL(None).mallopt(option, value)


def _main(control: socket.socket, daemon_pid: int, lock_fd: int) -> None:
    libc = ctypes.CDLL(None)
    # Die with the daemon, so that none of its requests runs after the next daemon has started.
    libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    sys.path.append(os.path.dirname(__file__))
    for module, name in (("task_wait", "wait_for_preempted_tasks"), ("blkid", "probe_disk")):
        _CALLS[name] = getattr(importlib.import_module(module), name)
    tune_allocator()
    libc.mlockall(_MCL_ALL)
    threading.stack_size(_STACK_BYTES)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    control.send(b"ready")
    while os.getppid() == daemon_pid and (request := socket.recv_fds(control, 1, 1))[1]:
        kind, (fd,), *_ = request
        if kind == SHARED:
            threading.Thread(target=_serve, args=(fd, lock_fd), daemon=True).start()
            continue
        arguments = fd, lock_fd, (has_copied := threading.Event())
        threading.Thread(target=_serve_privately, args=arguments, daemon=True).start()
        has_copied.wait()
        os.close(fd)


if __name__ == "__main__":
    _main(socket.socket(fileno=0), int(sys.argv[1]), int(sys.argv[2]))
