"""The temporary folder of a lab, and the removal of folders that killed labs left behind."""

import fcntl
import os
import shutil
import tempfile
from pathlib import Path

PREFIX = "mdcluster-vm-"
LOCK_FILE = ".owner"


class LabFolder:
    """A lab's folder. Its lock file shows other labs that the owning process is still alive."""

    def __init__(self) -> None:
        _remove_abandoned()
        self.path = Path(tempfile.mkdtemp(prefix=PREFIX))
        # Lock the file before renaming it, so that `_remove_abandoned` never finds it unlocked.
        nameless = self.path / f"{LOCK_FILE}.new"
        self._lock = os.open(nameless, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600)
        fcntl.flock(self._lock, fcntl.LOCK_EX)
        nameless.rename(self.path / LOCK_FILE)

    def remove(self) -> None:
        """Delete the folder. A second call does nothing."""
        if self._lock >= 0:
            shutil.rmtree(self.path, ignore_errors=True)
            os.close(self._lock)
            self._lock = -1


def _remove_abandoned() -> None:
    for owner in Path(tempfile.gettempdir()).glob(f"{PREFIX}*/{LOCK_FILE}"):
        try:
            lock = os.open(owner, os.O_RDWR | os.O_CLOEXEC)
        except OSError:
            continue  # The folder is already gone, or belongs to another user.
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            shutil.rmtree(owner.parent, ignore_errors=True)
        except BlockingIOError:
            pass  # The owning process is still alive.
        finally:
            os.close(lock)
