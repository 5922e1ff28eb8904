"""Whether a disk may execute a write later than every fence assumes. The calls read sysfs."""

from mdcluster.config.short_timings import has_short_timings
from mdcluster.core.timing import Timing
from mdcluster.host import blockdev


def late_write_problem(path: str, timing: Timing) -> str | None:
    """Return the problem and its cure if the disk's command timeout exceeds `device_timeout_ms`.

    The short timings declare the storage quick, so the daemon lowers each timeout that it can."""
    timeout_ms = blockdev.command_timeout_ms(path)
    if timeout_ms <= timing.device_timeout_ms or (has_short_timings(timing) and _is_settable(path)):
        return None
    return (
        f"{path} has a command timeout of {timeout_ms} ms, so a fenced host's write may land "
        f"after device_timeout_ms ({timing.device_timeout_ms}): set [timing] device_timeout_ms = "
        f"{timeout_ms} on all nodes, and run mdcadm --reload on each"
    )


def _is_settable(path: str) -> bool:
    device = blockdev.sysfs_dir(path)
    disks = blockdev.disks_below(device) if device else ()
    return all(blockdev.read_attribute(disk, "queue/io_timeout") for disk in disks)
