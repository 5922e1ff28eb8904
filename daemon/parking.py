"""`mdclusterd --park-io`, which keeps closed error gates off the CPU until a daemon runs again."""

import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.config.errors import StateInUseError
from mdcluster.config.identity import LOCK_FILE, StateLock
from mdcluster.host.blockdev import read_attribute
from mdcluster.md.kernel.abandon import gates_of
from mdcluster.md.kernel.array import METADATA_TYPE
from mdcluster.md.kernel.linux.sysfs import SYS, external_arrays
from mdcluster.md.results import DriverError

POLL_S: Final = 1.0
_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


def park_until_daemon_runs(state_dir: Path) -> None:
    # A half-built park device stays suspended, and a shutdown would hang flushing it.
    signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
    with suppress(StateInUseError):
        while arrays := external_arrays(METADATA_TYPE, SYS):
            if _daemon_runs(state_dir):
                return
            for array in arrays:
                with suppress(DriverError):  # The array has just been stopped.
                    for gate in (gate for gate in gates_of(array) if gate.is_spinning):
                        with StateLock.acquire(state_dir), suppress(DriverError):
                            gate.park_unattended()
            if signal.sigtimedwait(_STOP_SIGNALS, POLL_S):
                return


def _daemon_runs(state_dir: Path) -> bool:
    """Look at the lock's last holder. Testing the lock itself could fail a daemon's start."""
    lock = (state_dir / LOCK_FILE).resolve()
    with suppress(OSError):
        files = Path("/proc", read_attribute(state_dir, LOCK_FILE), "fd").iterdir()
        return any(file.readlink() == lock for file in files)
    return False
