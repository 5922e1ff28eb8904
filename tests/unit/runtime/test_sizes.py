"""Message sizes in the largest allowed cluster. An oversized message would stop its sender."""

from dataclasses import replace

import pytest

from mdcluster.core.effects import Effect, Send
from mdcluster.core.events import Event, ShutdownRequested
from mdcluster.core.messages import DryRunReply, Vote
from mdcluster.core.model.array import ActiveSync, CheckResult, Snapshot, SyncKind
from mdcluster.core.model.changes import DryRunPlan, PlannedChange
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import (
    ARRAYS_MAX,
)
from mdcluster.core.quorum import vote_parts
from mdcluster.core.rules.cluster.capacity import CLUSTER_MEMBERS_MAX
from mdcluster.members.area import encode_ring_payload
from mdcluster.metadata.rings import PAYLOAD_BYTES_MAX
from mdcluster.runtime.loop import CODEC, TOO_MANY_CHANGES
from tests.support.largest_array import (
    INCARNATIONS,
    RECENT,
    SECTORS,
    VERSION,
    array,
    uuid,
)
from tests.support.largest_cluster import cluster_entry
from tests.support.runtime_rig import PEER, Rig, rig

__all__ = ["rig"]


def test_the_largest_array_fits_in_a_ring():
    assert len(encode_ring_payload(Entry(uuid(0), VERSION, array(0), RECENT))) <= PAYLOAD_BYTES_MAX


@pytest.mark.parametrize("has_failures", [True, False])
def test_a_vote_for_the_largest_cluster_can_be_given(has_failures: bool) -> None:
    nodes = tuple(incarnation.node for incarnation in INCARNATIONS)
    snapshot = Snapshot(uuid(0), "n" * 32, uuid(0), 0, 1 << 31, readers=nodes)
    state = replace(array(0), stopped_on=nodes, snapshot=snapshot)
    sync = ActiveSync(1 << 31, SyncKind.REPAIR, SECTORS, 1 << 31, False, (), uuid(0), True, True)
    state = replace(
        state,
        sync=sync,
        last_check=CheckResult(SyncKind.REPAIR, 1 << 31, SECTORS),
        mismatched_sectors=SECTORS,
        # The arrays of the first part have all the members that a cluster may have.
        members=state.members[: CLUSTER_MEMBERS_MAX // (vote_parts.ENTRIES_PER_PART - 1) + 1],
    )
    states = [replace(state, uuid=uuid(n)) for n in range(ARRAYS_MAX)]
    entries = [Entry(state.uuid, VERSION, state, RECENT) for state in states]
    cluster = (entry := cluster_entry()).state
    if not has_failures:
        failovers = tuple(replace(one, failed_starts=()) for one in cluster.failovers)
        cluster = replace(cluster, failovers=failovers, failed_fences=(), hazards=())
    entries.insert(0, replace(entry, state=cluster))
    on_members = tuple((entry.key, VERSION) for entry in entries)
    vote = Vote(1 << 31, True, "", tuple(entries), on_members)
    for part in vote_parts.split(vote)[:2]:
        assert CODEC.decode(CODEC.encode(part)) == part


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
