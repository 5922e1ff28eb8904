"""Lookup of a guest's serial ports by name, without relying on udev's links."""

import errno
import fcntl
import os
import termios
import tty
from pathlib import Path

PORTS = Path("/sys/class/virtio-ports")
UML_LINES = {"lab.agent": 0, "lab.fence": 1}


def open_port(name: str) -> int:
    """Open the named port. Raise OSError (EBUSY) if another process has it open."""
    if os.path.exists("/sys/block/ubda"):
        return _open_line(UML_LINES[name])
    for entry in PORTS.iterdir():
        if (entry / "name").read_text().strip() == name:
            return os.open(f"/dev/{entry.name}", os.O_RDWR)
    raise FileNotFoundError(f"this guest has no port {name}")


def _open_line(number: int) -> int:
    """Open a serial terminal exclusively. User-Mode Linux has these instead of virtio ports."""
    line = os.open(f"/dev/ttyS{number}", os.O_RDWR | os.O_NOCTTY)
    try:
        fcntl.flock(line, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(line)
        raise OSError(errno.EBUSY, os.strerror(errno.EBUSY)) from None
    tty.setraw(line, termios.TCSANOW)
    return line
