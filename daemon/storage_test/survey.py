"""Read-only questions about this host's disks: which one is a LUN, and is it free? Calls block."""

import os
import shlex
import stat
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.control.storage_test import (
    AREA_MIB,
    LunInfo,
    Provisioning,
    StorageTestError,
    TargetLun,
)
from mdcluster.daemon.storage_test.marked import MAGIC
from mdcluster.errors import MdclusterError
from mdcluster.fence.reservations.commands import Lun, ReservationError
from mdcluster.formatting import printable
from mdcluster.host import blockdev
from mdcluster.host.files import open_fd
from mdcluster.md.thin.survey import GRAIN_SECTORS, Query, survey_member
from mdcluster.members.discovery.device_scan import (
    DeviceScan,
    ExclusiveLock,
    candidate_paths,
    lock_exclusive,
    scan_device,
)
from mdcluster.members.discovery.disks import stable_name
from mdcluster.metadata.device import DeviceReader, open_direct
from mdcluster.scheduling.threads import start_call

IO_TIMEOUT_S: Final = 40


def on_each[T](paths: Iterable[str], call: Callable[[str], T]) -> dict[str, T | Exception]:
    """Return each path's result or error. The calls are parallel, since any of them may hang."""
    silent = StorageTestError(f"no answer within {IO_TIMEOUT_S} s")

    def work(path: str) -> T | Exception:
        try:
            return call(path)
        except (OSError, MdclusterError) as error:
            return error

    calls = {path: start_call(work, path) for path in dict.fromkeys(paths)}
    end_s = time.monotonic() + IO_TIMEOUT_S
    return {
        path: one.result_within(end_s - time.monotonic(), silent) for path, one in calls.items()
    }


def error_text(error: Exception) -> str:
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename}: {error.strerror}" if error.filename else error.strerror
    return str(error)


def _disks_below(path: str) -> list[Path]:
    device = blockdev.sysfs_dir(path)
    return blockdev.disks_below(device) if device else []


def _whole_wwid(path: str) -> str:
    """Return the WWID, but not for a partition or volume, which shares its LUN with other data."""
    try:
        Lun(path).paths()
    except ReservationError:
        return ""
    wwids = {blockdev.wwid(f"/dev/{disk.name}") for disk in _disks_below(path)} - {""}
    if len(wwids) > 1:
        raise StorageTestError(f"the paths of {path} lead to different disks; see multipath -ll")
    return min(wwids, default="")


def io_paths(path: str) -> list[str]:
    """Return a device for each path to a LUN, including the paths that are down."""
    return [f"/dev/{disk.name}" for disk in _disks_below(path)] if _whole_wwid(path) else [path]


def is_standby(path: str) -> bool:
    states = {blockdev.read_attribute(disk, "device/access_state") for disk in _disks_below(path)}
    return states == {"standby"}


def reservation_keys(path: str) -> frozenset[int]:
    for one in Lun(path).paths() if _whole_wwid(path) else ():
        with suppress(ReservationError):
            return one.status().keys
    return frozenset()


def _size_bytes(path: str) -> int:
    if device := blockdev.sysfs_dir(path):
        return 512 * int(blockdev.read_attribute(device, "size") or 0)
    with suppress(OSError):
        return os.stat(path).st_size
    return 0


def describe_data(seen: DeviceScan) -> str:
    if seen.problem:
        raise StorageTestError(seen.problem)
    is_member = seen.superblock is not None or seen.md_problem or seen.member_ids is not None
    return "md metadata" if is_member else seen.foreign_data


def require_blank(path: str) -> TargetLun:
    if reservation_keys(path):
        raise StorageTestError(f"{path} is in use: it has reservation keys; name a blank LUN")
    if data := describe_data(seen := scan_device(path)):
        raise StorageTestError(f"{path} is not blank: it has {data}; name a blank LUN")
    if seen.size_bytes < AREA_MIB << 20:
        raise StorageTestError(f"{path} is too small; name a LUN of at least {AREA_MIB} MiB")
    with DeviceReader(path) as reader:
        area = reader.read(0, AREA_MIB << 20)
    if area != bytes(len(area)):
        cause = f"its first {AREA_MIB} MiB are not all zeroes"
        if area.startswith(MAGIC):
            cause = "the node that began an earlier test has not cleaned up yet"
        raise StorageTestError(
            f"{path} is not blank: {cause}; if nobody needs its data, run "
            f"dd if=/dev/zero of={shlex.quote(path)} bs=1M count={AREA_MIB} conv=notrunc,fsync"
        )
    if not candidate_paths((), [path]):  # The clean-up would not find it.
        raise StorageTestError(f"{path} is one path of a multipath device; name the map")
    return TargetLun(stable_name(path), seen.size_bytes, _whole_wwid(path))


def lock_unused(path: str) -> ExclusiveLock:
    if user := _find_user(path):
        raise StorageTestError(f"{path} is in use: {user}; name a LUN that no host uses")
    return lock_exclusive(path)


def _find_user(path: str) -> str | None:
    """Describe a user that O_EXCL would miss. Readers, such as udev, do not count."""
    device = blockdev.sysfs_dir(path)
    if device and (device / "md").exists():
        return "it is an array"
    if device and any(device.glob("*/partition")):
        return "it has partitions"
    seen = scan_device(path)  # The disk's purpose says more than the process that holds it.
    if seen.superblock is not None:
        return f"it is a member of the array {printable(seen.superblock.set_name)}"
    if seen.witness_id:
        return "it is a quorum disk"
    names = {os.path.realpath(one) for one in (path, *io_paths(path))}
    for loop in blockdev.SYS.glob("block/loop*"):
        if blockdev.read_attribute(loop, "loop/backing_file") in names:
            return f"it backs {loop.name}"
    name = os.path.realpath(path)
    pids = filter(str.isdecimal, os.listdir("/proc"))
    return next((f"process {pid} has it open" for pid in pids if _can_write(pid, name)), None)


def _can_write(pid: str, path: str) -> bool:
    with suppress(OSError), open_fd(f"/proc/{pid}/fd", os.O_DIRECTORY) as folder:
        for fd in os.listdir(folder):
            with suppress(OSError):  # stat would hang on a dead network mount.
                is_open = os.readlink(fd, dir_fd=folder) == path
                if is_open and os.lstat(fd, dir_fd=folder).st_mode & stat.S_IWUSR:
                    return True
    return False


def known_as(target: TargetLun, patterns: Iterable[str]) -> list[str]:
    """Return the devices on the target that can be told without a mark."""
    if target.wwid:
        paths = candidate_paths(patterns, [target.path])
        return [path for path in paths if blockdev.wwid(path) == target.wwid]
    return [target.path] if os.path.isfile(target.path) else []


def shows_mark(
    target: TargetLun, patterns: Iterable[str], mark: bytes
) -> dict[str, bool | Exception]:
    """Read every device that could be the target. Another WWID means a replica or a snapshot."""

    def read(path: str) -> bool:
        with DeviceReader(path) as reader:
            return reader.read(0, len(mark)) == mark

    paths = candidate_paths(patterns, [target.path])
    alike = (path for path in paths if _size_bytes(path) == target.size_bytes)
    return on_each((x for x in alike if len({blockdev.wwid(x), target.wwid} - {""}) < 2), read)


def find_marked(target: TargetLun, patterns: Iterable[str], mark: bytes) -> str | None:
    found = [path for path, shows in shows_mark(target, patterns, mark).items() if shows is True]
    if len(found) > 1:
        advice = blockdev.duplicate_device_advice(*found[:2])
        raise StorageTestError(f"{' and '.join(found)} have the same contents: {advice}")
    return found[0] if found else None


def _provisioning(path: str) -> Provisioning:
    """Ask for the map of the first block, to which the test has just written its mark."""
    fd, _ = open_direct(path, os.O_RDONLY)
    try:
        found = survey_member(fd, 0, Query(((0, GRAIN_SECTORS),), (0, 0)))
    finally:
        os.close(fd)
    if found.is_wrong:
        return Provisioning.WRONG_MAP
    if not found.unit_bytes:
        return Provisioning.THICK
    return Provisioning.THIN if found.mapped is None else Provisioning.THIN_WITH_MAP


def describe(path: str) -> LunInfo:
    device, disks, reservable = blockdev.sysfs_dir(path), _disks_below(path), False

    def attribute(*names: str) -> str:
        found = {blockdev.read_attribute(disk, name) for disk in disks for name in names}
        return ", ".join(sorted(found - {""}))

    if _whole_wwid(path):
        with suppress(ReservationError):
            Lun(path).check_support()
            reservable = True
    return LunInfo(
        path,
        attribute("device/vendor"),
        attribute("device/model"),
        attribute("device/rev", "device/firmware_rev"),
        blockdev.write_cache_mode(device) if device else "",
        attribute("queue/fua") == "1",
        reservable,
        _provisioning(path),
    )
