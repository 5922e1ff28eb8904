"""Splitting and reassembly of votes that are too large for one message.

A vote counts only once all its parts have arrived. Parts of a resent vote may be mixed safely,
because a voter's entries do not change until the term has a writer.
"""

from dataclasses import replace

from mdcluster.core.messages import Vote
from mdcluster.core.model import SMALL_ARRAYS_MAX

PART_ENTRIES = SMALL_ARRAYS_MAX + 8
"""Entries per part. Clusters below level 4 have fewer, so their nodes never get a split vote."""


def split(vote: Vote) -> list[Vote]:
    total = len(vote.vector)
    if total <= PART_ENTRIES:
        return [vote]
    return [
        replace(
            vote,
            vector=vote.vector[at : at + PART_ENTRIES],
            projected=() if at else vote.projected,
            total=total,
        )
        for at in range(0, total, PART_ENTRIES)
    ]


def merge(earlier: Vote | None, part: Vote) -> Vote:
    if (
        earlier is None
        or not part.total
        or (earlier.term, earlier.total) != (part.term, part.total)
    ):
        return part
    entries = {entry.key: entry for entry in (*earlier.vector, *part.vector)}
    return replace(part, vector=(*entries.values(),), projected=earlier.projected or part.projected)


def is_complete(vote: Vote) -> bool:
    return len(vote.vector) >= vote.total
