"""The I/O threads that all members share, and the delivery of their results to the event loop.

Work never waits for a busy thread, so a hung disk cannot starve another disk. Each member's queue
limits its own number of threads. Idle threads exit.
"""

import asyncio
import os
import threading
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Final

from mdcluster.md.io.buffers import release_free_buffers

IDLE_THREAD_TIMEOUT_S: Final = 2.0
_Inbox = SimpleQueue[Callable[[], None]]
_idle_threads: list[_Inbox] = []  # reused newest first, so that surplus threads time out


def spawn(work: Callable[[], None]) -> None:
    """Run `work` in an idle or a new thread. Raise RuntimeError if no thread can be started."""
    try:
        inbox = _idle_threads.pop()
    except IndexError:
        inbox = SimpleQueue()
        threading.Thread(
            target=_run_worker_thread, args=(inbox,), name="md-io", daemon=True
        ).start()
    inbox.put(work)


def _run_worker_thread(inbox: _Inbox) -> None:
    while True:
        try:
            work = inbox.get(timeout=IDLE_THREAD_TIMEOUT_S)
        except Empty:
            with suppress(ValueError):  # raised if `spawn` has just given this thread work
                _idle_threads.remove(inbox)
                break
            continue
        work()
        del work
        _idle_threads.append(inbox)
    if not _idle_threads:
        release_free_buffers()


class CompletionQueue:
    """A queue of calls from threads to the event loop, which wakes once for many calls."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._calls: deque[tuple[Callable[[Any], object], object]] = deque()
        self._wakeup_pending = False
        self._fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        weakref.finalize(self, os.close, self._fd).atexit = False
        loop.add_reader(self._fd, self._run)

    def post(self, call: Callable[[Any], object], argument: object) -> None:
        """Schedule `call(argument)` on the event loop. Any thread may call this."""
        self._calls.append((call, argument))
        if not self._wakeup_pending:
            self._wakeup_pending = True
            os.eventfd_write(self._fd, 1)

    def _run(self) -> None:
        os.eventfd_read(self._fd)
        self._wakeup_pending = False
        while self._calls:
            call, argument = self._calls.popleft()
            call(argument)


_completions = weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, CompletionQueue]()


def completions_of(loop: asyncio.AbstractEventLoop) -> CompletionQueue:
    if loop not in _completions:
        _completions[loop] = CompletionQueue(loop)
    return _completions[loop]
