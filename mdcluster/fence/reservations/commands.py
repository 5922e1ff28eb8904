"""Persistent reservation commands for one block device, via the blocking ioctls of <linux/pr.h>.

The reservation type is Exclusive Access, All Registrants: only registered hosts can read or
write, and the reservation lasts as long as any of them is registered.

SCSI registers each path, not the host. Commands go directly to the path devices, because
device-mapper drops the abort of a preemption and unregisters all paths if one path is dead.
"""

import errno
import hashlib
import mmap
import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from mdcluster.core.model.ids import NodeId
from mdcluster.errors import MdclusterError
from mdcluster.fence.reservations import linux_target
from mdcluster.fence.reservations.status import (
    READ_KEYS,
    ReservationStatus,
    nvme_lacks_all_registrants,
    nvme_status,
    scsi_lacks_all_registrants,
    scsi_status,
)
from mdcluster.host import blockdev, disk_io, multipathd
from mdcluster.host.caches.disks import switch_off
from mdcluster.host.caches.verdict import CacheState
from mdcluster.host.passthrough import COMMAND_ATTEMPTS, reserve_in

IOC_PR_REGISTER = 0x401870C8
IOC_PR_RESERVE = 0x401070C9
IOC_PR_PREEMPT = 0x401870CB
IOC_PR_PREEMPT_ABORT = 0x401870CC
IOC_PR_CLEAR = 0x401070CD
EXCLUSIVE_ACCESS_ALL_REGS = 6
ONE_KEY_ARGUMENT = struct.Struct("=QII")
TWO_KEY_ARGUMENT = struct.Struct("=QQII")
CONFLICT_STATUSES = (0x18, 0x83)
"""SCSI's and NVMe's status for a reservation conflict. NVMe's 0x83 appears before Linux 6.2."""
_MAP_RELOAD_TIMEOUT_S = 30
UNSUPPORTED_TEXT = "it does not support persistent reservations"


class ReservationError(MdclusterError):
    """A reservation command failed for a reason other than a reservation conflict."""


def key_of(node: NodeId) -> int:
    """Return a node's reservation key, which is never 0.

    The key is the same in every boot, so that no leftover key can give a fenced host access.
    """
    return int.from_bytes(hashlib.sha256(node.encode()).digest()[:8]) | 1


def _hidden_write_back_disks(device: Path) -> list[Path]:
    """Return the write-back disks below `device` if `device` itself claims to be write-through."""
    disks = (
        blockdev.disks_below(device) if blockdev.write_cache_mode(device) == "write through" else ()
    )
    return [disk for disk in disks if blockdev.write_cache_mode(disk) == "write back"]


class Lun:
    """A disk or one of its paths. Commands return False on a reservation conflict, and raise
    `ReservationError` on any other failure."""

    def __init__(self, path: str) -> None:
        self.path = path

    @property
    def instance_id(self) -> str:
        """An ID of the device that, unlike its device number, is not reused after its removal."""
        device = blockdev.sysfs_dir(self.path)
        return f"{device.name}-{blockdev.read_attribute(device, 'diskseq')}" if device else ""

    @property
    def can_abort(self) -> bool:
        """Whether PREEMPT AND ABORT is safe. On Linux's own SCSI target, it is not."""
        device = blockdev.sysfs_dir(self.path)
        disks = blockdev.disks_below(device) if device else []
        return not any(map(linux_target.may_be_linux_target, disks))

    def paths(self) -> list[Lun]:
        """Return the I/O paths that are up, or all if none is. An NVMe disk counts as one path."""
        device = blockdev.sysfs_dir(self.path)
        if device is None:
            return [self]
        disks = blockdev.disks_below(device)
        if not self._is_whole_disk(device, disks):
            raise ReservationError(
                f"{self.path}: a partition or logical volume cannot be reserved; use whole disks"
            )
        up = [
            one for one in disks if blockdev.read_attribute(one, "device/state") in ("running", "")
        ]
        return [self] if disks == [device] else [Lun(f"/dev/{one.name}") for one in up or disks]

    def _is_whole_disk(self, device: Path, disks: list[Path]) -> bool:
        """Return False for partitions and volumes. Skip the size test for multipath maps, whose
        paths can differ in size after a failed rescan."""
        if disks == [device]:
            return True
        if multipathd.is_map(device):
            return not any(device.glob("slaves/*/partition"))
        size = blockdev.read_attribute(device, "size")
        same_size = all(blockdev.read_attribute(disk, "size") == size for disk in disks)
        return same_size and (len(disks) == 1 or bool(blockdev.wwid(self.path)))

    def status(self) -> ReservationStatus:
        with _open(self.path) as fd:
            return (nvme_status if _is_nvme(self.path) else scsi_status)(fd)

    def key_generation(self) -> int:
        """Return SCSI's count of changes to the keys. NVMe registers no paths, and needs none."""
        with _open(self.path) as fd:
            return 0 if _is_nvme(self.path) else int.from_bytes(reserve_in(fd, READ_KEYS)[:4])

    def register(self, old_key: int, key: int) -> bool:
        return self._command(IOC_PR_REGISTER, TWO_KEY_ARGUMENT.pack(old_key, key, 0, 0))

    def reserve(self, key: int) -> bool:
        """Reserve the device. This also succeeds if it is reserved and `key` is registered."""
        return self._command(
            IOC_PR_RESERVE, ONE_KEY_ARGUMENT.pack(key, EXCLUSIVE_ACCESS_ALL_REGS, 0)
        )

    def preempt(self, key: int, victim: int, *, abort: bool = True) -> bool:
        """Remove the key `victim`. Return False if `key` or `victim` is not registered.

        `abort` also aborts the commands that the device has already accepted from the victim.
        """
        argument = TWO_KEY_ARGUMENT.pack(key, victim, EXCLUSIVE_ACCESS_ALL_REGS, 0)
        return self._command(IOC_PR_PREEMPT_ABORT if abort else IOC_PR_PREEMPT, argument)

    def clear(self, key: int) -> bool:
        return self._command(IOC_PR_CLEAR, ONE_KEY_ARGUMENT.pack(key, 0, 0))

    def check_support(self) -> None:
        """Raise `ReservationError` unless the device supports the required reservation type.

        The test changes nothing, because it uses an unregistered key, which the device rejects.
        """
        unused = key_of(NodeId("probe"))
        path = self.paths()[0]
        path.register(unused, unused)
        path.status()
        with _open(path.path) as fd:
            is_nvme = _is_nvme(path.path)
            if (nvme_lacks_all_registrants if is_nvme else scsi_lacks_all_registrants)(fd):
                raise ReservationError(
                    f"{self.path}: it lacks the reservation type Exclusive Access, All "
                    "Registrants; use a fence agent or a watchdog"
                )

    def is_locked_out(self) -> bool:
        """Return whether a reservation prevents this host from reading the device."""
        with _open(self.path, os.O_DIRECT) as fd, mmap.mmap(-1, 4096) as block:
            try:
                has_size = disk_io.pread_into(fd, block, 0) > 0
            except OSError as error:
                if error.errno == errno.EBADE:
                    return True
                raise
        # Linux 6.1's target also refuses READ CAPACITY, so the disk is empty until its rescan.
        return not has_size and self.paths()[0].status().reserved

    def reread_cache_mode(self) -> None:
        """Rescan the disks that appear to have no write cache.

        A reservation also blocks MODE SENSE. A host that attached a disk while it was locked out
        has assumed that the disk has no write cache, and would never flush that cache.
        """
        device = blockdev.sysfs_dir(self.path)
        if device is None:
            return
        for disk in blockdev.disks_below(device):
            if blockdev.read_attribute(disk, "queue/write_cache") != "write back":
                try:
                    for rescan in disk.glob("device/rescan"):
                        disk_io.write_attribute(rescan, "1")
                except OSError as error:
                    raise ReservationError(f"{self.path}: rescan: {error.strerror}") from None

    def update_map_cache_mode(self) -> None:
        """Reload a multipath map that is write-through although its paths are now write-back."""
        device = blockdev.sysfs_dir(self.path)
        if device is None or not _hidden_write_back_disks(device):
            return
        if multipathd.is_map(device):
            name = blockdev.read_attribute(device, "dm/name")
            multipathd.run("reload", "map", name, timeout_s=_MAP_RELOAD_TIMEOUT_S)
        # A cache that the daemon keeps off looks like write back, but needs no flushes.
        disks = _hidden_write_back_disks(device)
        if names := [x.name for x in disks if switch_off(x, trial=True) is not CacheState.OFF]:
            raise ReservationError(
                f"{self.path} would not flush the write cache of {', '.join(names)}; reload its "
                "table (multipath -r), or switch that cache off"
            )

    def _command(self, request: int, argument: bytes) -> bool:
        with _open(self.path) as fd:
            for _ in range(COMMAND_ATTEMPTS):
                status, *_ = disk_io.command(fd, request, argument, {}, writes=True)
                if status == 0 or status & 0xFF in CONFLICT_STATUSES:
                    return status == 0
        raise ReservationError(
            f"{self.path}: status {status:#x}: unreachable, or {UNSUPPORTED_TEXT}"
        )


def _is_nvme(path: str) -> bool:
    device = blockdev.sysfs_dir(path)
    return device is not None and device.name.startswith("nvme")


@contextmanager
def _open(path: str, flags: int = 0) -> Iterator[int]:
    try:
        with disk_io.opened(path, os.O_RDONLY | os.O_NONBLOCK | flags) as fd:
            yield fd
    except OSError as error:
        unsupported = error.errno in (errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)
        why = UNSUPPORTED_TEXT if unsupported else error.strerror
        raise ReservationError(f"{path}: {why}") from None
