"""Writing one commit to one member's cluster area and superblock, with blocking I/O.

Every write of these steps passes the write gate. They run in this order:

1. Verify by the superblock, the cluster area's header or the nonce that this is the right device.
2. Update the header's node table, or create a zeroed area if this member has none yet. An existing
   area is never zeroed, since its bitmap slots may be in use. A newly claimed disk also loses the
   signatures of other software (`wiping.py`), and an old guest area.
3. Write the commit to this node's commit ring, so that every superblock has its commit in a ring.
   Only this node writes there, but the gate applies because the member may now be a snapshot.
4. Write the superblock, unless the existing superblock is newer.
5. On a claimed disk, erase old records of stopped nodes (`leave_records.py`) and the nonce.

Each member's header assigns its rings to nodes. A node keeps its ring while it is a voter. If an
adopted member has fewer rings than there are voters, the writer always gets a ring.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from uuid import UUID

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.cluster import (
    ArrayEntry,
    ClusterState,
    Entry,
)
from mdcluster.core.model.ids import ZERO_VERSION, CommitVersion, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.geometry import array_size_sectors
from mdcluster.core.rules.old_copies import min_current_version
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.members import errors
from mdcluster.members.discovery.device_scan import ExclusiveLock, identity_of, lock_exclusive
from mdcluster.members.forks import refuse_fork
from mdcluster.members.guest_area import erase_guest_area, region_of
from mdcluster.members.leave_records import RECORDS_OFFSET_BYTES
from mdcluster.members.nonce_format import NONCE_OFFSET_BYTES
from mdcluster.members.records import ENTRY_CODEC
from mdcluster.members.slots import area_layout, import_md_cluster_bitmaps
from mdcluster.members.superblocks import build_superblock, require_uuid
from mdcluster.members.verification import VerifiedMember, refuse_newer_format, verify_member
from mdcluster.members.wiping import wipe_after_cluster_area, zeroed_start_with_superblock
from mdcluster.metadata import cluster_area, layout, rings
from mdcluster.metadata.cluster_area import AreaHeader, NodeEntry
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.errors import MetadataError
from mdcluster.metadata.guest_area import Owner
from mdcluster.metadata.scan import read_member, read_ring
from mdcluster.metadata.superblock import BLOCK, SUPER_OFFSET_BYTES, Superblock, encode
from mdcluster.write_gate import GateCheck

_ARRAY_COMMITS_RING_LANE: rings.Lane = "array"


@dataclass(frozen=True, slots=True)
class CommitWrite:
    entry: ArrayEntry
    state: ArrayState
    cluster: ClusterState
    me: NodeId
    now_s: int  # Unix time
    version_on_members: CommitVersion = ZERO_VERSION  # every up-to-date member has this version


@dataclass(frozen=True, slots=True)
class AreaCache:
    """The cached state of a member's cluster area, valid only for this writer's term."""

    term: int
    identity: DiskIdentity
    header: AreaHeader
    next_ring_index: int  # the index of the next record in this node's commit ring
    has_nonce: bool = False  # whether the member still has a nonce to erase
    last_commit_contents: tuple[object, ...] = ()  # the ring's newest commit, without its version
    duplicate_index: int | None = None  # the second newest record, if only its version differs


def check_commit_write(write: CommitWrite) -> None:
    """Raise MembersError if the commit cannot be written at all, so that no member is blamed."""
    require_uuid(write.cluster.uuid, "cluster")
    if write.cluster.voter(write.me) is None:
        raise errors.MembersError(f"node {write.me} is not a voter, so it has no commit ring")
    area_layout(write.state)
    size = len(encode_ring_payload(write.entry))
    if size > rings.PAYLOAD_BYTES_MAX:
        raise errors.MembersError(
            f"array {write.state.name}: its state of {size} bytes is too large for a commit record"
        )
    for member in write.state.writable:
        build_superblock(write.state, write.entry.version, member, write.now_s)


def write_member(
    path: str,
    member: Member,
    write: CommitWrite,
    cache: AreaCache | None,
    check: GateCheck,
    *,
    locked: bool = False,
) -> AreaCache:
    """Durably write the commit to this member, and return the new state of its cluster area.

    `locked` means that the caller has the device open with O_EXCL. Otherwise a disk being adopted
    is locked here until it has the guard bit, because every close would make udev assemble it.
    Raise MembersError or MetadataError. `check` raises if the write gate is closed.
    """
    assert not write.state.released, "a released member is written by release_member"
    identity = identity_of(path)
    if cache and (cache.term, cache.identity) != (write.entry.version.term, identity):
        cache = None
    check()
    lock, proof = ExclusiveLock(), None
    if cache is None:
        proof = _verify(path, member, write)
        if _is_plain_md_member(proof) and not locked:
            lock = lock_exclusive(path)
    try:
        return _write(path, member, write, cache or proof, identity, check)
    finally:
        lock.release()


def _write(
    path: str,
    member: Member,
    write: CommitWrite,
    known: AreaCache | VerifiedMember | None,
    identity: DiskIdentity,
    check: GateCheck,
) -> AreaCache:
    if isinstance(known, VerifiedMember):
        is_settled_member = known.is_cluster_member and not known.has_nonce
    else:
        is_settled_member = known is not None and not known.has_nonce
    with DeviceWriter(path, check, bypass_udev=is_settled_member) as gated:
        wipe = False
        if isinstance(known, AreaCache):
            cache = replace(known, header=_update_header(known.header, write, gated))
        else:
            assert known is not None
            cache = _create_or_update_area(path, member, write, identity, known, gated)
            if known.has_nonce and known.superblock is None:
                wipe = wipe_after_cluster_area(write.state, member, known, gated)
        cache = _write_ring(gated, cache, write)
        made = build_superblock(write.state, write.entry.version, member, write.now_s)
        if wipe:
            gated.write(0, zeroed_start_with_superblock(encode(made)))
        else:
            gated.write(SUPER_OFFSET_BYTES, encode(made))
        if cache.has_nonce:
            gated.write(RECORDS_OFFSET_BYTES, bytes(NONCE_OFFSET_BYTES - RECORDS_OFFSET_BYTES))
            gated.write(NONCE_OFFSET_BYTES, bytes(BLOCK))
            cache = replace(cache, has_nonce=False)
    return cache


def release_member(path: str, member: Member, write: CommitWrite, check: GateCheck) -> None:
    """Durably erase a member's guests, give it a plain md superblock, and erase the area's headers.

    mdadm may be using a member that is already plain, so its superblock is left alone. This raises
    the same exceptions as `write_member`.
    """
    state = write.state
    array, device = require_uuid(state.uuid, "array"), require_uuid(member.device, "device")
    proof = verify_member(path, array, device)
    check()
    with DeviceWriter(path, check) as gated:
        if proof.superblock is None or proof.is_cluster_member:
            refuse_fork(path, proof.superblock, write.entry)
            _refuse_newer_superblock(path, proof.superblock, write)
            erase_guest_area(gated, region_of(state))  # Plain md may move data into that space.
            plain = build_superblock(state, state.released_at, member, write.now_s, guarded=False)
            gated.write(SUPER_OFFSET_BYTES, encode(plain))
        if proof.header is not None:
            for copy in range(layout.HEADER_COPIES):
                at = proof.header.area.header_offset_bytes(copy)
                gated.write(at, bytes(layout.HEADER_BYTES))


def _create_or_update_area(
    path: str,
    member: Member,
    write: CommitWrite,
    identity: DiskIdentity,
    proof: VerifiedMember,
    gated: DeviceWriter,
) -> AreaCache:
    """Once per term, create or update the cluster area and find the end of our commit ring."""
    state, term = write.state, write.entry.version.term
    cluster = require_uuid(write.cluster.uuid, "cluster")
    header = proof.header
    if header is not None and header.cluster_uuid != cluster:
        if not proof.has_nonce:
            raise errors.AdoptedByOtherClusterError(
                f"{path} belongs to another cluster ({header.cluster_uuid})"
            )
        header = None
    if header is not None:
        refuse_fork(path, proof.superblock, write.entry)
    # A disk that --resolve-fork has just chosen to keep may well be older, so it is not checked.
    if state.active or not (proof.has_nonce and member.state is MemberState.IN_SYNC):
        _refuse_old_copy(path, member, proof.superblock, write)
    if header is not None and header.area != area_layout(state):
        raise errors.MembersError(
            f"{path}: its cluster area {header.area} does not match the array's"
        )
    if header is None:
        header = _fresh_header(member, write)
        guarded = proof.superblock is not None and proof.superblock.has_guard_bit
        if proof.header is None and guarded:
            # Both cluster area headers are damaged. Keep the bitmap slots, which may be in use.
            gated.write(_header_offset_bytes(header), cluster_area.encode_header(header))
        else:
            erase_guest_area(gated, region_of(state), keep=_kept_guests(header, member, proof))
            for offset, data in cluster_area.new_area_writes(header):
                gated.write(offset, data)
    else:
        _refuse_newer_superblock(path, proof.superblock, write)
        header = _update_header(header, write, gated)
    if proof.superblock is not None:
        import_md_cluster_bitmaps(path, state, member, proof.superblock, gated)
    voter = _commit_ring_index(header, require_uuid(write.me, "node"))
    assert voter is not None
    at = header.area.ring_offset_bytes(voter)
    with DeviceReader(path, [(at, layout.RING_BYTES)] * 2) as reader:
        raw = reader.read_stable(lambda: read_ring(reader, at, []))
    ring = rings.decode_ring(raw, voter, header, path)
    refuse_newer_format(ring.problems)
    return AreaCache(
        term, identity, header, ring.next_index(_ARRAY_COMMITS_RING_LANE), proof.has_nonce
    )


def _kept_guests(header: AreaHeader, member: Member, proof: VerifiedMember) -> Owner | None:
    """A member in sync keeps its guests, unless plain md may have changed its data since."""
    is_kept = member.state is MemberState.IN_SYNC and not _is_plain_md_member(proof)
    return Owner(header.cluster_uuid, header.array_uuid) if is_kept else None


def _verify(path: str, member: Member, write: CommitWrite) -> VerifiedMember:
    """Verify the device. Raise WrongDeviceError for a plain md member that is not being adopted."""
    array, device = require_uuid(write.state.uuid, "array"), require_uuid(member.device, "device")
    proof = verify_member(path, array, device)
    if proof.plain_md_problem:
        raise errors.WrongDeviceError(f"{path}: {proof.plain_md_problem}")
    return proof


def _is_plain_md_member(proof: VerifiedMember) -> bool:
    return proof.superblock is not None and not proof.is_cluster_member


def _refuse_newer_superblock(path: str, superblock: Superblock | None, write: CommitWrite) -> None:
    if superblock is not None and superblock.events > write.entry.version.events:
        raise errors.NewerCommitError(
            f"{path}: its superblock has events {superblock.events}, newer than the commit "
            f"{write.entry.version.events} to be written: this cluster has lost commits (were "
            "state directories restored from backups? See TROUBLESHOOTING.md, Lost quorum)"
        )


def _refuse_old_copy(
    path: str, member: Member, superblock: Superblock | None, write: CommitWrite
) -> None:
    """Raise OldCopyError if the disk lacks a commit that is known to have been written to it."""
    least = min_current_version(write.state, member, write.version_on_members)
    newest = (
        CommitVersion.from_event_count(superblock.events)
        if superblock is not None
        else ZERO_VERSION
    )
    if newest < least:  # A deposed writer may have reverted the superblock, so check the rings.
        newest = max(newest, CommitVersion(*read_member(path).newest_version))
    if newest < least:
        raise errors.OldCopyError(
            f"{path} is an old copy: its newest commit has events {newest.events}, expected at "
            f"least {least.events}"
        )


def _fresh_header(member: Member, write: CommitWrite) -> AreaHeader:
    state = write.state
    return AreaHeader(
        require_uuid(write.cluster.uuid, "cluster"),
        write.cluster.name,
        require_uuid(state.uuid, "array"),
        require_uuid(member.device, "device"),
        1,
        area_layout(state),
        state.bitmap_chunk_sectors,
        array_size_sectors(state),
        node_table((), write),
    )


def _update_header(header: AreaHeader, write: CommitWrite, gated: DeviceWriter) -> AreaHeader:
    current = replace(
        header,
        nodes=node_table(header.nodes, write),
        bitmap_covered_sectors=array_size_sectors(write.state),
        bitmap_chunk_sectors=write.state.bitmap_chunk_sectors,
    )
    if current == header:
        return header
    header = replace(current, generation=header.generation + 1)
    gated.write(_header_offset_bytes(header), cluster_area.encode_header(header))
    return header


def _header_offset_bytes(header: AreaHeader) -> int:
    return header.area.header_offset_bytes(header.copy_index)


def node_table(before: tuple[NodeEntry, ...], write: CommitWrite) -> tuple[NodeEntry, ...]:
    """Build the cluster area's table of voters, with each one's commit ring and bitmap slot."""
    nodes = {require_uuid(v.node, "node"): v for v in write.cluster.voters if v.node}
    rings_of = _assign_rings(before, nodes, write)
    slots = {require_uuid(s.incarnation.node, "node"): s for s in write.state.slots if not s.dirty}
    table = []
    for node, voter in nodes.items():
        slot = slots.get(node)
        table.append(
            NodeEntry(
                node,
                voter.name,
                rings_of[node],
                None if slot is None else slot.index,
                UUID(int=0) if slot is None else _boot_uuid(slot.incarnation.boot_id),
            )
        )
    return tuple(table)


def _assign_rings(
    before: tuple[NodeEntry, ...], nodes: Iterable[UUID], write: CommitWrite
) -> dict[UUID, int]:
    """Assign each node its previous commit ring, or else the lowest free one.

    If rings run out, the writer takes the last one. Its commits must be in a ring, or they would
    leave no trace once a deposed writer's delayed write has reverted the superblock.
    """
    known = {n.node_uuid: n.voter_index for n in before if n.voter_index is not None}
    shared = {node: known[node] for node in nodes if node in known}
    free = (i for i in range(layout.MAX_NODES) if i not in set(shared.values()))
    shared |= {node: next(free) for node in nodes if node not in known}
    me, last = require_uuid(write.me, "node"), area_layout(write.state).ring_count - 1
    if (mine := shared[me]) > last:
        shared = {node: mine if ring == last else ring for node, ring in shared.items()}
        shared[me] = last
    return shared


def _boot_uuid(boot_id: str) -> UUID:
    """Parse a boot ID that is stored only for display. Return the nil UUID if it is not a UUID."""
    try:
        return UUID(boot_id)
    except ValueError:
        return UUID(int=0)


def _commit_ring_index(header: AreaHeader, node: UUID) -> int | None:
    """Return the index of the node's commit ring, or None if the member has no ring for it."""
    for entry in header.nodes:
        if entry.node_uuid == node and entry.voter_index is not None:
            return entry.voter_index if entry.voter_index < header.area.ring_count else None
    return None


def _write_ring(gated: DeviceWriter, cache: AreaCache, write: CommitWrite) -> AreaCache:
    """Append the commit to this node's commit ring.

    If the last two records differ from this commit only in version, the older is overwritten
    instead. That keeps earlier changes in the ring, and never risks tearing the newest record.
    """
    header = cache.header
    node = require_uuid(write.me, "node")
    voter = _commit_ring_index(header, node)
    assert voter is not None
    version, contents = write.entry.version, (write.entry.state, write.entry.recent_proposals)
    again, index = contents == cache.last_commit_contents, cache.next_ring_index
    if again and cache.duplicate_index is not None:
        index = cache.duplicate_index + layout.RECORDS_PER_LANE
    record = rings.RingRecord(
        header.cluster_uuid,
        header.array_uuid,
        node,
        voter,
        _ARRAY_COMMITS_RING_LANE,
        index,
        version.term,
        version.seq,
        encode_ring_payload(write.entry),
    )
    at = rings.record_offset_bytes(header.area, voter, _ARRAY_COMMITS_RING_LANE, index)
    gated.write(at, rings.encode_record(record))
    duplicate = cache.next_ring_index - 1 if again else None
    return replace(
        cache, next_ring_index=index + 1, last_commit_contents=contents, duplicate_index=duplicate
    )


def skip_write_gate() -> None:
    """A write gate check that always passes, for blocks that only this node writes."""


def encode_ring_payload(entry: Entry) -> bytes:
    """Encode the entry for a commit ring, dropping its oldest `recent_proposals` until it fits."""
    payload = ENTRY_CODEC.encode(entry)
    while len(payload) > rings.PAYLOAD_BYTES_MAX and entry.recent_proposals:
        entry = replace(
            entry, recent_proposals=entry.recent_proposals[len(entry.recent_proposals) // 2 + 1 :]
        )
        payload = ENTRY_CODEC.encode(entry)
    return payload


def probe_member(path: str, array: UUID, device: UUID, node: UUID) -> Refusal | None:
    """Test that this node can write and read the member. Return the error, or None.

    The test rewrites a block of this node's commit ring with its current contents. A node without a
    ring on the member only reads.
    """
    try:
        proof = verify_member(path, array, device)
        voter = _commit_ring_index(proof.header, node) if proof.header is not None else None
        if proof.header is None or voter is None:
            return None
        at = proof.header.area.ring_offset_bytes(voter)
        with (
            DeviceReader(path) as reader,
            DeviceWriter(path, skip_write_gate, bypass_udev=True) as own,
        ):
            block = reader.read(at, BLOCK)
            own.write(at, block)
            if reader.read(at, BLOCK) != block:
                return Refusal(Code.FAILED, f"{path}: read-back verification failed at byte {at}")
    except (errors.MembersError, MetadataError) as error:
        return Refusal(Code.FAILED, str(error))
    return None
