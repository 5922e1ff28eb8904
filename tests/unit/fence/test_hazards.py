"""How a host finds its own hazards, and tells the core when they change."""

import asyncio

import pytest

from mdcluster.config.settings import Settings, parse_settings
from mdcluster.core.events import HazardsChanged
from mdcluster.core.model.hazards import FenceHazard
from mdcluster.daemon import fencing
from mdcluster.fence import hazards
from tests.support.fence_settings import WATCHDOG
from tests.unit.limits import LIMIT_S


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Return a function that writes one of the only programs on the search path."""
    monkeypatch.setenv("PATH", str(tmp_path))

    def write(name, text):
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)

    return write


def systemctl(reboot, sleep):
    return "systemctl", f"case $* in *sleep.target) echo {sleep} ;; *) echo {reboot} ;; esac"


@pytest.mark.parametrize(
    ("reboot", "sleep", "cures"),
    [
        ("10min", "masked", ["RebootWatchdogSec=off"]),
        ("0", "loaded", ["systemctl mask sleep.target"]),
        ("0", "masked", []),
        ("", "", []),
    ],
)
def test_systemd_settings_that_defeat_the_watchdog(install, reboot, sleep, cures):
    install("systemd-detect-virt", "exit 1")
    install(*systemctl(reboot, sleep))
    found = hazards.watchdog_problems(hazards.host_hazards(parse_settings(WATCHDOG)))
    assert all(cure in one for cure, one in zip(cures, found, strict=True))
    assert hazards.host_hazards(Settings()) == ()


def test_a_silent_systemd_cures_nothing(install):
    install("systemctl", "exit 1")
    assert hazards.with_systemd_hazards((FenceHazard.SLEEPS,)) == (FenceHazard.SLEEPS,)


@pytest.mark.parametrize(
    ("detector", "flags", "is_virtual"),
    [
        ("exit 0", "", True),
        ("exit 1", "hypervisor", False),
        ("", "hypervisor", True),
        ("", "", False),
    ],
)
def test_the_cpu_tells_only_without_systemd(
    install, tmp_path, monkeypatch, detector, flags, is_virtual
):
    if detector:
        install("systemd-detect-virt", detector)
    (tmp_path / "cpuinfo").write_text(f"flags : fpu {flags} sse\n")
    monkeypatch.setattr(hazards, "CPU_INFO", tmp_path / "cpuinfo")
    assert (FenceHazard.VIRTUAL in hazards.host_hazards(Settings())) == is_virtual


async def test_a_change_of_systemd_reaches_the_core(install, monkeypatch):
    install(*systemctl("10min", "masked"))
    monkeypatch.setattr(fencing, "HAZARDS_PERIOD_S", 0.01)
    events, before = asyncio.Queue(), (FenceHazard.SLEEPS, FenceHazard.VIRTUAL)
    task = asyncio.create_task(fencing.report_hazards(lambda: before, events.put_nowait))
    event = await asyncio.wait_for(events.get(), LIMIT_S)
    task.cancel()
    assert event == HazardsChanged((FenceHazard.FEEDS_IN_REBOOT, FenceHazard.VIRTUAL))
