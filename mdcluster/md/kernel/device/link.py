"""The symbolic link /dev/md/NAME of a kernel array."""

import logging
import os
import threading
from contextlib import suppress
from pathlib import Path

from mdcluster.md.kernel.device.array_device import ArrayDevice
from mdcluster.md.kernel.linux.sysfs import SysfsError

log = logging.getLogger(__name__)


class NameLink:
    """The link /dev/md/NAME. If a plain md array has it, it is left alone, as fstab may use it."""

    def __init__(self, md: ArrayDevice) -> None:
        self._md = md
        self._is_name_taken = False
        self._lock = threading.Lock()

    def create(self) -> None:
        """Create the link unless udev has done so. Warn if it points to another array."""
        device = self._md.dev / self._md.dir.name
        # udev may still be handling an earlier stop, and delete the link or /dev/md at any moment.
        # It creates both again when it handles this start.
        with self._lock, suppress(FileNotFoundError):
            if not self._try_create() and self._path.resolve() != device.resolve():
                self._is_name_taken = True
                log.warning(
                    "array %s: %s is the local array %s on this host; use %s",
                    *(self._md.name, self._path, self._path.resolve(), device),
                )

    @property
    def is_name_taken(self) -> bool:
        return self._is_name_taken

    def create_if_name_freed(self) -> None:
        """Create the link if the plain md array that owned the name has stopped. Call this
        periodically: udev deletes the link a little after that stop, even if it is ours by then."""
        with self._lock, suppress(OSError, SysfsError):
            if self._is_name_taken and self._try_create():
                self._md.dir.write("../uevent", "change")  # systemd learns the name from udev.

    def remove(self) -> None:
        with self._lock, suppress(FileNotFoundError):  # udev deletes the link at the same time.
            self._is_name_taken = False
            if self._path.is_symlink() and os.readlink(self._path) == self._target:
                self._path.unlink(missing_ok=True)

    @property
    def _path(self) -> Path:
        return self._md.dev / "md" / self._md.name

    @property
    def _target(self) -> str:
        return f"../{self._md.dir.name}"

    def _try_create(self) -> bool:
        """Create the link. Return False if the name already leads to a device."""
        if self._path.exists():
            return False
        self._path.parent.mkdir(exist_ok=True)
        self._path.unlink(missing_ok=True)
        with suppress(FileExistsError):
            self._path.symlink_to(self._target)
        return True
