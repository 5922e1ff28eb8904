"""The VM benchmark's calculations: guest clock offsets, medians, saved rounds and tables."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.bench.figures import Figure
from tests.vm.bench import chunks, compare, gate, idle, machine, planned_move, resync, takeover
from tests.vm.bench.__main__ import FAMILIES, selected_comparisons, selected_families
from tests.vm.bench.clocks import Sample, clock_of
from tests.vm.bench.rounds import (
    RoundsError,
    SavedRun,
    format_number,
    median_row,
    merge_documents,
    numbers,
    parse,
    ratios,
)

SPAN = st.integers(0, 10**9)


@given(ahead=st.integers(-(10**15), 10**15), there=SPAN, back=SPAN, others=st.lists(SPAN))
def test_a_clock_is_known_within_its_error(
    ahead: int, there: int, back: int, others: list[int]
) -> None:
    """The error bound holds for any round-trip delays, and slower samples do not widen it."""
    samples = [Sample(0, there + ahead, there + back)]
    samples += [Sample(0, slow + ahead, there + back + slow) for slow in others]
    clock = clock_of(samples)
    assert abs(clock.ahead_ns - ahead) <= clock.error_ns
    assert clock.error_ns <= (there + back + 1) // 2
    assert abs(clock.on_host_ns(7 + ahead) - 7) <= clock.error_ns


def test_figures_are_chosen_by_prefix() -> None:
    assert selected_families(["takeover", "idle"]) == [
        "takeover-agent",
        "takeover-watchdog",
        "idle",
    ]
    assert selected_families([]) == list(FAMILIES)
    assert selected_families(["nothing"]) == []
    assert selected_families(["fail", "idle"]) == ["compare", "idle"]
    assert selected_comparisons(["fail", "idle"]) == ["fail"]
    assert selected_comparisons(["compare"]) == selected_comparisons([]) == list(compare.FIGURES)


def test_a_line_shows_the_median_and_the_range() -> None:
    figure = median_row("part", "what", [30.0, 1.25, 2.0], "ms", 15.0, note="so")
    assert (figure.value, figure.verdict) == (2.0, "met")
    assert figure.note == "1.25 to 30, n=3; so"


def test_numbers_keep_three_digits() -> None:
    assert [format_number(v) for v in (0.01234, 1.0, 99.96, 1234.5)] == [
        "0.0123",
        "1",
        "100",
        "1234",
    ]


def test_ratios_are_of_the_same_round() -> None:
    rounds = [{"a": 1.0, "b": 2.0}, {"a": 9.0, "b": 3.0}]
    assert ratios(rounds, "a", of="b") == [0.5, 3.0]


def test_a_round_that_lacks_a_number_spoils_a_ratio() -> None:
    rounds = [{"a": 1.0, "b": 2.0}, {"a": 9.0}]
    assert numbers(rounds, "b") == [2.0]
    with pytest.raises(ValueError, match="shorter"):
        ratios(rounds, "a", of="b")


def test_saved_rounds_come_back() -> None:
    document = SavedRun({"date": "2026-01-31"}, {"idle": [{"rss_mib": 40.0, "by": [1.0]}]})
    assert parse(document.text([])) == document


@pytest.mark.parametrize("text", ["", "{}", "[]", '{"facts": {}, "rounds": {"idle": [1]}}'])
def test_invalid_saved_rounds_are_refused(text: str) -> None:
    with pytest.raises(RoundsError, match="no rounds of this bench"):
        parse(text)


def test_runs_are_joined() -> None:
    one = SavedRun({"date": "today", "took": "1 s"}, {"idle": [{"rss_mib": 1.0}]})
    two = SavedRun({"date": "today", "took": "2 s"}, {"idle": [{"rss_mib": 2.0}], "machine": []})
    both = merge_documents([one, two])
    assert both.facts == {"date": "today", "took": "1 s; 2 s"}
    assert both.rounds == {"idle": [{"rss_mib": 1.0}, {"rss_mib": 2.0}], "machine": []}


def test_tables_compare_measurements_with_targets() -> None:
    loops = {"host_python_ms": 2.0, "guest_python_ms": 20.0}
    loops |= {"host_calls_ms": 1.0, "guest_calls_ms": 5.0}
    assert [figure.value for figure in machine.table([loops])] == [10.0, 5.0, 2.0]
    cost = {"rss_mib": 46.0} | dict.fromkeys(("writer_percent", "writer_bytes_s"), 1.0)
    cost |= dict.fromkeys(("follower_percent", "follower_bytes_s"), 2.0)
    cost |= {f"{idle.BASELINE}/{who}_percent": 1.25 for who in ("writer", "follower")}
    judged = [(line.value, line.verdict == "MISSED") for line in idle.table([cost]) if line.verdict]
    assert judged == [(46.0, True), (0.8, False), (1.6, True)]


def verdicts(figures: list[Figure]) -> dict[str, tuple[float, str]]:
    return {one.what: (one.value, one.verdict) for one in figures if one.verdict}


@pytest.mark.parametrize(
    ("key", "peer", "ours", "verdict"),
    [
        ("depth8_iops", "plain md", 96.0, "met"),
        ("resync_mib_s", "plain md", 98.0, "met"),
        ("resync_mib_s", "md-cluster", 92.0, "MISSED"),
        ("at40_longest_ms", "md-cluster", 9.0, "met"),
        ("faulty_ms", "md-cluster", 70.0, "MISSED"),
    ],
)
def test_ratios_to_a_peer_have_aims(key, peer, ours, verdict):
    table = compare.table([{f"mdcluster/{key}": ours, f"{peer}/{key}": 100.0}])
    assert verdicts(table) == {f"against {peer}": (ours / 100, verdict)}


def test_error_gates_are_compared_with_the_same_round_without_them():
    one = {f"{gate.WITHOUT}/{job}": 100.0 for job in gate.JOBS}
    one |= {f"{gate.WITH}/{job}": iops for job, iops in zip(gate.JOBS, (99, 95, 90), strict=True)}
    found = [(line.value, line.verdict) for line in gate.table([one]) if line.verdict]
    assert found == [(0.99, "met"), (0.95, "met"), (0.9, "MISSED")]


def test_without_peers_there_is_no_ratio():
    (line,) = compare.table([{"mdcluster/faulty_ms": 5.0}])
    assert (line.value, line.verdict) == (5.0, "")


LOG = """
[    8.000000] wall clock 1008.000000000
[    9.000000] md: resync of RAID array md_data
[    9.500000] md: md_data: resync interrupted.
[   11.000000] md: resync of RAID array md_data
[   14.500000] md: md_data: resync done.
"""


def test_a_resync_is_timed_across_its_interruptions():
    assert resync.copy_span_s(LOG) == (1009.0, 1014.5)
    with pytest.raises(AssertionError, match="no complete resync"):
        resync.copy_span_s(LOG.replace("done", "interrupted"))


def test_a_move_is_timed_by_the_senders_clocks():
    entries = (
        (planned_move.CLOCK_MARK, 10, "MONOTONIC", 8),
        ("md/raid1:md_data: active with 2 out of 2 mirrors", 13, "MONOTONIC", 10),
        ("Mounted srv-data.mount - mdcluster: array data.", 16, "REALTIME", 1015),
    )
    lines = [
        json.dumps(
            {"MESSAGE": text, f"_SOURCE_{clock}_TIMESTAMP": f"{sent_s}000000"}
            | {"__MONOTONIC_TIMESTAMP": f"{at_s}000000", "__REALTIME_TIMESTAMP": f"10{at_s}000000"}
        )
        for text, at_s, clock, sent_s in entries
    ]
    timeline = [(at_s, "node1", text) for at_s, text in planned_move.journal_events(lines)]
    rows = planned_move.table([planned_move.durations_s(timeline, 0.5)])
    assert [row.value for row in rows] == [12, 15, 3, 0.5, 2.5]
    log = "KERNEL - the kernel uevent\nKERNEL[1.5] add md_data\nUDEV  [2.0] add md_data\n"
    assert planned_move.logged_events(log) == [(1.5, "KERNEL add md_data"), (2, "UDEV add md_data")]


def test_a_takeover_is_compared_with_its_timeouts_and_suspended_range() -> None:
    one = {f"{kind}_s": 3.0 for kind in takeover.STEPS}
    one |= {"sync_moved_s": 6.6, "twice_kib": 64.0, "held_kib": 128.0}
    lines = {line.what: line for line in takeover.table(takeover.AGENT, [one])}
    assert round(lines["beyond what is set"].value, 3) == 0.1
    assert [line.value for line in lines.values() if line.verdict and line.aim == 1.0] == [0.5]
    by_watchdog = takeover.table(takeover.FENCING["watchdog"], [one])
    assert len(verdicts(by_watchdog)) == 1


@pytest.mark.parametrize("copied", [199.0, 201.0])
def test_only_what_was_dirty_may_be_copied(copied: float) -> None:
    one = {f"{kind}_s": 3.0 for kind in chunks.STEPS}
    one |= {"dirty_chunks": 200.0, "copied_chunks": copied}
    found = verdicts(chunks.table([one]))
    assert found["copied and not dirty"] == (1.0, "MISSED")
