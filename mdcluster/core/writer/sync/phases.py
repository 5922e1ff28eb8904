"""The phases of a sync operation, and all transitions between them. `SyncJob` does the work."""

from enum import Enum, auto
from typing import Final


class SyncPhase(Enum):
    NEW = auto()
    PREPARING_BITMAP = auto()  # Bits are being set or merged in the writer's bitmap slot.
    ZEROING_SLOTS = auto()  # The bitmap slots of dead incarnations are being zeroed, one at a time.
    RUNNING = auto()  # Windows are being copied.
    HALTED = auto()  # Copying stops, and the sync restarts after a delay.
    SUSPENDING_ALL = auto()  # A recovery waits for all nodes to suspend the whole array.
    ENDING = auto()  # `EndSync` has been proposed.
    RESUMING_WRITES = auto()  # The sync has ended, and the nodes are resuming suspended writes.
    DONE = auto()


class SyncEvent(Enum):
    BEGIN = auto()
    ZEROING_DUE = auto()  # Dead nodes' bitmap slots are no longer needed and can be zeroed.
    BITMAP_READY = auto()
    INTERRUPTED = auto()  # A window failed or was aborted, or a commit changed what to copy.
    RESTART_DUE = auto()
    COPIED = auto()  # A resync, check or repair has reached its end position.
    RECOVERED = auto()  # A recovery has reached its end position.
    ALL_SUSPENDED = auto()
    END_APPLIED = auto()  # Every node has applied a commit that completes or cancels the sync.
    WRITES_RESUMED = auto()
    STOP = auto()  # This node gives up the writer role or the array.


_STOP_TRANSITION = {SyncEvent.STOP: SyncPhase.DONE}
_END_TRANSITIONS = {SyncEvent.END_APPLIED: SyncPhase.RESUMING_WRITES, **_STOP_TRANSITION}
_HALT_OR_END_TRANSITIONS = {SyncEvent.INTERRUPTED: SyncPhase.HALTED, **_END_TRANSITIONS}
TRANSITIONS: Final[dict[SyncPhase, dict[SyncEvent, SyncPhase]]] = {
    SyncPhase.NEW: {SyncEvent.BEGIN: SyncPhase.PREPARING_BITMAP, **_END_TRANSITIONS},
    SyncPhase.PREPARING_BITMAP: {
        SyncEvent.ZEROING_DUE: SyncPhase.ZEROING_SLOTS,
        SyncEvent.BITMAP_READY: SyncPhase.RUNNING,
        **_HALT_OR_END_TRANSITIONS,
    },
    SyncPhase.ZEROING_SLOTS: {
        SyncEvent.BITMAP_READY: SyncPhase.RUNNING,
        **_HALT_OR_END_TRANSITIONS,
    },
    SyncPhase.RUNNING: {
        SyncEvent.ZEROING_DUE: SyncPhase.ZEROING_SLOTS,
        SyncEvent.COPIED: SyncPhase.ENDING,
        SyncEvent.RECOVERED: SyncPhase.SUSPENDING_ALL,
        **_HALT_OR_END_TRANSITIONS,
    },
    SyncPhase.HALTED: {
        SyncEvent.RESTART_DUE: SyncPhase.PREPARING_BITMAP,
        **_HALT_OR_END_TRANSITIONS,
    },
    SyncPhase.SUSPENDING_ALL: {
        SyncEvent.ALL_SUSPENDED: SyncPhase.ENDING,
        **_HALT_OR_END_TRANSITIONS,
    },
    SyncPhase.ENDING: _END_TRANSITIONS,
    SyncPhase.RESUMING_WRITES: {SyncEvent.WRITES_RESUMED: SyncPhase.DONE, **_STOP_TRANSITION},
    SyncPhase.DONE: {},
}
