"""The dangers of a host whose kernel could start no writable array, or runs one without gates."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from mdcluster.config.settings import Settings
from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.host.blockdev import is_error_gate
from mdcluster.host.programs import run_program, system_program
from mdcluster.md.kernel.array import METADATA_TYPE
from mdcluster.md.kernel.error_gates.gates import MODULES as GATE_MODULES
from mdcluster.md.kernel.linux.preemption import require_visible_tasks
from mdcluster.md.kernel.linux.sysfs import external_arrays
from mdcluster.md.kernel.selftest.fixtures import TOOLS, is_installed
from mdcluster.md.kernel.selftest.record import SelfTestRecord, read_record
from mdcluster.md.results import DriverError

ROOT = Path("/")
_MODPROBE_TIMEOUT_S = 30


def kernel_dangers(settings: Settings, *, is_spectator: bool) -> list[Finding]:
    if settings.driver.kind != "kernel" or is_spectator:
        return []
    return errors(Topic.HOST, *_problems(settings.paths.state_dir), *_ungated_arrays())


def _problems(state_dir: Path) -> Iterator[str]:
    record = read_record(state_dir)
    if missing := [name for name in GATE_MODULES if not _has_module(name)]:
        yield (
            f"this kernel lacks the modules {', '.join(missing)}, so arrays cannot get error "
            "gates; install the package with the kernel's extra modules, or another kernel"
        )
    if record is None:
        missing = [tool for tool in TOOLS if not is_installed(tool)]
        if missing := missing + ([] if _has_module("loop") else ["the kernel module loop"]):
            yield f"the kernel's self-test cannot run; install {', '.join(missing)}"
    if problem := failed_self_test(record):
        yield problem
    if os.geteuid() == 0:  # Only root can read the stack of another task.
        try:
            require_visible_tasks(ROOT)
        except DriverError as error:
            yield str(error)


def _ungated_arrays() -> Iterator[str]:
    """Only a daemon of an earlier release can have started such an array."""
    for array in external_arrays(METADATA_TYPE, ROOT / "sys"):
        with suppress(DriverError):  # The array has just been stopped.
            in_use = (x for x in array.members() if x.slot >= 0 and "faulty" not in x.flags)
            is_writable = array.state not in ("clear", "inactive", "readonly")
            if is_writable and not all(is_error_gate(member.block_dir) for member in in_use):
                yield (
                    f"{array.name} runs without error gates, so a failing path can lose "
                    "acknowledged writes; remove [driver] error_gate and restart mdclusterd, and "
                    "if this remains, restart the array on this host"
                )


def failed_self_test(record: SelfTestRecord | None) -> str | None:
    if record is None or record.fault is None:
        return None
    return (
        f"this kernel has failed the self-test ({record.fault}), so it could lose writes; boot "
        "another kernel, or repeat the test with mdclusterd --self-test"
    )


def _has_module(name: str) -> bool:
    """Ask without loading the module. modprobe also knows the modules that are built in."""
    if (ROOT / "sys/module" / name).exists():
        return True
    command = [system_program("modprobe"), "--dry-run", name]
    return run_program(command, _MODPROBE_TIMEOUT_S).returncode == 0
