"""The tables of transitions, and their diagrams in ARCHITECTURE.md."""

import pytest

from mdcluster.core.writer.sync.phases import TRANSITIONS, SyncEvent, SyncPhase
from tests.diagrams import MACHINES, PAGE, with_diagrams


def _reachable(transitions, *starts, without=None):
    """Return the phases to which `starts` lead if the event `without` never happens."""
    found = list(starts)
    for phase in found:
        found += {to for event, to in transitions[phase].items() if event != without} - {*found}
    return set(found)


@pytest.mark.parametrize("name", MACHINES)
def test_every_phase_is_reachable_and_can_reach_the_end(name):
    transitions, initial, final = MACHINES[name]
    assert _reachable(transitions, *initial) == set(type(final))
    assert [phase for phase in transitions if final not in _reachable(transitions, phase)] == []
    assert not transitions[final]


def test_a_sync_can_end_from_every_phase_without_being_stopped():
    for phase in SyncPhase:
        assert SyncPhase.DONE in _reachable(TRANSITIONS, phase, without=SyncEvent.STOP), phase


def test_every_event_of_a_sync_has_a_transition():
    assert {event for row in TRANSITIONS.values() for event in row} == set(SyncEvent)


def test_the_diagrams_are_up_to_date():
    text = PAGE.read_text(encoding="utf-8")
    assert text == with_diagrams(text), f"{PAGE.name} is stale: make generated"
