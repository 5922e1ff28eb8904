"""The advice to go back to an older copy.

It discards the array's record and its later writes, so it is given only if such a copy is known.
"""

from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.cures import DEVICE, Cure, Hint
from mdcluster.core.rules.copies.returns import is_failed_spare
from mdcluster.core.rules.hints import forget_command


def has_older_copy(state: ArrayState) -> bool:
    """Return whether a member has left with data, or is being re-added and so still has it."""
    return any(
        member.bitmap_covered
        or (member.state is MemberState.FAULTY and not is_failed_spare(member))
        for member in (*state.members, *state.removed)
    )


def go_back_command(state: ArrayState) -> Cure:
    # The older copy may date from a time when the array was shared.
    mode = ("--exclusive",) if state.exclusive else ()
    return forget_command(state.name).then("--adopt", "--force", *mode, DEVICE)


def with_way_back(advice: str, state: ArrayState, *, copy_seen: bool = False) -> str:
    """Append the way back, if there is an older copy on record or the caller has seen one."""
    if not (copy_seen or has_older_copy(state)):
        return advice
    return Hint(
        advice,
        "; if the current data is permanently lost, go back to an older copy, which lacks all "
        "writes since it failed: ",
        go_back_command(state),
    )
