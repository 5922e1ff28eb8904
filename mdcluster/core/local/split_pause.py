"""Measurement of how long writes pause on this node while a member is split off as a snapshot."""

from dataclasses import dataclass

from mdcluster.core.effects import Apply, Effect, LeaveArray, ResumeWrites
from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ArrayId


@dataclass(slots=True)
class _Pause:
    began_ms: int
    ended_ms: int | None = None


class SplitPauses:
    def __init__(self, env: Env) -> None:
        self._env = env
        self._pauses: dict[ArrayId, _Pause] = {}

    def observe_effect(self, effect: Effect) -> None:
        if isinstance(effect, Apply) and isinstance(state := effect.entry.state, ArrayState):
            if state.is_splitting and self._env.me in state.running:
                self._pauses.setdefault(state.uuid, _Pause(self._env.now_ms))
            else:
                self._pauses.pop(state.uuid, None)
        elif self._pauses and isinstance(effect, ResumeWrites | LeaveArray):
            pause = self._pauses.get(effect.array)
            if pause is not None and pause.ended_ms is None:
                pause.ended_ms = self._env.now_ms

    def length_ms(self, array: ArrayId) -> int | None:
        """Return how long writes paused to split off a member; None if ongoing, 0 if no split."""
        pause = self._pauses.get(array, _Pause(0, 0))
        return None if pause.ended_ms is None else pause.ended_ms - pause.began_ms
