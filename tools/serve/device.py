"""The device that one qemu-nbd serves, pinned to the current activation of its array.

A block device needs no pin, because md cannot stop an array that qemu-nbd has open. An embedded
array can stop, and qemu-nbd then reconnects and repeats its unanswered writes. Each activation
binds a new socket, so qemu-nbd gets a descriptor of the socket's inode instead of its path.
A lingering qemu-nbd therefore cannot reach a later activation.
"""

import os
from urllib.parse import parse_qs, urlsplit


class PinnedDevice:
    """An array's device, valid until the array stops. A child must inherit `fds` to open it."""

    def __init__(self, device: str) -> None:
        """`device` is a block device or an NBD URI. Raise OSError if the URI's socket is gone."""
        self.device = device
        self.fds: tuple[int, ...] = ()
        self._socket = ""
        if device.startswith("nbd+unix:"):
            self._socket = parse_qs(urlsplit(device).query)["socket"][0]
            self.fds = (os.open(self._socket, os.O_PATH),)
            self.device = f"nbd+unix:///?socket=/proc/self/fd/{self.fds[0]}"

    def is_current(self) -> bool:
        """Return False once the array has been deactivated, even if it is active again."""
        try:
            return all(os.path.samestat(os.fstat(fd), os.stat(self._socket)) for fd in self.fds)
        except FileNotFoundError:
            return False

    def close(self) -> None:
        for fd in self.fds:
            os.close(fd)
