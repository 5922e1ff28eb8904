"""Drivers that were written for an earlier release: subclasses, proxies and independent ones."""

import asyncio
import contextvars
import copy
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock, patch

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


async def test_a_kernel_subclass_may_turn_a_sync_into_a_repair():
    class Subclass(KernelDriver):
        async def start_sync(self, array, kind, position_sectors):
            await self.start_repair(array, position_sectors, Scrub(MAJORITY))

    with pytest.raises(DriverError, match="not assembled"):
        await Subclass(print).begin_sync(ARRAY, SyncKind.REPAIR, 0, Scrub())


async def test_each_sync_keeps_its_policy_in_a_task_of_the_subclass(tmp_path):
    class Subclass(EmbeddedDriver):
        _begin_own_sync, context = AsyncMock(), None

        async def start_sync(self, *args):  # like a worker that the first call starts
            self.context = self.context or contextvars.copy_context()
            await asyncio.create_task(super().start_sync(*args), context=self.context)

    driver, policies = Subclass(tmp_path, print), [RepairPolicy(trusted=device(1)), MAJORITY]
    for policy in policies:
        await driver.start_repair(ARRAY, 0, Scrub(policy))
    await driver.start_sync(ARRAY, SyncKind.REPAIR, 0)
    used = [call.args[3].policy for call in driver._begin_own_sync.call_args_list]
    assert used == [*policies, RepairPolicy()]


async def test_a_proxy_of_the_embedded_driver_sees_each_limit(tmp_path):
    proxy = Proxy(EmbeddedDriver(tmp_path, print), calls_of(Driver))
    proxy.limit_sync = AsyncMock()
    await OpenedDriver(proxy, "boot").driver.slide_sync(ARRAY, 8, 16)
    proxy.limit_sync.assert_awaited_once_with(ARRAY, 8)


class Own(MdDriver, ScrubbingSync):
    """Inherits the protocols' empty methods, and uses two optional names for its own ends."""

    io_counters = 0

    def unreachable(self):
        return True


async def test_only_a_whole_optional_protocol_counts():
    driver = OpenedDriver(Own(), "boot").driver
    assert (driver.unreachable(), driver.io_counters()) == ([], ())
    for policy in (None, MAJORITY):
        assert await driver.begin_sync(ARRAY, SyncKind.REPAIR, 0, Scrub(policy)) is None


def test_a_program_reads_its_driver_back():
    opened = OpenedDriver(own := Own(), "boot")
    assert opened == OpenedDriver(own, "boot") and opened.driver in {own}
    assert isinstance(copy.deepcopy(opened).driver, Own)
    with patch.object(opened.driver, "arrays", return_value=(ARRAY,)):
        assert own.arrays() == (ARRAY,)
    assert own.arrays() is None


def test_a_listener_may_replace_its_callback(tmp_path):
    driver, listener = EmbeddedDriver(tmp_path, print), SimpleNamespace(member_failed=print)
    driver.listen(listener)
    listener.member_failed = Mock()
    driver._listeners[0].bad_sectors(ARRAY, ())
    driver._listeners[0].member_failed(ARRAY, device(0), "why")
    listener.member_failed.assert_called_once()
