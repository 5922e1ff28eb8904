"""Fence providers that rely on elapsed time: they never confirm early, and report the time left."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.timing import Timing
from mdcluster.fence.passive import (
    RebootFence,
    WatchdogFence,
    confirm_by_reboot,
    confirm_by_watchdog,
)
from mdcluster.fence.provider import Confirmed, NotConfirmed

TIMING = Timing(watchdog_ms=10_000)
FENCE_MS = TIMING.watchdog_fence_ms or 0
INCARNATION = Incarnation(NodeId("u"), "boot")


def fence_request(heard_ms: int, succeeded_ms: int = NEVER) -> Fence:
    return Fence(INCARNATION, "c", heard_ms, succeeded_ms)


@given(st.integers(0, 1 << 40), st.integers(0, 100_000))
def test_the_watchdog_has_fired_after_its_time(heard_ms: int, later_ms: int) -> None:
    early = confirm_by_watchdog(
        TIMING, fence_request(heard_ms), heard_ms + FENCE_MS - 1 - later_ms % FENCE_MS
    )
    assert isinstance(early, NotConfirmed)
    late = confirm_by_watchdog(TIMING, fence_request(heard_ms), heard_ms + FENCE_MS + later_ms)
    assert isinstance(late, Confirmed)


def test_the_watchdog_provider_reports_the_time_left() -> None:
    said = confirm_by_watchdog(TIMING, fence_request(1000), 1000 + FENCE_MS - 1234)
    assert isinstance(said, NotConfirmed)
    assert said.why.startswith("1234 ms more, until the watchdog of c has reset it")


def test_without_watchdogs_time_proves_nothing() -> None:
    said = confirm_by_watchdog(Timing(), fence_request(0), 1 << 60)
    assert isinstance(said, NotConfirmed)
    assert "watchdog_ms is 0" in said.why


def test_a_reboot_proves_the_end_of_the_former_boot_once_its_writes_have_landed() -> None:
    landed_ms = TIMING.write_settle_ms
    assert isinstance(confirm_by_reboot(TIMING, fence_request(0), 1 << 60), NotConfirmed)
    early = confirm_by_reboot(TIMING, fence_request(0, 5000), 5000 + landed_ms - 7)
    assert isinstance(early, NotConfirmed)
    assert "c has rebooted; waiting 7 ms more" in early.why
    assert isinstance(
        confirm_by_reboot(TIMING, fence_request(0, 5000), 5000 + landed_ms), Confirmed
    )


@pytest.mark.parametrize("kind", [WatchdogFence, RebootFence])
async def test_the_providers_use_the_cores_clock(
    kind: type[WatchdogFence] | type[RebootFence],
) -> None:
    assert isinstance(await kind(TIMING, lambda: 0).fence(fence_request(0, 0)), NotConfirmed)
    assert isinstance(await kind(TIMING, lambda: 1 << 40).fence(fence_request(0, 0)), Confirmed)
