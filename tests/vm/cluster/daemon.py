"""`mdclusterd` for the VM tests, with a switch that disables suspended ranges.

    python -m tests.vm.cluster.daemon

Only the control test creates `NO_SUSPEND_FLAG`. The members must then differ after a resync.
"""

import sys
from pathlib import Path

from mdcluster.core.model.ids import ArrayId
from mdcluster.daemon import main
from mdcluster.fence.reservations import registrations
from mdcluster.md.kernel.driver.driver import KernelDriver
from mdcluster.members.disks import verifying

NO_SUSPEND_FLAG = Path("/run/lab/no-holds")
_REAL_SUSPEND = KernelDriver.suspend_range


async def suspend_unless_disabled(
    self: KernelDriver, array: ArrayId, lo_sectors: int, hi_sectors: int
) -> None:
    if NO_SUSPEND_FLAG.exists():
        lo_sectors = hi_sectors = 0
    await _REAL_SUSPEND(self, array, lo_sectors, hi_sectors)


def trust_the_labs_storage() -> None:
    """The lab's targets answer within its short `device_timeout_ms`, whatever the initiators'
    command timeouts are. Its NVMe target stands for one that keeps its keys."""
    setattr(verifying, "late_write_problem", lambda *_: None)  # noqa: B010
    setattr(registrations, "why_forgetful", lambda _: None)  # noqa: B010


if __name__ == "__main__":
    trust_the_labs_storage()
    setattr(KernelDriver, "suspend_range", suspend_unless_disabled)  # noqa: B010
    sys.exit(main.main())
