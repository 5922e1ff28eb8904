"""The activation of a failover's arrays on one node, and their deactivation.

A node that cannot activate them is passed over for a while. The others are tried first, so a slow
refusal never starves a node that would succeed.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import replace
from functools import partial
from typing import Final

from mdcluster.core.backoff import doubled
from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import StartArray, StopArray
from mdcluster.core.model.failover import Cause, Failover
from mdcluster.core.model.ids import ArrayId, Incarnation, NodeId
from mdcluster.core.model.reasons import Answer, ReplyState, Waiting
from mdcluster.core.rules.failover.lifecycle import best_node, is_readonly, join_epoch_of
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.pipeline import FailoverProposal

TIMER: Final = "failover"
_RETRY_MAX_MS: Final = 8000


def wake_in(env: Env, delay_ms: int) -> None:
    """Have the failovers reconciled within `delay_ms`. An earlier timer stays as it is.

    The next heartbeat would be too late, because the failovers' clients are waiting.
    """
    due_ms = env.timers.at_ms((TIMER,))
    if due_ms is None or env.now_ms + delay_ms < due_ms:
        env.set_timer_in((TIMER,), delay_ms)


class Placement:
    """Activates one failover's arrays on a node, or deactivates them, one proposal at a time."""

    def __init__(self, env: Env, commits: Commits, id_prefix: str) -> None:
        self._env = env
        self._commits = commits
        self._id_prefix = id_prefix
        self._serial = 0
        self._last_change: StartArray | StopArray | None = None  # None once it is done or refused
        self._resume_ms = 0
        self._node = ""  # the node that is being tried
        self._activated: set[ArrayId] = set()  # on that node
        self._refusal_counts: Counter[str] = Counter()
        self._stop_refusals = 0
        self._refused_array: ArrayId | None = None
        self._retry_ms: dict[str, int] = {}
        self._problems: dict[str, str] = {}
        self.refusals: dict[str, str] = {}  # why each node last failed to activate the arrays

    @property
    def problem(self) -> str:
        return "; ".join(why for _, why in sorted(self._problems.items()))

    @property
    def refused(self) -> Collection[str]:
        """The nodes that have failed to activate the arrays."""
        return self.refusals.keys()

    def place(
        self,
        failover: Failover,
        nodes: Mapping[str, Incarnation],
        states: list[ArrayState],
        unfit: Collection[str],
        doubted: Collection[str],
    ) -> Incarnation | None:
        """Choose one of `nodes`, and propose the next step in activating the arrays there.

        Return that node once all arrays are active on it, and None until then. `unfit` and
        `doubted` only lower a node's rank, as in `best_node`.
        """
        if self._node not in nodes:
            self._node = self._choose(failover, nodes, states, unfit, doubted)
            self._activated = set()
        if not self._node:
            return None
        node = nodes[self._node]
        missing = [state for state in states if not join_epoch_of(state, node)]
        # The array that was refused last goes first, or the others would keep changing nodes.
        missing.sort(key=lambda state: state.uuid != self._refused_array)
        if not missing:
            return node
        if missing[0].uuid in self._activated:
            self._pass_over(self._node, f"{self._node} has dropped {missing[0].name}; see its log")
        elif self.release(missing[:1]):
            array = missing[0].uuid
            start = StartArray(array, node=node.node, exclusive=True, run_after_wait=True)
            self._propose(replace(start, readonly=is_readonly(failover, array)))
        return None

    def share(self, node: Incarnation, states: list[ArrayState]) -> tuple[int, ...]:
        """Propose the next step in activating the arrays on `node` too.

        Return () until the node has all arrays. Then return its join epochs, the numbers that
        identify its present activation of each array.
        """
        name = self._node = self._env.name_of(node.node)
        missing = [state for state in states if not join_epoch_of(state, node)]
        if not missing:
            return tuple(join_epoch_of(state, node) for state in states)
        if missing[0].uuid in self._activated:
            self._pass_over(name, f"{name} has dropped {missing[0].name}; see its log")
        elif name not in self.refusals:
            start = StartArray(missing[0].uuid, node=node.node, exclusive=True, migrate=True)
            self._propose(replace(start, spread=True))
        return ()

    def release(self, states: list[ArrayState], only: NodeId | None = None) -> bool:
        """Propose the next deactivation of these arrays, on any node or just on the node `only`.

        Return True once nothing is left to deactivate. An array that is active only for a sync is
        left as it is, and does not count.
        """
        for state in states:
            nodes = [one.node for one in state.running if only in (None, one.node)]
            if nodes and not state.sync_only:
                self._propose(StopArray(state.uuid, nodes[0]))
                return False
        return True

    def _choose(
        self,
        failover: Failover,
        nodes: Mapping[str, Incarnation],
        states: list[ArrayState],
        unfit: Collection[str],
        doubted: Collection[str],
    ) -> str:
        suspect = failover.former_owner if failover.cause is Cause.STORAGE_LOST else ""
        counts = {
            name: self._refusal_counts[name]
            for name in nodes
            if self._env.now_ms >= self._retry_ms.get(name, 0)
        }
        if suspect in counts and suspect != failover.target:
            counts[suspect] += 1  # Losing the storage counts as one refusal.
        least = {name: nodes[name] for name in counts if counts[name] == min(counts.values())}
        return best_node(failover, least, states, self._env.sites, unfit, doubted) if least else ""

    def _propose(self, change: StartArray | StopArray) -> None:
        if self._env.now_ms < self._resume_ms:
            return
        # A repeated start keeps its ID, by which the wait for missing members is timed.
        if change != self._last_change:
            self._serial += 1
        self._last_change = change
        proposal_id, answer = f"{self._id_prefix}.{self._serial}", partial(self._on_answer, change)
        self._commits.propose(FailoverProposal(proposal_id, change, False, None, on_answer=answer))

    def _on_answer(self, change: StartArray | StopArray, answer: Answer) -> None:
        assert change.node is not None
        name, timing = self._env.name_of(change.node), self._env.timing
        if isinstance(answer, Waiting):
            self._resume_ms = self._env.now_ms + timing.retry_min_ms
            return
        self._last_change = None
        wake_in(self._env, timing.retry_min_ms)
        if answer is ReplyState.DONE:
            self._problems.pop(name, None)
            if isinstance(change, StartArray) and name == self._node:
                self._activated.add(change.array)
        elif isinstance(change, StartArray):
            self._refused_array = change.array
            self._pass_over(name, answer.text)
        else:
            # udev may have the device open for a moment, so the first retries come quickly.
            self._stop_refusals += 1
            self._node = ""  # The node that uses the array may be ready by now.
            delay_ms = doubled(timing.retry_min_ms, timing.retry_max_ms, self._stop_refusals)
            self._resume_ms = self._env.now_ms + delay_ms
            if delay_ms == timing.retry_max_ms:
                self._problems[name] = answer.text

    def _pass_over(self, name: str, why: str) -> None:
        delay_ms = doubled(self._env.timing.retry_max_ms, _RETRY_MAX_MS, self._refusal_counts[name])
        self._refusal_counts[name] += 1
        self.refusals[name] = why
        self._retry_ms[name], self._problems[name] = self._env.now_ms + delay_ms, why
        self._node = ""
