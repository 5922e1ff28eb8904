"""The wait for tasks that were preempted on their way into md.

The wait ends when no task can still be between md's check for a suspension and its counting of the
write (md.c, md_handle_request). Those few instructions never sleep. So a task is not stuck there if

* it sleeps, or has ended;
* it has used `PROGRESS_NS` of CPU time since the wait began; or
* its stack shows no block I/O, and its CPU time stands still. The stack of a task on a CPU cannot
  be trusted, but that task's CPU time advances as soon as it is preempted.

The kernel has such a wait (Tasks RCU), but offers it to no program. The helper process runs this
file, so it imports only the standard library.
"""

import os
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

PROGRESS_NS: Final = 5_000_000
"""This is more than a round of softirqs, which Linux may charge to the task that they interrupt."""
_GONE: Final = (FileNotFoundError, ProcessLookupError)
_FRAMES: Final = (b"md_handle_request", b"md_submit", b"submit_bio")
_READ_BYTES: Final = 8192

_lock = threading.Lock()
_last_began_ns: dict[str, int] = {}


def wait_for_preempted_tasks(proc: str) -> None:
    """Callers that arrive during a wait share the next one. `proc` is /proc."""
    called_ns = time.monotonic_ns()
    with _lock:
        if _last_began_ns.get(proc, 0) <= called_ns:
            began_ns = time.monotonic_ns()
            _wait(proc)
            _last_began_ns[proc] = began_ns


def _wait(proc: str) -> None:
    me = f"/{threading.get_native_id()}"
    first = {task: ns for task in _tasks(proc) if (ns := _cpu_time_if_awake(task)) is not None}
    left = {task: ns for task, ns in first.items() if not task.endswith(me)}
    while left:
        outside = {task for task in left if not _may_be_submitting(task)}
        time.sleep(PROGRESS_NS / 1e9)
        left = {
            task: ns
            for task, before_ns in left.items()
            if (ns := _cpu_time_if_awake(task)) is not None
            and ns - first[task] < PROGRESS_NS
            and not (task in outside and ns == before_ns)
        }


def _tasks(proc: str) -> Iterator[str]:
    for pid in filter(str.isdecimal, os.listdir(proc)):
        folder = f"{proc}/{pid}/task"
        with suppress(*_GONE):
            # Linux can leave a thread out of the list if an earlier one ends during the listing.
            threads = set(os.listdir(folder))
            while len(threads) > 1 and not threads <= (again := set(os.listdir(folder))):
                threads = again
            yield from (f"{folder}/{thread}" for thread in threads)


def _cpu_time_if_awake(task: str) -> int | None:
    """A task that is preempted as it leaves a wait has the state D, but no wait channel. With
    PREEMPT_RT, it can also sleep on the lock of the wait queue."""
    with suppress(*_GONE):
        state = _read(f"{task}/stat").rpartition(b") ")[2][:1]
        if state == b"R" or (state == b"D" and _read(f"{task}/wchan") in (b"0", b"finish_wait")):
            return int(_read(f"{task}/schedstat").split()[0])
    return None


def _may_be_submitting(task: str) -> bool:
    try:
        stack = _read(f"{task}/stack")
    except OSError:
        return True
    return any(frame in stack for frame in _FRAMES)


def _read(path: str) -> bytes:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return os.read(fd, _READ_BYTES)
    finally:
        os.close(fd)
