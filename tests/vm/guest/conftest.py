"""Fixtures for in-guest tests. The tests break disks and arrays, so they run only in a guest."""

import os

import pytest

from mdcluster.md.kernel import poll_thread

if "LAB_GUEST" not in os.environ:
    collect_ignore_glob = ["test_*.py"]


@pytest.fixture(autouse=True)
def no_periodic_poll(monkeypatch):
    """Disable the periodic poll of all arrays, which would hide a missing notification."""
    monkeypatch.setattr(poll_thread, "ROUND_ROBIN_BATCH_SIZE", 0)
