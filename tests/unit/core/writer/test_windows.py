"""The size and pace of sync windows."""

import random
from dataclasses import replace
from statistics import median

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.core.config import NodeConfig
from mdcluster.core.env import Env
from mdcluster.core.local.activity import WriteActivity
from mdcluster.core.model.array import ArrayState, SyncLimits
from mdcluster.core.timing import Timing
from mdcluster.core.writer.sync.windows import (
    WindowPacer,
    min_duration_ms,
    next_window_size,
    window_end,
)
from tests.unit.core.samples import MIB_SECTORS, N1, running_array


@given(
    lo=st.integers(0, 64 * MIB_SECTORS - 1),
    size=st.integers(1, 64 * MIB_SECTORS),
    ten=st.booleans(),
    most=st.sampled_from([MIB_SECTORS - 1, MIB_SECTORS, 32 * MIB_SECTORS]),
)
def test_windows_are_never_empty_nor_beyond_the_end(
    lo: int, size: int, ten: bool, most: int
) -> None:
    """A window ends on a bitmap chunk (1 MiB here), unless a chunk exceeds the largest window."""
    state = running_array(level=10 if ten else 1)
    hi = window_end(state, lo, size, most)
    grain = MIB_SECTORS if most >= MIB_SECTORS else 128
    assert lo < hi <= 64 * MIB_SECTORS
    assert hi % grain == 0
    assert hi - lo <= max(size, grain)


@given(
    size=st.integers(4096, 65536),
    window=st.integers(8, 65536),
    held_ms=st.integers(0, 10**6),
)
def test_window_sizes_stay_within_their_limits(size: int, window: int, held_ms: int) -> None:
    limits = SyncLimits()
    after = next_window_size(size, min(window, size), held_ms, 100, limits)
    assert limits.window_min_sectors <= after <= limits.window_max_sectors
    if held_ms > 100:
        assert after <= size
    if held_ms <= 100 and window >= size:
        assert after == min(size * 5 // 4, limits.window_max_sectors) or held_ms > 75
        assert after >= size


def test_the_pace_keeps_the_speed() -> None:
    assert min_duration_ms(2048, 1024) == 1000
    assert min_duration_ms(2048, 0) == 0


class SyncModel:
    """A model of a sync on disks with a given speed, a fixed cost per window, and varying load."""

    def __init__(self, fixed_ms: int, mib_per_s: int, limits: SyncLimits | None = None) -> None:
        self.fixed_ms, self.mib_per_s = fixed_ms, mib_per_s
        self.env = Env(NodeConfig(N1, "one", Timing(), seed=1))
        self.pace = WindowPacer(self.env, limits or SyncLimits())
        self.suspended_ms: list[int] = []
        self._rng = random.Random(1)
        self._complete = 0
        self._announced_ms: dict[int, int] = {}

    def copy(self, windows: int) -> int:
        """Copy `windows` windows, announcing each one ahead, and return the speed in MiB/s."""
        begun_ms, begun = self.env.now_ms, self._complete
        state = replace(running_array(), size_sectors=1 << 40)
        for number in range(windows):
            if not self._announced_ms:
                self._announce_from(state, self._complete)
            hi = min(self._announced_ms)
            self._announce_from(state, hi)
            self.pace.on_copy_started()
            busy = 1.5 if number // 50 % 2 else 1.0
            copying_ms = (hi - self._complete) * 1000 / self.mib_per_s / MIB_SECTORS
            needed_ms = self.fixed_ms * self._rng.lognormvariate(0, 0.5) + copying_ms
            self.env.now_ms += int(needed_ms * busy)
            self.pace.on_copied(self._complete, hi)
            self.suspended_ms.append(self.env.now_ms - self._announced_ms.pop(hi))
            self._complete = hi
        return (self._complete - begun) * 1000 // MIB_SECTORS // (self.env.now_ms - begun_ms)

    def _announce_from(self, state: ArrayState, lo: int) -> None:
        hi = self.pace.window_end(state, lo)
        self._announced_ms[hi] = self.env.now_ms
        self.pace.on_suspend_requested(self._complete, hi, self.env.now_ms)


def test_windows_are_suspended_for_about_the_target_time() -> None:
    disks = SyncModel(fixed_ms=5, mib_per_s=150)
    disks.copy(50)
    assert disks.copy(400) > 100
    assert 80 <= median(disks.suspended_ms[50:]) <= 120


def test_no_trial_exceeds_the_greatest_window() -> None:
    limits = SyncLimits(2 * MIB_SECTORS, 3 * MIB_SECTORS, 2 * MIB_SECTORS)
    disks = SyncModel(fixed_ms=5, mib_per_s=150, limits=limits)
    ends = []
    for _ in range(40):
        before = disks._complete
        disks.copy(1)
        ends.append(disks._complete - before)
    assert max(ends) <= 3 * MIB_SECTORS


@pytest.mark.parametrize("fixed_ms", [60, 120, 200])
def test_disks_that_are_slow_to_flush_are_copied_all_the_same(fixed_ms: int) -> None:
    """Windows that copy for less than the fixed cost would barely shorten the suspension."""
    disks = SyncModel(fixed_ms, mib_per_s=150)
    disks.copy(50)
    assert disks.copy(400) > 30
    assert median(disks.suspended_ms[50:]) <= 6 * fixed_ms


def test_a_windows_duration_stays_below_its_deadline() -> None:
    disks = SyncModel(fixed_ms=1000, mib_per_s=20)
    disks.copy(50)
    disks.copy(200)
    assert median(disks.suspended_ms[50:]) <= disks.env.timing.hold_deadline_ms


def test_idle_nodes_get_nearly_the_speed_of_the_disks():
    """The fixed cost is only 5% of a 667 ms window, even if md does not run one window ahead."""
    disks = SyncModel(
        fixed_ms=30, mib_per_s=150, limits=SyncLimits(window_max_sectors=256 * MIB_SECTORS)
    )
    disks.pace.array_idle = True
    assert disks.copy(40) > 0.93 * 150
    assert 1200 < median(disks.suspended_ms) < max(disks.suspended_ms) < 1600, "two windows' time"
    disks.pace.array_idle = False
    disks.copy(10)
    assert max(disks.suspended_ms[42:]) < 500, "only the windows already announced are long"


@pytest.mark.parametrize("idle", [False, True])
def test_clean_windows_do_not_grow_to_the_limit(idle):
    env = Env(NodeConfig(N1, "one", Timing(), seed=1))
    pace, state = (
        WindowPacer(env, SyncLimits(window_max_sectors=1024 * MIB_SECTORS)),
        running_array(),
    )
    pace.array_idle, lo = idle, 0
    for _ in range(100):
        hi = pace.window_end(replace(state, size_sectors=1 << 40), lo)
        assert hi - lo <= 40 * MIB_SECTORS
        pace.on_copy_started()
        env.now_ms += 1
        pace.on_copied(lo, hi, 128)
        lo = hi


def test_a_limited_sync_on_fast_disks_interrupts_the_nodes_about_once_a_second():
    env = Env(NodeConfig(N1, "one", Timing(), seed=1))
    pace = WindowPacer(env, SyncLimits(speed_max_kib=20480))
    state, lo, starts_ms = replace(running_array(), size_sectors=1 << 40), 0, []
    for _ in range(40):
        starts_ms.append(env.now_ms)
        hi = pace.window_end(state, lo)
        pace.on_suspend_requested(lo, hi, env.now_ms)
        pace.on_copy_started()
        env.now_ms += 20 + 2 * (hi - lo) // MIB_SECTORS
        env.now_ms, lo = pace.on_copied(lo, hi), hi
    assert 800 <= (starts_ms[-1] - starts_ms[-21]) / 20 <= 1000


def test_a_speed_limit_keeps_windows_small_whatever_the_bitmap_chunk():
    pace = WindowPacer(Env(NodeConfig(N1, "one", Timing(), seed=1)), SyncLimits(speed_max_kib=5120))
    pace.array_idle = True
    for chunk_mib in (1, 16, 64):
        assert (
            pace.window_end(
                replace(running_array(), bitmap_chunk_sectors=chunk_mib * MIB_SECTORS), 0
            )
            == 5 * MIB_SECTORS
        )


def test_a_node_is_idle_five_seconds_after_its_last_write():
    activity = WriteActivity()
    samples = [(0, 0), (3, 100), (3, 5099), (3, 5100), (4, 5200), (None, 20_000), (None, 30_000)]
    seen = [activity.sample(*one) or activity.idle for one in samples]
    assert seen == [True, False, False, True, False, False, False]
