"""Starting a kernel array with a given logical block size.

md takes the largest size among the devices attached at the start, and never lowers it. If no member
has the size that the array needs, it is set through `logical_block_size` where md allows that, or
else by a placeholder: an empty loop device that is attached for the start alone.
"""

import errno
import fcntl
import os
import struct
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Final

from mdcluster.host import linux_calls
from mdcluster.host.blockdev import read_attribute, sysfs_dir
from mdcluster.md.kernel.device.array_device import OLDEST_KERNEL_SERIES, kernel_version
from mdcluster.md.kernel.linux.sysfs import ArrayDir, MemberDir, SysfsError
from mdcluster.md.results import DriverError
from mdcluster.metadata.superblock import SECTOR

_LOOP_CTL_GET_FREE: Final = 0x4C82
_LOOP_CONFIGURE: Final = 0x4C0A
_LO_FLAGS_AUTOCLEAR: Final = 4
_LOOP_CONFIG: Final = struct.Struct("=II52xI240x")
"""struct loop_config of linux/loop.h: fd, block_size and info.lo_flags."""
_LOOP_SIZE_BYTES: Final = 1 << 20
_LOOP_SETUP_ATTEMPTS: Final = 50
_LOOP_RETRY_S: Final = 0.02


def block_bytes_of(array: ArrayDir) -> int:
    """Return the logical block size that applications see, or 0 if the array is gone."""
    return _block_bytes(array.path.parent)


def start_readonly(array: ArrayDir, block_bytes: int, deferred_paths: Iterable[str] = ()) -> None:
    """Start a configured array read-only, with blocks of at least `block_bytes`, or raise.
    `deferred_paths` are members that will be attached later. Their block sizes count too, because
    newer kernels refuse a new member with larger blocks than the array has."""
    sizes = {member: _block_bytes(member.block_dir) for member in array.members()}
    others = (_block_bytes(device) for device in map(sysfs_dir, deferred_paths) if device)
    wanted = max([block_bytes, *sizes.values(), *others])
    roles = {member.slot: size for member, size in sizes.items() if member.slot >= 0}
    if wanted <= max([SECTOR, *roles.values()]) or _try_set_block_size(array, wanted):
        array.write("array_state", "readonly")
    elif array.read("level") == "raid10" and kernel_version() < (6, 9):
        _force_raid10_block_size(array, wanted, min(roles))
        # A vendor's kernel may have the raid10 of Linux 6.9, which needs an attached spare instead.
        with (
            nullcontext()
            if kernel_version() == OLDEST_KERNEL_SERIES
            else _temporary_spare(array, wanted)
        ):
            array.write("array_state", "readonly")
    else:
        with _temporary_spare(array, wanted):
            array.write("array_state", "readonly")
    if wanted > SECTOR and (found := block_bytes_of(array)) < wanted:
        raise DriverError(f"{array.name} needs blocks of {wanted} bytes, but md gave it {found}")


def _block_bytes(device: Path) -> int:
    disk = device.resolve().parent if read_attribute(device, "partition") else device
    return int(read_attribute(disk, "queue/logical_block_size") or 0)


def _try_set_block_size(array: ArrayDir, block_bytes: int) -> bool:
    """Try to set `logical_block_size`. Older kernels lack it, and md can refuse (lbs_store)."""
    try:
        array.write("logical_block_size", block_bytes)
    except SysfsError:
        return False
    return True


def _force_raid10_block_size(array: ArrayDir, block_bytes: int, taken_role: int) -> None:
    """Set the block size of a raid10 before Linux 6.9, which ignores the queue limits of spares.
    raid10_run takes the limits of the device attached last, and keeps them if the start fails. A
    temporary loop device is given an occupied role, so the start fails and md never uses it."""
    with _temporary_spare(array, block_bytes) as placeholder:
        placeholder.write("slot", taken_role)
        with suppress(SysfsError):
            array.write("array_state", "readonly")
        placeholder.write("slot", "none")


@contextmanager
def _temporary_spare(array: ArrayDir, block_bytes: int) -> Iterator[MemberDir]:
    """Attach an empty loop device with this block size as a spare, while this context is open."""
    with ExitStack() as stack:
        try:
            name, loop = _open_loop(block_bytes)
        except OSError as error:
            raise DriverError(
                f"{array.name} needs blocks of {block_bytes} bytes, which takes a loop device now "
                f"that no member has them: {error}; load the module with modprobe loop"
            ) from None
        stack.callback(os.close, loop)
        number = os.fstat(loop).st_rdev
        array.write("new_dev", f"{os.major(number)}:{os.minor(number)}")
        member = array.member(name)
        stack.callback(member.write, "state", "remove")
        yield member


def _open_loop(block_bytes: int) -> tuple[str, int]:
    """Create a loop device, and return its name and descriptor."""
    with open(linux_calls.memfd_create("mdcluster-placeholder"), "wb") as backing:
        backing.truncate(_LOOP_SIZE_BYTES)
        config = _LOOP_CONFIG.pack(backing.fileno(), block_bytes, _LO_FLAGS_AUTOCLEAR)
        for _ in range(_LOOP_SETUP_ATTEMPTS):
            with open("/dev/loop-control", "rb", buffering=0) as control:
                name = f"loop{fcntl.ioctl(control, _LOOP_CTL_GET_FREE)}"
            with open(f"/dev/{name}", "r+b", buffering=0) as loop:
                try:
                    fcntl.ioctl(loop, _LOOP_CONFIGURE, config)
                    return name, os.dup(loop.fileno())
                except OSError as error:
                    if error.errno != errno.EBUSY:  # EBUSY: another program took the device first
                        raise
            time.sleep(_LOOP_RETRY_S)
    raise OSError(errno.EBUSY, "every free loop device was taken by another program")
