"""Calls that may hang: their results, their errors and their threads."""

import subprocess
import sys
import threading
from concurrent.futures import Future
from queue import SimpleQueue

import pytest

from mdcluster.scheduling.threads import start_call, start_future
from tests.unit.limits import LIMIT_S


@pytest.fixture
def release():
    """Yield the event that a hanging call waits for."""
    event = threading.Event()
    yield event
    event.set()


@pytest.fixture
def crashes(monkeypatch):
    seen = SimpleQueue()
    monkeypatch.setattr(threading, "excepthook", lambda crash: seen.put(crash.exc_type))
    return seen


def fail_after(event):
    event.wait()
    raise KeyError


@pytest.mark.parametrize("result", [7, 0, None])
def test_a_call_that_ends_in_time_gives_its_result(result):
    assert start_call(lambda given: given, result).result_within(LIMIT_S, "late") is result


@pytest.mark.parametrize("limit_s", [0.01, 0, -1])
def test_a_hanging_call_gives_the_default_and_goes_on(release, limit_s):
    call = start_call(release.wait)
    assert call.result_within(limit_s, "late") == "late"
    release.set()
    call.wait()
    assert call.result_within(limit_s, "late") is True


def test_an_exception_is_a_crash_even_after_the_caller_has_given_up(release, crashes):
    call = start_call(fail_after, release)
    call.wait(0)
    release.set()
    assert crashes.get(timeout=LIMIT_S) is KeyError
    assert call.result_within(LIMIT_S, "crashed") == "crashed"


def test_a_thread_has_the_given_name_or_that_of_its_function():
    def own_name():
        return threading.current_thread().name

    assert start_call(own_name, name="probe").result_within(LIMIT_S, "") == "probe"
    assert start_call(own_name).result_within(LIMIT_S, "").endswith(" (own_name)")
    assert start_future(own_name, name="probe").result(LIMIT_S) == "probe"


def test_a_future_gets_the_exception_and_nothing_crashes(release, crashes):
    future = start_future(fail_after, release, name="failing")
    (thread,) = (x for x in threading.enumerate() if x.name == "failing")
    assert not future.done()
    release.set()
    thread.join(LIMIT_S)
    assert isinstance(future.exception(0), KeyError)
    assert crashes.empty()


def test_the_future_of_the_caller_gets_the_result():
    future = Future()
    assert start_future(divmod, 7, 2, future=future) is future
    assert future.result(LIMIT_S) == (3, 1)


def test_hanging_calls_do_not_delay_the_exit():
    program = (
        "from threading import Event\n"
        "from mdcluster.scheduling.threads import start_call, start_future\n"
        "start_call(Event().wait)\n"
        "start_future(Event().wait)\n"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=LIMIT_S)
