"""The writes that may have passed this node's write gate and have not ended yet, by array.

A disk can hold such a write for any length of time, even beyond the writer's term. Each is counted
for its array, so that the next writer has to wait only with that array.
"""

from collections import Counter
from collections.abc import Callable, Collection

from mdcluster.core import effects, events
from mdcluster.core.model.ids import ArrayId

GATED_EFFECTS = (
    effects.StartSync,
    effects.ZeroSlot,
    effects.WriteNonces,
    effects.EraseSuperblock,
    effects.WriteSuperblocks,
)
GATED_EFFECT_RESULTS = (
    events.SyncStopped,
    events.SlotZeroed,
    events.NoncesWritten,
    events.Erased,
    events.SuperblocksWritten,
)


class GatedWrites:
    def __init__(self) -> None:
        self._counts: Counter[ArrayId] = Counter()
        self._arrays_by_round: dict[int, ArrayId] = {}
        self.late_zeroing: set[ArrayId] = set()  # a failed `ZeroSlot` may still land on these
        self.of_earlier_terms: set[ArrayId] = set()  # for a node that has been elected again

    @property
    def arrays(self) -> set[ArrayId]:
        return set(self._counts)

    def forget_landed(self, arrays_in_flight: Callable[[], Collection[ArrayId]]) -> None:
        if self.late_zeroing:
            self.late_zeroing.intersection_update(arrays_in_flight())

    def on_elected(self) -> None:
        self.of_earlier_terms = self.arrays

    def observe_effect(self, effect: effects.Effect) -> None:
        if isinstance(effect, effects.WriteSuperblocks):
            self._counts[ArrayId(effect.entry.key)] += 1
        elif isinstance(effect, GATED_EFFECTS):
            self._counts[effect.array] += 1
            if isinstance(effect, effects.WriteNonces | effects.EraseSuperblock):
                self._arrays_by_round[effect.op] = effect.array

    def observe_event(self, event: events.Event) -> bool:
        """Return whether `event` ends a write."""
        if isinstance(event, events.NoncesWritten | events.Erased):
            array = self._arrays_by_round.pop(event.op)
        elif isinstance(event, GATED_EFFECT_RESULTS):
            array = event.array
        else:
            return False
        assert array in self._counts, f"{event} ends no write"
        if isinstance(event, events.SlotZeroed) and event.problem:
            self.late_zeroing.add(array)
        self._counts[array] -= 1
        if not self._counts[array]:
            del self._counts[array]
            self.of_earlier_terms.discard(array)
        return True
