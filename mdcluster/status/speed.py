"""Estimation of sync speeds from the positions seen in the last few seconds."""

from collections import deque
from dataclasses import dataclass, field

from mdcluster.core.model.ids import ARRAYS_MAX, ArrayId

AVERAGING_WINDOW_MS = 10_000
SAMPLES_MAX = 64
SAMPLE_MIN_MS = 200


@dataclass(slots=True)
class _SyncSamples:
    serial: int
    seen: deque[tuple[int, int]] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))


class SyncSpeeds:
    def __init__(self) -> None:
        self._samples: dict[ArrayId, _SyncSamples] = {}

    def record(self, array: ArrayId, serial: int, position_sectors: int, now_ms: int) -> None:
        """Record a sync's position. A new `serial` means a new sync, and resets the samples."""
        pipeline = self._samples.get(array)
        if pipeline is None or pipeline.serial != serial:
            self._samples.pop(array, None)
            while len(self._samples) >= ARRAYS_MAX:
                del self._samples[next(iter(self._samples))]
            pipeline = self._samples[array] = _SyncSamples(serial)
        if pipeline.seen and now_ms - pipeline.seen[-1][0] < SAMPLE_MIN_MS:
            return
        pipeline.seen.append((now_ms, position_sectors))
        while len(pipeline.seen) > 2 and now_ms - pipeline.seen[0][0] > AVERAGING_WINDOW_MS:
            pipeline.seen.popleft()

    def kib_per_s(self, array: ArrayId, serial: int) -> int:
        """Return the mean speed of the last `AVERAGING_WINDOW_MS`, or 0 with too few samples."""
        pipeline = self._samples.get(array)
        if pipeline is None or pipeline.serial != serial or len(pipeline.seen) < 2:
            return 0
        (start_ms, start), (end_ms, end) = pipeline.seen[0], pipeline.seen[-1]
        return max(end - start, 0) * 1000 // 2 // max(end_ms - start_ms, 1)
