"""This node's part of failover: orders to its agent, and reports to the writer.

Two hosts never run a failover's services at once, because they never both have its arrays:

* The node starts services only for a committed `Ownership`, while it runs all of its arrays.
* Until the agent reports them down, the node does not give up an array (`holds`), not even one that
  md has already stopped. So a stop that fails keeps every other node out until this one is fenced.
* A fenced host may keep running. Its agent pauses the services when the service lease ends, and the
  writer waits for that. A later writer grants I/O leases again, so the node renews the service
  lease only while entries of the current term still show it as the owner.

Several nodes can hold a failover of guests. Each applies these rules as if it were the owner, and
its `Share` keeps the guests apart (`failover/holders.py`).
"""

from collections.abc import Callable

from mdcluster.core.effects import AllowServices, ControlServices, RebootHost
from mdcluster.core.env import Env
from mdcluster.core.events import SelfChecked, ServicesObserved
from mdcluster.core.liveness.connections import Connections
from mdcluster.core.liveness.io_lease import IoLease
from mdcluster.core.local.departures import Departures
from mdcluster.core.local.replica import Replica
from mdcluster.core.messages import HostFenced, ServiceReport
from mdcluster.core.model.checks import Checks
from mdcluster.core.model.failover import (
    Action,
    Cause,
    Failover,
    Mode,
    Order,
    Ownership,
    Readiness,
    ServiceState,
    ServiceStatus,
    Stage,
    Unfitness,
)
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId, Incarnation, NodeId
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.failover import lifecycle as rules
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover import retries as policy
from mdcluster.core.rules.failover.fitness import Condition, doubtful_failovers
from mdcluster.core.rules.failover.guests import guest_names, guests_off

_URGENCY = {Action.RUN: 0, Action.STOP: 1, Action.ABORT: 2}


def _rank(order: Order) -> tuple[int, int, int]:
    """Return the order's precedence. Within an epoch, an order replaces only one of lower rank."""
    return _URGENCY[order.action], order.revision, order.turn


class LocalServices:
    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        parts: tuple[IoLease, Replica, Departures, Connections],
        known_writer: Callable[[], NodeId | None],
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._io_lease, self._replica, self._departures, self._connections = parts
        self._known_writer = known_writer
        self._readiness: Readiness | None = None  # None until the agent's state is known
        self._statuses: dict[ArrayId, ServiceStatus] = {}
        self._unfit: tuple[Unfitness, ...] = ()
        self._memory_mib = 0
        self._checks = Checks()
        self._orders: dict[ArrayId, Order] = {}
        self._lease_until_ms = 0
        self._confirmed_io_lease_ms = 0  # the end of the I/O lease on which the service lease rests
        self._stalled_since_ms: dict[ArrayId, int] = {}  # md cannot start or stop these arrays
        self._last_report: ServiceReport | None = None
        self._fenced_in_term = -1
        self._is_rebooting = False

    def on_observed(self, ev: ServicesObserved) -> None:
        self._readiness, self._unfit, self._memory_mib = ev.readiness, ev.unfit, ev.memory_mib
        self._statuses = {status.group: status for status in ev.statuses}

    def on_checked(self, ev: SelfChecked) -> None:
        self._checks = ev.checks

    def condition(self) -> Condition:
        """Return this node's fitness to run failovers, which breaks a tie in an election.

        The node's access to the storage is not judged here.
        """
        is_ready = self._readiness is Readiness.READY and not self._departures.shutting_down
        unfit = [one.group for one in self._unfit]
        doubtful = doubtful_failovers(
            self._stable_state.cluster, self._env.name, self._checks, unfit
        )
        return Condition(
            is_ready and self._checks.can_start, doubtful, can_store=self._checks.can_store
        )

    def on_heartbeat(self) -> None:
        self._last_report = None

    def on_fenced(self, _: Incarnation, msg: HostFenced) -> None:
        if msg.incarnation == self._env.me:
            self._fenced_in_term = msg.term

    def holds(self, array: ArrayId) -> bool:
        """Return whether services on this host may depend on the array."""
        failover = rules.holder_of(self._stable_state.cluster, array)
        view = failover and places.as_seen_by(failover, self._env.me.node)
        return view is not None and self._unfinished_ownership(view) is not None

    @property
    def _failovers(self) -> tuple[Failover, ...]:
        me = self._env.me.node
        return tuple(places.as_seen_by(x, me) for x in self._stable_state.cluster.failovers)

    @property
    def has_inherited_lease(self) -> bool:
        """Whether this node holds a failover, but this daemon has not granted a service lease yet.

        The agent may then still have the long lease that the previous daemon granted for its
        restart.
        """
        return not self._lease_until_ms and any(map(self._unfinished_ownership, self._failovers))

    def update(self, restart_window_ms: int) -> None:
        """Emit the orders, the lease and the report that are due. Call this after every event."""
        if not (self._stable_state.cluster.failovers or self._statuses):
            return
        failovers = self._failovers
        owned = [(one, mine) for one in failovers if (mine := self._unfinished_ownership(one))]
        strays = self._strays(owned)
        present = {*(failover.key for failover, _ in owned), *(status.group for status in strays)}
        self._orders = {key: order for key, order in self._orders.items() if key in present}
        for status in strays:
            self._give(Order(status.group, status.epoch, Action.ABORT))
        if owned and not strays:
            self._renew_lease(owned, restart_window_ms)
        for failover, ownership in owned:
            if not any(status.group == failover.key for status in strays):
                self._direct(failover, ownership)
        for failover in failovers:
            self._reboot_if_due(failover, strays)
            for array in failover.arrays if failover.mode is Mode.AUTOMATIC else ():
                self._keep_movable(failover, array)
        self._report(failovers, is_fit=not (strays or self._is_fenced))
        self._departures.propose_held_departures()

    @property
    def _is_fenced(self) -> bool:
        return bool(self._io_lease.reboot_reason) or self._fenced_in_term == self._stable_state.term

    def _unfinished_ownership(self, failover: Failover) -> Ownership | None:
        """Return the failover's ownership if it is this node's, and its services are not down
        yet."""
        ownership, status = failover.ownership, self._statuses.get(failover.key)
        if not ownership or ownership.owner != self._env.me or ownership.stage is Stage.RELEASING:
            return None
        is_down = status and (status.epoch, status.state) == (ownership.epoch, ServiceState.DOWN)
        return None if is_down else ownership

    def _strays(self, owned: list[tuple[Failover, Ownership]]) -> list[ServiceStatus]:
        """Return the services that are not down on this host, although the cluster has taken their
        arrays away from this node."""
        epochs = {
            failover.key: mine.epoch for failover, mine in owned if self._is_listed(failover, mine)
        }
        return [
            status
            for status in self._statuses.values()
            if status.state is not ServiceState.DOWN and status.epoch != epochs.get(status.group)
        ]

    def _is_listed(self, failover: Failover, ownership: Ownership) -> bool:
        return rules.has_all_arrays(ownership, map(self._stable_state.array, failover.arrays))

    def _direct(self, failover: Failover, ownership: Ownership) -> None:
        departures, is_stopping = self._departures, ownership.stage is Stage.STOPPING
        if is_stopping and failover.cause is Cause.STORAGE_LOST:
            self._give(Order(failover.key, ownership.epoch, Action.ABORT))
            # Leaving makes new I/O fail, without which nothing could be unmounted.
            for array in failover.held_arrays:
                if array not in departures.left and departures.still_runs(array):
                    departures.leave(array, "only this node has lost the storage of its failover")
        elif self._is_fenced or any(array in departures.left for array in failover.held_arrays):
            self._give(Order(failover.key, ownership.epoch, Action.ABORT))
        elif is_stopping or self._readiness is Readiness.LEAVING:
            self._give(Order(failover.key, ownership.epoch, Action.STOP))
        else:  # This runs after every event, so an order is built only if it would be given.
            rank = _URGENCY[Action.RUN], ownership.revision, failover.turn
            is_new = self._outranks_last(failover.key, ownership.epoch, rank)
            if is_new and self._may_start(failover, ownership):
                self._give(self._order_to_run(failover, ownership))

    def _order_to_run(self, failover: Failover, ownership: Ownership) -> Order:
        me, name_of = self._env.me.node, self._env.name_of
        whole = rules.failover_of(self._stable_state.cluster, failover.key)
        assert whole is not None
        move = whole.move
        return Order(
            failover.key,
            ownership.epoch,
            Action.RUN,
            failover.config.services,
            tuple(self._replica.states[array].name for array in failover.arrays),
            revision=ownership.revision,
            guests=guest_names(failover),
            off=guests_off(failover),
            turn=failover.turn,
            duty=places.duty_of(whole, me),
            peer=name_of(move.target) if move and move.source == me else "",
            share=places.share_of(whole, me, name_of),
        )

    def _keep_movable(self, failover: Failover, array: ArrayId) -> None:
        """Free the failover for another node if md on this node is stuck on the array for too long.

        If the array cannot start, this node leaves the array. If the array cannot stop after a loss
        of the storage, this node gives up its I/O lease so as to be fenced, provided that the other
        nodes keep a quorum.
        """
        departures = self._departures
        if failover.ownership is None:
            departures.on_assemble_requested(array)
        is_starting = failover.ownership is None and self._replica.is_applying(array)
        is_ending = failover.ownership and failover.ownership.stage in (
            Stage.STOPPING,
            Stage.RELEASING,
        )
        is_leaving = (
            is_ending and failover.cause is Cause.STORAGE_LOST and array in departures.leaving
        )
        if not (is_starting or is_leaving):
            self._stalled_since_ms.pop(array, None)
            return
        stalled_ms = self._env.now_ms - self._stalled_since_ms.setdefault(array, self._env.now_ms)
        is_listed = rules.join_epoch_of(self._stable_state.array(array), self._env.me)
        if stalled_ms < self._env.timing.apply_deadline_ms or not is_listed:
            return
        if is_leaving and not self._is_fenced and self._may_fall_silent():
            # Writes in flight are never failed: md would acknowledge one that reached one member.
            cause = f"{self._env.name} has lost the storage of a failover, with writes in flight"
            self._io_lease.give_up(f"{cause}; reboot it")
        elif array not in departures.left and (why := self._replica.apply_errors.get(array)):
            del self._stalled_since_ms[array]
            departures.leave(array, f"cannot start the array: {why}")

    def _may_fall_silent(self) -> bool:
        others = self._connections.up - self._connections.suspects - {self._env.me.node}
        return policy.may_fall_silent(self._stable_state.cluster, others, self._env.names)

    def _may_start(self, failover: Failover, ownership: Ownership) -> bool:
        applied = map(self._replica.states.get, failover.arrays)
        return (
            self._readiness is not None
            and failover.migration is None  # The other holder may have any of the guests.
            and self._is_cluster_committed
            and self._is_listed(failover, ownership)
            and rules.has_all_arrays(ownership, applied)
        )

    @property
    def _is_cluster_committed(self) -> bool:
        return self._replica.applied.get(CLUSTER_KEY) == self._stable_state.version(CLUSTER_KEY)

    def _outranks_last(self, failover: ArrayId, epoch: int, rank: tuple[int, int, int]) -> bool:
        last = self._orders.get(failover)
        return not last or last.epoch != epoch or _rank(last) < rank

    def _give(self, order: Order) -> None:
        if self._outranks_last(order.group, order.epoch, _rank(order)):
            self._orders[order.group] = order
            self._env.emit(ControlServices(order))

    def _renew_lease(self, owned: list[tuple[Failover, Ownership]], restart_window_ms: int) -> None:
        if self._is_fenced or self._readiness is None:
            return
        if not self._io_lease.all_suspended and all(self._is_confirmed_owner(*x) for x in owned):
            self._confirmed_io_lease_ms = self._io_lease.until_ms
        elif not restart_window_ms or self._env.now_ms >= self._lease_until_ms:
            return
        # A restart needs no new I/O lease, which a writer that has just stepped down would lack.
        extra_ms = rules.service_lease_extra_ms(self._env.timing, restart_window_ms)
        if (until_ms := self._confirmed_io_lease_ms + extra_ms) != self._lease_until_ms:
            self._lease_until_ms = until_ms
            self._env.emit(AllowServices(until_ms))

    def _is_confirmed_owner(self, failover: Failover, ownership: Ownership) -> bool:
        terms = {self._stable_state.version(key).term for key in (CLUSTER_KEY, *failover.arrays)}
        return terms == {self._stable_state.term} and self._is_listed(failover, ownership)

    def _reboot_if_due(self, failover: Failover, strays: list[ServiceStatus]) -> None:
        config, status = self._env.config, self._statuses.get(failover.key)
        if self._is_rebooting or not (failover.config.reboots and config.arrays_outlive_daemon):
            return
        is_listed = not failover.config.nodes or self._env.name in failover.config.nodes
        if status in strays or (self._is_fenced and is_listed and not config.spectator):
            why = self._io_lease.reboot_reason or "the cluster has fenced this host"
        elif status and status.state is ServiceState.STUCK and failover.mode is Mode.AUTOMATIC:
            why = f"the services of a failover do not stop: {status.detail}"
        else:
            return
        self._is_rebooting = True
        self._env.emit(RebootHost(why))

    def _report(self, failovers: tuple[Failover, ...], *, is_fit: bool) -> None:
        writer = self._known_writer()
        if writer is None or not failovers or self._env.config.spectator:
            return
        readiness = self._readiness or Readiness.ABSENT
        if readiness is Readiness.READY and (self._departures.shutting_down or not is_fit):
            readiness = Readiness.ABSENT
        # The services of an embedded daemon can outlast its incarnation.
        mine = (x for x in failovers if x.ownership and x.ownership.owner.node == self._env.me.node)
        statuses = tuple(self._statuses[one.key] for one in mine if one.key in self._statuses)
        failing = tuple(one.key for one in failovers if self._checks.expects_failure(one.key))
        report = ServiceReport(
            self._stable_state.term, readiness, statuses, self._unfit, failing, self._memory_mib
        )
        if report != self._last_report:
            self._last_report = report
            self._env.send(writer, report)
