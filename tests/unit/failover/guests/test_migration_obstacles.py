"""The settings and volumes that keep a second host from opening a group's layers."""

import pytest

from mdcluster.core.model.failover import Action, Layer, LayerKind
from mdcluster.failover.guests import obstacles
from mdcluster.failover.host.commands import CommandOutcome
from mdcluster.failover.model.records import HostSetup, Job, Progress, Spec, VolumeSpec
from tests.support.failover_host import FakeHost

SPEC = Spec((VolumeSpec("pool"),), layers=(Layer(LayerKind.LVM, "guests"),), guests=("web",))
PLAIN = "  WARNING: any\n  db|-wi-ao----|linear\n  mail|-wi-------|striped\n"


class LvmHost(FakeHost):
    listing = CommandOutcome(0, PLAIN)

    async def run(self, *_):
        return self.listing

    async def obstacle(self, **settings):
        progress = Progress(Job("g", 1, Action.RUN, SPEC), HostSetup("a", **settings))
        return await obstacles.of_sharing(self.host, self, progress)


async def test_linear_and_striped_volumes_can_be_shared(tmp_path):
    assert await LvmHost(tmp_path).obstacle() is None


@pytest.mark.parametrize(
    "row",
    ["twi---tz--|thin-pool", "Vwi-aotz--|thin", "owi-aos---|linear", "swi-a-s---|linear"],
)
async def test_a_thin_volume_or_a_snapshot_cannot(tmp_path, row):
    (host := LvmHost(tmp_path)).listing = CommandOutcome(0, f"{PLAIN}  web|{row}\n")
    assert "guests/web" in await host.obstacle()


async def test_volumes_that_cannot_be_listed_are_not_shared(tmp_path):
    (host := LvmHost(tmp_path)).listing = CommandOutcome(5, "no such group")
    assert "lvs has failed" in await host.obstacle()


async def test_a_start_program_cannot_run_twice(tmp_path):
    assert "start_program" in await LvmHost(tmp_path).obstacle(start_program="/bin/true")
