"""A node's probes of its own storage during a tie.

A host's network and storage often share an uplink. A node that has lost its peers therefore cannot
assume that it still has its disks, and a lost disk may hang instead of failing.
"""

from collections.abc import Iterable

from mdcluster.core.effects import ProbeMember
from mdcluster.core.env import Env
from mdcluster.core.events import Probed
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId


class StorageSurvey:
    def __init__(self, env: Env) -> None:
        self._env = env
        self._pending: dict[int, tuple[DeviceId, int]] = {}  # each probe's member and start
        self._answers: dict[DeviceId, bool | None] = {}  # None until the first probe has ended
        self._probed_ms: int | None = None

    def update(self, states: Iterable[ArrayState]) -> None:
        """Probe the in-sync members again, if that is due. Call this for as long as a tie lasts."""
        now_ms, period_ms = self._env.now_ms, self._env.timing.retry_max_ms
        if self._probed_ms is not None and now_ms - self._probed_ms < period_ms:
            return
        earlier = self._answers if self._is_current else {}
        self._answers, self._probed_ms = {}, now_ms
        busy = {device for device, _ in self._pending.values()}
        for state in states:
            for device in (member.device for member in state.in_sync):
                self._answers[device] = earlier.get(device)
                if device not in busy:
                    op = self._env.new_local_op()
                    self._pending[op] = device, now_ms
                    self._env.emit(ProbeMember(op, state.uuid, device))

    def on_probed(self, ev: Probed) -> None:
        device, _ = self._pending.pop(ev.op, (None, 0))
        if device in self._answers:
            self._answers[device] = not ev.problem

    @property
    def _is_current(self) -> bool:
        """Whether the answers belong to the present tie."""
        limit_ms = self._env.timing.retry_max_ms + self._env.timing.election_max_ms
        return self._probed_ms is not None and self._env.now_ms - self._probed_ms <= limit_ms

    @property
    def lost(self) -> frozenset[DeviceId]:
        """The members whose probe has failed, or is overdue."""
        since_ms = self._env.now_ms - self._env.timing.suspect_ms
        overdue = {device for device, began_ms in self._pending.values() if began_ms < since_ms}
        return frozenset(
            x for x, answer in self._answers.items() if answer is False or x in overdue
        )

    @property
    def reached(self) -> frozenset[DeviceId]:
        """The members that have answered during this tie."""
        answered = frozenset(x for x, answer in self._answers.items() if answer)
        return answered - self.lost if self._is_current else frozenset()
