"""The removal of the devices that a killed self-test has left behind.

Each device has its test's process ID in its name, so a test that still runs is left alone.
"""

import re
import shutil
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.host.blockdev import read_attribute
from mdcluster.md.kernel.abandon import ForcedIoFailure
from mdcluster.md.kernel.device.array_device import DEV
from mdcluster.md.kernel.error_gates.device import GateDevice
from mdcluster.md.kernel.linux.sysfs import SYS, external_arrays
from mdcluster.md.kernel.selftest.fixtures import TRIAL_NAME, run_tool
from mdcluster.md.results import DriverError

_STOP_LIMIT_S: Final = 10.0
_POLL_S: Final = 0.1


def remove_leftovers() -> None:
    disks = _abandoned(SYS.glob("block/dm-*"), "dm/name")
    for name in disks.values():
        _try_tool("dmsetup", "resume", name)
    _stop_arrays()
    for disk in disks:
        major, minor = read_attribute(disk, "dev").split(":")
        with suppress(DriverError):
            GateDevice((int(major), int(minor))).remove()
    for name in sorted(disks.values()):  # The failing device is below the others, and sorts last.
        _try_tool("dmsetup", "remove", "--retry", name)
    for loop, image in _abandoned(SYS.glob("block/loop*"), "loop/backing_file").items():
        _try_tool("losetup", "--detach", str(DEV / loop.name))
        if (folder := Path(image).parent).name.startswith(TRIAL_NAME):
            shutil.rmtree(folder, ignore_errors=True)


def _abandoned(devices: Iterable[Path], attribute: str) -> dict[Path, str]:
    names = {device: read_attribute(device, attribute) for device in devices}
    return {
        device: name
        for device, name in names.items()
        if (found := re.search(rf"(?:^|/){TRIAL_NAME}-(\d+)-", name)) and _has_ended(found[1])
    }


def _has_ended(pid: str) -> bool:
    """A killed process stays as a zombie while one of its threads waits for a trial array."""
    state = read_attribute(Path("/proc", pid), "stat").rpartition(") ")[2][:1]
    return state in ("", "Z")


def _stop_arrays() -> None:
    trials = external_arrays(TRIAL_NAME, SYS)
    arrays = tuple(one for one in trials if _has_ended(one.name.removeprefix("md_trial")))
    failure, end_s = ForcedIoFailure(arrays), time.monotonic() + _STOP_LIMIT_S
    failure.fail_gates()
    while {*arrays} & {*external_arrays(TRIAL_NAME, SYS)} and time.monotonic() < end_s:
        if failure.advance():
            failure.stop_unused_arrays()
        time.sleep(_POLL_S)
    for array in arrays:
        (DEV / "md" / array.name.removeprefix("md_")).unlink(missing_ok=True)


def _try_tool(*words: str) -> None:
    with suppress(DriverError):
        run_tool(*words)
