"""The link /dev/md/NAME of a kernel array, where mdadm's users look for it."""

import logging
import os
import threading
from contextlib import suppress
from pathlib import Path

from mdcluster.md.kernel.state import ArrayDevice
from mdcluster.md.kernel.sysfs import AttributeFault

log = logging.getLogger(__name__)


class NameLink:
    """A link to another array of this host is left to that array: it may be in the fstab."""

    def __init__(self, md: ArrayDevice) -> None:
        self._md = md
        self._contested = False
        self._lock = threading.Lock()

    def create(self) -> None:
        """udev may have made it already."""
        device = self._md.dev / self._md.dir.name
        with self._lock:
            if not self._make() and self._path.resolve() != device.resolve():
                self._contested = True
                log.warning(
                    "array %s: %s is the local array %s on this host; use %s",
                    *(self._md.name, self._path, self._path.resolve(), device),
                )

    @property
    def is_contested(self) -> bool:
        return self._contested

    def claim_if_free(self) -> None:
        """Take the name once the other array has stopped. Call it periodically: udev removes that
        array's link a little later, even if it is ours by then."""
        with self._lock, suppress(OSError, AttributeFault):
            if self._contested and self._make():
                self._md.dir.write("../uevent", "change")  # systemd learns of the name from udev

    def remove(self) -> None:
        with self._lock:
            self._contested = False
            if self._path.is_symlink() and os.readlink(self._path) == self._target:
                self._path.unlink(missing_ok=True)

    @property
    def _path(self) -> Path:
        return self._md.dev / "md" / self._md.name

    @property
    def _target(self) -> str:
        return f"../{self._md.dir.name}"

    def _make(self) -> bool:
        """False if the name leads to a device."""
        if self._path.exists():
            return False
        self._path.parent.mkdir(exist_ok=True)
        self._path.unlink(missing_ok=True)
        with suppress(FileExistsError):
            self._path.symlink_to(self._target)
        return True
