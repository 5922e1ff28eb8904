"""A scheduler whose order of jobs a test can observe."""

import pytest

from mdcluster.scheduling import scheduler as scheduler_module
from mdcluster.scheduling import workers


@pytest.fixture
def one_turn(monkeypatch):
    """Return a new scheduler with a single turn, which a job keeps even while it waits."""
    scheduler = scheduler_module.Scheduler()
    for module in (scheduler_module, workers):
        monkeypatch.setattr(module, "SCHEDULER", scheduler)
    monkeypatch.setattr(scheduler_module, "TURNS_MAX", 1)
    monkeypatch.setattr(scheduler, "_end_turns_of_blocked_jobs", lambda *_, **__: None)
    return scheduler
