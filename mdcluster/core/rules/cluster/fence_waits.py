"""How long the writer waits before it evicts a node, or gives up a member in order to fence it."""

from mdcluster.core.model.array import Member
from mdcluster.core.timing import Timing


def eviction_wait_ms(timing: Timing, *, has_process_ended: bool) -> int:
    return timing.suspect_ms if has_process_ended else timing.evict_ms


def silence_before_term_ms(timing: Timing, silent_ms: int) -> int:
    """Return how much of a former writer's silence counts towards `fence_delay_ms`.

    At most one election timeout counts, since the new writer may itself have been cut off."""
    return min(silent_ms, 2 * timing.election_max_ms - timing.election_min_ms)


def deferral_wait_ms(
    timing: Timing, path_retry_ms: int | None, member: Member | None, site: str, writer_site: str
) -> int:
    """Return how long a member must be unreachable until a node at `site` is fenced without it."""
    if member is not None and member.io_error:
        return 0  # The node that reported the I/O error has already waited out the outage.
    is_lost_with_node = site not in ("", writer_site) and member is not None and member.site == site
    silent_ms = timing.fence_delay_ms if is_lost_with_node else 0
    return max((path_retry_ms or 0) - silent_ms, 0)
