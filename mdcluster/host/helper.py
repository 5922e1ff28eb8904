"""The daemon's side of the helper process, which makes the calls in `syscalls.py`.

A process that sleeps on a disk or an array cannot exit, even after SIGKILL. A disk can hang for
ever, and only a daemon can unblock an array. Even close(2) sleeps while sync(2) waits for the
array. The daemon owns the state directory, the ports and the watchdog, and systemd waits for it.
So it never sleeps on either itself. The helper does, and may linger beside the next daemon, which
knows of its writes (`earlier_writes.py`).

If no helper is running, as in the self-test or with the embedded driver, the calling thread makes
the call.
"""

import errno
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, TypeVarTuple, cast

from mdcluster.host import earlier_writes, syscalls

Ts = TypeVarTuple("Ts")

IDLE_CHANNELS_MAX: Final = 16
EXIT_WAIT_S: Final = 1.0
"""How long a stopping daemon waits for the helper process to exit and close the arrays."""


class HelperLostError(RuntimeError):
    """The helper process died. Its calls have unknown outcomes, so the daemon must restart."""

    def __init__(self) -> None:
        super().__init__("the helper process for md and the disks has ended")


class _Helper:
    def __init__(self, lock_fd: int) -> None:
        self._control_socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        command = [sys.executable, "-I", "-S", syscalls.__file__, str(os.getpid()), str(lock_fd)]
        with theirs:
            self.process = subprocess.Popen(
                command,
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                pass_fds=[lock_fd],
                start_new_session=True,
            )
        self._idle: dict[bytes, list[socket.socket]] = {syscalls.SHARED: [], syscalls.PRIVATE: []}
        self._busy: set[socket.socket] = set()
        self.is_stopping = False
        if not self._control_socket.recv(syscalls.MESSAGE_BYTES):
            raise HelperLostError
        threading.Thread(target=self._raise_on_exit, name="md helper", daemon=True).start()

    def _raise_on_exit(self) -> None:
        """Raise if the helper process dies. The uncaught exception ends the daemon."""
        with self._control_socket:
            self._control_socket.recv(1)
        if not self.is_stopping:
            raise HelperLostError

    def call(
        self,
        name: str,
        arguments: tuple[Any, ...],
        fd: int | None = None,
        writes_to: Iterable[str] = (),
    ) -> object:
        kind = syscalls.SHARED if name in syscalls.ARRAY_CALLS else syscalls.PRIVATE
        gives, channel = name == syscalls.release.__name__, None
        request = name, arguments, earlier_writes.offsets_of(writes_to)
        try:
            self._busy.add(channel := self._take_channel(kind))
            syscalls.send(channel, request, fd, gives=gives)
            (number, result), opened = syscalls.receive(channel)
        except (OSError, EOFError) as error:
            if channel:
                self._busy.discard(channel)
                channel.close()
            elif gives and fd is not None:
                os.close(fd)
            raise_if_stopping()
            if isinstance(error, OSError) and error.errno in (errno.EBADF, errno.EMFILE):
                raise
            raise HelperLostError from None
        self._busy.discard(channel)
        if len(self._idle[kind]) < IDLE_CHANNELS_MAX:
            self._idle[kind].append(channel)
        else:
            channel.close()
        if number is not None:
            raise OSError(number, result)
        return result if opened is None else opened

    def _take_channel(self, kind: bytes) -> socket.socket:
        raise_if_stopping()
        with suppress(IndexError):
            return self._idle[kind].pop()
        ours, theirs = socket.socketpair()
        with theirs:
            try:
                socket.send_fds(self._control_socket, [kind], [theirs.fileno()])
            except OSError:
                ours.close()
                raise EOFError from None
        return ours

    def stop(self) -> None:
        self.is_stopping = True
        self.process.kill()
        for channel in [*self._busy]:  # A thread that hangs in the helper keeps its end open.
            with suppress(OSError):
                channel.shutdown(socket.SHUT_RDWR)
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(EXIT_WAIT_S)
        for idle in self._idle.values():
            while idle:
                idle.pop().close()


_helpers: list[_Helper] = []


@contextmanager
def helper_process(run_dir: Path) -> Iterator[None]:
    """Run the helper process inside this context. Use the main thread, as the helper dies with the
    thread that started it. After the context, `call` always fails, so the daemon should exit."""
    lock_fd = earlier_writes.take_over(run_dir)
    try:
        _helpers[:] = [helper := _Helper(lock_fd)]
    finally:
        os.close(lock_fd)
    try:
        yield
    finally:
        helper.stop()


def is_used() -> bool:
    return bool(_helpers)


def raise_if_stopping() -> None:
    if _helpers and _helpers[0].is_stopping:
        raise OSError(errno.ECANCELED, "the daemon is stopping")


def call[*Ts, T](function: Callable[[*Ts], T], *arguments: *Ts, writes_to: Iterable[str] = ()) -> T:
    """Run a function of `syscalls.py` in the helper process, if any. It may raise OSError.
    `writes_to` names the subjects of a write that the next daemon must know of."""
    if not _helpers:
        return function(*arguments)
    return cast("T", _helpers[0].call(function.__name__, arguments, None, writes_to))


def call_on[*Ts, T](
    function: Callable[[int, *Ts], T], fd: int, *arguments: *Ts, writes_to: Iterable[str] = ()
) -> T:
    """Like `call`, for a function whose first argument is one of this process's descriptors."""
    if not _helpers:
        return function(fd, *arguments)
    return cast("T", _helpers[0].call(function.__name__, arguments, fd, writes_to))


def close(fd: int) -> None:
    """Close a descriptor so that the helper drops the file's last reference, which can sleep."""
    if not _helpers:
        os.close(fd)
        return
    with suppress(OSError):  # The daemon is stopping, and has closed it itself.
        call_on(syscalls.release, fd)


def daemon_and_helper_pids() -> set[int]:
    return {os.getpid(), *(helper.process.pid for helper in _helpers)}
