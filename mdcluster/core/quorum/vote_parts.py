"""Splitting and reassembly of votes that are too large for one message.

A vote counts only once all its parts have arrived. Parts of a resent vote may be mixed safely,
because a voter's entries do not change until the term has a writer.
"""

from dataclasses import replace

from mdcluster.core.messages import Vote
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.ids import ARRAYS_PER_MESSAGE_MAX
from mdcluster.core.rules.failover.guests import has_guests

ENTRIES_PER_PART = ARRAYS_PER_MESSAGE_MAX + 8
"""The most entries in one `Vote`."""


def split(vote: Vote) -> list[Vote]:
    size = _entries_per_part(vote)
    # The places of many guests can fill a message by themselves.
    large = tuple(filter(_has_places, vote.entries))
    rest = tuple(one for one in vote.entries if not _has_places(one))
    if len(rest) <= (1 if large else size):
        return [vote]
    parts = [large] if large else []
    parts += [rest[at : at + size] for at in range(0, len(rest), size)]
    return [
        replace(
            vote,
            entries=part,
            on_members=() if index else vote.on_members,
            total_entries=len(vote.entries),
        )
        for index, part in enumerate(parts)
    ]


def _has_places(entry: Entry) -> bool:
    return isinstance(entry.state, ClusterState) and any(x.places for x in entry.state.failovers)


def _entries_per_part(vote: Vote) -> int:
    """A full part has no room for the failures, hazards and guests in the cluster entry."""
    clusters = (one.state for one in vote.entries if isinstance(one.state, ClusterState))
    if any(
        x.failed_fences
        or x.hazards
        or any(one.failed_starts or has_guests(one) for one in x.failovers)
        for x in clusters
    ):
        return ENTRIES_PER_PART // 2
    return ENTRIES_PER_PART


def merge(earlier: Vote | None, part: Vote) -> Vote:
    if (
        earlier is None
        or not part.total_entries
        or (earlier.term, earlier.total_entries) != (part.term, part.total_entries)
    ):
        return part
    entries = {entry.key: entry for entry in (*earlier.entries, *part.entries)}
    return replace(
        part, entries=(*entries.values(),), on_members=earlier.on_members or part.on_members
    )


def is_complete(vote: Vote) -> bool:
    return len(vote.entries) >= vote.total_entries
