"""The write gate: the lease check before each superblock, ring, bitmap and resync write.

Guarantee: at most one node's write gate is open. The gate is closed by default. The core opens it
only on the writer and only until its lease ends, and no other node is elected before then. `check`
reads the clock right before each write, so the gate closes in time even if the event loop stalls.
No time daemon can slow that clock, and it runs while the machine sleeps. A write that has already
passed the check can still land late (`core/writer/former_writers.py`).

A node may always write its own bitmap slot and its own commit ring, so those writes skip the gate.
"""

from collections.abc import Callable

from mdcluster.errors import MdclusterError
from mdcluster.scheduling.clock import boottime_ms

GateCheck = Callable[[], None]
"""A write gate check, called right before a write. It raises WriteGateClosedError to forbid it."""


class WriteGateClosedError(MdclusterError):
    """A write was refused: this node is not the writer, or its lease has run out."""


class WriteGate:
    """The write gate. Only the core's effects open and close it. Any thread may call `check`."""

    def __init__(self, clock_ms: Callable[[], int] = boottime_ms) -> None:
        self._clock_ms = clock_ms
        # Term and deadline are replaced as one tuple, so that other threads never see a mix.
        self._term_and_deadline: tuple[int, int] = (0, 0)
        self._refused_count = 0

    def open(self, term: int, until_ms: int) -> None:
        """Allow writes until `until_ms`. Raise `WriteGateClosedError` for an outdated `term`."""
        if term < self._term_and_deadline[0]:
            raise WriteGateClosedError(
                f"write gate: cannot open term {term} after term {self._term_and_deadline[0]}"
            )
        self._term_and_deadline = (term, until_ms)

    def close(self) -> None:
        self._term_and_deadline = (self._term_and_deadline[0], 0)

    def check(self) -> None:
        term, until_ms = self._term_and_deadline
        now_ms = self._clock_ms()
        if now_ms < until_ms:
            return
        self._refused_count += 1
        if until_ms == 0:
            raise WriteGateClosedError("write refused: this node is not the writer")
        raise WriteGateClosedError(
            f"write refused: the lease of term {term} expired {now_ms - until_ms} ms ago"
        )

    @property
    def is_open(self) -> bool:
        return self._clock_ms() < self._term_and_deadline[1]

    @property
    def term(self) -> int:
        return self._term_and_deadline[0]

    @property
    def refused_count(self) -> int:
        return self._refused_count
