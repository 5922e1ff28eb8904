"""The checker of pairs: its lists are complete, and a pass leaves nothing out."""

from itertools import product

import pytest

from mdcluster.control.verbs import ARGS, ChangeArgs
from tests.walk.pairs.__main__ import shortfall
from tests.walk.pairs.events import EVENTS, WITHOUT_EVENT
from tests.walk.pairs.plan import IMPOSSIBLE, LAYOUTS, Case, pairs, triples
from tests.walk.pairs.play import Verdict
from tests.walk.pairs.states import STATES


def test_every_change_is_an_event_or_has_a_reason():
    changes = {verb for verb, args in ARGS.items() if issubclass(args, ChangeArgs)}
    sent = {verb for event in EVENTS.values() for verb in event.verbs}
    assert changes - sent == WITHOUT_EVENT.keys()


def test_the_impossible_cases_name_what_exists():
    assert not STATES.keys() & EVENTS.keys()
    for some, others, _ in IMPOSSIBLE:
        assert some | others <= {*STATES, *EVENTS, *LAYOUTS, "embedded"}


@pytest.mark.parametrize("driver", ["embedded", "kernel"])
@pytest.mark.extended
def test_a_pass_has_each_pair_once_and_six_passes_have_it_on_each_layout(driver):
    every = (Case(steps, layout) for steps in product(STATES, EVENTS) for layout in LAYOUTS)
    possible = {case for case in every if not case.obstacle(driver)}
    passes = [list(pairs(seed, driver)) for seed in range(6)]

    def meetings(cases):
        return {(name, case.layout) for case in cases for name in case.steps}

    for one in passes:
        assert sorted(case.steps for case in one) == sorted({case.steps for case in possible})
        assert meetings(one) == meetings(possible)
    assert set().union(*passes) == possible


def test_a_printed_triple_can_be_repeated():
    cases = list(triples(1, "kernel", list(pairs(1, "kernel")), 20))
    assert [len(case.steps) for case in cases] == [3] * 20
    assert [Case.parse(str(case)) for case in cases] == cases


def test_a_pass_is_incomplete_if_a_state_was_not_held_or_an_event_never_took_place():
    passed = dict.fromkeys(pairs(1, "embedded"), Verdict.PASSED)
    first = next(iter(passed))
    refused = {case: Verdict.REFUSED for case in passed if "add" in case.steps}
    assert shortfall(passed) == []
    assert shortfall(passed | {first: Verdict.NOT_HELD}) == [f"{first} was not held"]
    assert shortfall(passed | {first: None}) == ["some cases have not run"]
    assert shortfall(passed | refused) == ["add was refused in every state"]
