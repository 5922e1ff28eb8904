"""Renaming an array: `--assemble --update=name`.

The array stays in the cluster, so its members keep their guard bit and no host can assemble them.
"""

from collections.abc import Iterable
from dataclasses import replace

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import RenameArray
from mdcluster.core.model.cures import run_first, stop_arguments
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.snapshots import snapshot_conflict
from mdcluster.core.rules.statecheck import name_problem


def rename(
    state: ArrayState, change: RenameArray, others: Iterable[ArrayState]
) -> ArrayState | Refusal:
    """Rename an array that no node runs, since the name is also that of each node's md device."""
    if (change.name, change.set_name) == (state.name, state.set_name):
        return state
    refused = f"cannot rename {state.name}"
    if invalid := name_problem(change.name) or name_problem(change.set_name or change.name):
        return Refusal(Code.INVALID, f"{refused}: {invalid}")
    if any(change.name in (x.name, x.snapshot and x.snapshot.name) for x in others):
        return Refusal(Code.CONFLICT, f"{refused}: {change.name} is taken", "choose another name")
    if state.snapshot is not None:
        return snapshot_conflict(state.snapshot).prefixed(refused)
    if state.active or state.running:
        hint = run_first(*stop_arguments(state.name))
        return Refusal(Code.BUSY, f"{refused} while it is started", hint)
    return replace(state, name=change.name, set_name=change.set_name)
