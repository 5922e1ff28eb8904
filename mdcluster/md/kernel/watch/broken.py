"""Makes md show that it has given up on an array.

If the last copy fails a bitmap write, md rejects all further writes without counting them. But
`array_state` says "broken" only in place of "clean" (md.c, array_state_show), and an array with
external metadata does not become clean by itself. So it is marked clean after such an error. A
broken array stays so. Any other passes through write-pending once, as at its first write.
"""

import errno
import time
from collections import deque
from contextlib import suppress
from typing import Final

from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.error_gates.state import GatePhase
from mdcluster.md.kernel.poll_thread import FailedBitmapWrite
from mdcluster.md.results import DriverError
from mdcluster.scheduling.workers import monotonic_ms

ATTEMPTS: Final = 30
"""md refuses while writes are in flight. An array that keeps having some is not broken."""
PAUSE_S: Final = 1.0


class BrokenCheck:
    """`logged` has the kernel's records of failed bitmap writes, which name no array."""

    def __init__(self, array: KernelArray, logged: deque[FailedBitmapWrite]) -> None:
        self._array, self._logged = array, logged
        self._seen_s = self._due_s = time.monotonic()
        self._attempts_left = 0

    def is_needed(self) -> bool:
        for at_s, error in [one for one in self._logged if one.at_s > self._seen_s]:
            self._seen_s = at_s
            if error != errno.EIO or self._gets_path_errors():
                self._attempts_left = ATTEMPTS
        return (
            self._attempts_left > 0
            and self._array.table.was_degraded
            and not self._array.md.read_only
        )

    def _gets_path_errors(self) -> bool:
        return any(
            gate is None
            or gate.phase is GatePhase.FAILING
            or monotonic_ms() < gate.state.pass_errors_until_ms
            for gate in (member.gate for member in self._array.table.in_sync_members)
        )

    def attempt(self) -> None:
        if time.monotonic() < self._due_s:
            return
        self._due_s, array = time.monotonic() + PAUSE_S, self._array
        with array.admission.activation_lock, suppress(DriverError):
            state = array.md.dir.state
            if state == "write-pending" or array.table.io_waits_at_gate:
                return
            self._attempts_left -= 1
            if state in ("active", "active-idle"):
                array.md.dir.write("array_state", "clean")
            self._attempts_left = 0
