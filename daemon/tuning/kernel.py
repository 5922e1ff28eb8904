"""Fixes for the write caches and kernel settings that are unsafe with md or its error gates."""

from collections.abc import Iterator
from pathlib import Path

from mdcluster.control.remedies import HostRemedy
from mdcluster.daemon.tuning.fix import Fix, on_new_disk, udev_fix, udev_pattern, udev_write
from mdcluster.host.blockdev import read_attribute

_ATTRIBUTE = "scsi_disk/*/cache_type"
_WITHOUT_WRITE_CACHE = {"write back": "write through", "write back, no read (daft)": "none"}
_TIMEOUT = "parameters/queue_if_no_path_timeout_secs"
_PANIC = "proc/sys/kernel/panic_on_warn"


def cache_fixes(disk: Path) -> Iterator[Fix]:
    """Yield the fix of one path. Linux also saves the mode in the disk, if the disk can do that.

    Other disks switch the cache on again after a power cut, while Linux would still send no
    flushes. So a second rule repeats the change when the disk reports a reset.
    """
    wwid = udev_pattern(disk, "device/wwid")
    for attribute in disk.glob(f"device/{_ATTRIBUTE}") if wwid else ():
        if mode := _WITHOUT_WRITE_CACHE.get(read_attribute(attribute.parent, attribute.name)):
            rules = (
                f"{on_new_disk(wwid)}, {udev_write(f'device/{_ATTRIBUTE}', mode)}\n"
                'ACTION=="change", SUBSYSTEM=="scsi", ENV{SDEV_UA}=="POWER_ON_RESET_OCCURRED", '
                f'ATTR{{wwid}}=="{wwid}", {udev_write(_ATTRIBUTE, mode)}\n'
            )
            yield udev_fix(HostRemedy.CACHE, wwid, rules, attribute, mode)


def gate_fixes(root: Path) -> Iterator[Fix]:
    module = root / "sys/module/dm_multipath"
    if read_attribute(module, _TIMEOUT) not in ("", "0"):
        # Unlike modprobe.d, a rule also overrides the kernel's command line and the initramfs.
        event = f'ACTION=="add", SUBSYSTEM=="module", KERNEL=="{module.name}"'
        rule = f'{event}, ATTR{{{_TIMEOUT}}}="0"\n'
        yield udev_fix(HostRemedy.GATE_TIMEOUT, module.name, rule, module / _TIMEOUT, "0")
    if read_attribute(root, _PANIC) not in ("", "0"):
        file, text = "etc/sysctl.d/zz-mdcluster.conf", "kernel.panic_on_warn = 0\n"
        yield Fix(HostRemedy.PANIC, file, text, attribute=root / _PANIC, value="0")
