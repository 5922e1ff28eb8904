"""Hints that several refusals share. Pure."""

from collections.abc import Container

from mdcluster.core.cures import DEVICE, Cure, Hint, mdcadm, run_first, to_start, to_stop
from mdcluster.core.model import ArrayState, DeviceId, Member, MemberState, Snapshot
from mdcluster.core.rules.geometry import survives_without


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


def take_out(state: ArrayState, *members: Member) -> Cure:
    """The command that removes these members from the array."""
    in_use = [member.device for member in members if member.role >= 0]
    failing = ("--fail", *in_use) if in_use else ()
    return mdcadm(state.name, *failing, "--remove", *(member.device for member in members))


def add_mirror(state: ArrayState) -> Cure:
    """The command that gives the array one more copy."""
    if state.degraded:
        return mdcadm(state.name, "--add", DEVICE)
    return mdcadm("--grow", state.name, f"--raid-devices={state.raid_disks + 1}", "--add", DEVICE)


def destroy(name: str) -> Hint:
    cure = mdcadm("--zero-superblock", DEVICE, risky=True)
    return Hint(f"to destroy {name}, run ", cure, " for each of its members")


def give_up(name: str) -> Cure:
    """The commands that make the cluster forget an array which it can no longer use."""
    return mdcadm(*to_stop(name), risky=True).then("--forget", name)


def set_free(state: ArrayState, member: Member) -> Hint:
    """How a member becomes available for another use."""
    if not (state.active or state.running):
        return destroy(state.name)
    if survives_without(state, member.device):
        return Hint("run ", take_out(state, member), " first")
    return Hint(
        "it has the last copy of some data; if you mean it, ", run_first(*to_stop(state.name))
    )


def already_member(state: ArrayState, member: Member, path: str) -> Hint:
    """Why this member cannot be added to its own array, and what was probably meant."""
    cause = f"{path} is already a member ({member.state.words})"
    if member.state is not MemberState.FAULTY:
        return Hint(cause)
    anew = mdcadm(state.name, "--remove", member.device, "--add", path)
    again = (mdcadm(state.name, "--re-add", path), ", or ") if member.by_bitmap else ()
    return Hint(cause, "; run ", *again, anew)


def end_snapshot(snapshot: Snapshot) -> Hint:
    return Hint(run_first("--rejoin", snapshot.name), ", or ", mdcadm("--forget", snapshot.name))


def restore_mirror(state: ArrayState, absent: Container[DeviceId] | None = None) -> Hint:
    """absent: the disks that are gone. A caller that does not know them names a member to re-add,
    because `--re-add missing` succeeds even if it finds nothing."""
    former = (m for m in (*state.members, *state.removed) if m.by_bitmap)
    device = next(
        (m.device for m in former if m.device not in (() if absent is None else absent)), None
    )
    if device is None:
        return Hint("run ", add_mirror(state))
    again = mdcadm(state.name, "--re-add", device if absent is None else "missing")
    return Hint("run ", again, ", or ", add_mirror(state))
