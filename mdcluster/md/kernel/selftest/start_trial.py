"""Tries what the start of a kernel array touches on this host, without creating a device.

Modules are really loaded, as a start would load them. A dry run of modprobe would miss a module
that the kernel refuses, and a loaded module survives the removal of the running kernel's package.
"""

import os
import shutil
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.host.file_trials import try_replacing_a_file
from mdcluster.host.programs import run_program, system_program
from mdcluster.md.kernel.device.array_device import DEV
from mdcluster.md.kernel.device.deletion import PARAMETERS
from mdcluster.md.kernel.driver.arrays import load_md
from mdcluster.md.kernel.error_gates.gates import MODULES as GATE_MODULES
from mdcluster.md.kernel.linux.dm import DmDevice
from mdcluster.md.kernel.linux.sysfs import SYS
from mdcluster.md.results import DriverError

_SCRATCH_NAME: Final = ".mdcluster-trial"
_MODPROBE_TIMEOUT_S: Final = 30
_LOADED_MODULES: Final = Path("/proc/modules")


class KernelStartTrial:
    def __init__(self, run_dir: Path, *, root: Path = SYS, dev: Path = DEV) -> None:
        self._run_dir, self._root, self._dev = run_dir, root, dev
        self._built_in: set[str] = set()  # sysfs does not show every such module

    def problem(self, levels: Collection[int]) -> str | None:
        """Return why an array of one of these RAID levels could not start, or None. This blocks."""
        try:
            load_md(self._root)
            for module in (f"raid{level}" for level in sorted(levels)):
                self._load(module)
            self.load_gates()
            os.close(os.open(self._root / PARAMETERS / "new_array", os.O_WRONLY | os.O_CLOEXEC))
            self._try_link()
        except DriverError as error:
            return str(error)
        except OSError as error:
            return f"{error.filename2 or error.filename} cannot be written: {error.strerror}"
        try:
            self._run_dir.mkdir(mode=0o755, parents=True, exist_ok=True)
            try_replacing_a_file(self._run_dir / _SCRATCH_NAME)
        except OSError as error:
            return f"no file can be written in {self._run_dir}: {error.strerror}"
        return None

    def load_gates(self) -> None:
        """Raise DriverError if no error gate could be made."""
        for module in GATE_MODULES:
            self._load(module)
        DmDevice(_SCRATCH_NAME).exists()  # This sends an ioctl to the control device.

    def _load(self, module: str) -> None:
        folder = self._root / "module" / module
        if module in self._built_in or folder.exists():
            return
        # A start leaves these modules to the kernel. It may have them built in, or find a modprobe
        # outside this daemon's container, so the lack of the program proves nothing.
        modprobe = shutil.which(system_program("modprobe"))
        if modprobe is None or not _LOADED_MODULES.exists():
            return
        ran = run_program([modprobe, module], timeout_s=_MODPROBE_TIMEOUT_S)
        if ran.returncode:
            why = " ".join(ran.stderr.split()) or f"modprobe exited with code {ran.returncode}"
            raise DriverError(f"the kernel module {module} cannot be loaded: {why}; install it")
        if not folder.exists():
            self._built_in.add(module)

    def _try_link(self) -> None:
        link = self._dev / "md" / _SCRATCH_NAME
        with suppress(FileNotFoundError):  # udev deletes /dev/md with the last array's link.
            link.parent.mkdir(exist_ok=True)
            link.unlink(missing_ok=True)
            link.symlink_to("nowhere")
            link.unlink()
