"""The daemon's side of the helper process, which makes the calls in `syscalls.py`.

A process that sleeps on an array cannot exit, and only a daemon can unblock the I/O that it waits
for. Even close(2) sleeps while sync(2) waits for the array. The daemon owns the state directory,
the ports and the watchdog, so it never opens an array or writes an array's attribute. The helper
does both, and may linger until the next daemon has unblocked the I/O.

If no helper is running, as in the self-test, the calling thread makes the call.
"""

import errno
import marshal
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, TypeVar, TypeVarTuple, cast

from mdcluster.md.kernel.linux import syscalls

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

IDLE_CHANNELS_MAX: Final = 8
EXIT_WAIT_S: Final = 1.0
"""How long a stopping daemon waits for the helper process to exit and close the arrays."""


class HelperLostError(RuntimeError):
    """The helper process died. Its calls have unknown outcomes, so the daemon must restart."""

    def __init__(self) -> None:
        super().__init__("the helper process for md has ended")


class _Helper:
    def __init__(self) -> None:
        self._control_socket, theirs = _socket_pair()
        command = [sys.executable, "-I", "-S", syscalls.__file__, str(os.getpid())]
        with theirs:
            self.process = subprocess.Popen(
                command, stdin=theirs.fileno(), stdout=subprocess.DEVNULL, start_new_session=True
            )
        self._idle_channels: list[socket.socket] = []
        self._stopping = False
        if not self._control_socket.recv(syscalls.MESSAGE_BYTES_MAX):
            raise HelperLostError
        threading.Thread(target=self._raise_on_exit, name="md helper", daemon=True).start()

    def _raise_on_exit(self) -> None:
        """Raise if the helper process dies. The uncaught exception ends the daemon."""
        with self._control_socket:
            self._control_socket.recv(1)
        if not self._stopping:
            raise HelperLostError

    def call(self, name: str, *arguments: Any) -> object:
        try:
            channel = self._take_channel()
            channel.send(marshal.dumps((name, *arguments)))
            reply = channel.recv(syscalls.MESSAGE_BYTES_MAX)
        except OSError:
            reply = b""
        if not reply and self._stopping:
            raise OSError(errno.ECANCELED, "the daemon is stopping")
        if not reply:
            raise HelperLostError
        if len(self._idle_channels) < IDLE_CHANNELS_MAX:
            self._idle_channels.append(channel)
        else:
            channel.close()
        number, result = marshal.loads(reply)
        if number:
            raise OSError(number, os.strerror(number))
        return result

    def _take_channel(self) -> socket.socket:
        with suppress(IndexError):
            return self._idle_channels.pop()
        ours, theirs = _socket_pair()
        with theirs:
            socket.send_fds(self._control_socket, [b"."], [theirs.fileno()])
        return ours

    def stop(self) -> None:
        self._stopping = True
        self.process.kill()
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(EXIT_WAIT_S)
        while self._idle_channels:
            self._idle_channels.pop().close()


def _socket_pair() -> tuple[socket.socket, socket.socket]:
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)


_helpers: list[_Helper] = []


@contextmanager
def helper_process() -> Iterator[None]:
    """Run the helper process inside this context. Use the main thread, as the helper dies with the
    thread that started it. After the context, `call` always fails, so the daemon should exit."""
    _helpers[:] = [helper := _Helper()]
    try:
        yield
    finally:
        helper.stop()


def call(function: Callable[[*Ts], T], *arguments: *Ts) -> T:
    """Run a function of `syscalls.py` in the helper process, if any. It may raise OSError."""
    if not _helpers:
        return function(*arguments)
    return cast("T", _helpers[0].call(function.__name__, *arguments))


def daemon_and_helper_pids() -> set[int]:
    return {os.getpid(), *(helper.process.pid for helper in _helpers)}
