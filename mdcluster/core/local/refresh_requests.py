"""Requests for a new commit version of the arrays that this node has written to.

Application writes cause no commits, so an old copy of a member would look current. The writer
refreshes arrays in turn, but too rarely if there are many. A node therefore asks for a refresh when
its writes have not been followed by a commit. An array without writes needs none, since an old copy
has the same data. A node that stops or dies before it can ask causes a commit anyway.
"""

from mdcluster.core.env import Env
from mdcluster.core.events import WritesCounted
from mdcluster.core.local.proposer import Proposer
from mdcluster.core.model.changes import BumpEventCount
from mdcluster.core.model.ids import ArrayId, CommitVersion
from mdcluster.core.quorum.stable_state import StableState

DELAY_MS = 65_000
"""This exceeds the writer's refresh period, so a node of a small cluster never has to ask."""
PENDING_MAX = 32  # The remaining places in the proposer's queue are left to commands.


class RefreshRequests:
    def __init__(self, env: Env, stable_state: StableState, proposer: Proposer) -> None:
        self._env, self._stable_state, self._proposer = env, stable_state, proposer
        self._counts: dict[ArrayId, int | None] = {}
        # For each written array, its version at the first write, and when a refresh is due.
        self._unrefreshed: dict[ArrayId, tuple[CommitVersion, int]] = {}

    def on_writes_counted(self, event: WritesCounted) -> None:
        stored, now_ms = self._stable_state, self._env.now_ms
        self._unrefreshed = {
            array: since
            for array, since in self._unrefreshed.items()
            if since[0] == stored.version(array)
        }
        for array, count in event.counts:
            if count is None or count != self._counts.get(array, 0):
                self._unrefreshed.setdefault(array, (stored.version(array), now_ms + DELAY_MS))
            self._counts[array] = count
        if len(self._counts) > len(stored.entries):
            self._counts = {k: v for k, v in self._counts.items() if k in stored.entries}
        for array, (_, due_ms) in self._unrefreshed.items():
            if now_ms >= due_ms and self._may_ask(array):
                self._proposer.propose_internal(BumpEventCount(array), lambda *_: None)

    def _may_ask(self, array: ArrayId) -> bool:
        state = self._stable_state.array(array)
        writes = state is not None and not state.readonly and self._env.me in state.running
        has_room = len(self._proposer.pending) < PENDING_MAX
        return writes and has_room
