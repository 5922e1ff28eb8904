"""Conversion of a guest's CLOCK_MONOTONIC, which starts at its boot, to the host's."""

import time
from collections.abc import Iterable
from dataclasses import dataclass

from tests.vm.lab import Guest

SAMPLE_COUNT = 15
"""How often a guest's clock is read. The fastest round trip gives the smallest error."""


@dataclass(frozen=True, slots=True)
class Sample:
    """A reading of the guest's clock, and the host's clock just before and after it."""

    before_ns: int
    guest_ns: int
    after_ns: int


@dataclass(frozen=True, slots=True)
class GuestClock:
    """How far a guest's clock is ahead of the host's, and the maximum error of that offset."""

    ahead_ns: int
    error_ns: int

    def on_host_ns(self, guest_ns: int) -> int:
        """Convert a time on the guest's clock to the host's clock."""
        return guest_ns - self.ahead_ns


def clock_of(samples: Iterable[Sample]) -> GuestClock:
    """Estimate the offset from the fastest sample. The error is at most half of its round trip."""
    best = min(samples, key=lambda one: one.after_ns - one.before_ns)
    middle_ns = (best.before_ns + best.after_ns) // 2
    return GuestClock(best.guest_ns - middle_ns, (best.after_ns - best.before_ns + 1) // 2)


def measure_offset(guest: Guest) -> GuestClock:
    """Measure the guest's clock offset. Call this just before use, as emulated clocks drift."""
    return clock_of(_take_sample(guest) for _ in range(SAMPLE_COUNT))


def _take_sample(guest: Guest) -> Sample:
    before_ns = time.monotonic_ns()
    guest_ns = guest.clock_ns()
    return Sample(before_ns, guest_ns, time.monotonic_ns())
