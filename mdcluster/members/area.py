"""Writing one commit to one member's cluster area and superblock, with blocking I/O.

Every write of these steps passes the write gate. They run in this order:

1. Verify by the superblock, the area's header or the nonce that this is the right device.
2. Update the header's node table, or create a zeroed area if this member has none yet. An existing
   area is never zeroed, since its bitmap slots may be in use. A newly claimed disk also loses the
   signatures of other software (`wiping.py`).
3. Write the commit to this node's ring. Only this node writes there, but the gate still applies,
   because the member may have become a snapshot. A superblock thus always has its commit in a ring.
4. Write the superblock, unless the existing superblock is newer.
5. On a claimed disk, erase old leave records and the nonce, which the superblock now supersedes.

Each member's header assigns its rings to nodes. A node keeps its ring while it is a voter. If an
adopted member has fewer rings than there are voters, the writer always gets a ring.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from uuid import UUID

from mdcluster.core.model import (
    ZERO,
    ArrayState,
    ClusterState,
    Entry,
    Member,
    MemberState,
    NodeId,
    Stamp,
)
from mdcluster.core.rules.geometry import array_size_sectors
from mdcluster.core.rules.old_copies import least_stamp
from mdcluster.members.errors import (
    AdoptedError,
    MembersError,
    NewerFoundError,
    OldCopyError,
    WrongDeviceError,
)
from mdcluster.members.forks import refuse_fork
from mdcluster.members.leave_records import RECORDS_OFFSET_BYTES
from mdcluster.members.look import Hold, Identity, hold, identity_of
from mdcluster.members.nonceblock import NONCE_OFFSET_BYTES
from mdcluster.members.projection import project, uuid_of
from mdcluster.members.proof import Standing, prove, refuse_newer
from mdcluster.members.records import ENTRY_CODEC
from mdcluster.members.slots import area_layout, import_node_bits
from mdcluster.members.wiping import wipe_behind_area, wiped_start
from mdcluster.metadata import cluster_area, layout, rings
from mdcluster.metadata.cluster_area import Header, NodeEntry
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.errors import MetadataError
from mdcluster.metadata.scan import read_member, read_ring
from mdcluster.metadata.superblock import (
    BLOCK,
    SUPER_OFFSET_BYTES,
    Superblock,
    encode,
)

Check = Callable[[], None]
_LANE: rings.Lane = "array"


@dataclass(frozen=True, slots=True)
class Writing:
    """A commit to write to the members, with the writing node and the Unix time.

    `projected` is the newest commit version known to be on every member with current data.
    """

    entry: Entry
    state: ArrayState
    cluster: ClusterState
    me: NodeId
    now_s: int
    projected: Stamp = ZERO


@dataclass(frozen=True, slots=True)
class Memo:
    """Cached state of a member's cluster area, valid for one term, as later writers change it."""

    term: int
    identity: Identity
    header: Header
    ring_next: int  # the index of the next record in this node's ring
    nonce: bool = False  # whether the member still has a nonce to erase
    said: tuple[object, ...] = ()  # the contents of the last record, without its commit version
    spare: int | None = None  # the index of the record before it, if its contents are the same


def check_writing(writing: Writing) -> None:
    """Raise MembersError for problems that affect all members, so that no member is failed."""
    uuid_of(writing.cluster.uuid, "cluster")
    if writing.cluster.voter(writing.me) is None:
        raise MembersError(f"node {writing.me} is not a voter, so it has no commit ring")
    area_layout(writing.state)
    size = len(payload_of(writing.entry))
    if size > rings.PAYLOAD_BYTES_MAX:
        raise MembersError(
            f"array {writing.state.name}: its state of {size} bytes is too large for a commit "
            "record"
        )
    for member in writing.state.writable:
        project(writing.state, writing.entry.stamp, member, writing.now_s)


def write_member(
    path: str,
    member: Member,
    writing: Writing,
    memo: Memo | None,
    check: Check,
    *,
    held: bool = False,
) -> Memo:
    """Durably write the commit to this member, and return the updated cache.

    `held` means that the caller has the device's exclusive lock. Otherwise a plain member is locked
    here until it has the new superblock, because every close would make udev assemble it.
    Raise MembersError or MetadataError. `check` raises if the write gate is closed.
    """
    assert not writing.state.released, "a released member is written by release_member"
    identity = identity_of(path)
    if memo and (memo.term, memo.identity) != (writing.entry.stamp.term, identity):
        memo = None
    check()
    kept, standing = Hold(), None
    if memo is None:
        standing = _prove(path, member, writing)
        if _is_plain(standing) and not held:
            kept = hold(path)
    try:
        return _write(path, member, writing, memo or standing, identity, check)
    finally:
        kept.release()


def _write(
    path: str,
    member: Member,
    writing: Writing,
    known: Memo | Standing | None,
    identity: Identity,
    check: Check,
) -> Memo:
    if isinstance(known, Standing):
        is_settled_member = known.guarded and not known.has_nonce
    else:
        is_settled_member = known is not None and not known.nonce
    with DeviceWriter(path, check, quiet=is_settled_member) as gated:
        wipe = False
        if isinstance(known, Memo):
            memo = replace(known, header=_kept_header(known.header, writing, gated))
        else:
            assert known is not None
            memo = _settle(path, member, writing, identity, known, gated)
            if known.has_nonce and known.superblock is None:
                wipe = wipe_behind_area(writing.state, member, known, gated)
        memo = _write_ring(gated, memo, writing)
        made = project(writing.state, writing.entry.stamp, member, writing.now_s)
        if wipe:
            gated.write(0, wiped_start(encode(made)))
        else:
            gated.write(SUPER_OFFSET_BYTES, encode(made))
        if memo.nonce:
            gated.write(RECORDS_OFFSET_BYTES, bytes(NONCE_OFFSET_BYTES - RECORDS_OFFSET_BYTES))
            gated.write(NONCE_OFFSET_BYTES, bytes(BLOCK))
            memo = replace(memo, nonce=False)
    return memo


def release_member(path: str, member: Member, writing: Writing, check: Check) -> None:
    """Durably convert a member to plain md: write a plain superblock, then erase the headers.

    A member that is already plain may be in use by mdadm, so only leftover headers are erased.
    The exceptions are those of `write_member`.
    """
    state = writing.state
    array, device = uuid_of(state.uuid, "array"), uuid_of(member.device, "device")
    standing = prove(path, array, device)
    check()
    with DeviceWriter(path, check) as gated:
        if standing.superblock is None or standing.guarded:
            refuse_fork(path, standing.superblock, writing.entry)
            _refuse_older(path, standing.superblock, writing)
            plain = project(state, state.released_at, member, writing.now_s, owned=False)
            gated.write(SUPER_OFFSET_BYTES, encode(plain))
        if standing.header is not None:
            for copy in range(layout.HEADER_COPIES):
                at = standing.header.area.header_offset_bytes(copy)
                gated.write(at, bytes(layout.HEADER_BYTES))


def _settle(
    path: str,
    member: Member,
    writing: Writing,
    identity: Identity,
    standing: Standing,
    gated: DeviceWriter,
) -> Memo:
    """Before the term's first write, create or update the area and find the end of our ring."""
    state, term = writing.state, writing.entry.stamp.term
    cluster = uuid_of(writing.cluster.uuid, "cluster")
    header = standing.header
    if header is not None and header.cluster_uuid != cluster:
        if not standing.has_nonce:
            raise AdoptedError(f"{path} belongs to another cluster ({header.cluster_uuid})")
        header = None
    if header is not None:
        refuse_fork(path, standing.superblock, writing.entry)
    # Skip the check for a half that --resolve-fork has just claimed, which is the older half.
    if state.active or not (standing.has_nonce and member.state is MemberState.IN_SYNC):
        _refuse_old_copy(path, member, standing.superblock, writing)
    if header is not None and header.area != area_layout(state):
        raise MembersError(f"{path}: its cluster area {header.area} does not match the array's")
    if header is None:
        header = _fresh_header(member, writing)
        guarded = standing.superblock is not None and standing.superblock.guarded
        if standing.header is None and guarded:
            # Both header copies are damaged. Do not zero the area, whose slots may be in use.
            gated.write(_place(header), cluster_area.encode_header(header))
        else:
            for offset, data in cluster_area.blank_area(header):
                gated.write(offset, data)
    else:
        _refuse_older(path, standing.superblock, writing)
        header = _kept_header(header, writing, gated)
    if standing.superblock is not None:
        import_node_bits(path, state, member, standing.superblock, gated)
    voter = _ring_of(header, uuid_of(writing.me, "node"))
    assert voter is not None
    with DeviceReader(path) as reader:
        at = header.area.ring_offset_bytes(voter)
        raw = reader.read_steady(lambda: read_ring(reader, at, []))
    ring = rings.decode_ring(raw, voter, header, path)
    refuse_newer(ring.problems)
    return Memo(term, identity, header, ring.next_index(_LANE), standing.has_nonce)


def _prove(path: str, member: Member, writing: Writing) -> Standing:
    """Verify the device, and raise WrongDeviceError if it is a plain md member.

    A plain member has been released, unless an intact nonce shows that it is being adopted.
    """
    array, device = uuid_of(writing.state.uuid, "array"), uuid_of(member.device, "device")
    standing = prove(path, array, device)
    if standing.plain:
        raise WrongDeviceError(f"{path}: {standing.plain}")
    return standing


def _is_plain(standing: Standing) -> bool:
    return standing.superblock is not None and not standing.guarded


def _refuse_older(path: str, superblock: Superblock | None, writing: Writing) -> None:
    if superblock is not None and superblock.events > writing.entry.stamp.events:
        raise NewerFoundError(
            f"{path}: its superblock has events {superblock.events}, newer than the commit "
            f"{writing.entry.stamp.events} to be written: this cluster has lost commits (were "
            "state directories restored from backups? See TROUBLESHOOTING.md, Lost quorum)"
        )


def _refuse_old_copy(
    path: str, member: Member, superblock: Superblock | None, writing: Writing
) -> None:
    """Raise OldCopyError if both the superblock and the rings are older than expected."""
    least = least_stamp(writing.state, member, writing.projected)
    newest = Stamp.of_events(superblock.events) if superblock is not None else ZERO
    if newest < least:  # A former writer's late write can revert the superblock, but not the rings.
        newest = max(newest, Stamp(*read_member(path).newest_at))
    if newest < least:
        raise OldCopyError(
            f"{path} is an old copy: its newest commit has events {newest.events}, expected at "
            f"least {least.events}"
        )


def _fresh_header(member: Member, writing: Writing) -> Header:
    state = writing.state
    return Header(
        uuid_of(writing.cluster.uuid, "cluster"),
        writing.cluster.name,
        uuid_of(state.uuid, "array"),
        uuid_of(member.device, "device"),
        1,
        area_layout(state),
        state.bitmap_chunk_sectors,
        array_size_sectors(state),
        node_table((), writing),
    )


def _kept_header(header: Header, writing: Writing, gated: DeviceWriter) -> Header:
    """Return the current header, rewriting it if the nodes, slots, size or chunk have changed."""
    current = replace(
        header,
        nodes=node_table(header.nodes, writing),
        covered_sectors=array_size_sectors(writing.state),
        bitmap_chunk_sectors=writing.state.bitmap_chunk_sectors,
    )
    if current == header:
        return header
    header = replace(current, generation=header.generation + 1)
    gated.write(_place(header), cluster_area.encode_header(header))
    return header


def _place(header: Header) -> int:
    return header.area.header_offset_bytes(header.copy)


def node_table(before: tuple[NodeEntry, ...], writing: Writing) -> tuple[NodeEntry, ...]:
    """Build the header's node table, with each known voter's ring and current bitmap slot."""
    nodes = {uuid_of(v.node, "node"): v for v in writing.cluster.voters if v.node}
    rings_of = _share_rings(before, nodes, writing)
    slots = {uuid_of(s.life.node, "node"): s for s in writing.state.slots if not s.dirty}
    table = []
    for node, voter in nodes.items():
        slot = slots.get(node)
        table.append(
            NodeEntry(
                node,
                voter.name,
                rings_of[node],
                None if slot is None else slot.index,
                UUID(int=0) if slot is None else _boot_uuid(slot.life.boot_id),
            )
        )
    return tuple(table)


def _share_rings(
    before: tuple[NodeEntry, ...], nodes: Iterable[UUID], writing: Writing
) -> dict[UUID, int]:
    """Assign each node its previous ring or the lowest free index.

    If rings run out, the writer takes the last ring. Without its records, a superblock that a
    former writer wrote late would look like the member's newest commit.
    """
    known = {n.node_uuid: n.voter_index for n in before if n.voter_index is not None}
    shared = {node: known[node] for node in nodes if node in known}
    free = (i for i in range(layout.MAX_NODES) if i not in set(shared.values()))
    shared |= {node: next(free) for node in nodes if node not in known}
    me, last = uuid_of(writing.me, "node"), area_layout(writing.state).ring_count - 1
    if (mine := shared[me]) > last:
        shared = {node: mine if ring == last else ring for node, ring in shared.items()}
        shared[me] = last
    return shared


def _boot_uuid(boot_id: str) -> UUID:
    """Parse a boot ID for display in the node table. Return the nil UUID if it is not a UUID."""
    try:
        return UUID(boot_id)
    except ValueError:
        return UUID(int=0)


def _ring_of(header: Header, node: UUID) -> int | None:
    """Return the node's ring, or None if `_share_rings` left the node without one."""
    for entry in header.nodes:
        if entry.node_uuid == node and entry.voter_index is not None:
            return entry.voter_index if entry.voter_index < header.area.ring_count else None
    return None


def _write_ring(gated: DeviceWriter, memo: Memo, writing: Writing) -> Memo:
    """Append the commit to this node's ring.

    A commit that changes only the version overwrites the older of two equal records. That keeps
    earlier changes readable, and never tears the newest record.
    """
    header = memo.header
    node = uuid_of(writing.me, "node")
    voter = _ring_of(header, node)
    assert voter is not None
    stamp, said = writing.entry.stamp, (writing.entry.state, writing.entry.recent)
    again, index = said == memo.said, memo.ring_next
    if again and memo.spare is not None:
        index = memo.spare + layout.LANE_RECORDS
    record = rings.Record(
        header.cluster_uuid,
        header.array_uuid,
        node,
        voter,
        _LANE,
        index,
        stamp.term,
        stamp.seq,
        payload_of(writing.entry),
    )
    at = rings.record_offset_bytes(header.area, voter, _LANE, index)
    gated.write(at, rings.encode_record(record))
    spare = memo.ring_next - 1 if again else None
    return replace(memo, ring_next=index + 1, said=said, spare=spare)


def own_block() -> None:
    """A write gate check that always passes, for blocks that only this node writes."""


def payload_of(entry: Entry) -> bytes:
    """Encode the entry, dropping its oldest `recent` outcomes until it fits into a ring record."""
    payload = ENTRY_CODEC.encode(entry)
    while len(payload) > rings.PAYLOAD_BYTES_MAX and entry.recent:
        entry = replace(entry, recent=entry.recent[len(entry.recent) // 2 + 1 :])
        payload = ENTRY_CODEC.encode(entry)
    return payload


def probe_member(path: str, array: UUID, device: UUID, node: UUID) -> str:
    """Test that this node can write and read the member. Return the error, or ''.

    The test rewrites a block of this node's ring with its current contents. A node without a ring
    on the member only reads.
    """
    try:
        standing = prove(path, array, device)
        voter = _ring_of(standing.header, node) if standing.header is not None else None
        if standing.header is None or voter is None:
            return ""
        at = standing.header.area.ring_offset_bytes(voter)
        with DeviceReader(path) as reader, DeviceWriter(path, own_block, quiet=True) as own:
            block = reader.read(at, BLOCK)
            own.write(at, block)
            if reader.read(at, BLOCK) != block:
                return f"{path}: read-back verification failed at byte {at}"
    except (MembersError, MetadataError) as error:
        return str(error)
    return ""
