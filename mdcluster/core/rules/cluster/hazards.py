"""Which hazards a node has, and what they mean for the methods that fence it.

The guarantee is that no method counts against a host that has reported a hazard which defeats it.

* Each node tells its hazards to every peer when they connect, and when the hazards change.
* The writer commits them, so that a node which has restarted since knows them too.
* A hazard counts while either the report or the record has it, since either may be the newer one.

The writer's fence, the forecast and the checks of the host all ask the functions below.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final

from mdcluster.core.model.changes import RecordHazards
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.hazards import FenceHazard, Hazards, VoterHazards
from mdcluster.core.model.ids import NodeId

_WATCHDOG_DEFECTS: Final = {
    FenceHazard.VIRTUAL: "it is a virtual machine, whose watchdog stops while it is paused",
    FenceHazard.SLEEPS: "it can be suspended, which stops its watchdog",
    FenceHazard.FEEDS_IN_REBOOT: "its systemd feeds the watchdog during a reboot",
}


def watchdog_defect(hazards: Collection[FenceHazard]) -> str | None:
    """Return why a host's watchdog may not reset it in time, or None if it will."""
    return next((why for hazard, why in _WATCHDOG_DEFECTS.items() if hazard in hazards), None)


def can_be_paused(hazards: Collection[FenceHazard]) -> bool:
    """Return whether a host that a fence agent reports as off may still have writes in memory."""
    return FenceHazard.VIRTUAL in hazards


def hazards_of(cluster: ClusterState, reported: Mapping[NodeId, Hazards], node: NodeId) -> Hazards:
    return tuple(sorted({*_recorded(cluster, node), *reported.get(node, ())}))


def next_record(cluster: ClusterState, current: Mapping[NodeId, Hazards]) -> RecordHazards | None:
    """Return a change that makes the record match a connected voter's report, if one differs."""
    for node, hazards in sorted(current.items()):
        if hazards != _recorded(cluster, node) and cluster.voter(node):
            return RecordHazards(node, hazards)
    return None


def with_record(cluster: ClusterState, change: RecordHazards) -> ClusterState:
    """Replace the node's record, and drop those of former voters.
    The removal of a voter keeps its record, because that node may still have to be fenced."""
    records = [x for x in cluster.hazards if x.node != change.node and cluster.voter(x.node)]
    if change.hazards and cluster.voter(change.node):
        records.append(VoterHazards(change.node, change.hazards))
    return replace(cluster, hazards=tuple(sorted(records, key=lambda one: one.node)))


def _recorded(cluster: ClusterState, node: NodeId) -> Hazards:
    return next((one.hazards for one in cluster.hazards if one.node == node), ())
