"""Status notifications to systemd (sd_notify(3)), implemented without libsystemd."""

import contextlib
import os
import socket


class SystemdNotifier:
    """Sends datagrams to `$NOTIFY_SOCKET`, or does nothing if that variable is unset."""

    def __init__(self) -> None:
        self._path = os.environ.pop("NOTIFY_SOCKET", "")
        usec = os.environ.pop("WATCHDOG_USEC", "")
        pid = os.environ.pop("WATCHDOG_PID", "")
        meant = pid in ("", str(os.getpid()))
        self.watchdog_timeout_s = int(usec) / 1_000_000 if usec.isdecimal() and meant else 0.0

    def notify(self, *states: str) -> None:
        """Send states such as `READY=1`. This call never blocks or raises."""
        if not self._path:
            return
        address = "\0" + self._path[1:] if self._path.startswith("@") else self._path
        with (
            contextlib.suppress(OSError),
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sock,
        ):
            sock.setblocking(False)
            sock.sendto("\n".join(states).encode(), address)
