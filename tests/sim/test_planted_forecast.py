"""A forecast that leaves out one of its four questions must be caught promising a survival."""

from collections import Counter

import pytest

from mdcluster.core.rules.forecast import copies, quorum, successor
from mdcluster.core.rules.forecast.cables import VARIANTS
from mdcluster.core.rules.forecast.fences import FenceResult, Fences
from tests.sim.catching import seeds_for
from tests.sim.forecasts.judging import (
    MINIMUM_COUNTS,
    REPEATED_ELECTION,
    STOPS,
    SURVIVALS,
    WRONG_STOP,
    WRONG_SURVIVAL,
    WRONG_TIME,
    failures,
    score,
)
from tests.sim.forecasts.trial import LOSS_WEIGHTS, Draw

BUGS = {
    "forecast_needs_no_quorum": (quorum, "has_quorum", lambda _, side, __: bool(side.nodes)),
    "forecast_needs_no_fence": (Fences, "of", lambda *_: FenceResult(None, fenced_ms=6500)),
    "forecast_needs_no_copy": (copies, "start_refusal", lambda *_: None),
    "forecast_needs_no_successor": (successor, "unfitness", lambda *_: None),
}


@pytest.mark.parametrize("name", BUGS)
def test_is_caught(name, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(*BUGS[name])
        seeds = seeds_for(name, 200)
        seed = next((seed for seed in seeds if score(seed).counts[WRONG_SURVIVAL]), None)
    assert seed is not None, f"{name} was not caught"
    print(f'"{name}": {seed},')
    assert score(seed).errors == []


FOUND_WITH = Draw(
    (
        *("lost_lun", "lost_luns", "lost_idle_lun", "twin", "clone", "failed_member"),
        *("broken_agent", "broken_switch", "unreservable", "missing_method", "lost_witness"),
        *("no_service_agent", "failing_unit", "no_carrier", "drained", "suspended"),
    ),
    tuple(kind for kind in LOSS_WEIGHTS if kind not in VARIANTS),
)
"""The choices with which the seeds of `FOUND` tell their stories."""
FOUND = {
    "a new writer waits for an absent agent again": 200705535,
    "a handover to an unelectable owner pauses a shared array": 200706113,
    "a handover to an unelectable owner delays a move": 200707287,
    "either side may win a close tie": 200706202,
    "the winner of a tie yields in its turn": 200707962,
    "an owner without a copy takes the quorum with it": 200708804,
    "a handover closes the gate on a superblock write": 387,
    "each step of a placement waits for a heartbeat": 200710549,
    "a sync's bits wait at a closed error gate": 200710690,
    "a writer without disks hands over to an unelectable node": 200710694,
    "a handover for a sync repeats the wait for a missing member": 200720075,
    "a writer that is cut off leaves a failure on a witness without a vote": 200730573,
    "a raid10's first writes miss the lost disk": 200733879,
    "a host's blocks lie on one pair of a raid10": 200744306,
    "a node has left the array and returned": 200741431,
    "a handover restarts the watchdog's wait": 200734443,
    "the record of a failure waits for a fenced owner": 200750569,
    "only a node that cannot be elected could record a failure": 200753926,
}


@pytest.mark.parametrize("story", FOUND)
def test_a_seed_that_once_failed(story):
    assert score(FOUND[story], FOUND_WITH).errors == []


FOUND_LATER_WITH = Draw(
    (
        *("full_journal", "firewall", "lost_witness", "read_only_witness", "lost_lun", "lost_luns"),
        *("lost_idle_lun", "read_only_lun", "twin", "clone", "broken_driver", "broken_agent"),
        *("broken_switch", "unreservable", "no_service_agent", "failing_unit", "spread_volume"),
        *("no_carrier", "failed_start", "failed_member", "missing_method", "drained", "suspended"),
    ),
    tuple(LOSS_WEIGHTS),
)


def test_a_writer_without_gates_or_a_copy_fails_a_member_before_it_yields(monkeypatch):
    assert score(87, FOUND_LATER_WITH).errors == []
    monkeypatch.setattr(quorum, "_expendable", lambda *_: set())
    assert score(87, FOUND_LATER_WITH).counts[WRONG_SURVIVAL]


FOUND_WITH_ANY = {
    "a candidate that cannot write to the witness takes the votes": 7311213,
    "a candidate without a journal keeps the witness": 200813473,
    "a writer without a journal fences the only sound node": 200813224,
    "a writer without gates fails the disks that it has lost": 200813209,
    "a node without a journal is fenced for another array": 200814584,
    "a writer without a driver starts a sync during a takeover": 200814835,
    "the next writer does not hear the owner": 200815276,
    "a writer without a journal fails a member on the witness": 200817634,
    "a survivor without a journal holds up a preemption": 200820740,
    "a tie is decided before the failure of a shared member": 200823656,
    "two bidders keep each other off the witness": 200824203,
    "the last member is read-only for the writer, and its user cannot be elected": 201301235,
    "a survivor without a journal is fenced for the resync": 201305950,
}


@pytest.mark.parametrize("story", FOUND_WITH_ANY)
def test_a_seed_that_once_promised_too_much(story):
    assert not score(FOUND_WITH_ANY[story]).counts[WRONG_SURVIVAL]


WRONG_TIMES_FOUND = {
    "a new writer waits for the report of a candidate without a journal": 201311011,
    "a split vote lets the old writer win again": 201311216,
    "only the earliest bid wins the tie": 201309998,
    "a short pause begins between two writes": 201310878,
    "a node without a journal reboots, and must not bid": 201309913,
}


@pytest.mark.parametrize("story", WRONG_TIMES_FOUND)
def test_a_seed_that_once_had_a_wrong_time(story):
    assert score(WRONG_TIMES_FOUND[story]).errors == []


@pytest.mark.parametrize(
    ("counts", "passes"),
    [
        ({WRONG_STOP: 50}, True),
        ({WRONG_STOP: 51}, False),
        ({WRONG_SURVIVAL: 1}, False),
        ({WRONG_TIME: 1}, False),
        ({REPEATED_ELECTION: 5}, True),
        ({REPEATED_ELECTION: 6}, False),
        ({"defect twin": 0}, False),
    ],
)
def test_the_criteria_of_a_run(counts, passes):
    enough = dict.fromkeys(("seeds", STOPS, SURVIVALS, *MINIMUM_COUNTS), 1000)
    assert (failures(Counter(enough | counts)) == []) == passes
