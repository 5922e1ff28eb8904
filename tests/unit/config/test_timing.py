"""Timing rules: accepted timings are safe, and each violation comes with a fix that works."""

from dataclasses import fields, replace
from fractions import Fraction
from pathlib import Path

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from mdcluster.core.timing import (
    CLOCK_TICK_MS,
    LEVEL_2_DEFAULTS,
    RULES,
    Timing,
    TimingRule,
    allowed_range,
    digest,
    safety_proof_text,
    suggest_fixes,
    violations,
    vote_delay_ms,
)
from mdcluster.core.watchdog_wait import spared_ms
from tests.timings import short_timing

PPM = 1_000_000
drifts = st.integers(1, 100_000)
spans = st.integers(1, 120_000)


@st.composite
def timings(draw: st.DrawFn) -> Timing:
    """Draw timings whose fields are each within their limits. The timings may violate rules."""
    return short_timing(
        **{f.name: draw(st.integers(*allowed_range(f.name))) for f in fields(Timing)}
    )


def test_defaults_are_safe() -> None:
    assert violations(Timing()) == violations(short_timing()) == []


def test_derived_spans() -> None:
    timing = short_timing()
    assert timing.lease_usable_ms == 499
    assert timing.sticky_ms == timing.withhold_ms == 502
    assert timing.io_lease_usable_ms == 698
    assert timing.watchdog_fence_ms is None


@pytest.mark.parametrize(("level", "fence_ms"), [(7, 66_905), (8, 56_293)])
def test_the_proof_gives_the_watchdogs_time_at_the_feature_level(level, fence_ms):
    timing = Timing(watchdog_ms=10_000)
    text = "\n".join(safety_proof_text(timing, spared_ms(timing, level)))
    assert f"watchdog_fence_ms = {fence_ms}:" in text


def test_the_watchdog_counts_three_times() -> None:
    timing = short_timing(watchdog_ms=10_000)
    assert violations(timing) == []
    sum_ms = 700 + 300 + 3 * 11_112 + 30_000  # A period is 10 s on a clock that is 10 % slow.
    fence_ms = timing.watchdog_fence_ms
    assert fence_ms is not None
    assert sum_ms * 1.004 < fence_ms < sum_ms * 1.0041 + 2


@given(drifts, spans)
def test_shrink_ends_early_and_stretch_ends_late(drift_ppm: int, span_ms: int) -> None:
    """Exact fractions check the slowest and the fastest clock, with one tick lost to rounding."""
    timing = short_timing(drift_ppm=drift_ppm)
    slow, fast = Fraction(PPM - drift_ppm, PPM), Fraction(PPM + drift_ppm, PPM)
    assert timing.shorten_for_drift(span_ms) / slow <= span_ms
    assert (timing.lengthen_for_drift(span_ms) - CLOCK_TICK_MS) / fast >= span_ms
    waited = (timing.on_any_clock(span_ms) - CLOCK_TICK_MS) / fast
    assert waited * slow >= span_ms


@given(drifts, st.integers(1, 60_000))
def test_two_gates_are_never_open_together(drift_ppm: int, lease_ms: int) -> None:
    """The worst case is a slow writer clock, a fast voter clock, no delay and one lost tick."""
    timing = short_timing(drift_ppm=drift_ppm, lease_ms=lease_ms)
    gate_shut = Fraction(timing.lease_usable_ms * PPM, PPM - drift_ppm)
    for wait_ms in (timing.sticky_ms, timing.withhold_ms):
        voter_free = Fraction((wait_ms - CLOCK_TICK_MS) * PPM, PPM + drift_ppm)
        assert gate_shut <= voter_free


@given(st.integers(1, 60_000), st.integers(1, 60_000))
def test_a_longer_lease_of_the_previous_incarnation_is_waited_for(
    before_ms: int, lease_ms: int
) -> None:
    timing = short_timing(lease_ms=lease_ms)
    assert vote_delay_ms(timing, before_ms) >= timing.withhold_ms
    assert vote_delay_ms(timing, before_ms) >= replace(timing, lease_ms=before_ms).withhold_ms


BROKEN = [
    (short_timing(heartbeat_ms=170), "lease survives two lost heartbeats"),
    (short_timing(election_min_ms=505), "election after lease expiry"),
    (short_timing(election_min_ms=505), "vote after restart"),
    (short_timing(election_max_ms=640), "split votes resolve"),
    (short_timing(suspect_ms=239), "suspicion tolerates a lost heartbeat"),
    (short_timing(suspect_ms=698), "suspicion before I/O lease expiry"),
    (short_timing(heartbeat_ms=240), "I/O lease survives two lost heartbeats"),
    (short_timing(evict_ms=700), "eviction after I/O lease expiry"),
    (short_timing(grace_ms=99), "grace covers draining writes"),
    (short_timing(watchdog_ms=1000, election_max_ms=1100), "watchdog outlasts an election"),
    (
        short_timing(watchdog_ms=10_000, lease_ms=701, election_min_ms=800),
        "I/O lease covers the writer lease",
    ),
    (short_timing(watchdog_ms=10_500), "watchdog in whole seconds"),
    (short_timing(apply_deadline_ms=1000), "apply_deadline outlasts eviction"),
    (short_timing(prepare_deadline_ms=1000), "prepare_deadline outlasts eviction"),
    (short_timing(probe_deadline_ms=1000), "probe_deadline outlasts eviction"),
    (short_timing(hold_deadline_ms=1000), "hold_deadline outlasts eviction"),
    (short_timing(probe_deadline_ms=5001), "probe within apply deadline"),
    (short_timing(device_timeout_ms=10_000), "write deadline before device timeout"),
    (short_timing(hold_target_ms=2501), "hold target below its deadline"),
    (short_timing(retry_min_ms=2001), "backoff grows"),
]


@pytest.mark.parametrize(("timing", "name"), BROKEN)
def test_each_broken_rule_is_reported(timing: Timing, name: str) -> None:
    told = [text for text in violations(timing) if text.startswith(f"{name}: ")]
    assert len(told) == 1
    assert "does not hold; " in told[0]
    assert any(
        line.startswith(f"{name}: ") and "VIOLATED" in line for line in safety_proof_text(timing)
    )


def test_every_inequality_has_a_case() -> None:
    """No timings can violate "single writer", because its spans are rounded to satisfy the rule."""
    assert {name for _, name in BROKEN} == {rule.name for rule in RULES} - {"single writer"}


def test_a_violation_says_what_to_change() -> None:
    (text,) = violations(short_timing(suspect_ms=200))
    assert text.startswith(
        "suspicion tolerates a lost heartbeat: 2 x heartbeat_ms = 240 <= suspect_ms = 200 does "
        "not hold; raise suspect_ms from 200 to at least 240, or lower heartbeat_ms from 120 to "
        "at most 100. "
    )


@given(timings(), st.sampled_from(RULES))
def test_each_suggested_fix_works_and_is_minimal(timing: Timing, rule: TimingRule) -> None:
    assume(not rule.is_satisfied(timing))
    for name, value in suggest_fixes(rule, timing):
        low, high = allowed_range(name)
        now = getattr(timing, name)
        assert low <= value <= high
        assert rule.is_satisfied(replace(timing, **{name: value}))
        step = 1 if value > now else -1
        assert not rule.is_satisfied(replace(timing, **{name: value - step}))


@given(timings())
def test_the_proof_agrees_with_the_violations(timing: Timing) -> None:
    violated = [line for line in safety_proof_text(timing) if "VIOLATED" in line]
    assert len(violated) == len(violations(timing))
    assert digest(timing) == digest(replace(timing))


@pytest.mark.parametrize("name", [f.name for f in fields(Timing)])
def test_values_out_of_limits_are_refused_by_name(name: str) -> None:
    low, high = allowed_range(name)
    for value in (low - 1, high + 1, -(10**9), 10**12):
        timing = short_timing(**{name: value})
        assert violations(timing) == [f"{name} = {value}: expected {low} to {high}"]
        assert any("VIOLATED" in line or "expected" in line for line in safety_proof_text(timing))


@pytest.mark.parametrize("name", LEVEL_2_DEFAULTS)
def test_the_digest_covers_every_field_of_level_2(name: str) -> None:
    changed = short_timing(**{name: getattr(short_timing(), name) + 1})
    assert digest(changed) != digest(short_timing())


def test_the_proof_states_the_main_numbers() -> None:
    text = "\n".join(safety_proof_text(short_timing(watchdog_ms=10_000)))
    for part in ("lease_usable_ms = 499", "vote delay = 502", "watchdog_fence_ms = "):
        assert part in text
    assert "VIOLATED" not in text


def test_the_proof_names_every_inequality() -> None:
    lines = safety_proof_text(Timing(watchdog_ms=10_000))
    assert {rule.name for rule in RULES} <= {line.partition(":")[0] for line in lines}


def test_the_example_of_the_manual_is_safe() -> None:
    text = (Path(__file__).parents[3] / "docs/reference/TIMEOUTS.md").read_text()
    example = text[text.index("    [timing]\n") :].partition("\n\n")[0]
    values = dict(line.split(" = ") for line in map(str.strip, example.splitlines()[1:]))
    assert violations(Timing(**{name: int(value) for name, value in values.items()})) == []
