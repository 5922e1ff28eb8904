"""Deletion of a stopped array's device, so that its successor does not inherit MD_BROKEN.

While md's parameter `legacy_async_del_gendisk` is Y, a stopped array with a name stays for reuse,
and keeps that flag (md.c, md_clean). With N the device is deleted, but mdadm before 4.5 cannot
assemble arrays. So the parameter is N only while an array that may be broken is stopped.

md reads the parameter again when it frees a device (md_kobj_release), and must find the value that
it had at the stop. Therefore this daemon's stops take turns, and the parameter changes only after a
write to `new_array`, which waits for pending frees.
"""

import logging
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.host.blockdev import read_attribute
from mdcluster.md.kernel.linux.sysfs import ArrayDir, SysfsError, write_attribute

log = logging.getLogger(__name__)

PARAMETERS: Final = "module/md_mod/parameters"
LEGACY: Final = "legacy_async_del_gendisk"
MARKER: Final = "deleting-array"
"""This file names the deleted arrays while the parameter is changed, in case of a crash."""
FREE_WAIT_S: Final = 10.0
_lock = threading.Lock()


def may_be_broken(array: ArrayDir) -> bool:
    """Return whether the array may have MD_BROKEN, which `array_state` shows only when clean.
    md sets the flag when a last copy fails, so every array that lacks a mirror counts."""
    if not array.name.startswith("md_") or array.state == "clear":
        return False
    has_mirrors = read_attribute(array.path, "degraded") == "0" and len([*array.members()]) > 1
    return array.state == "broken" or not has_mirrors


def clear(array: ArrayDir, root: Path, run_dir: Path, *, delete: bool) -> None:
    """Remove an inactive array, and with `delete` also its device."""
    with _lock:
        try:
            if earlier := read_attribute(run_dir, MARKER):
                (run_dir / MARKER).write_text(f"{earlier} {array.name}")
            if delete and read_attribute(root / PARAMETERS, LEGACY) == "Y":
                _create(array, root)
                run_dir.mkdir(parents=True, exist_ok=True)
                (run_dir / MARKER).write_text(array.name)
                write_attribute(root / PARAMETERS / LEGACY, "N")
            array.write("array_state", "clear")
        finally:
            restore_parameter(root, run_dir)


def restore_parameter(root: Path, run_dir: Path) -> None:
    """Set the parameter back once the deleted devices are freed, which frees their names too."""
    if not (names := read_attribute(run_dir, MARKER)):
        return
    end_s = time.monotonic() + FREE_WAIT_S
    while not all(_create(ArrayDir(name, root), root) for name in names.split()):
        if time.monotonic() >= end_s:
            log.warning("md has not freed %s; %s stays N until the next stop", names, LEGACY)
            return
        time.sleep(0.02)
    write_attribute(root / PARAMETERS / LEGACY, "Y")
    (run_dir / MARKER).unlink()


def _create(array: ArrayDir, root: Path) -> bool:
    with suppress(SysfsError):  # The name is taken.
        write_attribute(root / PARAMETERS / "new_array", array.name)
    return array.exists()
