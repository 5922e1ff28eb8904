"""The data that a destructive command would lose. `copies/` decides what may be overwritten."""

from collections.abc import Container
from dataclasses import replace

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import Change, ForgetArray, ReleaseArray, SetSize
from mdcluster.core.model.cures import Hint, mdcadm, size_option
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies.records import Copies, DiskFinding, Evidence
from mdcluster.core.rules.geometry import array_size_sectors
from mdcluster.core.rules.sync.bad_sectors import format_ranges, unreadable_ranges


def is_dispensable(state: ArrayState, device: DeviceId, damaged: Container[DeviceId]) -> bool:
    """Return whether all of the member's data is also on undamaged in-sync members."""
    devices = (member.device for member in state.in_sync if member.device in damaged)
    return Copies(state, dict.fromkeys(devices, Evidence(DiskFinding.OVERWRITTEN, 0))).can_spare(
        device
    )


def risk_refusal(subject: str, cause: str, cure: str) -> Refusal:
    """Refuse a command that only `--accept-risk` with the name `subject` allows."""
    hint = Hint(cure, f"; to go ahead anyway, give --accept-risk={subject}")
    return Refusal(Code.NEEDS_ACCEPTANCE, cause, hint)


def shrink_refusal(state: ArrayState, size_sectors: int) -> Refusal | None:
    """The cluster cannot tell where the data on an array ends, so any shrink may cut some off."""
    if not 0 < size_sectors < state.size_sectors:
        return None
    old = size_option(array_size_sectors(state))
    new = size_option(array_size_sectors(replace(state, size_sectors=size_sectors)))
    cause = f"this shrinks {state.name} from {old} to {new}, and cuts off the data beyond that"
    hint = f"shrink its file system first, and then give --accept-risk={state.name}"
    return Refusal(Code.NEEDS_ACCEPTANCE, cause, hint)


def loss_warning(state: ArrayState, change: Change) -> str | None:
    if isinstance(change, ForgetArray) and not change.lost:
        return f"array {state.name} no longer exists: this was the last current copy of its data"
    if isinstance(change, ReleaseArray) and (lost := unreadable_ranges(state)):
        return f"plain md returns wrong data for the unreadable sectors {format_ranges(lost)}"
    if isinstance(change, SetSize) and 0 < change.size_sectors < state.size_sectors:
        end_sectors = array_size_sectors(replace(state, size_sectors=change.size_sectors))
        old, new = size_option(array_size_sectors(state)), size_option(end_sectors)
        undo = mdcadm("--grow", state.name, f"--size={size_option(state.size_sectors)}")
        return f"{state.name} shrank from {old} to {new}; to undo: {undo}"
    return None
