"""Finds this host's hazards (`core/model/hazards.py`), and names their cures. The calls block."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.config.settings import Settings
from mdcluster.core.model.hazards import FenceHazard, Hazards
from mdcluster.core.rules.cluster.hazards import watchdog_defect
from mdcluster.fence.build import systemd_property
from mdcluster.host.programs import run_program

CPU_INFO = Path("/proc/cpuinfo")
_TIMEOUT_S: Final = 5
_CURES: Final = {
    FenceHazard.VIRTUAL: "set up [fence] reservations or a fence agent",
    FenceHazard.SLEEPS: "run systemctl mask sleep.target",
    FenceHazard.FEEDS_IN_REBOOT: (
        "set RebootWatchdogSec=off in /etc/systemd/system.conf, and run systemctl daemon-reload"
    ),
}


def is_virtual_machine() -> bool:
    if (code := run_program(["systemd-detect-virt", "--vm"], _TIMEOUT_S).returncode) in (0, 1):
        return code == 0
    with suppress(OSError):  # The host has no systemd, so only the CPU can tell.
        return "hypervisor" in CPU_INFO.read_text(errors="replace").split()
    return False


def host_hazards(settings: Settings) -> Hazards:
    found = (FenceHazard.VIRTUAL,) if is_virtual_machine() else ()
    return with_systemd_hazards(found) if settings.fence.watchdog else found


def with_systemd_hazards(before: Hazards) -> Hazards:
    """Update the hazards that depend on systemd's settings. They stay if it does not answer."""
    found = set(before)
    for hazard, value, harmless in (
        (FenceHazard.FEEDS_IN_REBOOT, systemd_property("RebootWatchdogUSec"), ("0",)),
        (
            FenceHazard.SLEEPS,
            systemd_property("LoadState", "sleep.target"),
            ("masked", "not-found"),
        ),
    ):
        if value in harmless:
            found.discard(hazard)
        elif value:
            found.add(hazard)
    return tuple(sorted(found))


def watchdog_problems(hazards: Hazards) -> Iterator[str]:
    for hazard in hazards:
        if why := watchdog_defect((hazard,)):
            yield f"[fence] watchdog cannot fence this host: {why}; {_CURES[hazard]}"
