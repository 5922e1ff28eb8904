"""Tests of `flush_all`, which flushes members in parallel and must lose no error."""

import os
import threading

from mdcluster.md.kernel.linux.flush_all import flush_all
from tests.unit.limits import LIMIT_S


def test_all_are_flushed_at_once(tmp_path, monkeypatch):
    together = threading.Barrier(3, timeout=LIMIT_S)
    monkeypatch.setattr(os, "fsync", lambda _: together.wait())
    assert flush_all([str(tmp_path), __file__, os.devnull]) is None


def test_a_failure_in_another_thread_is_reported(tmp_path):
    gone = str(tmp_path / "gone")
    assert flush_all([str(tmp_path), gone]) == f"{gone}: flush: No such file or directory"
