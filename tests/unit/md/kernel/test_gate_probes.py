"""The pace of the probes of many waiting error gates, and the listing of their events."""

import os
import struct
from unittest.mock import Mock

import pytest

from mdcluster.md.kernel.error_gates import gates as gates_module
from mdcluster.md.kernel.error_gates import probes
from mdcluster.md.kernel.error_gates.gates import Disk, ErrorGate, ErrorGates
from mdcluster.md.kernel.error_gates.state import (
    GateEvent,
    GatePhase,
    GatePolicy,
    GatePosition,
    GateState,
    Reachability,
)
from mdcluster.md.kernel.linux import dm_events
from mdcluster.md.results import DriverError

RETRY_MS = 5000


def looks_ms(gates, mirror, until_ms, *, reported=False):
    """Return when a gate looks at its dead disk, if `gates` gates are waiting."""
    state, times = GateState(GatePolicy(RETRY_MS), failure_reported=reported), [0]
    state.apply(GateEvent.PATH_ERROR, 0)
    while times[-1] < until_ms:
        times.append(times[-1] + probes.pause_ms(state, [mirror], gates, times[-1]))
    return times


@pytest.mark.parametrize("gates", [1, 5, 16, 512])
@pytest.mark.parametrize("mirror_since_ms", [0, 3000])
def test_a_failure_is_reported_as_early_with_many_gates_as_with_one(gates, mirror_since_ms):
    due_ms = mirror_since_ms + RETRY_MS
    times = looks_ms(gates, Reachability(mirror_since_ms, mirror_since_ms), due_ms + 250)
    assert times[-2:] == [due_ms, due_ms + 250]


@pytest.mark.parametrize(
    ("mirror", "reported"), [(Reachability(), False), (Reachability(0, 0), True)]
)
def test_waiting_gates_share_their_probes(mirror, reported):
    few, many = (
        gates * len(looks_ms(gates, mirror, 600_000, reported=reported)) for gates in (4, 16)
    )
    assert many < 1.5 * few


def test_a_disk_that_returns_wakes_all_waiting_gates(monkeypatch):
    monkeypatch.setattr(probes, "WAITING_GATES", waiting := probes.WaitingGates())
    routines = [Mock() for _ in range(20)]
    for routine in routines:
        waiting.note(routine, is_waiting=True)
    probe = probes.ReadProbe(Mock(side_effect=[True, False, False, True, False, True]), RETRY_MS)
    woken = []
    for _ in range(6):
        probe._read()
        woken.append({routine.run.call_count for routine in routines})
    assert woken == [{0}, {0}, {0}, {1}, {1}, {1}]


def test_a_probe_that_is_only_queued_proves_nothing(monkeypatch):
    monkeypatch.setattr(probes, "Routine", Mock())
    probe = probes.ReadProbe(lambda: False, RETRY_MS)
    probe.poll()
    assert not probe.has_looked_since(1)
    probe._read()
    assert probe.has_looked_since(1)


@pytest.mark.parametrize(
    ("has_returned", "phase"), [(True, GatePhase.RETRYING), (False, GatePhase.FAILING)]
)
def test_an_old_probe_does_not_fail_the_io_of_a_last_copy(monkeypatch, has_returned, phase):
    """With `no_path = fail`, the disk returns in time, between two of its gate's rare probes."""
    clock_ms, answers = Mock(return_value=1), Mock(return_value=False)
    for module in (probes, gates_module):
        monkeypatch.setattr(module, "Routine", Mock())
        monkeypatch.setattr(module, "monotonic_ms", clock_ms)
    monkeypatch.setattr(gates_module, "is_reachable", answers)
    device = Mock(member_is_gone=False, redirects_reads=False, guard=Mock(is_tripped=False))
    policy = GatePolicy(RETRY_MS, queue_if_no_path=False)
    gate = ErrorGate(Disk("/dev/x", (7, 1)), device, policy, GatePosition.OPEN)
    gate.is_last_copy = lambda: True
    gate.begin_outage()
    for clock_ms.return_value in (1000, RETRY_MS + 1):
        gate._probe_and_advance()
        assert gate.phase is GatePhase.OUTAGE
        gate._probe._read()
        answers.return_value = has_returned
    gate._probe_and_advance()
    assert gate.phase is phase


@pytest.mark.parametrize(("probe_age_ms", "is_failed"), [(200, False), (2000, True)])
def test_a_slow_pass_of_read_errors_fails_a_member_only_if_its_probe_hangs(
    monkeypatch, probe_age_ms, is_failed
):
    clock_ms = Mock(return_value=1)
    for module in (probes, gates_module):
        monkeypatch.setattr(module, "Routine", Mock())
        monkeypatch.setattr(module, "monotonic_ms", clock_ms)
    monkeypatch.setattr(gates_module, "is_reachable", lambda _: True)
    policy = GatePolicy(RETRY_MS, queue_if_no_path=False)
    gate = ErrorGate(Disk("/dev/x", (7, 1)), Mock(), policy, GatePosition.OPEN)
    gate.list_mirrors = lambda: [[Disk("/dev/y", (7, 2))]]
    gate.begin_outage()
    gate._probe._read()
    gate.handle(GateEvent.PROBE_ANSWERED)
    gate.begin_outage()
    gate._probe._began_ms = 2 * RETRY_MS
    clock_ms.return_value = 2 * RETRY_MS + probe_age_ms
    gate._report_failure_if_due(gate._probe.reachability)
    assert gate.state.failure_reported is is_failed


def test_a_disk_that_answers_again_is_prepared_before_its_gate_reopens(monkeypatch):
    clock_ms, answers, phases = Mock(return_value=1), Mock(), []
    for module in (probes, gates_module):
        monkeypatch.setattr(module, "Routine", Mock())
        monkeypatch.setattr(module, "monotonic_ms", clock_ms)
    monkeypatch.setattr(gates_module, "is_reachable", answers)
    device = Mock(member_is_gone=False, redirects_reads=False, guard=Mock(is_tripped=False))
    gate = ErrorGate(Disk("/dev/x", (7, 1)), device, GatePolicy(RETRY_MS), GatePosition.OPEN)
    gate.before_reopening = lambda: phases.append(gate.phase)
    gate.begin_outage()
    for clock_ms.return_value, answers.return_value in ((1000, False), (2000, True)):
        gate._probe._read()
        gate._probe_and_advance()
    assert (phases, gate.phase) == ([GatePhase.OUTAGE], GatePhase.RETRYING)


def test_a_gate_is_checked_after_its_own_events_and_after_a_check_that_failed(monkeypatch):
    every, gate, counts = ErrorGates(GatePolicy()), Mock(), [1, 1, 1, 2]
    every._gates[7, 1] = gate
    gate.check_paths.side_effect = [DriverError("no memory"), None, None]
    control = os.eventfd(1)  # It always shows an event.
    stop, stop_writer = os.pipe()

    def event_counts(*_):
        if len(counts) == 1:
            os.close(stop_writer)
        return {gate.device.name: counts.pop(0)}

    monkeypatch.setattr(gates_module.dm, "arm_poll", Mock())
    monkeypatch.setattr(dm_events, "event_counts", event_counts)
    every._run(control, stop)
    assert gate.check_paths.call_count == 3


def test_the_event_counters_follow_names_of_any_length():
    counts = {"m" * length: 1000 + length for length in range(1, 18)}
    reply = dm_events._HEADER.pack(4, 0, 0, 0, dm_events._HEADER.size, *[0] * 6, b"", b"")
    assert dm_events.parse(reply + bytes(16)) == {}
    for name, count in counts.items():
        padded = (name.encode() + b"\0").ljust(-(-(13 + len(name)) // 8) * 8 - 12, b"\0")
        next_bytes = 0 if name == max(counts) else 12 + len(padded) + 8
        reply += struct.pack("=QI", 0xFD00, next_bytes) + padded + struct.pack("=II", count, 0)
    assert dm_events.parse(reply) == counts
