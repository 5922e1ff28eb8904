"""Fixes for the kernel settings that are unsafe with md or its error gates."""

from collections.abc import Iterator
from pathlib import Path

from mdcluster.control.remedies import HostRemedy
from mdcluster.daemon.tuning.fix import Fix, udev_fix
from mdcluster.host.blockdev import read_attribute

_TIMEOUT = "parameters/queue_if_no_path_timeout_secs"
_PANIC = "proc/sys/kernel/panic_on_warn"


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
