"""Decoding of the commit records in a member's rings."""

from mdcluster.core.model import ArrayState, Entry
from mdcluster.core.rules.statecheck import validate
from mdcluster.errors import MdclusterError
from mdcluster.metadata.cluster_area import Header
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import MetadataError
from mdcluster.metadata.rings import decode_ring
from mdcluster.metadata.scan import Member, read_ring
from mdcluster.wire.codec import Codec

ENTRY_CODEC = Codec([Entry])


def last_commit(member: Member) -> Entry | None:
    """Return the newest valid array commit in the rings of `member`, or None."""
    records = (record for ring in member.rings for record in ring.records_of("array"))
    for record in sorted(records, key=lambda one: one.at, reverse=True):
        try:
            entry = ENTRY_CODEC.decode_as(Entry, record.payload)
        except MdclusterError:
            continue
        if isinstance(entry.state, ArrayState) and not validate(entry.state):
            return entry
    return None


def read_last_commit(path: str, header: Header) -> Entry | None:
    """Read a disk's last commit. If its own `header` was erased, pass another member's."""
    try:
        with DeviceReader(path) as reader:
            rings = tuple(
                decode_ring(
                    read_ring(reader, header.area.ring_offset_bytes(n), []), n, header, path
                )
                for n in range(
                    header.area.ring_count if header.area.end_bytes <= reader.size_bytes else 0
                )
            )
    except MetadataError:
        return None
    return last_commit(Member(path, rings=rings))
