"""The removal of the devices that a killed self-test has left behind.

Each device has its test's process ID in its name, so a test that still runs is left alone. A test
can be killed at any step, and the programs that it has started may still act. So the removal is
repeated until nothing is left. It calls no dmsetup, which would wait for udev, while udev waits
for its probe of a trial device.
"""

import re
import shutil
import signal
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.host.blockdev import read_attribute
from mdcluster.md.kernel.abandon import ForcedIoFailure
from mdcluster.md.kernel.device.array_device import DEV
from mdcluster.md.kernel.error_gates.device import GateDevice
from mdcluster.md.kernel.linux.dm import DmDevice
from mdcluster.md.kernel.linux.sysfs import SYS, ArrayDir, external_arrays
from mdcluster.md.kernel.selftest.fixtures import TRIAL_NAME, run_tool
from mdcluster.md.results import DriverError

REMOVAL_LIMIT_S: Final = 15.0
_POLL_S: Final = 0.1
_PF_EXITING: Final = 0x4  # linux/sched.h


def has_leftovers() -> bool:
    return bool(_loops() or _disks() or _arrays())


def remove_leftovers() -> None:
    end_s, arrays = time.monotonic() + REMOVAL_LIMIT_S, _arrays()
    failure = ForcedIoFailure(arrays)
    failure.fail_gates()
    while has_leftovers() and time.monotonic() < end_s:
        disks = _disks()
        for name in sorted(disks.values(), reverse=True):  # The failing device is below the others.
            with suppress(DriverError):
                DmDevice(name).resume()
        _clear_unstarted_arrays()
        if not _arrays():
            _remove_disks(disks)
        elif failure.advance():
            failure.stop_unused_arrays()
        time.sleep(_POLL_S)
    for array in arrays:
        (DEV / "md" / array.name.removeprefix("md_")).unlink(missing_ok=True)


def _clear_unstarted_arrays() -> None:
    """Such an array has no I/O to fail, but holds its disks. It may not even have its type yet."""
    for device in SYS.glob("block/md_trial*"):
        array, pid = ArrayDir(device.name, SYS), device.name.removeprefix("md_trial")
        with suppress(DriverError):  # It is still open, or already gone.
            is_trial = array.read("metadata_version") in (f"external:{TRIAL_NAME}", "none")
            is_unstarted = array.state in ("clear", "inactive")
            if pid.isdecimal() and is_trial and is_unstarted and _has_ended(pid):
                array.write("array_state", "clear")


def _remove_disks(disks: dict[Path, str]) -> None:
    for disk, name in sorted(disks.items(), key=lambda item: item[1]):
        with suppress(DriverError, ValueError):  # It is still open, or already gone.
            major, minor = read_attribute(disk, "dev").split(":")
            gate = GateDevice((int(major), int(minor)))
            with suppress(DriverError):  # The disk has no gate, or only a part of one.
                gate.load_device_numbers()
                gate.fail_io()
            gate.remove()
            DmDevice(name).remove()
            (DEV / "mapper" / name).unlink(missing_ok=True)
    for loop, image in {} if _disks() else _loops().items():
        with suppress(DriverError):
            run_tool("losetup", "--detach", str(DEV / loop.name))
        if (folder := Path(image).parent).name.startswith(TRIAL_NAME):
            shutil.rmtree(folder, ignore_errors=True)


def _disks() -> dict[Path, str]:
    return _abandoned(SYS.glob("block/dm-*"), "dm/name")


def _loops() -> dict[Path, str]:
    return _abandoned(SYS.glob("block/loop*"), "loop/backing_file")


def _arrays() -> tuple[ArrayDir, ...]:
    """Newer kernels keep the device of a stopped array, in the state "clear"."""
    found = external_arrays(TRIAL_NAME, SYS)
    trials = (one for one in found if read_attribute(one.path, "array_state") not in ("clear", ""))
    return tuple(one for one in trials if _has_ended(one.name.removeprefix("md_trial")))


def _abandoned(devices: Iterable[Path], attribute: str) -> dict[Path, str]:
    names = {device: read_attribute(device, attribute) for device in devices}
    return {
        device: name
        for device, name in names.items()
        if (found := re.search(rf"(?:^|/){TRIAL_NAME}-(\d+)-", name)) and _has_ended(found[1])
    }


def _has_ended(pid: str) -> bool:
    """A killed process stays for as long as one of its threads waits for a trial device. Its first
    thread is then a zombie, or waits in its exit, or has not yet taken the signal."""
    process = Path("/proc", pid)
    fields = read_attribute(process, "stat").rpartition(") ")[2].split()
    masks = re.findall(r"^(?:Sig|Shd)Pnd:\s*(\w+)", read_attribute(process, "status"), re.MULTILINE)
    is_killed = any(int(mask, 16) >> (signal.SIGKILL - 1) & 1 for mask in masks)
    return not fields or fields[0] == "Z" or bool(int(fields[6]) & _PF_EXITING) or is_killed
