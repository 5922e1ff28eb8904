"""Commit records in a member's rings, decoded."""

from mdcluster.core.model import ArrayState, Entry
from mdcluster.core.rules.statecheck import validate
from mdcluster.errors import MdclusterError
from mdcluster.metadata.scan import Member
from mdcluster.wire.codec import Codec

ENTRY_CODEC = Codec([Entry])


def last_commit(member: Member) -> Entry | None:
    """The newest valid commit of its array on a member that was read with its rings."""
    records = (record for ring in member.rings for record in ring.records_of("array"))
    for record in sorted(records, key=lambda one: one.at, reverse=True):
        try:
            entry = ENTRY_CODEC.decode_as(Entry, record.payload)
        except MdclusterError:
            continue
        if isinstance(entry.state, ArrayState) and not validate(entry.state):
            return entry
    return None
