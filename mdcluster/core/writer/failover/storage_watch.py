"""Detects an owner that has lost its storage while another node still reaches a full copy.

The owner's error gates hold its I/O without a limit, so no member fails and no unit notices.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId, Incarnation
from mdcluster.core.rules.geometry import survives_without
from mdcluster.core.writer.commit.rounds import Round, Rounds

_OUTAGE_RETRY_TIMES: Final = 3
"""The owner's storage counts as lost when only other nodes have reached it for this many
`path_retry_ms`, or `retry_max_ms` if that is longer. Hosts regain their paths one by one."""


class Survey:
    """Finds out which of `nodes` reach a full copy of every array.

    Each in-sync member is probed once on each node. `nodes` must not be empty.
    """

    def __init__(
        self,
        rounds: Rounds,
        states: list[ArrayState],
        nodes: set[Incarnation],
        on_complete: Callable[[], None] = lambda: None,
    ) -> None:
        arrays = {member.device: state.uuid for state in states for member in state.in_sync}
        self._states, self._on_complete = states, on_complete
        self._pending = set(arrays)
        self._missing = {node: set(arrays) for node in nodes}
        for device, array in arrays.items():
            rounds.probe(array, device, nodes, partial(self._on_probed, device))

    def _on_probed(self, device: DeviceId, round_: Round, _: str) -> None:
        self._pending.remove(device)
        for node, reply in round_.replies.items():
            if not reply.problem:
                self._missing[node].remove(device)
        if self.is_complete:
            self._on_complete()

    @property
    def is_complete(self) -> bool:
        return not self._pending

    @property
    def nodes_with_copy(self) -> set[Incarnation]:
        return {
            node
            for node, missing in self._missing.items()
            if all(survives_without(state, *missing) for state in self._states)
        }


class StorageWatch:
    """Regularly probes the members on a failover's owner. While the owner reaches no full copy, the
    other candidates are probed too."""

    def __init__(self, env: Env, rounds: Rounds, owner: Incarnation) -> None:
        self._env = env
        self._rounds = rounds
        self._owner = owner
        self._survey: Survey | None = None
        self._next_survey_ms = env.now_ms + env.timing.retry_max_ms
        self.is_cut_off = False  # the owner has missed a full copy in the latest survey
        self._alone_since_ms: int | None = None
        self.is_lost = False

    def poll(self, states: list[ArrayState], others: set[Incarnation]) -> None:
        if self._survey is None and self._env.now_ms >= self._next_survey_ms:
            nodes = {self._owner, *others} if self.is_cut_off else {self._owner}
            self._survey = Survey(self._rounds, states, nodes)
        elif self._survey is not None and self._survey.is_complete:
            self._judge(self._survey.nodes_with_copy)
            self._survey = None

    def _judge(self, able: set[Incarnation]) -> None:
        now_ms, retry_ms = self._env.now_ms, self._env.timing.retry_max_ms
        self.is_cut_off = self._owner not in able
        self._next_survey_ms = now_ms + (retry_ms // 2 if self.is_cut_off else 2 * retry_ms)
        if not (able and self.is_cut_off):
            self._alone_since_ms, self.is_lost = None, False
        elif self._alone_since_ms is None:
            self._alone_since_ms = now_ms
        else:
            limit_ms = _OUTAGE_RETRY_TIMES * max(self._env.config.path_retry_ms or 0, retry_ms)
            self.is_lost = now_ms - self._alone_since_ms >= limit_ms
