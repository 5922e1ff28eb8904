"""Who has an md device open, found without disturbing it. Blocking.

md reveals its open count only by stopping, so this looks at claims, loop devices and /proc.
A device node under another name escapes it; the stop that follows is then refused by md itself.
"""

import errno
import os
from contextlib import suppress
from glob import iglob
from pathlib import Path
from typing import NamedTuple

from mdcluster.md.kernel import _helper, _syscalls


class Opener(NamedTuple):
    text: str
    lasting: bool  # a process may be a probe of udev that ends in a moment


def find_opener(device: str, sysfs: Path) -> Opener | None:
    """A user of the device or of one of its partitions, other than the daemon."""
    try:
        _helper.call(_syscalls.claim, device)
    except OSError as error:
        if error.errno == errno.EBUSY:
            return Opener("mounted, or claimed by another device or program", lasting=True)
    name = Path(device).name
    partitions = (path.parent.name for path in sysfs.glob(f"block/{name}/*/partition"))
    nodes = {device, *(str(Path(device).with_name(part)) for part in partitions)}
    for backing in sysfs.glob("block/loop*/loop/backing_file"):
        with suppress(OSError):
            if os.fsdecode(backing.read_bytes()).strip() in nodes:
                return Opener(f"it backs {backing.parts[-3]}", lasting=True)
    own = _helper.own_pids()
    for link in iglob("/proc/[0-9]*/fd/*"):
        pid = int(link.split("/")[2])
        with suppress(OSError):  # readlink, since stat would hang on a dead network mount
            if pid not in own and os.readlink(link) in nodes:
                return Opener(f"open by process {pid}", lasting=False)
    return None
