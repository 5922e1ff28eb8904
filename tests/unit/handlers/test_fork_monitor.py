"""When the fork monitor scans the disks."""

from dataclasses import replace
from types import SimpleNamespace

from mdcluster.core.model.array import MemberState
from mdcluster.handlers import fork_monitor
from tests.unit.md.driver_suite import array, member

IN_SYNC, FAULTY, RECOVERING = MemberState.IN_SYNC, MemberState.FAULTY, MemberState.RECOVERING


async def scanned_ticks(monkeypatch, timeline):
    """`timeline` has, for each tick, the states of an array's second and third member."""
    now, scanned = SimpleNamespace(), []

    async def every(_):
        for now.tick, (second, third) in enumerate(timeline):
            members = member(0), member(1, second), member(2, third)
            now.state = replace(array(disks=3), members=members, active=False)
            yield

    async def scan(_):
        scanned.append(now.tick)
        return ()

    monkeypatch.setattr(fork_monitor, "every", every)
    detector = SimpleNamespace(entries=lambda: {"data": now}, scan=scan)
    await fork_monitor.ForkMonitor(detector).run()
    return scanned


async def test_each_failure_causes_a_scan_and_a_return_does_not(monkeypatch):
    timeline = [
        *[(IN_SYNC, IN_SYNC)] * 2,
        *[(FAULTY, IN_SYNC)] * 9,  # From tick 2, the pauses double.
        (RECOVERING, IN_SYNC),
        (RECOVERING, FAULTY),
    ]
    assert await scanned_ticks(monkeypatch, timeline) == [0, 2, 3, 5, 9, 12]
