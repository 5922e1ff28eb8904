"""What a loss would do to each array that is in use (docs/adr/forecast.md).

The guarantee is that a forecast of survival is right, as long as the facts are. An array survives
only with a quorum (`quorum.py`), every fence that its writes wait for (`fences.py`), a usable copy
(`copies.py`) and, if its owner is lost, a fit successor (`successor.py`). Each guest of a lost host
also needs a fit survivor with enough memory (`restarts.py`).

* If several nodes could be elected, the worst of their outcomes counts.
* A survivor without fresh facts is taken to be flawless. A stop then remains a stop, and any other
  outcome becomes `UNKNOWN`.

The times grow with the number of arrays that a loss hits (`queues.py`). They leave out the start of
the services, and the time in which a transport reports an error.
"""

from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable
from dataclasses import replace
from functools import cached_property, partial

from mdcluster.core.model import failover as model
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.lifecycle import is_candidate
from mdcluster.core.rules.forecast import cables, copies, queues, quorum
from mdcluster.core.rules.forecast.facts import Situation, difference_of
from mdcluster.core.rules.forecast.fences import Fences, released_ms
from mdcluster.core.rules.forecast.index import Index
from mdcluster.core.rules.forecast.outcomes import (
    Forecast,
    GuestFate,
    Loss,
    LossKind,
    Obstacle,
    Outcome,
    OutcomeCause,
    Verdict,
)
from mdcluster.core.rules.forecast.restarts import GuestPlacement, Restarts
from mdcluster.core.rules.forecast.successor import (
    Succession,
    Takeover,
    obstacle_by_hand,
    unfitness,
)


def losses(situation: Situation) -> list[Loss]:
    """Return every single loss of a host, site, disk, witness or link that could happen now."""
    index = Index(situation)
    hosts = [name for name in index.ids if name in index.alive]
    sites = sorted({index.sites[name] for name in hosts} - {""})
    parts = {index.sites[name] for name in hosts}.union(index.disks_by_site)
    names: dict[LossKind, Iterable[str]] = {
        LossKind.HOST: hosts,
        LossKind.SITE: sites,
        LossKind.SITE_DISKS: sorted(index.disks_by_site),
        LossKind.DISK: [m.device for state in index.in_use.values() for m in state.writable],
        LossKind.WITNESS: [""] if situation.cluster.witness else [],
        # Two parts have only one link between them.
        LossKind.SITE_LINK: sites if len(parts) > 2 else sites[: len(parts) - 1],
        LossKind.HOST_LINK: hosts if len(hosts) > 1 else [],
        LossKind.HOST_CABLE: _with_cable(index, hosts),
    }
    return [Loss(kind, name) for kind in names for name in names[kind]]


def double_losses(situation: Situation) -> list[Loss]:
    """Return, for each host whose cluster network has a cable (loopback has none), the loss of its
    network and its disks together.

    One fault causes that only if both share an uplink. The daemon cannot tell whether they do, so
    these losses count neither for health nor for exit codes.
    """
    index = Index(situation)
    hosts = [name for name in index.ids if name in index.alive]
    return [Loss(LossKind.HOST_UPLINK, name) for name in _with_cable(index, hosts)]


def _with_cable(index: Index, hosts: list[str]) -> list[str]:
    return [name for name in hosts if len(hosts) > 1 and index.facts[name].has_cable]


def forecast(situation: Situation, wanted: Iterable[Loss] | None = None) -> Forecast:
    if wanted is None:
        return cables.without_repeats(forecast(situation, losses(situation)))
    table = _Table(Index(situation))
    return {loss: table.row(loss) for loss in wanted}


def planned_move(situation: Situation, failover: model.Failover, target: str = "") -> Outcome:
    """Return the outcome of moving the failover to `target`, or to any other node if it is empty.
    `STOPS` means that no such node could take it. The time leaves out the stop of the services."""
    index = Index(situation)
    owner = index.name_of(failover.ownership.owner) if failover.ownership else ""
    if any(array not in situation.arrays for array in failover.arrays):
        return _stop(OutcomeCause(Obstacle.NO_COPY))
    states = [situation.arrays[array] for array in failover.arrays]
    if target and target == owner:
        return Outcome(Verdict.CONTINUES, 0, (owner,), min(copies.count(x, ()) for x in states))
    nodes = index.alive & {target} if target else index.alive - {owner}
    failover = replace(failover, cause=model.Cause.COMMAND, former_owner=owner, target=target)
    # A move by command also tries the nodes on which a start has failed before.
    failover = replace(failover, failures=(), earlier_failures=0, failed_starts=())
    takeover = Succession(index, failover, quorum.Side(index.alive), set()).among(nodes)
    if isinstance(takeover, OutcomeCause):
        return _stop(takeover)
    if takeover.node in index.without_facts:
        return _unknown([takeover.node])
    term = quorum.Term(quorum.Side(index.alive), situation.writer)
    if stall := _unrecorded_at_start(index, term, states, takeover.failed, [takeover.node]):
        return _stop(stall)
    outcomes = _as_recorded(situation, failover, owner, [_moved(x, takeover, 0) for x in states])
    if isinstance(outcomes, OutcomeCause):
        return _stop(outcomes)
    return min(outcomes, key=lambda one: (one.cause is None, one.copies))


def why_quorum_needs(situation: Situation, node: str) -> OutcomeCause | None:
    """Return why the others could elect no writer without this live voter, or None if they can."""
    index, loss = Index(situation), Loss(LossKind.HOST, node)
    if node not in index.alive:
        return None
    terms = quorum.possible_terms(index, loss, quorum.sides_after(index, loss))
    return terms if isinstance(terms, OutcomeCause) else None


def _as_recorded(
    situation: Situation, failover: model.Failover, owner: str, moves: list[Outcome]
) -> list[Outcome] | OutcomeCause:
    """Adapt `moves`, the outcome of a move for each of the failover's arrays, if the failover on
    `owner` differs from its stored settings.

    The next owner starts only the stored services, so each outcome gets the difference as its
    cause. If the difference would prevent that start, return only the cause.
    """
    if (difference := difference_of(situation, failover)) is None:
        return moves
    cause = OutcomeCause(Obstacle.UNRECORDED, (owner,), (), difference.detail)
    return cause if difference.prevents_start else [replace(one, cause=cause) for one in moves]


class _Table:
    """Computes the outcomes of all arrays for one loss, such as that of a host, at a time.

    Arrays with the same layout, member states and sites that are active on the same nodes share one
    computation, so hundreds of them cost little. An array with a failover or a defective member has
    its own.
    """

    def __init__(self, index: Index) -> None:
        self._index = index
        numbers: dict[Hashable, int] = {}
        self._shapes = {
            uuid: numbers.setdefault(self._shape(state), len(numbers))
            for uuid, state in index.in_use.items()
        }
        self._places: dict[str, tuple[ArrayId, int]] = {
            member.device: (uuid, at)
            for uuid, state in index.in_use.items()
            for at, member in enumerate(state.members)
        }
        self._known: dict[Hashable, dict[int, Outcome]] = {}  # by loss, then by shape

    def _shape(self, state: ArrayState) -> Hashable:
        index = self._index
        if state.uuid in index.failovers or any(m.device in index.defective for m in state.members):
            return state.uuid
        members = tuple((m.role, m.state, m.site) for m in state.members)
        return state.level, state.layout, state.raid_disks, members, state.running, bool(state.sync)

    def _with_failover(self, array: ArrayId) -> tuple[ArrayId, ...]:
        return failover.arrays if (failover := self._index.failovers.get(array)) else (array,)

    def row(self, loss: Loss) -> dict[ArrayId, Outcome]:
        key: Hashable = loss
        arrays: Iterable[ArrayId] = self._shapes
        if loss.kind is LossKind.DISK:
            if loss.name not in self._places:
                return {}
            array, at = self._places[loss.name]
            key, arrays = (self._shapes[array], at), self._with_failover(array)
        known, futures = self._known.setdefault(key, {}), None
        for array in arrays:
            if self._shapes[array] not in known:
                futures, together = (
                    futures or _Futures(self._index, loss),
                    self._with_failover(array),
                )
                outcomes = futures.worst([self._index.in_use[one] for one in together])
                known.update(zip((self._shapes[one] for one in together), outcomes, strict=True))
        return {array: known[self._shapes[array]] for array in arrays}


class _Futures:
    """The predictions for one loss, such as that of a host. There is one for each node that could
    be the writer afterwards."""

    def __init__(self, index: Index, loss: Loss) -> None:
        if loss.kind is LossKind.HOST_CABLE:
            index = Index(cables.unplugged(index.situation, loss.name))
        sides = quorum.sides_after(index, loss)
        terms = quorum.possible_terms(index, loss, sides)
        self._without_facts = [name for side in sides for name in side.nodes & index.without_facts]
        self._futures = (
            terms
            if isinstance(terms, OutcomeCause)
            else [_Future(index, loss, term) for term in terms]
        )

    def worst(self, states: list[ArrayState]) -> list[Outcome]:
        """Return each array's worst outcome of the loss, under any writer that could be elected.
        `states` is either one array, or all arrays of one failover."""
        if isinstance(self._futures, OutcomeCause):
            return [_stop(self._futures)] * len(states)
        results = [future.outcomes(states) for future in self._futures]
        possible = [one for one in results if not isinstance(one, OutcomeCause)]
        if cause := next((one for one in results if isinstance(one, OutcomeCause)), None):
            return [Outcome(Verdict.STOPS, cause=cause, is_worst_case=bool(possible))] * len(states)
        if self._without_facts:
            return [_unknown(self._without_facts)] * len(states)
        return possible[0] if len(possible) == 1 else list(map(_worst, zip(*possible, strict=True)))


class _Future:
    """Predicts what happens to the arrays after `loss`, given the writer and the surviving nodes
    that `term` names."""

    def __init__(self, index: Index, loss: Loss, term: quorum.Term) -> None:
        self._index = index
        self._term = term
        self._fences = Fences(index, loss, term)
        self._stranded = _stranded_owners(index, term.side)
        self._pools = GuestPlacement(index, term.side.nodes)
        self._loses_quorum = not quorum.outlasts(index, loss, term.side, self._stranded.keys())

    def outcomes(self, states: list[ArrayState]) -> list[Outcome] | OutcomeCause:
        failover, users = self._index.failovers.get(states[0].uuid), states[0].running
        if failover and not self._term.side.nodes.issuperset(map(self._index.name_of, users)):
            outcomes = self._of_failovers[failover.key]
        else:
            outcomes = self._before_other_takeovers(states)
        if isinstance(outcomes, OutcomeCause) or outcomes[0].verdict is not Verdict.MOVES:
            return outcomes
        sizes = self._takeovers_by_successor.get(outcomes[0].nodes[0], [])
        queue_ms = queues.takeovers_ms(arrays=sum(sizes), failovers=len(sizes))
        return [replace(one, time_ms=one.time_ms + queue_ms) for one in outcomes]

    @cached_property
    def _of_failovers(self) -> dict[ArrayId, list[Outcome] | OutcomeCause]:
        """Each failover is predicted once, since its guests take memory from the later ones."""
        index = self._index
        return {
            key: self._before_other_takeovers([index.in_use[array] for array in failover.arrays])
            for key, failover in index.failovers.items()
            if key == failover.key
        }

    @cached_property
    def _takeovers_by_successor(self) -> dict[str, list[int]]:
        """For each successor, the number of arrays in each failover that moves to it."""
        sizes: dict[str, list[int]] = {}
        for outcomes in self._of_failovers.values():
            if not isinstance(outcomes, OutcomeCause):
                moves = Counter(one.nodes[0] for one in outcomes if one.verdict is Verdict.MOVES)
                for successor, arrays in moves.items():
                    sizes.setdefault(successor, []).append(arrays)
        return sizes

    @cached_property
    def _other_failures_ms(self) -> int:
        return queues.failures_ms(self._index, self._term.side.nodes, self._term.side.lost)

    def _before_other_takeovers(self, states: list[ArrayState]) -> list[Outcome] | OutcomeCause:
        index, side = self._index, self._term.side
        devices = {member.device for state in states for member in state.writable}
        lost = devices & side.lost
        if lost and not all(copies.has_copy(state, lost) for state in states):
            return OutcomeCause(Obstacle.NO_COPY)
        if self._loses_quorum:
            return next(iter(self._stranded.values()))
        users = {index.name_of(one) for state in states for one in state.running}
        staying, silent = sorted(users & side.nodes), sorted(users - side.nodes)
        failover = index.failovers.get(states[0].uuid)
        # The guests of a lost holder start again as they do after the loss of an only owner.
        if not staying or (silent and failover and self._loses_all_holders(failover)):
            return self._take_over(states, silent, lost)
        if cause := next(filter(None, map(self._stranded.get, staying)), None):
            return cause
        if cause := self._why_not_served(states[0], staying):
            return cause
        outcomes = [self._go_on(state, staying, silent, lost) for state in states]
        if cause := next((x.cause for x in outcomes if not x.survives), None):
            return cause
        slowest = max(outcomes, key=lambda one: one.time_ms)
        outcomes = [replace(x, verdict=slowest.verdict, time_ms=slowest.time_ms) for x in outcomes]
        if failover and (gone := self._lost_hosts(failover)):
            return self._restart(failover, states, gone, outcomes)
        return outcomes

    def _loses_all_holders(self, failover: model.Failover) -> bool:
        if not failover.holdings:
            return False
        runs = (one.ownership for one in places.holdings_by_node(failover).values())
        live = (self._index.name_of(x.owner) for x in runs if places.is_live(x) and x.join_epochs)
        return self._term.side.nodes.isdisjoint(live)

    def _lost_hosts(self, failover: model.Failover) -> list[str]:
        """Return the lost holders of a spread failover that are its owner or have guests."""
        needed = (
            self._index.name_of(one.ownership.owner)
            for node, one in places.holdings_by_node(failover).items()
            if node == places.owner_node(failover) or places.guests_on(failover, node)
        )
        return [x for x in needed if failover.holdings and x not in self._term.side.nodes]

    def _restart(
        self,
        failover: model.Failover,
        states: list[ArrayState],
        gone: list[str],
        going_on: list[Outcome],
    ) -> list[Outcome] | OutcomeCause:
        """Return the outcomes if the holders in `gone` are lost, while the arrays' outcomes on the
        other holders are `going_on`."""
        if failover.mode is not model.Mode.AUTOMATIC:
            return OutcomeCause(Obstacle.SUSPENDED)
        if self._term.stall:
            return self._term.stall
        if isinstance(start_ms := self._released_ms(gone), OutcomeCause):
            return start_ms
        side = self._term.side
        # The other holders have failed the lost members by then.
        failed = side.lost.union(*(x.cause.devices for x in going_on if x.cause))
        succession = Succession(self._index, failover, side, failed)
        restarts = self._placed(
            partial(self._pools.with_holders_left, failover), succession, states
        )
        if not restarts.hosts:
            return going_on
        takeover = succession.takeover(restarts.hosts[0])
        users = [*going_on[0].nodes, *restarts.hosts]
        if stall := _unrecorded_at_start(self._index, self._term, states, takeover.failed, users):
            return stall
        moves = (_moved(x, takeover, start_ms) for x in states)
        outcomes = [
            replace(new, time_ms=max(new.time_ms, old.time_ms), cause=old.cause or new.cause)
            for old, new in zip(going_on, moves, strict=True)
        ]
        return self._with_guests(outcomes, failover, restarts)

    def _placed(
        self,
        place: Callable[[Collection[str]], Restarts],
        succession: Succession,
        states: list[ArrayState],
        owner: str = "",
    ) -> Restarts:
        """Return the first result of `place` whose new hosts can all activate the arrays.

        `place` gets the nodes to avoid: those for which `succession.admit` has returned a failure.
        """
        index, barred = self._index, set[str]()
        admitted = {owner, *(index.name_of(one) for one in states[0].running)}
        while True:
            restarts = place(barred)
            new = [x for x in restarts.hosts if x in self._term.side.nodes and x not in admitted]
            admitted.update(new)
            if not (refusing := [name for name in new if succession.admit(name)]):
                self._pools.keep(restarts)
                return restarts
            barred.update(refusing)

    def _with_guests(
        self, outcomes: list[Outcome], failover: model.Failover, restarts: Restarts
    ) -> list[Outcome] | OutcomeCause:
        if names := [one.name for one in restarts.guests if one.fate is GuestFate.NO_ROOM]:
            cause = OutcomeCause(Obstacle.NO_ROOM, detail=", ".join(names))
            return [replace(_stop(cause), guests=restarts.guests)] * len(outcomes)
        causes = (unfitness(self._index, failover, name) for name in restarts.hosts)
        if unfit := next(filter(None, causes), None):
            return unfit
        nodes = tuple(dict.fromkeys((*outcomes[0].nodes, *restarts.hosts)))
        return [replace(one, nodes=nodes, guests=restarts.guests) for one in outcomes]

    def _released_ms(self, nodes: list[str]) -> int | OutcomeCause:
        """Return when the services of all these lost nodes may start elsewhere."""
        fenced_ms = 0
        for fence in map(self._fences.of, nodes):
            if fence.fenced_ms is None:
                return fence.cause
            fenced_ms = max(fenced_ms, fence.fenced_ms)
        return released_ms(self._index.situation.timing, self._term.elected_ms, fenced_ms)

    def _why_not_served(self, state: ArrayState, staying: list[str]) -> OutcomeCause | None:
        """Return why the array's applications would stop although the nodes in `staying` still have
        the array active, or None.

        One reason is that the owner has lost its network carrier, and is unfit for the array's
        failover. The other is that a node cannot write its journal when an election, the failure
        of a member or a resync requires that.
        """
        index, failover = self._index, self._index.failovers.get(state.uuid)
        for one in () if self._term.side.has_carrier else index.facts[staying[0]].unfit:
            if failover and one.group == failover.key:
                return OutcomeCause(Obstacle.UNFIT, (staying[0],), (), one.detail)
        # A node that cannot store a commit of one array is fenced, and so loses all of them.
        cause = self._term.stall or quorum.unstorable(index, staying)
        return (
            cause
            if cause and (self._term.elected_ms or self._must_commit(cause.nodes[0]))
            else None
        )

    def _must_commit(self, node: str) -> bool:
        """Return whether `node` must store a commit, or be fenced: an array that is active on it
        loses a member, or needs a resync after the fence of another user."""
        index, term = self._index, self._term
        states = [x for x in index.in_use.values() if node in map(index.name_of, x.running)]
        if any(quorum.failing_members(index, term.side, state) for state in states):
            return True
        lost = {index.name_of(one) for x in states for one in x.running} - term.side.nodes
        # If commits stall, the quorum needs the node, and the resync waits instead.
        return not term.stall and any(self._fences.of(x).fenced_ms is not None for x in lost)

    def _go_on(
        self, state: ArrayState, staying: list[str], silent: list[str], lost: set[DeviceId]
    ) -> Outcome:
        gone, cause = set(lost), None
        preempts = any(self._fences.of(node).failed for node in silent)
        for node in (self._term.writer, *staying) if preempts else staying:
            if cost := copies.unreachable(self._index, node, state, gone):
                gone, cause = gone.union(cost.devices), cause or cost
                if not copies.has_copy(state, gone):
                    return _stop(cost)
        needs_commit = gone or state.sync
        if needs_commit and (stall := self._term.stall or quorum.unstorable(self._index, staying)):
            return _stop(stall)
        if stall := quorum.unrecorded_failure(self._index, self._term, state, gone, staying):
            return _stop(stall)
        pause_ms = self._pause_ms(state, staying, silent, gone)
        if isinstance(pause_ms, OutcomeCause):
            return _stop(pause_ms)
        verdict = Verdict.PAUSES if pause_ms else Verdict.CONTINUES
        return Outcome(verdict, pause_ms, tuple(staying), copies.count(state, gone), cause)

    def _pause_ms(
        self, state: ArrayState, staying: list[str], silent: list[str], gone: set[DeviceId]
    ) -> int | OutcomeCause:
        situation, elected_ms = self._index.situation, self._term.elected_ms
        # A lease is up to two heartbeats old when the writer is lost.
        lease_ms = situation.timing.io_lease_ms - 2 * situation.timing.heartbeat_ms
        if situation.writer in self._term.side.nodes.difference(staying):
            # The old writer goes on granting leases until its own lease ends.
            lease_ms += situation.timing.lease_ms
        pause_ms = max(elected_ms - lease_ms, 0)
        fails = any(m.device in gone and m.role >= 0 for m in state.members)
        # If only the other side has failed the members, writes wait only from the election on.
        since_ms = elected_ms if gone and gone <= self._term.side.given_up else 0
        if fails and not since_ms:
            pause_ms = max(pause_ms, elected_ms, situation.path_retry_ms or 0)
            if pause_ms or self._other_failures_ms >= queues.NOTICEABLE_PAUSE_MS:
                pause_ms += self._other_failures_ms
        for node in silent if fails or state.sync else ():
            # Writes to the range that a sync has suspended wait until the fence is complete.
            fence = self._fences.of(node)
            until_ms = fence.fenced_ms if state.sync else fence.unblocked_ms(state.uuid)
            if until_ms is None:
                return fence.cause
            pause_ms = max(pause_ms, until_ms - since_ms)
        return pause_ms

    def _take_over(
        self, states: list[ArrayState], owners: list[str], lost: set[DeviceId]
    ) -> list[Outcome] | OutcomeCause:
        index, term = self._index, self._term
        failover = index.failovers.get(states[0].uuid)
        if failover and failover.mode is model.Mode.SUSPENDED:
            return OutcomeCause(Obstacle.SUSPENDED)
        if not failover or failover.mode is not model.Mode.AUTOMATIC:
            by_hand = obstacle_by_hand(index, states[0], term.side)
            return OutcomeCause(Obstacle.NO_FAILOVER, tuple(owners), by_hand=by_hand)
        if term.stall:
            return term.stall
        fence = self._fences.of(owners[0])
        failed = fence.failed.intersection(m.device for state in states for m in state.members)
        failover = replace(
            failover, cause=model.Cause.HOST_LOST, former_owner=owners[0], failed_move=""
        )
        succession = Succession(index, failover, term.side, failed, self._pools.too_small(failover))
        takeover = succession.among(term.side.nodes, is_new_term=term.elected_ms > 0)
        if isinstance(takeover, OutcomeCause):
            return takeover
        if isinstance(start_ms := self._released_ms(owners), OutcomeCause):
            return start_ms
        place = partial(self._pools.with_new_owner, failover, takeover.node)
        restarts = self._placed(place, succession, states, takeover.node)
        takeover = succession.takeover(takeover.node)
        users = [takeover.node, *restarts.hosts]
        if stall := _unrecorded_at_start(index, term, states, takeover.failed, users):
            return stall
        if failed - lost:
            costs = (copies.unreachable(index, term.writer, state, lost) for state in states)
            takeover = replace(takeover, costs=(*filter(None, costs), *takeover.costs))
        moves = [_moved(state, takeover, start_ms) for state in states]
        outcomes = _as_recorded(index.situation, failover, owners[0], moves)
        if isinstance(outcomes, OutcomeCause):
            return outcomes
        return self._with_guests(outcomes, failover, restarts)


def _stranded_owners(index: Index, side: quorum.Side) -> dict[str, OutcomeCause]:
    """Return a cause, by the node's name, for each holder of an automatic failover that reaches no
    full copy although another candidate on `side` does. `side` has the nodes that still hear each
    other after the loss.

    The writer takes the failover from such a node, and must fence it because it still has writes
    in flight. The result is empty if arrays end with their daemon, as with the embedded driver.
    """
    cluster, stranded = index.situation.cluster, dict[str, OutcomeCause]()
    for array, failover in index.failovers.items() if index.defective else ():
        state = index.in_use[array]
        lacking = {x: copies.lack(index, x, state, side.lost) for x in side.nodes}
        able = (x for x in side.nodes if not lacking[x] and is_candidate(cluster, failover, x))
        if failover.mode is model.Mode.AUTOMATIC and any(able):
            users = map(index.name_of, state.running)
            stranded |= {name: cause for name in users if (cause := lacking.get(name))}
    return stranded if index.situation.arrays_outlive_daemon else {}


def _unrecorded_at_start(
    index: Index,
    term: quorum.Term,
    states: list[ArrayState],
    failed: frozenset[DeviceId],
    users: Collection[str],
) -> OutcomeCause | None:
    """Return why a start by the `users` would wait for ever for the record of the members that have
    `failed`. Another array may have made the writer hand over its role by then."""
    terms = filter(None, (term, quorum.term_after_handover(index, term)))
    stalls = (quorum.unrecorded_failure(index, x, y, failed, users) for x in terms for y in states)
    return next(filter(None, stalls), None)


def _moved(state: ArrayState, takeover: Takeover, start_ms: int) -> Outcome:
    in_sync = {member.device for member in state.in_sync}
    cause = next((one for one in takeover.costs if in_sync.intersection(one.devices)), None)
    left = copies.count(state, takeover.failed)
    return Outcome(Verdict.MOVES, start_ms + takeover.wait_ms, (takeover.node,), left, cause)


def _worst(outcomes: tuple[Outcome, ...]) -> Outcome:
    if all(one == outcomes[0] for one in outcomes):
        return outcomes[0]
    slowest = max(outcomes, key=lambda one: (one.verdict, one.time_ms))
    poorest = min(outcomes, key=lambda one: one.copies)
    return replace(slowest, copies=poorest.copies, cause=poorest.cause, is_worst_case=True)


def _stop(cause: OutcomeCause) -> Outcome:
    return Outcome(Verdict.STOPS, cause=cause)


def _unknown(nodes: list[str]) -> Outcome:
    return Outcome(Verdict.UNKNOWN, cause=OutcomeCause(Obstacle.OLD_FACTS, tuple(sorted(nodes))))
