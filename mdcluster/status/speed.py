"""Estimation of sync speeds from the positions seen in the last few seconds."""

from collections import deque
from dataclasses import dataclass, field

from mdcluster.core.model.ids import ARRAYS_MAX, ArrayId

AVERAGING_WINDOW_MS = 10_000
SAMPLES_MAX = 64
SAMPLE_INTERVAL_MIN_MS = 200  # the shortest interval between two samples


@dataclass(slots=True)
class _SyncSamples:
    sync_serial: int
    positions: deque[tuple[int, int]] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))


class SyncSpeeds:
    def __init__(self) -> None:
        self._samples: dict[ArrayId, _SyncSamples] = {}

    def record(self, array: ArrayId, serial: int, position_sectors: int, now_ms: int) -> None:
        """Record a sync's position. A new `serial` means a new sync, and resets the samples."""
        samples = self._samples.get(array)
        if samples is None or samples.sync_serial != serial:
            self._samples.pop(array, None)
            while len(self._samples) >= ARRAYS_MAX:
                del self._samples[next(iter(self._samples))]
            samples = self._samples[array] = _SyncSamples(serial)
        if samples.positions and now_ms - samples.positions[-1][0] < SAMPLE_INTERVAL_MIN_MS:
            return
        samples.positions.append((now_ms, position_sectors))
        while len(samples.positions) > 2 and now_ms - samples.positions[0][0] > AVERAGING_WINDOW_MS:
            samples.positions.popleft()

    def kib_per_s(self, array: ArrayId, serial: int) -> int:
        """Return the mean speed of the last `AVERAGING_WINDOW_MS`, or 0 with too few samples."""
        samples = self._samples.get(array)
        if samples is None or samples.sync_serial != serial or len(samples.positions) < 2:
            return 0
        (start_ms, start), (end_ms, end) = samples.positions[0], samples.positions[-1]
        return max(end - start, 0) * 1000 // 2 // max(end_ms - start_ms, 1)
