"""The driver's own I/O in a change of an array. It bypasses md and the error gates.

If such a request hangs, the apply of the commit that fails its disk would wait behind it, and so
would the writes of every host. A read is therefore given up once a commit has dropped its member.
A write to a bitmap slot never is, since it could land after md has set further bits.
"""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager
from typing import Final

from mdcluster.core.model.ids import DeviceId
from mdcluster.md.results import DriverError
from mdcluster.scheduling.scheduler import start_at_once

DROPPED_READ_WAIT_S: Final = 1.0


class DirectIo:
    def __init__(self, is_dropped: Callable[[DeviceId], bool]) -> None:
        self._is_dropped = is_dropped
        self._requests: set[threading.Thread] = set()

    @property
    def is_outstanding(self) -> bool:
        return bool(self._requests)

    @contextmanager
    def outstanding(self) -> Iterator[None]:
        self._requests.add(caller := threading.current_thread())
        try:
            yield
        finally:
            self._requests.discard(caller)

    def read[T](self, device: DeviceId, path: str, read: Callable[[], T]) -> T:
        """Return the result of `read`. Raise DriverError if it hangs on a dropped member."""
        outcome: Future[T] = Future()

        def work() -> None:
            try:
                outcome.set_result(read())
            except Exception as error:  # noqa: BLE001 - `Future.result` raises it.
                outcome.set_exception(error)

        with self.outstanding():
            start_at_once(work)
            while wait([outcome], DROPPED_READ_WAIT_S).not_done:
                if self._is_dropped(device):
                    raise DriverError(f"{path} does not answer, and is no longer in use")
        return outcome.result()
