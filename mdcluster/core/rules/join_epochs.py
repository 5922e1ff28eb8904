"""Join epochs that no other term gives out.

A node may store a join that is never committed, and propose its departure after a restart. If the
next writer used that number again, the departure could end a join whose array is running.
"""

from dataclasses import replace
from typing import Final

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState

_EPOCHS_PER_TERM: Final = 1 << 20


def numbered_in_term(
    state: ArrayState, before: ArrayState | ClusterState | None, term: int
) -> ArrayState:
    """Move the epochs of the joins since `before` into the range of `term`."""
    last = (term - 1) * _EPOCHS_PER_TERM
    if state.last_join_epoch > last:
        return state
    known = {slot.join_epoch for slot in before.slots} if isinstance(before, ArrayState) else set()
    slots = list(state.slots)
    for at, slot in enumerate(slots):
        if slot.join_epoch not in known and slot.incarnation in state.running and not slot.dirty:
            last += 1
            slots[at] = replace(slot, join_epoch=last)
            state = replace(state, slots=tuple(slots), last_join_epoch=last)
    return state
