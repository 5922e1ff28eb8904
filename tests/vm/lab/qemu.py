"""QEMU's command line for a guest, and the QEMU process."""

import os
import signal
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.vm.lab.processes import start

PROGRAM = "qemu-system-x86_64"
ACCELERATORS = {
    "kvm": ("-accel", "kvm", "-cpu", "max"),
    # No cx16: under QEMU 7.2, a guest can panic with an impossible EFLAGS value in the slab
    # allocator's cmpxchg16b loop.
    "tcg": ("-accel", "tcg,tb-size=256", "-cpu", "qemu64,+rdrand,-cx16"),
}
"""QEMU's options for each accelerator. Emulation (TCG) limits its cache of translated code, which
could grow to 1 GiB per guest, and uses a plain CPU, because AVX, ERMS and SMAP emulate slowly.
"""
FAST_BOOT_PARAMETERS = (
    "mitigations=off",
    "init_on_alloc=0",
    "nokaslr",
    "norandmaps",  # Programs start three times as fast when the emulator can reuse translations.
    "rodata=off",
    "acpi=noirq",  # ACPI routing would take a third of a second per interrupt line.
    "cryptomgr.notests",
    "modprobe.blacklist=ata_generic,ata_piix,drm,floppy,i2c_piix4,kvm_amd,pcspkr,psmouse",
    "systemd.getty_auto=0",
)
"""Kernel parameters that speed up a guest. None of them affects md or the lab's disks."""


@dataclass(frozen=True, slots=True)
class Drive:
    """A raw image that a guest sees as a disk with this serial number."""

    image: Path
    serial: str
    shared: bool
    direct: bool
    """True if the image's file system on the host supports O_DIRECT."""
    throttle: str = ""
    """Further options of QEMU's -drive, such as throttling.iops-total=100."""
    scsi: bool = False
    """True for a SCSI disk, which can report medium errors. The guest must load its modules."""


@dataclass(frozen=True, slots=True)
class Machine:
    """The configuration of one guest. `folder` holds that guest's sockets and logs."""

    name: str
    folder: Path
    kernel: Path
    initramfs: Path
    accelerator: str
    memory_mib: int
    cpus: int
    mac: str
    drives: Sequence[Drive]
    append: str = ""
    launcher: Sequence[str] = ()
    """The words that precede the guest's command on the host, such as `env NAME=value`."""

    def socket(self, name: str) -> Path:
        return self.folder / f"{name}.sock"

    @property
    def console(self) -> Path:
        return self.folder / "console.log"

    def command(self) -> list[str]:
        """Return QEMU's command line."""
        return [
            *(*self.launcher, PROGRAM),
            *("-name", self.name, *ACCELERATORS[self.accelerator]),
            *("-m", str(self.memory_mib), "-smp", str(self.cpus)),
            *("-nodefaults", "-no-user-config", "-display", "none", "-no-reboot"),
            *("-kernel", str(self.kernel), "-initrd", str(self.initramfs)),
            *("-append", self._append()),
            *self._host_root(),
            *self._consoles(),
            *self._ports(),
            *self._network(),
            *(word for number, drive in enumerate(self.drives) for word in _disk(number, drive)),
        ]

    def _append(self) -> str:
        words = ["console=ttyS0", "loglevel=5", "panic=-1", "oops=panic", *FAST_BOOT_PARAMETERS]
        words += ["random.trust_cpu=on", "tsc=reliable", "no_timer_check"]
        words += ["net.ifnames=0", f"lab.dir={self.folder}", self.append]
        return " ".join(word for word in words if word)

    def _host_root(self) -> list[str]:
        share = "local,id=host,path=/,security_model=none,readonly=on,multidevs=remap"
        return ["-fsdev", share, "-device", "virtio-9p-pci,fsdev=host,mount_tag=host"]

    def _consoles(self) -> list[str]:
        serial = f"socket,id=console,path={self.socket('console')},server=on,wait=off"
        shell = f"socket,id=shell,path={self.socket('shell')},server=on,wait=off"
        return [
            *("-chardev", f"{serial},logfile={self.console},logappend=on"),
            *("-serial", "chardev:console"),
            *("-device", "virtio-serial-pci", "-chardev", shell),
            *("-device", "virtconsole,chardev=shell,name=lab.shell"),
        ]

    def _ports(self) -> list[str]:
        words = []
        for name in ("agent", "fence"):
            words += ["-chardev", f"socket,id={name},path={self.socket(name)}"]
            words += ["-device", f"virtserialport,chardev={name},name=lab.{name}"]
        return words

    def _network(self) -> list[str]:
        ends = (
            f"local.type=unix,local.path={self.socket('net-guest')}",
            f"remote.type=unix,remote.path={self.socket('net-switch')}",
        )
        card = f"virtio-net-pci,netdev=net,mac={self.mac},romfile="
        return ["-netdev", f"dgram,id=net,{','.join(ends)}", "-device", card]


def _disk(number: int, drive: Drive) -> list[str]:
    # With a disk's cache off, QEMU would flush the image after each write. No test cuts the host.
    cache = "none" if drive.direct else "unsafe"
    options = [f"file={drive.image},format=raw,if=none,id=disk{number},file.locking=off"]
    options += [f"cache={cache},discard=unmap", *([drive.throttle] if drive.throttle else [])]
    share = ",share-rw=on" if drive.shared else ""
    kind = "scsi-hd" if drive.scsi else "virtio-blk-pci"
    adapter = ["-device", "virtio-scsi-pci"] if drive.scsi else []
    device = f"{kind},drive=disk{number},serial={drive.serial}{share}"
    return ["-drive", ",".join(options), *adapter, "-device", device]


class Process:
    """A QEMU process. The kernel kills it if the lab's process dies first."""

    def __init__(self, machine: Machine) -> None:
        log = machine.folder / "qemu.log"
        self._log = log
        self._popen = start(machine.command(), log)

    @property
    def pid(self) -> int:
        return self._popen.pid

    @property
    def alive(self) -> bool:
        return self._popen.poll() is None

    def wait(self, timeout_s: float) -> bool:
        """Wait for the process to exit. Return False if it is still running after the timeout."""
        try:
            self._popen.wait(timeout_s)
        except subprocess.TimeoutExpired:
            return False
        return True

    def kill(self) -> None:
        """Send SIGKILL and wait until the process has exited."""
        if self.alive:
            self._popen.send_signal(signal.SIGKILL)
        self._popen.wait()

    def stop(self) -> None:
        """Send SIGSTOP and wait until all threads of the process have stopped."""
        self._popen.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WNOWAIT)

    def resume(self) -> None:
        self._popen.send_signal(signal.SIGCONT)

    def error_output(self) -> str:
        """Return QEMU's own output, which is usually an error message."""
        return self._log.read_text(errors="replace").strip() if self._log.exists() else ""
