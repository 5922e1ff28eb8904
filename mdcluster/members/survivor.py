"""On-disk marks for --continue-without, which let only the up-to-date one of two nodes run alone.

That node first writes a mark to its commit ring on each member: the cluster's entry, with the next
term and sequence number 0. The other node is then refused until it has caught up. All calls block.
"""

from collections.abc import Mapping
from dataclasses import replace

from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import CLUSTER_KEY, CommitVersion, NodeId
from mdcluster.members.area import encode_ring_payload, skip_write_gate
from mdcluster.members.errors import MembersError
from mdcluster.members.superblocks import require_uuid
from mdcluster.metadata import rings
from mdcluster.metadata.device import DeviceWriter
from mdcluster.metadata.errors import DeviceError
from mdcluster.metadata.scan import ScannedDevice, read_member


def _read(path: str) -> ScannedDevice:
    device = read_member(path)
    for problem in device.all_problems:
        if isinstance(problem, DeviceError):
            raise problem
    return device


def has_newer_commit(path: str, entries: Mapping[str, Entry], me: NodeId) -> bool:
    """Whether the member has a commit or another node's --continue-without that `entries` lack."""
    device, own = _read(path), require_uuid(me, "node")
    records = (record for ring in device.rings for record in ring.records_of("cluster"))
    newest = CommitVersion(
        *max([device.newest_version, *(r.version for r in records if r.node_uuid != own)])
    )
    known = entries.get(str(device.array_uuid))
    return newest > known.version if known else newest.term > entries[CLUSTER_KEY].version.term


def write_continue_without_mark(path: str, cluster: Entry, me: NodeId, term: int) -> None:
    scanned_device, own = _read(path), require_uuid(me, "node")
    header = scanned_device.header
    if header is None or str(header.cluster_uuid) != cluster.state.uuid:
        raise MembersError(f"{path} has no cluster area of this cluster")
    voter = next((node.voter_index for node in header.nodes if node.node_uuid == own), None)
    if voter is None or voter >= header.area.ring_count:
        raise MembersError(f"{path} has no ring for this node")
    index = next(
        (r.next_index("cluster") for r in scanned_device.rings if r.voter_index == voter), 0
    )
    payload = encode_ring_payload(replace(cluster, version=CommitVersion(term, 0)))
    ids = header.cluster_uuid, header.array_uuid, own
    record = rings.RingRecord(*ids, voter, "cluster", index, term, 0, payload)
    offset_bytes = rings.record_offset_bytes(header.area, voter, "cluster", index)
    with DeviceWriter(path, skip_write_gate) as device:
        device.write(offset_bytes, rings.encode_record(record))
