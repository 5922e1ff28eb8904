"""The lock that keeps a dead embedded daemon from counting as fenced while its services run."""

import os

from mdcluster.fence import service_locks
from mdcluster.fence.service_locks import ServiceLocks, why_services_may_run


def left_by_a_dead_agent(path):
    locks = ServiceLocks(set())
    locks.hold_only({str(path)})
    assert "see the log" in why_services_may_run(path)
    os.close(locks._fds[str(path)])
    assert "no failover agent runs" in why_services_may_run(path)


def test_the_next_agent_releases_the_lock_of_services_that_are_down(tmp_path):
    left_by_a_dead_agent(path := tmp_path / "lock")
    ServiceLocks({str(path)}).hold_only(set())
    assert why_services_may_run(path) is None


def test_no_service_outlasts_a_reboot(tmp_path, monkeypatch):
    left_by_a_dead_agent(path := tmp_path / "lock")
    monkeypatch.setattr(service_locks, "read_boot_id", lambda: "the next boot")
    assert why_services_may_run(path) is None
