"""Hints that several refusals share. Pure."""

from mdcluster.core.cures import Cure, Hint, to_start
from mdcluster.core.model import ArrayState


def until_synced(state: ArrayState) -> Hint:
    """`--wait` alone returns at once while the array is stopped, paused or read-only."""
    steps = []
    if not (state.active or state.sync_only):
        steps.append(to_start(state.name, exclusive=state.exclusive))
    if state.readonly:
        steps.append(("--readwrite", state.name))
    if state.paused_s:
        steps.append(("--resume", state.name))
    commands = tuple(("mdcadm", *step) for step in (*steps, ("--wait", state.name)))
    return Hint("run ", Cure(commands), " first")
