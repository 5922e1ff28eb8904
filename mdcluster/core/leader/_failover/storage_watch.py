"""The detection of an owner that has lost an array's storage while another candidate has not.

The owner's error gates hold such I/O without a limit, so no member fails and no unit notices.
"""

from dataclasses import dataclass
from functools import partial
from typing import Final

from mdcluster.core.env import Env
from mdcluster.core.leader.commit.rounds import Round, Rounds
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId, Incarnation
from mdcluster.core.rules.geometry import survives_without

_OUTAGE_RETRY_TIMES: Final = 3
"""An outage must last this many `path_retry_ms`, since hosts regain their paths one by one."""


@dataclass(slots=True)
class _Survey:
    states: list[ArrayState]
    pending: set[DeviceId]
    missing: dict[Incarnation, set[DeviceId]]


class StorageWatch:
    """Probes the members on one owner, and on the other candidates once the owner misses a copy."""

    def __init__(self, env: Env, rounds: Rounds, owner: Incarnation) -> None:
        self._env = env
        self._rounds = rounds
        self._owner = owner
        self._next_probe_ms: int | None = env.now_ms + env.timing.retry_max_ms  # None in a survey
        self._owner_is_cut_off = False
        self._alone_since_ms: int | None = None
        self.is_lost = False

    def poll(self, states: list[ArrayState], others: set[Incarnation]) -> None:
        if self._next_probe_ms is None or self._env.now_ms < self._next_probe_ms:
            return
        self._next_probe_ms = None
        nodes = {self._owner, *others} if self._owner_is_cut_off else {self._owner}
        arrays = {member.device: state.uuid for state in states for member in state.in_sync}
        survey = _Survey(states, set(arrays), {node: set() for node in nodes})
        for device, array in arrays.items():
            self._rounds.probe(array, device, nodes, partial(self._on_probed, survey, device))

    def _on_probed(self, survey: _Survey, device: DeviceId, round_: Round, _: str) -> None:
        for node, missing in survey.missing.items():
            if node not in round_.replies or round_.replies[node].problem:
                missing.add(device)
        survey.pending.remove(device)
        if not survey.pending:
            self._judge(survey)

    def _judge(self, survey: _Survey) -> None:
        able = {
            node
            for node, missing in survey.missing.items()
            if all(survives_without(state, *missing) for state in survey.states)
        }
        now_ms, retry_ms = self._env.now_ms, self._env.timing.retry_max_ms
        self._owner_is_cut_off = self._owner not in able
        self._next_probe_ms = now_ms + (retry_ms // 2 if self._owner_is_cut_off else 2 * retry_ms)
        if not (able and self._owner_is_cut_off):
            self._alone_since_ms, self.is_lost = None, False
        elif self._alone_since_ms is None:
            self._alone_since_ms = now_ms
        else:
            limit_ms = _OUTAGE_RETRY_TIMES * max(self._env.config.path_retry_ms or 0, retry_ms)
            self.is_lost = now_ms - self._alone_since_ms >= limit_ms
