"""The commands that must precede a cure, so that the cure is not refused."""

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cures import Cure


def with_syncs_allowed(state: ArrayState, cure: Cure) -> Cure:
    """Complete a cure that needs a sync, which a read-only or paused array does not run."""
    needed = {"--readwrite": state.readonly, "--resume": state.paused_since_s}
    first = (("mdcadm", option, state.name) for option, is_needed in needed.items() if is_needed)
    return cure._replace(commands=(*first, *cure.commands))
