"""Reads from a guest's log why the guest last stopped. A restarted libvirtd has forgotten that."""

import os
import re
from pathlib import Path
from typing import Final

_TAIL_BYTES: Final = 4096
_EVENT: Final = re.compile(rb"^[-+:. \d]+: (?:starting up|shutting down, reason=(\w+))", re.M)
_INTENDED: Final = (b"shutdown", b"destroyed", b"saved")


def was_intended(log: Path) -> bool:
    """Return whether libvirt's log of a guest ends with a stop on purpose: a shutdown, a destroy or
    a save. This blocks, and may raise OSError."""
    return _last_reason(log) in _INTENDED


def was_migration(log: Path) -> bool:
    return _last_reason(log) == b"migrated"


def _last_reason(log: Path) -> bytes:
    with log.open("rb") as file:
        file.seek(max(os.fstat(file.fileno()).st_size - _TAIL_BYTES, 0))
        reasons = _EVENT.findall(file.read(_TAIL_BYTES))
    return reasons[-1] if reasons else b""
