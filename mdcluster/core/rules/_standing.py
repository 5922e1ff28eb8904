"""Which side continues when the nodes lose each other, and the witness has the deciding vote."""

from collections.abc import Collection, Iterable
from enum import IntEnum
from typing import NamedTuple

from mdcluster.core.events import NodeSpec
from mdcluster.core.model._failover import Stage
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.rules.site_placement import sites_without_full_copy


class SiteRank(IntEnum):
    LACKS_DATA = 0
    ORDINARY = 1  # also the rank of a node without a site
    PREFERRED = 2


class Standing(NamedTuple):
    """The side with the greater standing continues. Of two equal sides, the writer's does."""

    has_carrier: bool
    site: SiteRank
    failovers: int


def site_ranks(specs: Collection[NodeSpec], states: Iterable[ArrayState]) -> dict[str, SiteRank]:
    """Return the rank of each node's site, by the node's name."""
    active = (state for state in states if state.active and not state.released)
    ranks = {spec.site: SiteRank.PREFERRED for spec in specs if spec.preferred}
    for state in active:
        ranks |= dict.fromkeys(sites_without_full_copy(state), SiteRank.LACKS_DATA)
    return {spec.name: ranks.get(spec.site, SiteRank.ORDINARY) for spec in specs}


def may_yield(cluster: ClusterState, hosts_heard: int) -> bool:
    """Return whether a writer may give way. It stays if it hears more than half of the hosts."""
    return 2 * hosts_heard <= sum(voter.node is not None for voter in cluster.voters)


def standing(
    cluster: ClusterState, side: Collection[Incarnation], site: SiteRank, *, has_carrier: bool
) -> Standing:
    """Return the standing of connected nodes. The site and carrier are their would-be writer's."""
    owned = (group.ownership for group in cluster.failovers if group.ownership)
    served = sum(one.owner in side and one.stage is not Stage.RELEASING for one in owned)
    return Standing(has_carrier, site, served)
