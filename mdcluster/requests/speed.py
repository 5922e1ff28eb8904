"""Estimation of sync speeds from the positions seen in the last few seconds."""

from collections import deque
from dataclasses import dataclass, field

from mdcluster.core.model import ARRAYS_MAX, ArrayId

SPAN_MS = 10_000
SAMPLES_MAX = 64
SAMPLE_MIN_MS = 200


@dataclass(slots=True)
class _Track:
    serial: int
    seen: deque[tuple[int, int]] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))


class Speeds:
    """The recent positions of each array's sync. `note` records them, and `kib_per_s` uses them."""

    def __init__(self) -> None:
        self._tracks: dict[ArrayId, _Track] = {}

    def note(self, array: ArrayId, serial: int, position_sectors: int, now_ms: int) -> None:
        """Record a sync's position. A new `serial` means a new sync, and resets the samples."""
        track = self._tracks.get(array)
        if track is None or track.serial != serial:
            self._tracks.pop(array, None)
            while len(self._tracks) >= ARRAYS_MAX:
                del self._tracks[next(iter(self._tracks))]
            track = self._tracks[array] = _Track(serial)
        if track.seen and now_ms - track.seen[-1][0] < SAMPLE_MIN_MS:
            return
        track.seen.append((now_ms, position_sectors))
        while len(track.seen) > 2 and now_ms - track.seen[0][0] > SPAN_MS:
            track.seen.popleft()

    def kib_per_s(self, array: ArrayId, serial: int) -> int:
        """Return the mean speed over roughly the last `SPAN_MS`, or 0 with too few samples."""
        track = self._tracks.get(array)
        if track is None or track.serial != serial or len(track.seen) < 2:
            return 0
        (start_ms, start), (end_ms, end) = track.seen[0], track.seen[-1]
        return max(end - start, 0) * 1000 // 2 // max(end_ms - start_ms, 1)
