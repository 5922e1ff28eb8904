"""Decoding of the records in a member's commit rings."""

from mdcluster.core.model.cluster import ArrayEntry, Entry, is_array_entry
from mdcluster.core.rules.statecheck import validate
from mdcluster.errors import MdclusterError
from mdcluster.metadata.cluster_area import AreaHeader
from mdcluster.metadata.device import DeviceReader
from mdcluster.metadata.errors import MetadataError
from mdcluster.metadata.rings import decode_ring
from mdcluster.metadata.scan import ScannedDevice, read_ring
from mdcluster.wire.codec import Codec

ENTRY_CODEC = Codec([Entry])


def last_commit(device: ScannedDevice) -> ArrayEntry | None:
    """Return the newest valid array entry in the disk's commit rings, or None."""
    records = (record for ring in device.rings for record in ring.records_of("array"))
    for record in sorted(records, key=lambda one: one.version, reverse=True):
        try:
            entry = ENTRY_CODEC.decode_as(Entry, record.payload)
        except MdclusterError:
            continue
        if is_array_entry(entry) and not validate(entry.state):
            return entry
    return None


def read_last_commit(path: str, header: AreaHeader) -> ArrayEntry | None:
    """Read a disk's last commit. `header`, which may be another member's, locates the rings."""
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
    return last_commit(ScannedDevice(path, rings=rings))
