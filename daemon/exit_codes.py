"""Exit codes of a daemon that cannot start or continue."""

import errno

from mdcluster.config.errors import ConfigError, IdentityError, NoAddressError, StateInUseError
from mdcluster.control.errors import SocketInUseError
from mdcluster.fence.process import LockError
from mdcluster.fence.watchdog.device import WatchdogError
from mdcluster.mesh.errors import MeshError
from mdcluster.runtime.journal.store import StoreError

EXIT_CONFIG = 1
EXIT_STATE_IN_USE = 2
EXIT_STATE_UNUSABLE = 3
EXIT_ADDRESS_UNUSABLE = 4
EXIT_CONTROL_SOCKET = 5
EXIT_STATE_FULL = 6
EXIT_WATCHDOG = 7
EXIT_DANGER = 8  # only from `--check`
EXIT_INTERNAL_ERROR = 70  # EX_SOFTWARE of sysexits.h

_CODES: tuple[tuple[type[Exception], int], ...] = (
    (StateInUseError, EXIT_STATE_IN_USE),
    (LockError, EXIT_STATE_IN_USE),
    (IdentityError, EXIT_STATE_UNUSABLE),
    (StoreError, EXIT_STATE_UNUSABLE),
    (NoAddressError, EXIT_ADDRESS_UNUSABLE),
    (ConfigError, EXIT_CONFIG),
    (WatchdogError, EXIT_WATCHDOG),
    (MeshError, EXIT_ADDRESS_UNUSABLE),
    (SocketInUseError, EXIT_CONTROL_SOCKET),
)


def exit_code(error: BaseException) -> int:
    cause = error.__cause__
    if isinstance(cause, OSError) and cause.errno in (errno.ENOSPC, errno.EDQUOT):
        return EXIT_STATE_FULL  # Unlike other state directory errors, a full disk may clear up.
    return next((code for kind, code in _CODES if isinstance(error, kind)), EXIT_INTERNAL_ERROR)
