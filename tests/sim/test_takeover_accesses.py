"""Every effect of a takeover has a trial or a reason, and the forecast needs every trial."""

import pytest

from mdcluster.core.rules.forecast.accesses import ACCESSES, TRIALS, Access, Trial
from mdcluster.core.rules.forecast.outcomes import LossKind
from tests.sim.catching import seeds_for
from tests.sim.forecasts.defects import BREAKERS
from tests.sim.forecasts.judging import WRONG_SURVIVAL, score
from tests.sim.forecasts.trial import Draw, run_trial

TAKEOVERS = Draw(losses=(LossKind.HOST, LossKind.SITE, LossKind.HOST_CABLE, LossKind.HOST_UPLINK))


def test_every_effect_of_a_takeover_is_listed():
    emitted = set().union(*(run_trial(seed, draw=TAKEOVERS).effects for seed in range(1, 41)))
    assert emitted <= ACCESSES.keys(), "list the accesses of these effects, each with its trial"
    assert {access for effect in emitted for access in ACCESSES[effect]} >= BREAKERS.keys()


def test_every_access_has_a_trial_or_a_reason():
    assert (
        {access for listed in ACCESSES.values() for access in listed} == TRIALS.keys() == {*Access}
    )


def test_the_simulator_breaks_every_access_that_has_a_trial():
    assert {access for access, one in TRIALS.items() if isinstance(one, Trial)} <= BREAKERS.keys()


@pytest.mark.parametrize("access", BREAKERS)
def test_a_forecast_without_the_trial_promises_too_much(access):
    name = f"untried_{access}"
    blind = Draw(BREAKERS[access], (LossKind.HOST,), untried=access)
    seeds = seeds_for(name, 400)
    seed = next((seed for seed in seeds if score(seed, blind).counts[WRONG_SURVIVAL]), None)
    assert seed is not None, f"nothing depends on the trial of {access}"
    print(f'"{name}": {seed},')
    assert score(seed, Draw(blind.defects, blind.losses)).errors == []
