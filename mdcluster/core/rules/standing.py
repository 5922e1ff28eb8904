"""Which side continues when the nodes lose each other, and the witness has the deciding vote.

A side that could serve never loses against one that could not (`fitness.py`). The link, the site
and the number of restarts decide only between sides that are equally fit.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Final, NamedTuple

from mdcluster.core.events import NodeSpec
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.cluster.votes import is_host_quorum
from mdcluster.core.rules.failover.fitness import (
    Condition,
    Fitness,
    fitness,
    loads,
    owner_name,
    reaches_copy,
)
from mdcluster.core.rules.site_placement import sites_without_full_copy

SURVEYED_MEMBERS_MAX: Final = 64
"""A bid lists the members that its node cannot reach, and must fit into a block of the witness."""


class SiteRank(IntEnum):
    LACKS_DATA = 0
    ORDINARY = 1  # also the rank of a node without a site
    PREFERRED = 2


class Standing(NamedTuple):
    """The side with the greater standing continues. Of two equal sides, the writer's does."""

    fit: int  # the failovers that the side could serve
    able: int  # the failovers that it could at least try to serve
    arrays: int  # the surveyed arrays of which it reaches a full copy
    can_store: bool  # its writer could record a fence, and whatever follows from it
    has_carrier: bool
    site: SiteRank
    load: int  # the guests, and the failovers without any, that would not have to restart
    failovers: int  # those that it owns


@dataclass(frozen=True, slots=True)
class Party:
    """Connected nodes, with the site, the carrier and the condition of their would-be writer."""

    writer: str
    mates: Mapping[str, Condition]  # the other nodes, each as it has reported itself to the writer
    site: SiteRank
    has_carrier: bool
    condition: Condition
    backers: frozenset[str] = frozenset()  # its further nodes, whose condition is not known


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


def backers(cluster: ClusterState, heard: Collection[str]) -> frozenset[str]:
    """Return the nodes that must be on a bidder's side, if the writer's side has those in `heard`.

    A bid does not list them. But a node bids only if the witness would complete its quorum, so it
    has the vote of each other node without which that is impossible.
    """
    names = {x.node: x.name for x in cluster.voters if x.node and x.name not in heard}
    if not is_host_quorum(cluster, names, names, with_witness=True):
        return frozenset()
    return frozenset(
        name
        for node, name in names.items()
        if not is_host_quorum(cluster, names.keys() - {node}, names, with_witness=True)
    )


def surveyed_arrays(
    cluster: ClusterState, states: Mapping[ArrayId, ArrayState]
) -> list[ArrayState]:
    """Return the arrays whose members both sides of a tie probe, those of the failovers first."""
    moving = [
        array for failover in cluster.failovers for array in failover.arrays if array in states
    ]
    in_use = sorted(x for x, state in states.items() if state.running and not state.sync_only)
    found, members = [], 0
    for array in dict.fromkeys((*moving, *in_use)):
        members += len(states[array].in_sync)
        if members > SURVEYED_MEMBERS_MAX:
            break
        found.append(states[array])
    return found


def may_try_to_win(cluster: ClusterState, node: str, condition: Condition) -> bool:
    """A node whose journal trial has failed will probably fail to store its vote. It is worth an
    election only if it has services to save."""
    return condition.can_store or any(node in loads(cluster, x) for x in cluster.failovers)


def may_bid(
    cluster: ClusterState, surveyed: Collection[ArrayState], unreached: Collection[DeviceId]
) -> bool:
    """A node without any storage must not bid if its bid could not tell the writer of that."""
    is_stranded = surveyed and not any(reaches_copy(state, unreached) for state in surveyed)
    return cluster.supports(Feature.FITNESS_IN_TIES) or not is_stranded


def standing(cluster: ClusterState, surveyed: Collection[ArrayState], party: Party) -> Standing:
    # The other nodes of a side are assumed to share the would-be writer's storage.
    conditions = {
        x: replace(one, unreached=party.condition.unreached) for x, one in party.mates.items()
    }
    conditions[party.writer] = party.condition
    best, nodes = [], party.backers.union(conditions)
    for failover in cluster.failovers:
        states = [state for state in surveyed if state.uuid in failover.arrays]
        best.append(max(fitness(cluster, failover, states, *pair) for pair in conditions.items()))
    return Standing(
        fit=best.count(Fitness.FIT) if party.condition.can_store else 0,
        able=len(best) - best.count(Fitness.UNABLE),
        arrays=sum(reaches_copy(state, party.condition.unreached) for state in surveyed),
        can_store=party.condition.can_store,
        has_carrier=party.has_carrier,
        site=party.site,
        load=sum(
            n for x in cluster.failovers for on, n in loads(cluster, x).items() if on in nodes
        ),
        failovers=sum(owner_name(cluster, failover) in nodes for failover in cluster.failovers),
    )
