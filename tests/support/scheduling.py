"""A scheduler whose order of jobs a test can observe."""

import pytest

from mdcluster import _scheduler, workers


@pytest.fixture
def one_turn(monkeypatch):
    """Return a new scheduler with a single turn, which a job keeps even while it waits."""
    scheduler = _scheduler.Scheduler()
    for module in (_scheduler, workers):
        monkeypatch.setattr(module, "SCHEDULER", scheduler)
    monkeypatch.setattr(_scheduler, "TURNS_MAX", 1)
    monkeypatch.setattr(scheduler, "_end_turns_of_blocked_jobs", lambda *_, **__: None)
    return scheduler
