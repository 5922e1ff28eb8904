"""The system calls that can sleep on an array, and the helper process that makes them.

`helper.py` runs this file as a script, so it imports only the standard library.
"""

import ctypes
import errno
import fcntl
import importlib
import itertools
import marshal
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable
from typing import Any, Final

MESSAGE_BYTES_MAX: Final = 16_384
_PR_SET_PDEATHSIG: Final = 1
_MCL_ALL: Final = 1 | 2 | 4  # MCL_CURRENT, MCL_FUTURE, MCL_ONFAULT
_STACK_BYTES: Final = 256 * 1024


class _File:
    """A file descriptor that is closed only after the last call that uses it has returned."""

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def __del__(self) -> None:
        os.close(self.fd)


# Open devices by handle. Unlike descriptors, handles are never reused for another array.
_files: dict[int, _File] = {}
_handle_counter = itertools.count(1)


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


_CALLS: Final[dict[str, Callable[..., Any]]] = {
    call.__name__: call
    for call in (write, probe_exclusive, open_device, close_device, ioctl, drop_page_cache)
}


def _serve(channel: socket.socket) -> None:
    with channel:
        while request := channel.recv(MESSAGE_BYTES_MAX):
            name, *arguments = marshal.loads(request)
            try:
                reply = 0, _CALLS[name](*arguments)
            except OSError as error:
                reply = error.errno or errno.EIO, None
            channel.send(marshal.dumps(reply))


def _main(control: socket.socket, daemon_pid: int) -> None:
    libc = ctypes.CDLL(None)
    # Die with the daemon, so that none of its requests runs after the next daemon has started.
    libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    sys.path.append(os.path.dirname(__file__))
    wait = importlib.import_module("task_wait").wait_for_preempted_tasks
    _CALLS[wait.__name__] = wait
    libc.mlockall(_MCL_ALL)
    threading.stack_size(_STACK_BYTES)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    control.send(b"ready")
    while os.getppid() == daemon_pid and (fds := socket.recv_fds(control, 1, 1)[1]):
        channel = socket.socket(fileno=fds[0])
        threading.Thread(target=_serve, args=(channel,), daemon=True).start()


if __name__ == "__main__":
    _main(socket.socket(fileno=0), int(sys.argv[1]))
