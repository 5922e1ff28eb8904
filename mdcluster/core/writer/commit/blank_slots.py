"""Freeing a fenced node's bitmap slot without a resync, if the slot has no bits.

A resync that finds nothing to copy still takes two commits, which adds up over hundreds of arrays.
So the writer of a large cluster reads the slot first, and `EndIncarnation` frees a blank one.

* The read begins after the fence, so no bit can arrive later.
* Every member that can have a bit is read, as the array lacks none and has no sync to do.
* The result holds only while the array's state is the one that was read.
* The repair after a crash stays due, because it covers writes that have no bit.

If a read fails or is slow, the slot counts as dirty.
"""

from dataclasses import replace

from mdcluster.core.effects import ReadSlot
from mdcluster.core.env import Env
from mdcluster.core.events import SlotRead
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ArrayId, Incarnation
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.geometry import needs_sync
from mdcluster.core.writer.commit import superblock_pacer
from mdcluster.core.writer.commit.pipeline import Pipeline

READS_MAX = 8
SLOW_READ_MS = 2000
_Key = tuple[ArrayId, Incarnation]


class BlankSlots:
    def __init__(self, env: Env, stable_state: StableState) -> None:
        self._env = env
        self._stable_state = stable_state
        self._waiting: dict[_Key, ReadSlot] = {}
        self._started_ms: dict[_Key, int] = {}
        self._results: dict[ArrayId, dict[Incarnation, SlotRead]] = {}

    def awaits_read(self, state: ArrayState, fenced: Incarnation) -> bool:
        """Have the node's slot read if that may help. Return whether its end should wait."""
        key, slot = (state.uuid, fenced), state.slot_of(fenced)
        is_large = len(self._stable_state.entries) - 1 > superblock_pacer.UNPACED_ARRAYS_MAX
        if not (is_large and slot and self._env.me in state.running and _is_whole(state)):
            return False
        if fenced in self._results.get(state.uuid, ()):
            return False
        if key not in self._started_ms:
            self._waiting[key] = ReadSlot(self._stable_state.term, state, slot)
            self._start_reads()
        since_ms = self._started_ms.get(key, max(self._started_ms.values()))
        if self._env.now_ms < since_ms + SLOW_READ_MS:
            return True
        self._waiting.pop(key, None)
        return False

    def has_backlog(self) -> bool:
        """Return whether reads wait for their turn behind others that are not slow."""
        since_ms = self._env.now_ms - SLOW_READ_MS
        return bool(self._waiting) and min(self._started_ms.values()) > since_ms

    def _start_reads(self) -> None:
        while self._waiting and len(self._started_ms) < READS_MAX:
            key = next(iter(self._waiting))
            self._started_ms[key] = self._env.now_ms
            self._env.emit(self._waiting.pop(key))

    def on_read(self, ev: SlotRead) -> None:
        state, fenced = ev.request.state, ev.request.slot.incarnation
        if ev.request.term != self._stable_state.term:
            return  # A later term may readmit a node that an earlier one has fenced.
        del self._started_ms[state.uuid, fenced]
        known = self._results.get(state.uuid, {}).items()
        self._results[state.uuid] = {x: one for x, one in known if x in state.running}
        self._results[state.uuid][fenced] = ev
        self._start_reads()

    def free(self, pipeline: Pipeline, ended: ArrayState) -> ArrayState:
        """Return `ended` without the dirty slots that were blank in the committed state."""
        assert pipeline.committed is not None
        blank = {
            replace(one.request.slot, dirty=True)
            for one in self._results.get(ended.uuid, {}).values()
            if one.is_blank and one.request.state is pipeline.committed.state
        }
        kept = tuple(slot for slot in ended.slots if slot not in blank)
        return ended if kept == ended.slots else replace(ended, slots=kept)


def _is_whole(state: ArrayState) -> bool:
    """Return whether the in-sync members have every bit, and no other disk needs any."""
    return (
        state.trusts_bitmap
        and len(state.writable) == len(state.members)
        and not (state.degraded or state.removed or state.reserved_slots or state.deferred_fences)
        and (state.sync, needs_sync(state), state.old_size_sectors) == (None, None, None)
    )
