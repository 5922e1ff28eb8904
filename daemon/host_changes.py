"""Changes to the host: configuration files, systemd units and the watchdog's prerequisites."""

import os
import stat
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from glob import iglob
from pathlib import Path
from typing import Final

from mdcluster.control.provision import CommandResult, SetupError
from mdcluster.daemon.secret_files import private_mode
from mdcluster.fence.build import systemd_property
from mdcluster.host.files import Sync, replace_file
from mdcluster.host.programs import run_program

COMMAND_TIMEOUT_S: Final = 600
UNITS: Final = ("mdclusterd.service", "mdcluster-monitor.service", "mdcluster-check.timer")
SYSTEMD: Final = Path("/etc/systemd")
# The service loads softdog itself, because modules-load.d skips it where it is blacklisted.
_SOFTDOG_DROP_IN: Final = "[Service]\nExecStartPre=+modprobe softdog\n"
NO_REBOOT_WATCHDOG: Final = "[Manager]\nRebootWatchdogSec=off\n"


def run(command: Sequence[str]) -> CommandResult:
    done = run_program(command, COMMAND_TIMEOUT_S)
    return CommandResult(done.returncode, done.stdout, done.stderr)


def run_checked(*command: str) -> None:
    if (done := run(command)).code:
        raise SetupError(f"{' '.join(command)} failed: {done.err.strip() or done.out.strip()}")


def replace_with_backup(path: Path, text: str, *, private: bool = False) -> None:
    """Replace a file atomically and durably, and keep the old contents in a backup beside it."""
    path, data, mode = path.resolve(), text.encode(), 0o644
    owner = None
    if path.exists():
        if path.read_bytes() == data:
            return
        old = path.stat()
        mode, owner = stat.S_IMODE(old.st_mode), (old.st_uid, old.st_gid)
        backup = path.with_name(f"{path.name}.{time.strftime('%Y%m%dT%H%M%S')}.bak")
        if not backup.exists():
            os.link(path, backup)
    path.parent.mkdir(parents=True, exist_ok=True)
    mode = private_mode(mode) if private else mode
    staged = f".mdcluster-{os.getpid()}"
    replace_file(path, data, Sync.ALL, mode=mode, owner=owner, staged_name=staged)


def watchdog_users(proc: Path = Path("/proc")) -> Iterator[tuple[str, str]]:
    """Yield each open watchdog device with the name of the program that has it open."""
    for link in iglob(f"{proc}/[0-9]*/fd/*"):
        with suppress(OSError):  # The descriptor has just been closed.
            if (device := os.readlink(link)).startswith("/dev/watchdog"):
                yield device, (Path(link).parents[1] / "comm").read_text().strip()


def prepare_watchdog(device: Path) -> None:
    """Prepare the host for watchdog fencing, as `docs/guide/FENCING.md` describes."""
    if not device.exists() or Path("/sys/module/softdog").exists():
        replace_with_backup(SYSTEMD / "system/mdclusterd.service.d/softdog.conf", _SOFTDOG_DROP_IN)
        run_checked("modprobe", "softdog")
    replace_with_backup(SYSTEMD / "system.conf.d/mdcluster.conf", NO_REBOOT_WATCHDOG)
    if systemd_property("LoadState", "sleep.target") != "masked":
        run_checked("systemctl", "mask", "--no-reload", "sleep.target")
    run_checked("systemctl", "daemon-reload")


def start_units() -> None:
    try:
        run_checked("systemctl", "enable", "--now", *UNITS)
    except SetupError as error:
        log = run(["journalctl", "--unit", UNITS[0], "--lines=5", "--output=cat"]).out
        raise SetupError(f"{error}\n{log}") from None
    run_checked("sync", "--file-system", "/etc")  # Make `systemctl enable` survive a power cut.


def stop_units() -> None:
    run_checked("systemctl", "disable", "--now", *UNITS)
