"""Removing and adding an array's write-intent bitmaps: `--grow --bitmap`.

Bitmaps are trusted only while every node records its writes. So one commit removes them, but adding
them takes two: `PENDING` makes the nodes record, and `INTERNAL` follows once all nodes do. Slots
stay assigned without bitmaps, so that bitmaps can be added back while the array is in use.

The chunk size changes only when bitmaps are added, because no node uses the old bits then.
"""

from dataclasses import replace

from mdcluster.core.model.array import ArrayState, BitmapMode
from mdcluster.core.model.changes import SetBitmap
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.labels import sync_label
from mdcluster.core.model.reasons import Code, Refusal, conflict
from mdcluster.core.rules.geometry import bitmap_pages_needed, needs_sync
from mdcluster.core.rules.hints import wait_for_sync_hint
from mdcluster.core.rules.statecheck import bitmap_problem

CHUNK_MAX_SECTORS = 1 << 22
"""The largest bitmap chunk is 2 GiB, because md stores its size in bytes in a 32-bit field."""


def set_bitmap(state: ArrayState, change: SetBitmap) -> ArrayState | Refusal:
    if change.chunk_sectors not in (0, state.bitmap_chunk_sectors):
        state = replace(state, bitmap_chunk_sectors=change.chunk_sectors)
        if problem := _why_chunk_cannot_change(state, change) or _chunk_problem(state):
            return problem
    if change.on == state.writes_bitmap:
        return state
    if kind := state.sync.kind if state.sync else needs_sync(state):
        cause = f"cannot change the bitmap of {state.name} during a {sync_label(kind)}"
        return Refusal(Code.BUSY, cause, wait_for_sync_hint(state))
    return replace(state, bitmap=BitmapMode.PENDING if change.on else BitmapMode.NONE)


def _why_chunk_cannot_change(state: ArrayState, change: SetBitmap) -> Refusal | None:
    if change.on and not state.writes_bitmap:
        return None
    cause = f"the bitmap chunk of {state.name} can change only as its bitmap is added"
    cure = mdcadm("--grow", state.name, f"--bitmap-chunk={change.chunk_sectors // 2}K")
    return Refusal(Code.CONFLICT, cause, Hint("to replace the bitmap, run ", cure))


def _chunk_problem(state: ArrayState) -> Refusal | None:
    least = chunk = state.bitmap_chunk_sectors
    if problem := bitmap_problem(chunk):
        return conflict(problem)
    while bitmap_pages_needed(replace(state, bitmap_chunk_sectors=least)) > state.slot_pages:
        least *= 2
    if least != chunk:
        return conflict(
            f"a bitmap chunk of {chunk // 2}K does not fit the bitmap slots of {state.name}; "
            f"use at least {least // 2}K"
        )
    return (
        conflict("the bitmap chunk is too large; use at most 2G")
        if chunk > CHUNK_MAX_SECTORS
        else None
    )


def trust_bitmap(state: ArrayState) -> ArrayState:
    """Start to rely on newly added bitmaps. Every node must be recording its writes by now."""
    pending = state.bitmap is BitmapMode.PENDING
    return replace(state, bitmap=BitmapMode.INTERNAL) if pending else state
