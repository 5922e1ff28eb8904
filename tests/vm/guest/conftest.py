"""These tests break disks and arrays of the kernel that they run on: in a guest, nowhere else."""

import os

import pytest

from mdcluster.md.kernel import sentinel

if "LAB_GUEST" not in os.environ:
    collect_ignore_glob = ["test_*.py"]


@pytest.fixture(autouse=True)
def only_notifications(monkeypatch):
    """The slow round over all arrays would hide a change that wakes nobody."""
    monkeypatch.setattr(sentinel, "ARRAYS_PER_ROUND", 0)
