"""Message sizes in the largest allowed cluster. An oversized message would stop its sender."""

from dataclasses import replace
from uuid import UUID

from mdcluster.control.verbs import PROPOSAL_MAX_BYTES
from mdcluster.core.effects import Effect, Send
from mdcluster.core.events import Event, ShutdownRequested
from mdcluster.core.messages import DryRunReply, Vote
from mdcluster.core.model.array import ArrayState, BitmapSlot, Member, MemberState, Snapshot
from mdcluster.core.model.changes import DryRunPlan, PlannedChange
from mdcluster.core.model.cluster import ClusterState, Entry, Tombstone, Voter
from mdcluster.core.model.ids import (
    ARRAYS_MAX,
    CLUSTER_KEY,
    MEMBERS_MAX,
    NODES_MAX,
    RECENT_PROPOSALS_MAX,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.quorum import vote_parts
from mdcluster.core.rules.sync.bad_sectors import SUSPECT_MAX, UNREADABLE_MAX
from mdcluster.members.area import payload_of
from mdcluster.metadata.rings import PAYLOAD_BYTES_MAX
from mdcluster.runtime.loop import CODEC, TOO_MANY_CHANGES
from tests.unit.runtime.test_loop import PEER, Rig, rig

__all__ = ["rig"]

VERSION = CommitVersion(1 << 31, 1 << 31)
SECTORS = 1 << 40
RECENT = tuple(f"{number:0{PROPOSAL_MAX_BYTES}}" for number in range(RECENT_PROPOSALS_MAX))
SLOTS = 64


def uuid(number: int) -> str:
    return str(UUID(int=number))


INCARNATIONS = tuple(Incarnation(NodeId(uuid(n)), uuid(n)) for n in range(NODES_MAX))


def members(state: MemberState) -> tuple[Member, ...]:
    return tuple(
        Member(
            DeviceId(uuid(n)), n, n, state, SECTORS, SECTORS, SECTORS, version_at_failure=VERSION
        )
        for n in range(MEMBERS_MAX)
    )


def spans(count):
    return tuple((SECTORS + 16 * n, SECTORS + 16 * n + 8) for n in range(count))


def array(number: int) -> ArrayState:
    return ArrayState(
        uuid=ArrayId(uuid(number)),
        name="n" * 32,
        level=10,
        layout=0x102,
        chunk_sectors=1024,
        raid_disks=MEMBERS_MAX,
        size_sectors=SECTORS,
        bitmap_chunk_sectors=SECTORS,
        members=members(MemberState.RECOVERING),
        resync_sectors=SECTORS,
        sync=None,
        last_sync_serial=1 << 31,
        slots=tuple(
            BitmapSlot(n, INCARNATIONS[n % NODES_MAX], True, 1 << 31) for n in range(SLOTS)
        ),
        running=INCARNATIONS,
        active=True,
        created_s=1 << 31,
        updated_s=1 << 31,
        next_dev_number=SLOTS,
        removed=members(MemberState.FAULTY),
        set_name="n" * 32,
        suspect_ranges=spans(SUSPECT_MAX),
        unreadable=spans(UNREADABLE_MAX),
    )


def test_the_largest_array_fits_in_a_ring():
    assert len(payload_of(Entry(uuid(0), VERSION, array(0), RECENT))) <= PAYLOAD_BYTES_MAX


def test_a_vote_for_the_largest_cluster_can_be_given() -> None:
    voters = tuple(Voter("n" * 63, incarnation.node) for incarnation in INCARNATIONS)
    gone = tuple(Tombstone(ArrayId(uuid(n)), VERSION, 1 << 31) for n in range(2 * ARRAYS_MAX))
    nodes = tuple(incarnation.node for incarnation in INCARNATIONS)
    snapshot = Snapshot(uuid(0), "n" * 32, uuid(0), 0, 1 << 31, readers=nodes)
    state = replace(array(0), stopped_on=nodes, snapshot=snapshot)
    states = [replace(state, uuid=uuid(n)) for n in range(ARRAYS_MAX)]
    entries = [Entry(state.uuid, VERSION, state, RECENT) for state in states]
    cluster = ClusterState(uuid(0), "n" * 63, voters, gone)
    entries.insert(0, Entry(CLUSTER_KEY, VERSION, cluster, RECENT))
    on_members = tuple((entry.key, VERSION) for entry in entries)
    vote = Vote(1 << 31, True, "", tuple(entries), on_members)
    largest = vote_parts.split(vote)[0]
    assert CODEC.decode(CODEC.encode(largest)) == largest


async def test_an_oversized_dry_run_is_refused(rig: Rig) -> None:
    state = array(1)
    plan = DryRunPlan((PlannedChange(state, state, "", INCARNATIONS, INCARNATIONS),) * 200)

    def on(event: Event) -> list[Effect]:
        return [Send(PEER.node, DryRunReply(1, "p", "", plan))]

    rig.core.respond = on
    rig.runtime.start()
    rig.runtime.feed(ShutdownRequested())
    assert rig.runtime.fault is None
    assert CODEC.decode(rig.mesh.sent[-1][1]) == DryRunReply(
        1, "p", TOO_MANY_CHANGES, None, "limit"
    )
