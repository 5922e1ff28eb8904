"""A limit on the superblock writes that the writer runs at once on its own behalf.

A change of writer or a dead node causes commits for every array. Started all together, they would
queue up in the daemons for seconds, ahead of any command or member failure. Every commit of an
array passes the superblock writes, so a limit there keeps all those queues short. It only delays
these writes, as a slow disk would. Arrays on which a dead node has left dirty chunks go first, and
so do those whose writes may be waiting for this commit.
While the writer still reads the slots to find those arrays, the others are written one at a time.
"""

from collections.abc import Callable, Iterable, Iterator

from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import BumpEventCount, DeferFence, EndSync, FailMember
from mdcluster.core.model.ids import ARRAYS_PER_MESSAGE_MAX
from mdcluster.core.writer.commit.pipeline import Pipeline

TIMER = "superblock pacer"
UNPACED_ARRAYS_MAX = ARRAYS_PER_MESSAGE_MAX
WRITES_MAX = 8
SLOW_WRITE_MS = 500
"""A write stops counting after this time, so that hung disks cannot hold up the other arrays."""


class SuperblockPacer:
    def __init__(self, env: Env, are_slots_unread: Callable[[], bool]) -> None:
        self._env = env
        self._are_slots_unread = are_slots_unread
        self._started_ms: dict[str, int] = {}
        self._waiting: dict[str, bool] = {}  # The value says whether the array goes first.

    def admit(self, pipeline: Pipeline, arrays: int) -> bool:
        """Return whether the write may start. If not, `due_keys` yields its key later."""
        if arrays <= UNPACED_ARRAYS_MAX:
            self._waiting.pop(pipeline.key, None)  # The cluster may just have shrunk.
            return True
        goes_first = _goes_first(pipeline) or self._waiting.get(pipeline.key, False)
        if self._has_room(goes_first=goes_first) or _is_urgent(pipeline):
            self._waiting.pop(pipeline.key, None)
            self._started_ms[pipeline.key] = self._env.now_ms
            return True
        self._waiting[pipeline.key] = goes_first
        self._set_timer()
        return False

    def put_first(self, keys: Iterable[str]) -> None:
        self._waiting |= {key: True for key in keys if key in self._waiting}

    def is_waiting(self, key: str) -> bool:
        return key in self._waiting

    def on_written(self, key: str) -> None:
        self._started_ms.pop(key, None)

    def due_keys(self) -> Iterator[str]:
        """Yield the waiting arrays in order, for as long as there is room."""
        while self._waiting and self._has_room(goes_first=any(self._waiting.values())):
            del self._waiting[key := max(self._waiting, key=self._waiting.__getitem__)]
            yield key
        if self._waiting:
            self._set_timer()

    def _set_timer(self) -> None:
        self._env.timers.set((TIMER,), min(self._started_ms.values()) + SLOW_WRITE_MS)

    def _has_room(self, *, goes_first: bool) -> bool:
        since_ms = self._env.now_ms - SLOW_WRITE_MS
        self._started_ms = {key: at for key, at in self._started_ms.items() if at > since_ms}
        limit = WRITES_MAX if goes_first or not self._are_slots_unread() else 1
        return len(self._started_ms) < limit


def _goes_first(pipeline: Pipeline) -> bool:
    """Return whether the members may differ, or a sync's last window awaits this commit."""
    state = pipeline.entry.state if pipeline.entry else None
    if isinstance(state, ArrayState) and any(slot.dirty for slot in state.slots):
        return True
    is_recommit = any(commit.proposal is None for commit in pipeline.unapplied)
    if is_recommit and isinstance(state, ArrayState) and (state.degraded or state.sync):
        return True  # The former writer may have left a failure or a window unfinished.
    return any(x.proposal and isinstance(x.proposal.change, EndSync) for x in pipeline.unapplied)


def _is_urgent(pipeline: Pipeline) -> bool:
    """Return whether a command or a member failure waits for the pipeline."""
    proposals = (*pipeline.queue, *(commit.proposal for commit in pipeline.unapplied))
    return any(
        one.origin is not None or isinstance(one.change, FailMember | DeferFence)
        for one in proposals
        if one is not None and not isinstance(one.change, BumpEventCount)
    )
