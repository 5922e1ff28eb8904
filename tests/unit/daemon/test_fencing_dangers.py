"""The states of fencing that stop an upgrade, and those that must not."""

from functools import partial

import pytest

from mdcluster.config.clusterips import parse_cluster_file
from mdcluster.config.settings import parse_settings
from mdcluster.core.model.hazards import FenceHazard
from mdcluster.daemon.checks import fencing
from mdcluster.fence.agent.metadata import AgentMetadata
from mdcluster.host import blockdev

KERNEL = "driver.kind = 'kernel'\n"
WATCHDOG = "timing.watchdog_ms = 10000\nfence.watchdog = '/dev/null'\n"
RESERVED = "fence.reservations = ['/dev/lun*']\n"
AGENT = "fence.agent = {command = '/bin/true', nodes = {a = {plug = 1}, b = {plug = 2}}}\n"
ONE_PLUG = AGENT.replace("plug = 2", "port = 1")
NODES = "192.0.2.1 a\n192.0.2.2 b\n"
SITES = "192.0.2.1 a site=east\n192.0.2.2 b site=west\n"


@pytest.fixture
def dangers(monkeypatch):
    def of(settings, *hazards, nodes=NODES, members=("/dev/lun",)):
        monkeypatch.setattr(fencing, "host_hazards", lambda _: hazards)
        monkeypatch.setattr(fencing, "why_forgetful", {"/dev/lun-forgetful": "it forgets"}.get)
        given = parse_settings(KERNEL + settings), parse_cluster_file(nodes), "a", members
        return "\n".join(one.text for one in fencing.fencing_dangers(*given))

    return of


@pytest.mark.parametrize(
    ("hazard", "cure"),
    [
        (FenceHazard.VIRTUAL, "reservations or a fence agent"),
        (FenceHazard.SLEEPS, "systemctl mask sleep.target"),
        (FenceHazard.FEEDS_IN_REBOOT, "RebootWatchdogSec=off"),
    ],
)
def test_a_watchdog_that_stops_counting_needs_another_method(dangers, hazard, cure):
    assert cure in dangers(WATCHDOG, hazard)
    assert not dangers(WATCHDOG + RESERVED, hazard)
    assert "site's loss" in dangers(WATCHDOG + AGENT, hazard, nodes=SITES)


@pytest.mark.parametrize("hazard", [FenceHazard.SLEEPS, FenceHazard.FEEDS_IN_REBOOT])
def test_an_agent_keeps_its_fallback_if_that_can_be_cured(dangers, hazard):
    assert "if the power switch fails with this host" in dangers(WATCHDOG + AGENT, hazard)
    assert not dangers(WATCHDOG + AGENT, hazard, FenceHazard.VIRTUAL)


def test_reservations_replace_a_watchdog_only_on_the_members_that_they_cover(dangers, tmp_path):
    (disk := tmp_path / "disk").touch()
    of = partial(dangers, members=(str(disk),))
    assert f"does not list the member {disk}" in of(WATCHDOG + RESERVED, FenceHazard.VIRTUAL)
    everywhere = RESERVED + "fence.reserve_all_members = true\n"
    assert f"reservations cannot fence: {disk}" in of(WATCHDOG + everywhere, FenceHazard.VIRTUAL)
    assert not of(WATCHDOG + RESERVED) + of(RESERVED, FenceHazard.VIRTUAL)


def test_an_agent_that_is_never_used_replaces_no_watchdog(dangers, monkeypatch):
    monkeypatch.setattr(fencing, "metadata_of", lambda _: AgentMetadata(self_unfencing=True))
    assert "needs unfencing" in dangers(WATCHDOG + AGENT, FenceHazard.VIRTUAL)
    assert not dangers(AGENT, FenceHazard.VIRTUAL)


def test_what_no_takeover_depends_on_stops_no_upgrade(dangers):
    assert not dangers(WATCHDOG)
    assert not dangers("", FenceHazard.VIRTUAL)
    assert not dangers(AGENT, FenceHazard.VIRTUAL, nodes=SITES)
    assert not dangers(WATCHDOG, FenceHazard.VIRTUAL, members=())
    assert not dangers(WATCHDOG, FenceHazard.VIRTUAL, nodes="192.0.2.1 a")


def test_forgetful_reservations_and_a_shared_plug(dangers):
    members = "/dev/lun", "/dev/lun-forgetful"
    assert "/dev/lun-forgetful: it forgets" in dangers(RESERVED, members=members)
    assert not dangers(RESERVED + WATCHDOG, members=members)
    assert "select the same machine" in dangers(ONE_PLUG)
    assert not dangers(ONE_PLUG + RESERVED)


def test_a_command_timeout_that_outlasts_the_fence(dangers, monkeypatch):
    monkeypatch.setattr(blockdev, "command_timeout_ms", lambda _: 180_000)
    assert "device_timeout_ms = 180000" in dangers(AGENT)
    assert not dangers("timing.device_timeout_ms = 180000\n" + AGENT)
