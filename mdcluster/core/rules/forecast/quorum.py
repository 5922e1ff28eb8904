"""The first question: which nodes keep a quorum after a loss, and which may be their writer."""

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import combinations

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.cluster.fence_waits import silence_before_term_ms
from mdcluster.core.rules.cluster.votes import is_host_quorum
from mdcluster.core.rules.failover.fitness import Condition
from mdcluster.core.rules.failover.lifecycle import takeover_delay_ms
from mdcluster.core.rules.failover.retries import may_fall_silent
from mdcluster.core.rules.forecast import copies
from mdcluster.core.rules.forecast.conditions import condition_in_tie
from mdcluster.core.rules.forecast.index import Index
from mdcluster.core.rules.forecast.outcomes import Loss, LossKind, Obstacle, OutcomeCause
from mdcluster.core.rules.standing import (
    Party,
    SiteRank,
    Standing,
    backers,
    may_bid,
    may_yield,
    site_ranks,
    standing,
)


@dataclass(frozen=True, slots=True)
class Side:
    """Nodes that still hear each other, and the disks that the loss has taken from them."""

    nodes: frozenset[str]
    lost: frozenset[DeviceId] = frozenset()
    given_up: frozenset[DeviceId] = frozenset()  # lost only because another side has failed them
    has_carrier: bool = True

    def without(self, failed: Set[DeviceId]) -> Side:
        return replace(self, lost=self.lost.union(failed), given_up=frozenset(failed) - self.lost)


@dataclass(frozen=True, slots=True)
class Term:
    """One possible result of the loss of a host, disk, site, link or witness: the side (the nodes
    that still hear each other) that keeps the quorum, and its writer."""

    side: Side
    writer: str
    elected_ms: int = 0  # counted from the loss; 0 if the writer stays
    has_outlasted_lease: bool = False  # the election has waited for the end of the writer's lease
    is_handover: bool = False  # the first writer after the loss has handed its role to this one
    stall: OutcomeCause | None = None  # why the writer keeps its lease, but can commit nothing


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
        case LossKind.HOST_CABLE:
            return [Side(alive - {loss.name}), Side(alive & {loss.name}, has_carrier=False)]
        case LossKind.HOST_UPLINK:
            members = (m.device for state in index.situation.arrays.values() for m in state.members)
            return [Side(alive - {loss.name}), Side(alive & {loss.name}, frozenset(members))]
    hosts = frozenset(name for name in alive if index.sites[name] == loss.name)
    disks = frozenset(index.disks_by_site.get(loss.name, ()))
    if loss.kind is LossKind.SITE_LINK:
        far = frozenset[DeviceId]().union(*index.disks_by_site.values()) - disks
        return [Side(alive - hosts, disks), Side(hosts, far)]
    return [Side(alive - hosts if loss.kind is LossKind.SITE else alive, disks)]


def possible_terms(index: Index, loss: Loss, sides: list[Side]) -> list[Term] | OutcomeCause:
    """Return every result that an election could have, or why there would be no writer."""
    timing, writer = index.situation.timing, index.situation.writer
    has_witness = loss.kind is not LossKind.WITNESS
    around = {name: _around(index, name, side) for side in sides for name in sorted(side.nodes)}
    stalled = _stalled_terms(index, around[writer], has_witness) if writer in around else []
    if stalled and (cause := unstorable(index, [writer])):
        # This writer steps down at its first commit. By then, it may have fenced the other side, or
        # have recorded on the witness that the other side's members have failed.
        return stalled if around[writer] == Side(index.alive) else cause
    is_quorate = cache(partial(has_quorum, index))  # Most nodes have the same side.
    electable = {
        name: side
        for name, side in around.items()
        if not index.facts[name].journal_problem
        and is_quorate(side, has_witness and not index.facts[name].witness_problem)
    }
    if not electable:
        return stalled or _why_no_quorum(index, sides, has_witness)
    if ours := electable.get(writer):
        bidders = {name: side for name, side in electable.items() if name not in ours.nodes}
        terms = _after_tie(index, Term(ours, writer), bidders, 0)
        # Without error gates, a writer that has lost its disks fails them before any bid arrives.
        is_hasty = (
            loss == Loss(LossKind.HOST_UPLINK, writer) and index.situation.path_retry_ms is None
        )
        terms += [Term(ours, writer)] if is_hasty else []
        # The writer may hand over to a node that does not hear everybody.
        heir = term_after_handover(index, Term(ours, writer))
        if heir and around[heir.writer] != ours:
            terms.append(replace(heir, side=around[heir.writer]))
        return terms
    # A writer without a quorum keeps its followers from campaigning until its lease ends.
    late = {name: side for name, side in electable.items() if writer in side.nodes}
    elected_ms = timing.election_max_ms
    firsts = [
        Term(side, name, elected_ms, has_outlasted_lease=True)
        for name, side in electable.items()
        if name not in late
    ]
    terms = []
    for first in firsts:
        # These nodes have no link to the first writer, although the loss has not cut them off.
        unlinked = {x.writer: x.side for x in firsts if x.writer not in first.side.nodes}
        terms += _after_tie(index, first, late or unlinked, timing.lease_ms if late else 0)
    return terms or [Term(x, name, elected_ms + timing.lease_ms) for name, x in late.items()]


def _stalled_terms(index: Index, side: Side, has_witness: bool) -> list[Term]:
    """Return the result in which the present writer stays, as a list of one `Term`, or [] if its
    `side` has no quorum.

    Nodes that cannot write their journals count for that quorum, because heartbeats need no
    journal. They can hold up commits, so the result's `stall` names the first of them, if any.
    """
    writer = index.situation.writer
    with_witness = has_witness and not index.facts[writer].witness_problem
    if not _are_quorum(index, side.nodes, with_witness=with_witness):
        return []
    return [Term(side, writer, stall=unstorable(index, sorted(side.nodes)))]


def _around(index: Index, node: str, side: Side) -> Side:
    """Return the side with only those nodes to which `node` has a working link."""
    if not index.facts[node].unheard:
        return side
    return replace(side, nodes=frozenset(x for x in side.nodes if index.are_linked(node, x)))


def _after_tie(index: Index, term: Term, bidders: dict[str, Side], heard_ms: int) -> list[Term]:
    """Return each side and writer that may prevail in a tie, in which the witness's vote decides
    between the writer of `term` and the `bidders`, the cut-off nodes that ask for that vote.

    That writer holds the witness at first. The bidders wait until `heard_ms` after the loss, when
    an earlier writer's lease ends. Meanwhile, the members that the side of `term` cannot reach
    fail, which can change which side is better able to run the services.
    """
    cluster = index.situation.cluster
    if (
        not bidders
        or not cluster.supports(Feature.TIE_BREAK_BIDS)
        or not may_yield(cluster, len(term.side.nodes))
    ):
        return [term]
    ways = _ways_to_fail(index, term.side)
    terms = (one for x in ways for one in _after_bids(index, term, bidders, heard_ms, x))
    return list(dict.fromkeys(terms))


def _after_bids(
    index: Index, term: Term, bidders: dict[str, Side], heard_ms: int, failed: Set[DeviceId]
) -> list[Term]:
    """Return each side and writer (a `Term`) that may prevail in a tie, if the side of `term` marks
    the members in `failed` as failed.

    The `bidders` are the nodes, each with its side, that are cut off from the writer and ask for
    the witness's vote. They wait until `heard_ms` after the loss before they time out and ask.
    """
    situation, timing = index.situation, index.situation.timing
    failed_ms = max(situation.path_retry_ms or 0, term.elected_ms)
    # The bid and the writer's resignation both travel through the witness.
    first_ms = heard_ms + timing.election_min_ms - timing.heartbeat_ms
    last_ms = heard_ms + timing.election_max_ms + 2 * timing.heartbeat_ms
    terms = []
    # A failure is committed only after the other users of its array have been asked, or evicted.
    is_late = failed_ms + timing.heartbeat_ms >= first_ms or _is_shared(index, term.side, failed)
    if is_late and _yields(index, term, bidders, set()):
        winners = (Term(side, name, last_ms) for name, side in bidders.items())
        for winner in winners:
            for theirs in _ways_to_fail(index, winner.side):
                terms += _after_yield(index, winner, term, theirs)
        if failed_ms > last_ms:
            return terms
    undecided_ms = term.elected_ms + takeover_delay_ms(timing)
    if failed_ms >= undecided_ms or not _yields(index, term, bidders, failed):
        return [*terms, term]
    elected_ms = max(last_ms, failed_ms + 2 * timing.heartbeat_ms)
    terms += [Term(x.without(failed), name, elected_ms) for name, x in bidders.items()]
    return [*terms, term] if elected_ms + timing.heartbeat_ms >= undecided_ms else terms


def _is_shared(index: Index, side: Side, devices: Set[DeviceId]) -> bool:
    """Return whether a node outside the side runs an array that has one of these members."""
    states = (x for x in index.in_use.values() if any(m.device in devices for m in x.members))
    return any(index.name_of(one) not in side.nodes for state in states for one in state.running)


def _after_yield(index: Index, winner: Term, former: Term, failed: Set[DeviceId]) -> list[Term]:
    """Return each side and writer that may prevail after the writer of `former` has given up the
    witness's deciding vote to that of `winner`.

    The former writer then asks for that vote again. It gets its role back if the members that the
    winner's side marks as `failed` leave the former side better placed to continue.
    """
    situation, timing = index.situation, index.situation.timing
    failed_ms = max(situation.path_retry_ms or 0, winner.elected_ms + timing.suspect_ms)
    is_decided = failed_ms >= winner.elected_ms + takeover_delay_ms(timing)
    is_tie = may_yield(situation.cluster, len(winner.side.nodes))
    if is_decided or not (is_tie and _yields(index, winner, {former.writer: former.side}, failed)):
        return [winner]
    back = Term(former.side.without(failed), former.writer, failed_ms + 2 * timing.heartbeat_ms)
    # The winner keeps the role once it has begun to fence. The other side's silence before the
    # winner's term counts towards the fence delay.
    wait_ms = timing.fence_delay_ms - silence_before_term_ms(timing, winner.elected_ms)
    return [back, winner] if back.elected_ms >= winner.elected_ms + wait_ms else [back]


def term_after_handover(index: Index, term: Term) -> Term | None:
    """Return the side of `term` with the node to which its writer must hand over the role, or None
    if there is no such handover.

    The writer must do so if an array loses a member, and the writer can record the failure on no
    remaining member, but another node of its side runs the array and can do that.
    """
    side, failed_ms = term.side, max(index.situation.path_retry_ms or 0, term.elected_ms)
    for state in index.in_use.values() if index.defective else ():
        gone = side.lost | failing_members(index, side, state)
        if not 0 < sum(one.device in gone for one in state.in_sync) < len(state.in_sync):
            continue
        users = sorted(side.nodes.intersection(map(index.name_of, state.running)))
        able = [x for x in (term.writer, *users) if not copies.unwritable(index, x, state, gone)]
        if able and term.writer not in able:
            return Term(side, able[0], failed_ms, is_handover=True)
    return None


def unrecorded_failure(
    index: Index, term: Term, state: ArrayState, gone: Set[DeviceId], users: Iterable[str]
) -> OutcomeCause | None:
    """Return why the failure of `gone` could be written to no superblock, or None if it could.

    That happens if the writer can write to no other in-sync member, and none of the `users`, which
    run the array after the loss, could become the writer. The array's writes then wait for ever.
    """
    if not index.defective or gone.isdisjoint(member.device for member in state.members):
        return None
    if not (lacking := copies.unwritable(index, term.writer, state, gone)):
        return None
    users = term.side.nodes.intersection(users)
    electable = (has_quorum(index, term.side, not index.facts[x].witness_problem) for x in users)
    return None if any(electable) else lacking


def _ways_to_fail(index: Index, side: Side) -> list[frozenset[DeviceId]]:
    """Return each set of members that the side may have failed by the end of a tie, in which the
    witness decides which of two groups of nodes that have lost each other continues.

    There is only one set if path errors are retried (`path_retry_ms`). Otherwise, a side that
    reaches no full copy of an array still fails its members one by one, and keeps only the last
    copy. The order of the errors decides which members those are.
    """
    states = index.in_use.values()
    certain = frozenset(x for state in states for x in failing_members(index, side, state))
    if index.situation.path_retry_ms is not None:
        return [certain]
    missed = ((state, _missed_members(index, side, state)) for state in states)
    stranded = [(state, sorted(gone)) for state, gone in missed if gone - certain]
    ways = [certain]
    for first in range(max((len(gone) for _, gone in stranded), default=0)):
        failed = (_expendable(state, gone[first:] + gone[:first]) for state, gone in stranded)
        ways.append(certain.union(*failed))
    return list(dict.fromkeys(ways))


def _expendable(state: ArrayState, devices: Iterable[DeviceId]) -> set[DeviceId]:
    """Return those of `devices` that the writer would agree to fail, if asked in this order. It
    refuses each one without which the array would have no full copy left."""
    failed: set[DeviceId] = set()
    for device in devices:
        if copies.has_copy(state, failed | {device}):
            failed.add(device)
    return failed


def failing_members(index: Index, side: Side, state: ArrayState) -> set[DeviceId]:
    """Return the array's members that would fail because a node of the side runs the array, but
    cannot reach them. Return an empty set if the array would have no full copy without them."""
    gone = _missed_members(index, side, state)
    return gone if gone and copies.has_copy(state, gone) else set()


def _missed_members(index: Index, side: Side, state: ArrayState) -> set[DeviceId]:
    users = side.nodes.intersection(map(index.name_of, state.running))
    gone = {one.device for one in state.writable if users and one.device in side.lost}
    for cost in filter(None, [copies.unreachable(index, x, state, gone) for x in users]):
        gone.update(cost.devices)
    return gone


def has_quorum(index: Index, side: Side, with_witness: bool) -> bool:
    """Return whether enough of the side's nodes could store a vote or a commit."""
    storing = {name for name in side.nodes if not index.facts[name].journal_problem}
    return _are_quorum(index, storing, with_witness=with_witness)


def _are_quorum(index: Index, nodes: Set[str], *, with_witness: bool) -> bool:
    hosts = (index.ids[name] for name in nodes)
    return is_host_quorum(index.situation.cluster, hosts, index.names, with_witness=with_witness)


def outlasts(index: Index, loss: Loss, side: Side, stranded: Set[str]) -> bool:
    """Return whether the side keeps its quorum when the `stranded` nodes fall silent.

    These nodes own a failover, but reach no copy of its data. Each falls silent in order to be
    fenced, unless the side and the witness would have no quorum without it. Several may do so at
    once, each counting on the others' votes.
    """
    cluster, hosts = index.situation.cluster, {index.ids[name] for name in side.nodes}
    silent = [x for x in stranded if may_fall_silent(cluster, hosts - {index.ids[x]}, index.names)]
    if not silent:
        return True
    rest = Side(side.nodes.difference(silent))
    problems = (index.facts[name].witness_problem for name in rest.nodes)
    return has_quorum(index, rest, loss.kind is not LossKind.WITNESS and not all(problems))


def _why_no_quorum(index: Index, sides: list[Side], has_witness: bool) -> OutcomeCause:
    enough = (x for x in sides if _are_quorum(index, x.nodes, with_witness=has_witness))
    nodes = sorted(name for side in enough for name in side.nodes)
    if cause := unstorable(index, nodes):
        return cause
    for side in sides:
        for pair in combinations(sorted(side.nodes.intersection(nodes)), 2):
            if not index.are_linked(*pair):
                return OutcomeCause(Obstacle.NO_LINK, pair)
    if nodes:
        return OutcomeCause(
            Obstacle.NO_WITNESS, tuple(nodes), (), index.facts[nodes[0]].witness_problem
        )
    return OutcomeCause(Obstacle.NO_QUORUM, tuple(sorted(index.ids.keys() - index.alive)))


def unstorable(index: Index, nodes: Iterable[str]) -> OutcomeCause | None:
    """Return a cause that names the first of these nodes that cannot write its journal, if any."""
    problems = ((name, index.facts[name].journal_problem) for name in nodes)
    return next(
        (OutcomeCause(Obstacle.NO_JOURNAL, (x,), (), why) for x, why in problems if why), None
    )


def _yields(index: Index, term: Term, bidders: Mapping[str, Side], failed: Set[DeviceId]) -> bool:
    """Return whether the writer of `term` resigns once the members in `failed` have failed.

    It does if one of the `bidders`, the cut-off nodes that ask for the witness's vote, has a higher
    `Standing` than the writer's side, above all by being able to run more of the failovers.
    """
    situation, cluster = index.situation, index.situation.cluster
    states = (copies.with_failed(state, failed) for state in situation.arrays.values())
    ranks = site_ranks(situation.specs, states)
    surveyed = [copies.with_failed(state, failed) for state in index.surveyed]

    def condition_of(node: str, side: Side) -> Condition:
        return condition_in_tie(cluster, node, index.facts[node], index.checks[node], side.lost)

    def standing_of(node: str, side: Side, nodes: Set[str], behind: Set[str]) -> Standing:
        is_told = cluster.supports(Feature.FITNESS_IN_TIES)
        condition = condition_of(node, side) if is_told else Condition()
        mates = {name: index.reported(name) for name in nodes - {node}}
        party = Party(node, mates, ranks.get(node, SiteRank.ORDINARY), side.has_carrier, condition)
        return standing(cluster, surveyed, replace(party, backers=frozenset(behind)))

    ours = standing_of(term.writer, term.side, term.side.nodes, set())
    return any(
        standing_of(node, side, {node}, backers(cluster, term.side.nodes)) > ours
        for node, side in bidders.items()
        if may_bid(cluster, index.surveyed, condition_of(node, side).unreached)
    )
