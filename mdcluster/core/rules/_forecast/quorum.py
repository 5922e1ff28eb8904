"""The first question: which nodes keep a quorum after a loss, and which may be their writer."""

from dataclasses import dataclass

from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.witness import Bid
from mdcluster.core.rules._forecast.index import Index
from mdcluster.core.rules._forecast.outcomes import Cause, Loss, LossKind, Obstacle
from mdcluster.core.rules._standing import SiteRank, Standing, may_yield, standing
from mdcluster.core.rules.cluster._votes import is_quorum


@dataclass(frozen=True, slots=True)
class Side:
    """Nodes that still hear each other, and the disks that the loss has taken from them."""

    nodes: frozenset[str]
    lost: frozenset[DeviceId] = frozenset()


@dataclass(frozen=True, slots=True)
class Term:
    """One way in which the cluster may go on."""

    side: Side
    writer: str
    elected_ms: int = 0  # counted from the loss; 0 if the writer stays


def sides_after(index: Index, loss: Loss) -> list[Side]:
    alive = index.alive
    match loss.kind:
        case LossKind.WITNESS:
            return [Side(alive)]
        case LossKind.DISK:
            return [Side(alive, frozenset({DeviceId(loss.name)}))]
        case LossKind.HOST:
            return [Side(alive - {loss.name})]
        case LossKind.HOST_LINK:
            return [Side(alive - {loss.name}), Side(alive & {loss.name})]
    hosts = frozenset(name for name in alive if index.sites[name] == loss.name)
    disks = frozenset(index.disks_by_site.get(loss.name, ()))
    if loss.kind is LossKind.SITE_LINK:
        far = frozenset[DeviceId]().union(*index.disks_by_site.values()) - disks
        return [Side(alive - hosts, disks), Side(hosts, far)]
    return [Side(alive - hosts if loss.kind is LossKind.SITE else alive, disks)]


def possible_terms(index: Index, loss: Loss, sides: list[Side]) -> list[Term] | Cause:
    """Return every result that an election could have, or why there would be no writer."""
    timing, writer = index.situation.timing, index.situation.writer
    has_witness = loss.kind is not LossKind.WITNESS
    electable = {
        name: side
        for side in sides
        for name in sorted(side.nodes)
        if has_quorum(index, side, has_witness and not index.facts[name].witness_problem)
    }
    if not electable:
        return _why_no_quorum(index, [x for x in sides if has_quorum(index, x, has_witness)])
    elected_ms = timing.election_max_ms
    if ours := electable.get(writer):
        electable = {name: side for name, side in electable.items() if side is not ours}
        if not any(_yields_to(index, ours, bidder) for bidder in electable):
            return [Term(ours, writer)]
        elected_ms += 2 * timing.heartbeat_ms  # The bid and the resignation pass the witness.
    # A writer without a quorum keeps its followers from campaigning until its lease ends.
    terms = [Term(x, name, elected_ms) for name, x in electable.items() if writer not in x.nodes]
    return terms or [Term(x, name, elected_ms + timing.lease_ms) for name, x in electable.items()]


def has_quorum(index: Index, side: Side, with_witness: bool) -> bool:
    cluster = index.situation.cluster
    witness = [cluster.witness.id] if cluster.witness and with_witness else []
    return is_quorum(cluster, [*(index.ids[name] for name in side.nodes), *witness], index.names)


def _why_no_quorum(index: Index, lacking_witness: list[Side]) -> Cause:
    if nodes := sorted(name for side in lacking_witness for name in side.nodes):
        return Cause(Obstacle.NO_WITNESS, tuple(nodes), (), index.facts[nodes[0]].witness_problem)
    return Cause(Obstacle.NO_QUORUM, tuple(sorted(index.ids.keys() - index.alive)))


def _yields_to(index: Index, ours: Side, bidder: str) -> bool:
    cluster, writer = index.situation.cluster, index.situation.writer
    if cluster.level < Bid.SINCE or not may_yield(cluster, len(ours.nodes)):
        return False
    return _standing(index, bidder, frozenset({bidder})) > _standing(index, writer, ours.nodes)


def _standing(index: Index, writer: str, nodes: frozenset[str]) -> Standing:
    cluster = index.situation.cluster
    owners = (group.ownership.owner for group in cluster.failovers if group.ownership)
    side = {owner for owner in owners if index.name_of(owner) in nodes}
    rank = index.site_ranks.get(writer, SiteRank.ORDINARY)
    return standing(cluster, side, rank, has_carrier=True)
