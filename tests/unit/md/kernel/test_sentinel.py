"""Tests of when the `PollThread`, one thread for all kernel arrays, checks an array."""

import os
import queue
import threading
from contextlib import closing
from unittest.mock import MagicMock, Mock

import pytest

from mdcluster.core.model.changes import FailureKind
from mdcluster.md.kernel import poll_thread
from tests.support.md_builders import make_watcher
from tests.unit.md.driver_suite import TIMEOUT_S


class FakeArray:
    def __init__(self, checks, busy_checks=0):
        self.checks, self.busy_checks, self.closed = checks, busy_checks, threading.Event()

    def check(self, subscribe):
        self.checks.put((self, threading.current_thread()))
        self.busy_checks -= 1
        return self.busy_checks >= 0

    def close(self):
        self.closed.set()


@pytest.fixture
def watched(monkeypatch):
    """Yield a function that adds arrays to a sentinel. Write kernel messages to `watched.log`."""
    monkeypatch.setattr(poll_thread, "POLL_MS", 1)
    monkeypatch.setattr(poll_thread, "ROUND_ROBIN_BATCH_SIZE", 0)
    log, feed = os.pipe2(os.O_NONBLOCK | os.O_DIRECT)  # Each read gives one record, as in kmsg.
    init, one, added = poll_thread._Poller.__init__, poll_thread.PollThread(), []

    def with_log(poller, *args):
        init(poller, *args)
        poller._listen(log, poll_thread.MD_LOG_PREFIX)
        poller.has_kernel_events = True

    def start(*arrays):
        for array in arrays:
            added.append(array)
            one.add(array)
            assert array.checks.get(timeout=TIMEOUT_S)[0] is array
        return one

    monkeypatch.setattr(poll_thread, "KMSG", "/nonexistent")
    monkeypatch.setattr(poll_thread._Poller, "__init__", with_log)
    start.log = feed
    yield start
    for array in added:
        one.remove(array)
        assert array.closed.wait(TIMEOUT_S)
    os.close(log)
    os.close(feed)


def test_only_a_busy_array_is_checked_again(watched):
    checks = queue.SimpleQueue()
    idle, restless = FakeArray(checks), FakeArray(checks, busy_checks=20)
    watched(idle, restless)
    assert {checks.get(timeout=TIMEOUT_S)[0] for _ in range(20)} == {restless}


def test_a_message_of_md_has_all_checked_twice_by_one_thread(watched):
    checks = queue.SimpleQueue()
    arrays = [FakeArray(checks) for _ in range(50)]
    watched(*arrays)
    os.write(watched.log, b"6,512,9000,-;md/raid10: read error corrected (8 sectors)\n")
    found = [checks.get(timeout=TIMEOUT_S) for _ in range(100)]
    assert sorted(arrays.index(array) for array, _ in found) == sorted([*range(50)] * 2)
    assert len({thread for _, thread in found}) == 1


def test_a_message_that_names_an_array_has_only_that_one_checked(watched):
    checks = queue.SimpleQueue()
    other, named = FakeArray(checks), FakeArray(checks)
    one = watched(other, named)
    one.add(named, "md_data")
    assert checks.get(timeout=TIMEOUT_S)[0] is named
    for _ in range(3):
        os.write(watched.log, b"6,511,9000,-;md/raid1:md_new: active with 2 out of 2 mirrors\n")
        os.write(watched.log, b"6,512,9000,-;md/raid1:md_data: read error corrected (8 sectors)\n")
        assert [checks.get(timeout=TIMEOUT_S)[0] for _ in range(2)] == [named, named]


def test_the_slow_round_reaches_every_array(watched, monkeypatch):
    checks = queue.SimpleQueue()
    arrays = [FakeArray(checks) for _ in range(7)]
    one = watched(*arrays)
    monkeypatch.setattr(poll_thread, "ROUND_ROBIN_BATCH_SIZE", 2)
    monkeypatch.setattr(poll_thread, "ROUND_ROBIN_INTERVAL_MS", 1)
    one.wake(arrays[0])
    assert {checks.get(timeout=TIMEOUT_S)[0] for _ in range(20)} == set(arrays)


def test_a_check_reads_array_state_once(tmp_path, monkeypatch):
    """A second read would consume the notification of a first write that came in between."""
    (tmp_path / "array_state").write_text("clean\n")
    (tmp_path / "sync_action").write_text("frozen\n")
    array = Mock()
    array.md.configure_mock(state=Mock(running="ab"), read_only=False, rejects_writes=False)
    array.md.dir.path, array.table.members, array.table.in_sync_members = tmp_path, {}, []
    array.bad_blocks.unreadable, array.link.is_name_taken = (), False
    array.freezer.configure_mock(was_unfrozen=False, md_is_syncing=False)
    monkeypatch.setattr("os.pread", pread := Mock(return_value=b"clean\n"))
    with closing(make_watcher(array, Mock())) as watcher:
        assert not watcher.check(lambda _: True)
    assert pread.call_count == 1


def test_polls_resume_if_a_transition_hides_a_gate_s_second_report():
    array, thread = MagicMock(), MagicMock()
    member = MagicMock(failed=False, in_transition=True, gate_holds_io=True)
    array.table.members = {member.device: member}
    watcher = make_watcher(array, MagicMock(), thread=thread)
    watcher._reported_failures[member.device] = member, FailureKind.UNREACHABLE, 1
    assert not watcher._awaits_report(member)
    for _ in range(2):
        watcher.report_failures()
    assert watcher._awaits_report(member)
    thread.wake.assert_called_once_with(watcher)
