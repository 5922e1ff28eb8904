"""Finding the users of an md device without disturbing the device.

md reveals its open count only by stopping, so this module checks exclusive opens, loop devices and
/proc. It misses a device node with another name, but md itself then refuses the stop.
"""

import errno
import os
from contextlib import suppress
from glob import iglob
from pathlib import Path
from typing import NamedTuple

from mdcluster.host import helper, syscalls


class Opener(NamedTuple):
    description: str
    is_persistent: bool  # False for a process, which may be a brief probe by udev.


def find_opener(device: str, sysfs: Path) -> Opener | None:
    """Return a user of the device or of one of its partitions, other than the daemon."""
    try:
        helper.call(syscalls.probe_exclusive, device)
    except OSError as error:
        if error.errno == errno.EBUSY:
            return Opener("mounted, or claimed by another device or program", is_persistent=True)
    name = Path(device).name
    partitions = (path.parent.name for path in sysfs.glob(f"block/{name}/*/partition"))
    nodes = {device, *(str(Path(device).with_name(part)) for part in partitions)}
    for backing in sysfs.glob("block/loop*/loop/backing_file"):
        with suppress(OSError):
            if os.fsdecode(backing.read_bytes()).strip() in nodes:
                return Opener(f"it backs {backing.parts[-3]}", is_persistent=True)
    own = helper.daemon_and_helper_pids()
    for link in iglob("/proc/[0-9]*/fd/*"):
        pid = int(link.split("/")[2])
        with suppress(OSError):  # Use readlink, since stat would hang on a dead network mount.
            if pid not in own and os.readlink(link) in nodes:
                return Opener(f"open by process {pid}", is_persistent=False)
    return None
