"""Drivers that were written for an earlier release: subclasses, proxies and independent ones."""

from dataclasses import replace

import pytest

from mdcluster.core.model.array import Mismatch, RepairPolicy, SyncKind
from mdcluster.md._interface import Driver
from mdcluster.md.driver import DriverError, MdDriver, ScrubbingSync
from mdcluster.md.embedded.driver import EmbeddedDriver
from mdcluster.md.kernel.driver import KernelDriver
from mdcluster.md.open import OpenedDriver
from mdcluster.md.scrub import Scrub
from tests.unit.md.driver_suite import ARRAY, BLOCK, SIZE_SECTORS, array, device
from tests.unit.md.embedded_lab import EmbeddedLab

MAJORITY = RepairPolicy(by_majority=True, saves=True)


def calls_of(protocol):
    return [name for name in vars(protocol) if not name.startswith("_")]


@pytest.mark.parametrize("base", [EmbeddedDriver, KernelDriver])
@pytest.mark.parametrize(
    ("method", "kind", "policy"),
    [("start_sync", SyncKind.RESYNC, None), ("start_repair", SyncKind.REPAIR, MAJORITY)],
)
async def test_a_sync_goes_through_the_override_of_a_subclass(tmp_path, base, method, kind, policy):
    called = []

    async def override(self, array, second, third):
        called.append(array)
        await getattr(base, method)(self, array, second, third)

    subclass = type("Subclass", (base,), {method: override})
    driver = subclass(tmp_path, print) if base is EmbeddedDriver else subclass(print)
    assert OpenedDriver(driver, "boot").driver is driver
    assert isinstance(driver, ScrubbingSync)
    with pytest.raises(DriverError, match="not assembled"):
        await driver.begin_sync(ARRAY, kind, 0, Scrub(policy))
    assert called == [ARRAY]


class Proxy:
    """Forwards the calls in `names`, and counts the syncs."""

    def __init__(self, inner, names):
        self.inner, self.names, self.syncs = inner, names, 0

    def __getattr__(self, name):
        if name not in self.names:
            raise AttributeError(name)
        return getattr(self.inner, name)

    async def start_sync(self, array, kind, position_sectors):
        self.syncs += 1
        await self.inner.start_sync(array, kind, position_sectors)


@pytest.mark.parametrize("protocol", [MdDriver, Driver])
async def test_a_foreign_driver_is_completed_and_keeps_the_safeguards(tmp_path, protocol):
    lab, damage = EmbeddedLab(tmp_path), b"x" * BLOCK
    proxy = Proxy(lab.driver, calls_of(protocol))
    lab.driver = OpenedDriver(driver=proxy, boot_id="boot").driver
    assert [name for name in calls_of(Driver) if not hasattr(lab.driver, name)] == []
    lab.put(device(0), 0, damage)
    await lab.start(replace(array(disks=3), mismatches=(Mismatch(0, 8, ((1, 2), (0,))),)))
    await lab.driver.set_bits(ARRAY, 0, 8)
    await lab.start_sync(SyncKind.BITMAP, 0)
    await lab.driver.slide_sync(ARRAY, SIZE_SECTORS, SIZE_SECTORS)
    await lab.driver.close()
    assert (proxy.syncs, lab.saved) == (1, [(device(0), 0, damage)])
