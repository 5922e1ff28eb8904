"""Recommended commands that several refusals share."""

from collections.abc import Container, Mapping
from typing import Final

from mdcluster.core.model.array import ArrayState, Member, MemberState, Snapshot
from mdcluster.core.model.cures import (
    DEVICE,
    Cure,
    Hint,
    mdcadm,
    run_first,
    start_arguments,
    stop_arguments,
)
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.geometry import survives_without

_NAMED_MAX: Final = 3


def wait_for_sync_hint(state: ArrayState) -> Hint:
    """Recommend `--wait`, after any commands needed to let a stopped or paused sync continue."""
    commands = with_syncs_allowed(state, mdcadm("--wait", state.name)).commands
    if not (state.active or state.sync_only):
        commands = (("mdcadm", *start_arguments(state.name, exclusive=state.exclusive)), *commands)
    return Hint("run ", Cure(commands), " first")


def remove_command(state: ArrayState, *members: Member) -> Cure:
    in_use = [member.device for member in members if member.role >= 0]
    failing = ("--fail", *in_use) if in_use else ()
    return mdcadm(state.name, *failing, "--remove", *(member.device for member in members))


def add_mirror_command(state: ArrayState) -> Cure:
    if state.degraded:
        return mdcadm(state.name, "--add", DEVICE)
    grow = mdcadm("--grow", state.name, f"--raid-devices={state.raid_disks + 1}", "--add", DEVICE)
    return with_syncs_allowed(state, grow)


def destroy_hint(name: str) -> Hint:
    cure = mdcadm("--zero-superblock", DEVICE, risky=True)
    return Hint(f"to destroy {name}, run ", cure, " for each of its members")


def forget_command(name: str) -> Cure:
    return mdcadm(*stop_arguments(name), risky=True).then("--forget", name)


def remove_member_hint(state: ArrayState, member: Member) -> Hint:
    """Say how to free a member. Its path may be mistyped, so the harmless advice comes first."""
    if not (state.active or state.running):
        return Hint("choose another disk; or, ", destroy_hint(state.name))
    if survives_without(state, member.device):
        cost = f"choose another disk; taking this one leaves {state.name} with one copy less; "
        warning = f"{cost}if you mean it, " if member.role >= 0 else ""
        return Hint(warning, "run ", remove_command(state, member), " first")
    return Hint(
        "choose another disk: it has the last copy of some data; if you mean it, ",
        run_first(*stop_arguments(state.name)),
    )


def already_member_hint(state: ArrayState, member: Member, path: str) -> Hint:
    """Return the refusal to add an existing member, with the command that was probably meant."""
    cause = f"{path} is already a member ({member.state.label})"
    if member.state is not MemberState.FAULTY:
        return Hint(cause)
    anew = mdcadm(state.name, "--remove", member.device, "--add", path)
    re_add = with_syncs_allowed(state, mdcadm(state.name, "--re-add", path))
    again = (re_add, ", or ") if member.bitmap_covered else ()
    return Hint(cause, "; run ", *again, anew)


def end_snapshot_hint(snapshot: Snapshot) -> Hint:
    return Hint(run_first("--rejoin", snapshot.name), ", or ", mdcadm("--forget", snapshot.name))


def restore_mirror_hint(state: ArrayState, absent: Container[DeviceId] | None = None) -> Hint:
    """Recommend a re-add or a new disk. `absent` lists the disks that are known to be gone.

    If `absent` is None, name one member: `--re-add missing` succeeds even if it finds no disk.
    """
    former = (m for m in (*state.members, *state.removed) if m.bitmap_covered)
    device = next(
        (m.device for m in former if m.device not in (() if absent is None else absent)), None
    )
    if device is None:
        return Hint("run ", add_mirror_command(state))
    again = mdcadm(state.name, "--re-add", device if absent is None else "missing")
    return Hint("run ", with_syncs_allowed(state, again), ", or ", add_mirror_command(state))


def with_syncs_allowed(state: ArrayState, cure: Cure) -> Cure:
    """Complete a cure that needs a sync, which a read-only or paused array does not run."""
    needed = {"--readwrite": state.readonly, "--resume": state.paused_since_s}
    first = (("mdcadm", option, state.name) for option, is_needed in needed.items() if is_needed)
    return cure._replace(commands=(*first, *cure.commands))


def absent_members_text(state: ArrayState, paths: Mapping[DeviceId, str]) -> str:
    """Return a text such as "member 1 (/dev/sdb) has failed", or '' if no such member is listed."""

    def describe(member: Member) -> str:
        path = f" ({paths[member.device]})" if member.device in paths else ""
        how = "has failed" if member.state is MemberState.FAULTY else "is being rebuilt"
        how = "is split off" if state.is_snapshot_member(member.device) else how
        return f"member {member.number}{path} {how}"

    absent = [m for m in state.members if m.state in (MemberState.FAULTY, MemberState.RECOVERING)]
    more = f", and {len(absent) - _NAMED_MAX} more" if len(absent) > _NAMED_MAX else ""
    return ", ".join(map(describe, absent[:_NAMED_MAX])) + more
