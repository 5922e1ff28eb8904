"""Whether a disk keeps its reservation keys through a power loss. The calls block."""

import os
from enum import Enum, auto

from mdcluster.fence.reservations.commands import Lun, ReservationError
from mdcluster.host import blockdev, disk_io
from mdcluster.host.passthrough import REPORT_CAPABILITIES, RESCAP, identify_namespace, reserve_in


class KeyPersistence(Enum):
    """A disk's answer to Linux, which asks for persistent keys in every registration."""

    KEPT = auto()
    UNKNOWN = auto()
    REFUSED = auto()  # A SCSI disk without the bit PTPL_C must reject the registration.
    FORGOTTEN = auto()  # NVMe without bit 0 of RESCAP may accept it, as Linux's own target does.


def why_forgetful(path: str) -> str | None:
    """Return why a preemption on this disk would not last, or None if it would, as far as known."""
    if key_persistence(path) not in (KeyPersistence.REFUSED, KeyPersistence.FORGOTTEN):
        return None
    return (
        "it cannot keep reservation keys through a power loss, so a fenced host could write again; "
        "enable persistence (APTPL) at the storage, or set up a fence agent"
    )


def key_persistence(path: str) -> KeyPersistence:
    try:
        first = Lun(path).paths()[0].path
        if (device := blockdev.sysfs_dir(first)) is None:
            return KeyPersistence.UNKNOWN
        with disk_io.opened(first, os.O_RDONLY | os.O_NONBLOCK) as fd:
            return _of_nvme(fd) if device.name.startswith("nvme") else _of_scsi(fd)
    except OSError, ReservationError:
        return KeyPersistence.UNKNOWN


def _of_scsi(fd: int) -> KeyPersistence:
    answer = reserve_in(fd, REPORT_CAPABILITIES)
    if not int.from_bytes(answer[:2]):  # The answer has no length.
        return KeyPersistence.UNKNOWN
    return KeyPersistence.KEPT if answer[2] & 1 else KeyPersistence.REFUSED


def _of_nvme(fd: int) -> KeyPersistence:
    if not (identity := identify_namespace(fd)) or not identity[RESCAP]:
        return KeyPersistence.UNKNOWN
    return KeyPersistence.KEPT if identity[RESCAP] & 1 else KeyPersistence.FORGOTTEN
