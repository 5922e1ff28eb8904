"""The phases of a sync operation, and all transitions between them. `SyncJob` does the work."""

from enum import Enum, auto
from typing import Final


class SyncPhase(Enum):
    NEW = auto()
    PREPARING_BITMAP = auto()  # Bits are being set or merged in the writer's bitmap slot.
    ZEROING = auto()  # The bitmap slots of dead incarnations are being zeroed, one at a time.
    RUNNING = auto()  # Windows are being copied.
    HALTED = auto()  # Copying stops, and the sync restarts after a delay.
    SUSPENDING_ALL = auto()  # A recovery waits for all nodes to suspend the whole array.
    ENDING = auto()  # `EndSync` has been proposed.
    LIFTING = auto()  # The sync has ended, and the nodes are resuming suspended writes.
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
    ALL_LIFTED = auto()
    STOP = auto()  # This node gives up the writer role or the array.


_STOP = {SyncEvent.STOP: SyncPhase.DONE}
_END = {SyncEvent.END_APPLIED: SyncPhase.LIFTING, **_STOP}
_HALT_OR_END = {SyncEvent.INTERRUPTED: SyncPhase.HALTED, **_END}
TRANSITIONS: Final[dict[SyncPhase, dict[SyncEvent, SyncPhase]]] = {
    SyncPhase.NEW: {SyncEvent.BEGIN: SyncPhase.PREPARING_BITMAP, **_END},
    SyncPhase.PREPARING_BITMAP: {
        SyncEvent.ZEROING_DUE: SyncPhase.ZEROING,
        SyncEvent.BITMAP_READY: SyncPhase.RUNNING,
        **_HALT_OR_END,
    },
    SyncPhase.ZEROING: {SyncEvent.BITMAP_READY: SyncPhase.RUNNING, **_HALT_OR_END},
    SyncPhase.RUNNING: {
        SyncEvent.ZEROING_DUE: SyncPhase.ZEROING,
        SyncEvent.COPIED: SyncPhase.ENDING,
        SyncEvent.RECOVERED: SyncPhase.SUSPENDING_ALL,
        **_HALT_OR_END,
    },
    SyncPhase.HALTED: {SyncEvent.RESTART_DUE: SyncPhase.PREPARING_BITMAP, **_HALT_OR_END},
    SyncPhase.SUSPENDING_ALL: {SyncEvent.ALL_SUSPENDED: SyncPhase.ENDING, **_HALT_OR_END},
    SyncPhase.ENDING: _END,
    SyncPhase.LIFTING: {SyncEvent.ALL_LIFTED: SyncPhase.DONE, **_STOP},
    SyncPhase.DONE: {},
}
