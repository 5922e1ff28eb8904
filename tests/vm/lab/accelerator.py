"""Choice between KVM, QEMU's emulation (TCG) and User-Mode Linux.

With nested virtualisation, /dev/kvm may create and run virtual machines and still fail to boot a
stock kernel. So KVM is tested by booting a guest. The result is cached until the host reboots.
"""

import os
import subprocess
import tempfile
from hashlib import sha256
from pathlib import Path

from tests.vm.lab.cpio import Archive
from tests.vm.lab.errors import LabError
from tests.vm.lab.initramfs import busybox
from tests.vm.lab.kernels import Kernel, locked_cache
from tests.vm.lab.qemu import PROGRAM

ACCELERATOR_ENV = "MDCLUSTER_VM_ACCEL"
KVM = Path("/dev/kvm")
PROBE_LIMIT_S = 8.0
"""Working KVM boots in a second. KVM that exceeds this limit is no faster than emulation."""
BOOTED_MARKER = "LAB: it works"
PROBE_INIT = f"""#!/bin/sh
/bin/busybox echo "{BOOTED_MARKER}"
/bin/busybox poweroff -f
"""


def uses_uml() -> bool:
    return os.environ.get(ACCELERATOR_ENV) == "uml"


def accelerator(kernel: Kernel) -> str:
    """Return $MDCLUSTER_VM_ACCEL if set, else "kvm" if a guest boots with KVM, else "tcg"."""
    chosen = os.environ.get(ACCELERATOR_ENV, "")
    if chosen:
        if chosen not in ("kvm", "tcg", "uml"):
            raise LabError(f"{ACCELERATOR_ENV} must be kvm, tcg or uml, not {chosen!r}")
        return chosen
    if not os.access(KVM, os.R_OK | os.W_OK):
        return "tcg"

    with locked_cache() as cache:
        known = cache / f"accelerator-{_host_key(kernel)}"
        if not known.exists():
            known.write_text("kvm" if _kvm_boots(kernel) else "tcg")
        return known.read_text()


def _host_key(kernel: Kernel) -> str:
    boot = Path("/proc/sys/kernel/random/boot_id").read_text()
    return sha256(f"{boot} {kernel.version}".encode()).hexdigest()[:16]


def _kvm_boots(kernel: Kernel) -> bool:
    archive = Archive()
    for folder in ("bin", "dev"):
        archive.folder(folder)
    archive.character_device("dev/console", 5, 1)
    archive.file("bin/busybox", busybox(), mode=0o755)
    archive.link("bin/sh", "busybox")
    archive.file("init", PROBE_INIT.encode(), mode=0o755)
    with tempfile.NamedTemporaryFile(suffix=".cpio") as file:
        file.write(archive.finish())
        file.flush()
        return _boots([*_probe_command(kernel), "-initrd", file.name])


def _probe_command(kernel: Kernel) -> list[str]:
    return [
        PROGRAM,
        *("-accel", "kvm", "-cpu", "max", "-m", "256", "-nodefaults", "-display", "none"),
        *("-no-reboot", "-serial", "stdio", "-kernel", str(kernel.image)),
        *("-append", "console=ttyS0 quiet panic=-1"),
    ]


def _boots(command: list[str]) -> bool:
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=PROBE_LIMIT_S,
            check=False,
        )
    except OSError, subprocess.TimeoutExpired:
        return False
    return BOOTED_MARKER in done.stdout
