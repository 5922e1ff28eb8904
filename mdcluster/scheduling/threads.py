"""Runs a call that may hang in a thread of its own, so that the caller can stop waiting for it.

Nothing can interrupt such a call, so it goes on after the caller has given up. Its thread is a
daemon thread: unlike the thread of an executor, it never delays the exit of the process.

The thread starts at once, and inherits the CPU priority of the caller. There is no limit on the
number of threads, so a caller that repeats a call must see to it that hung ones do not pile up.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from functools import wraps
from typing import TypeVarTuple

Arguments = TypeVarTuple("Arguments")


@dataclass(frozen=True)
class StartedCall[T]:
    _thread: threading.Thread
    _results: list[T]  # It is empty until the call returns.

    def wait(self, limit_s: float | None = None) -> None:
        """Wait until the call ends, or for at most `limit_s`. A negative limit counts as zero."""
        self._thread.join(limit_s)

    def result_within[Default](self, limit_s: float, default: Default) -> T | Default:
        """Return the call's result, or `default` if it has crashed or does not end in time."""
        self.wait(limit_s)
        return self._results[0] if self._results else default


def start_call[*Arguments, T](
    call: Callable[[*Arguments], T], *arguments: *Arguments, name: str | None = None
) -> StartedCall[T]:
    """Start a call that handles its own errors, in a thread called `name`.

    An exception that escapes is a crash, even if nobody waits any more. It goes to
    `threading.excepthook`, through which the daemon stops the node.
    """
    results: list[T] = []

    @wraps(call)  # Python names a thread after its function if `name` is None.
    def work(*given: *Arguments) -> None:
        results.append(call(*given))

    thread = threading.Thread(target=work, args=arguments, name=name, daemon=True)
    thread.start()
    return StartedCall(thread, results)


def start_future[*Arguments, T](
    call: Callable[[*Arguments], T],
    *arguments: *Arguments,
    name: str | None = None,
    future: Future[T] | None = None,
) -> Future[T]:
    """Start a call, and return a future that gets its result or its exception.

    An exception is lost unless somebody asks the future for it. Pass a `future` of your own if it
    has to be stored somewhere before the call can end.
    """
    outcome: Future[T] = Future() if future is None else future

    def work() -> None:
        try:
            result = call(*arguments)
        except Exception as error:  # noqa: BLE001 - `Future.result` raises it.
            outcome.set_exception(error)
        else:
            outcome.set_result(result)

    start_call(work, name=name)
    return outcome
