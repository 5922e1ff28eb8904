"""The effect and the event by which the writer learns that a fenced node has left no dirty bits."""

from dataclasses import dataclass

from mdcluster.core.model.array import ArrayState, BitmapSlot
from mdcluster.core.model.ids import ArrayId


@dataclass(frozen=True, slots=True)
class ReadSlot:
    """Read a bitmap slot from every in-sync member. This ends with `SlotRead`."""

    term: int
    state: ArrayState
    slot: BitmapSlot

    @property
    def array(self) -> ArrayId:
        return self.state.uuid


@dataclass(frozen=True, slots=True)
class SlotRead:
    request: ReadSlot
    is_blank: bool  # every member was read, and none has a bit
