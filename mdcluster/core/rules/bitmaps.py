"""Removing and adding an array's write-intent bitmaps: `--grow --bitmap`. Pure.

Bitmaps are trusted only while every node records its writes. So one commit removes them, but adding
them takes two: PENDING makes the nodes record, and INTERNAL follows once all of them do. Slots stay
assigned without bitmaps, so that they can be added back while the array is in use.
"""

from dataclasses import replace

from mdcluster.core.model import ArrayState, BitmapMode, SetBitmap
from mdcluster.core.reasons import Code, Reason
from mdcluster.core.rules.geometry import needs_sync


def set_bitmap(state: ArrayState, change: SetBitmap) -> ArrayState | str:
    """The state with or without bitmaps, or the reason why not."""
    if change.on == state.writes_bitmap:
        return state
    if kind := state.sync.kind if state.sync else needs_sync(state):
        cause = f"cannot change the bitmap of {state.name} while a sync ({kind}) is unfinished"
        first = "" if state.running else "assemble it and "
        return Reason(Code.BUSY, cause, f"{first}run mdcadm --wait {state.name} first")
    return replace(state, bitmap=BitmapMode.PENDING if change.on else BitmapMode.NONE)


def settle_bitmap(state: ArrayState) -> ArrayState:
    """Every node that runs the array records its writes by now."""
    pending = state.bitmap is BitmapMode.PENDING
    return replace(state, bitmap=BitmapMode.INTERNAL) if pending else state
