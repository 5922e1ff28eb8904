"""The schedule for committing the progress of a sync."""

from mdcluster.core.env import Env

IDLE_CHECKPOINT_INTERVALS = 5  # multiplies `checkpoint_ms` while windows are large or rare
PENDING_CHECKPOINT_INTERVALS = 10  # multiplies `checkpoint_ms` while a checkpoint is uncommitted


class CheckpointSchedule:
    def __init__(self, env: Env, position_sectors: int) -> None:
        self._env = env
        self._proposed_ms = env.now_ms
        self._committed_sectors = self._proposed_sectors = position_sectors

    def note_committed(self, position_sectors: int) -> None:
        self._committed_sectors = max(self._committed_sectors, position_sectors)

    def is_due(self, complete_sectors: int, *, large_windows: bool) -> bool:
        intervals = IDLE_CHECKPOINT_INTERVALS if large_windows else 1
        if self._committed_sectors < self._proposed_sectors:
            intervals = PENDING_CHECKPOINT_INTERVALS
        waited = self._env.now_ms - self._proposed_ms >= self._env.timing.checkpoint_ms * intervals
        return waited and self._committed_sectors < complete_sectors

    def note_proposed(self, position_sectors: int) -> None:
        self._proposed_ms, self._proposed_sectors = self._env.now_ms, position_sectors
