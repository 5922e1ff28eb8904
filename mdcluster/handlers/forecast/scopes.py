"""Which self-checks a forecast depends on, so that a command need not repeat all the others.

The checks of the failovers are the costly ones: a node reads each member, has the owner mark it,
and asks its agent and libvirt. In a plain cluster, they decide only a failover's own outcome, and
only on its holders, the writer and its successors. A defect of another node would merely put that
node further back among the candidates.

These functions rely on the known facts, so their answers hold only if the repeated checks find
nothing new. The caller tests that, and otherwise has all checks repeated.
"""

from dataclasses import replace

from mdcluster.core.model.ids import ArrayId
from mdcluster.core.rules.failover.guests import has_guests
from mdcluster.core.rules.forecast.facts import NodeFacts, Provider, Situation
from mdcluster.core.rules.forecast.forecast import forecast
from mdcluster.core.rules.forecast.outcomes import Loss, LossKind
from mdcluster.status.forecast.situations import with_only


def is_sound(situation: Situation) -> bool:
    """Return whether every live voter has facts, and no defect of one is known."""
    cluster = situation.cluster
    if cluster.failed_fences or any(failover.failed_starts for failover in cluster.failovers):
        return False
    found = map(situation.facts.get, situation.alive)
    return all(facts and not _has_defect(facts, situation.alive) for facts in found)


def _has_defect(facts: NodeFacts, alive: frozenset[str]) -> bool:
    if any(method.defects for method in facts.fencing) or alive.intersection(facts.unheard):
        return True
    # The settings are listed instead of the defects, so that a new field counts as a defect.
    rest = replace(
        facts, fencing=(), unheard=(), has_cable=False, on_cable=(), has_programs=None, memory_mib=0
    )
    return rest != NodeFacts()


def is_plain(situation: Situation) -> bool:
    """Return whether the cluster is sound, and has no witness, sites or reservations.

    Each of those makes any node's access to any member count. A tie compares both sides' fitness
    for all failovers, the loss of a site has a new writer fail members, and a fence by reservations
    needs the members of all arrays of the lost node.
    """
    providers = {method.provider for one in situation.facts.values() for method in one.fencing}
    members = (member for state in situation.arrays.values() for member in state.members)
    return (
        is_sound(situation)
        and situation.cluster.witness is None
        and Provider.RESERVATION not in providers
        and not any(spec.site for spec in situation.specs)
        and not any(member.site for member in members)
    )


def independent_failover(situation: Situation, array: ArrayId) -> ArrayId | None:
    """Return the key of the array's failover, unless it has none or has guests, which compete with
    those of other failovers for memory."""
    failovers = (one for one in situation.cluster.failovers if array in one.arrays)
    return next((one.key for one in failovers if not has_guests(one)), None)


def bystanders(situation: Situation) -> frozenset[str]:
    """Return the live voters of a plain cluster that no single loss would involve in a failover.

    There are none if the loss of a host would stop a failover, since a stop names no successor.
    """
    situation = with_only(situation, ())
    rows = forecast(situation, [Loss(LossKind.HOST, name) for name in sorted(situation.alive)])
    outcomes = [outcome for row in rows.values() for outcome in row.values()]
    if not all(outcome.survives for outcome in outcomes):
        return frozenset()
    involved = {situation.writer, *(name for outcome in outcomes for name in outcome.nodes)}
    return situation.alive - involved
