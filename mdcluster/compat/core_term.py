"""The released parts of the writer, which existed in every role and were reached through the node.

`Writer`, `Keeper`, `Membership` and attributes such as `node.commits` lead to the node's current
term. On a follower they lead to an idle term, which never begins.
"""

from collections.abc import Callable
from functools import partial, wraps
from inspect import isfunction
from operator import attrgetter
from types import SimpleNamespace
from typing import Any

from mdcluster.compat.core_config import add_settings, configure, construct, released
from mdcluster.core import messages, why
from mdcluster.core.leader import deferred_fences
from mdcluster.core.leader.commit.apply_progress import ApplyProgress
from mdcluster.core.leader.commit.commits import Commits
from mdcluster.core.leader.commit.dry_run import DryRunner
from mdcluster.core.leader.commit.outages import SuperblockOutages
from mdcluster.core.leader.commit.round_planner import RoundPlanner
from mdcluster.core.leader.commit.rounds import Rounds
from mdcluster.core.leader.commit.site_tie_break import SiteTieBreaker
from mdcluster.core.leader.deferred_fences import DeferredFences
from mdcluster.core.leader.joins import Joins
from mdcluster.core.leader.leave_records import LeaveRecords
from mdcluster.core.leader.memory import WriterMemory
from mdcluster.core.leader.reconciler import WRITER_TRANSFER_WAIT_MS, Reconciler
from mdcluster.core.leader.site_reconciler import SiteReconciler
from mdcluster.core.leader.sync.runner import SyncRunner
from mdcluster.core.leader.term import WriterTerm
from mdcluster.core.leader.upgrade_reconciler import UpgradeReconciler
from mdcluster.core.leader.voter_reconciler import VoterReconciler
from mdcluster.core.liveness import reservations
from mdcluster.core.liveness.connections import Connections
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.liveness.io_lease import IoLease
from mdcluster.core.local.read_lease import ReadLeases
from mdcluster.core.model.changes import FailureKind
from mdcluster.core.model.ids import CLUSTER_KEY, ZERO_VERSION
from mdcluster.core.node import Node
from mdcluster.core.quorum import explain
from mdcluster.core.quorum.reconfigure import WitnessSetup
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.quorum.waiver import DeadPeerWaiver
from mdcluster.core.quorum.witness import WitnessVoter
from mdcluster.core.upgrade import Upgrade

# --- mechanisms -----------------------------------------------------------------------------


def _term(node: Any) -> Any:
    if node.term is None and "_idle_term" not in vars(node):
        node._idle_term = node._new_term()
    return node.term or node._idle_term


class _Live:
    """Stands for the object that `get` returns at each use, except for the `own` attributes."""

    def __init__(self, get: Callable[[], Any], **own: Any) -> None:
        vars(self).update(own, _get=get)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._get(), name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._get(), name, value)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return type(self._get())


def _part(node: Any, name: str) -> Any:
    return _Live(lambda: getattr(_term(node), name))


def _forward(cls: type, path: str, kind: type, names: str, *, writer_only: bool = False) -> None:
    """Forward attributes to the `kind` at `path`. A renamed attribute is written `old=new`."""
    part = attrgetter(path)

    def forwarder(name: str) -> object:
        def call(self: Any, *args: Any, **named: Any) -> Any:
            if writer_only and not self._election.is_writer:
                return None
            return getattr(part(self), name)(*args, **named)

        if isfunction(method := getattr(kind, name, None)):
            return wraps(method)(call)
        return property(lambda x: getattr(part(x), name), lambda x, to: setattr(part(x), name, to))

    for word in names.split():
        old, _, new = word.partition("=")
        setattr(cls, old, forwarder(new or old))


def _clear(part: Any, names: str) -> None:
    for name in names.split():
        attrgetter(name)(part).clear()


def _add_end_term(cls: Any, collections: str, **values: object) -> None:
    def end_term(self: Any) -> None:
        getattr(self, "close", lambda: None)()
        _clear(self, collections)
        vars(self).update(values)

    cls.end_term = end_term


_add_end_term(ApplyProgress, "_restarted_ms")
_add_end_term(DeferredFences, "_progress _confirmed_fenced _fence_attempts")
_add_end_term(DryRunner, "_opening")
_add_end_term(FailureDetector, "peers reports fencing fenced _marked_for_fencing _locked_out")
_add_end_term(LeaveRecords, "_next_read_ms _departed")
_add_end_term(Rounds, "rounds")
_add_end_term(SiteReconciler, "", _transfer_candidate=(None, 0))
_add_end_term(SuperblockOutages, "_since_ms")
_add_end_term(
    Commits,
    """pipelines _shared.recommits _catch_up._next_catch_up_ms _catch_up._unblocked_by_node
    applied._restarted_ms outages._since_ms""",
)

# --- the classes that were split ------------------------------------------------------------


class Writer:
    def __init__(self, node: Any) -> None:
        self._node, self._election = node, node.election
        self._term = _Live(lambda: _term(node))

    def superblock_failed(
        self, state: Any, device: Any, why: str, kind: Any = FailureKind.NONE
    ) -> None:
        self._term.superblock_failed(state, device, why, kind)


_forward(
    Writer,
    "_node",
    Node,
    "upgrade begin=_on_elected end=_on_step_down try_complete_transfer=_try_complete_transfer",
)
_forward(
    Writer,
    "_term",
    WriterTerm,
    "on_heartbeat_ack on_heartbeat_timer on_propose on_fence_confirmed",
    writer_only=True,
)
_forward(
    Writer,
    "_term",
    WriterTerm,
    """may_unblock check_behind keeps_quorum is_harmless stop_unowned_sync note_missing progress
    on_cannot_apply on_committed on_dry_run on_applied_everywhere on_first_report on_restarted
    on_transfer_timer on_incarnation_fenced on_refresh_timer on_ready start_round reconcile
    former_writers seek_write_path""",
)


class Keeper:
    def __init__(
        self,
        env: Any,
        ledger: Any,
        membership: Any,
        commits: Any,
        replica: Any,
        holds: Any,
        limits: Any,
        *,
        candidates: Any,
        moves_alone: Any,
    ) -> None:
        configure(env, limits=limits)
        detector: Any = _Live(
            lambda: membership, candidates=candidates, needs_serial_suspend=moves_alone
        )
        self._env, self._memory = env, WriterMemory(env)
        base = env, ledger, detector, commits
        syncs = SyncRunner(*base, replica, holds)
        joins = Joins(env, detector, commits, syncs)
        self._term: Any = SimpleNamespace(
            detector=detector,
            syncs=syncs,
            joins=joins,
            voters=VoterReconciler(*base),
            reconciler=Reconciler(*base, replica, joins, syncs, self._memory),
        )

    def begin_term(self) -> None:
        self._term.syncs.stopping = False
        self._term.reconciler._next_transfer_ms = self._env.now_ms + WRITER_TRANSFER_WAIT_MS
        _clear(self._term, "syncs.begun joins.missing_members joins.errors")
        _clear(self._term.joins, "_degraded_wait_done _next_join_ms")

    def end_term(self) -> None:
        self.stop_syncs()
        self._term.syncs.stopping = False

    def stop_syncs(self) -> None:
        self._term.syncs.stop_all()
        self._term.reconciler.recheck()

    def limit(self, limits: Any) -> None:
        configure(self, limits=limits)
        for sync in self._term.syncs.jobs.values():
            sync.set_limits(limits)

    def revoke(self, names: frozenset[str]) -> None:
        configure(self, revoked=names)

    def reconcile(self, lines: Any, file_digest: str, key: str = CLUSTER_KEY) -> None:
        configure(self, node_specs=lines, clusterips_digest=file_digest)
        self._term.reconciler.reconcile(key)
        self._term.voters.reconcile()

    def forget(self, array: Any) -> None:
        self._memory.unowned_syncs.forget(array)
        WriterTerm.forget_array(self._term, array)

    def note_missing(self, array: str, incarnation: Any, missing: Any, problem: str) -> None:
        WriterTerm.note_missing(self._term, array, incarnation, missing, problem)

    def on_applied_everywhere(self, state: Any) -> None:
        self._term.joins.clear_missing(state)
        self._term.syncs.on_applied_everywhere(state)

    def on_report(self, incarnation: Any) -> None:
        self._term.reconciler.recheck()
        self._term.syncs.on_report(incarnation)
        self._term.joins.on_report(incarnation)


add_settings(Keeper, degraded_wait_ms="degraded_wait_ms")
_forward(Keeper, "_memory", WriterMemory, "re_adder repairs unowned=unowned_syncs")
_forward(Keeper, "_term.detector", FailureDetector, "successor")
_forward(Keeper, "_term.reconciler", Reconciler, "unsettled_pipelines")
_forward(
    Keeper,
    "_term.joins",
    Joins,
    "missing_members join_errors=errors reset_join_backoff=reset_backoff",
)
_forward(
    Keeper,
    "_term.syncs",
    SyncRunner,
    """sync_jobs=jobs orphaned_ranges stopping may_unblock failure_proposed is_idle is_quiesced
    on_fenced on_suspend_ack on_timer pending_checkpoint quiesce check_quiesced""",
)


class Membership:
    def __init__(
        self, env: Any, ledger: Any, election: Any, writer: Any, *, outlives: bool
    ) -> None:
        configure(env, arrays_outlive_daemon=outlives)
        self._env, self._stable_state, self._election = env, ledger, election
        self._io_lease = IoLease(env, ledger, election)
        self._connections = Connections(env, election, self._io_lease)
        self._detector = FailureDetector(env, ledger, election, self._connections, writer)

    @property
    def _liveness(self) -> Any:
        return self._detector if self._election.is_writer else self._connections

    def begin_term(self) -> None:
        self._detector._term_began_ms = self._env.now_ms
        _clear(self._detector, "reports fencing")
        self._detector.start()

    def silent(self) -> Any:
        others = self._stable_state.running_incarnations - {self._env.me}
        return frozenset(filter(self._liveness.is_silent, others))

    def incarnations_of(self, node: Any) -> Any:
        stored, seen = self._stable_state, self._connections.incarnations.values()
        known = stored.running_incarnations.union(
            stored.with_deferred_fence, stored.cluster.writers, seen
        )
        return {incarnation for incarnation in known if incarnation.node == node}

    def on_heartbeat(self, sender: Any, msg: Any, digest: int, clusterips_digest: str) -> None:
        configure(self, clusterips_digest=clusterips_digest)
        self._connections.suspects = frozenset(msg.suspects)
        # The released call cannot say whether a write is in flight, so assume so if unknown.
        node = getattr(self._env, "_node", None)
        self._io_lease.on_heartbeat(sender, msg, digest, writing=node is None or node.is_writing)


_forward(Membership, "_stable_state", StableState, "has_deferred_fence")
_forward(Membership, "_connections", Connections, "up incarnations suspects has_fence_action")
_forward(Membership, "_liveness", FailureDetector, "peer_up peer_down possibly_dead is_silent")
_forward(Membership, "_detector", FailureDetector, "send_heartbeats", writer_only=True)
_forward(
    Membership,
    "_io_lease",
    IoLease,
    """all_suspended storage_error reboot_reason new_writer=on_new_writer on_preempted
    check_io_lease=check io_lease_until_ms=until_ms""",
)
_forward(
    Membership,
    "_detector",
    FailureDetector,
    """peers reports fencing fenced alive has_reported retry_fence_in cancel_fencing evict waiting
    mark_for_fencing unmark_for_fencing is_marked_for_fencing died_after_leaving has_daemon_exited
    last_request_ms is_fenced_or_preempted running_incarnations on_heartbeat_ack on_confirmed
    on_fence_started on_fence_timer on_fence_pending on_report fence_request storage_error_of
    confirm_fence end_term candidates successor needs_serial_suspend all_reported
    successor_seen_ms is_connected""",
)

# --- the node -------------------------------------------------------------------------------

_compose = Node._create_components


def _compose_with_released_parts(node: Any) -> None:
    _compose(node)
    node.env._node, node.writer = node, Writer(node)
    node.keeper, node.membership = Keeper.__new__(Keeper), Membership.__new__(Membership)
    vars(node.keeper).update(_env=node.env, _memory=node.writer_memory, _term=node.writer._term)
    for name in ("env", "stable_state", "election", "io_lease", "connections"):
        setattr(node.membership, f"_{name}", getattr(node, name))
    node.membership._detector = _part(node, "detector")
    node.preparing, node.foresight = _part(node, "planner"), _part(node, "dry_runner")
    for name in ("commits", "rounds", "deferred_fences", "sites", "leave_records"):
        setattr(node, name, _part(node, name))


Node._create_components = _compose_with_released_parts  # type: ignore[method-assign,assignment]

for _name in ("on_fence_waits", "on_fenced", "on_sync_reached", "on_sync_stopped"):
    setattr(Node, _name, lambda self, ev: self._dispatch(type(ev), ev))


@released(Node, "to_pass")
def _to_pass(self: Any, array: Any, hear: Any) -> None:
    _term(self).syncs.forward_to_job(array, hear)


def _routes(node: Any, kind: str) -> dict[Any, Any]:
    keys = (*node._handlers, *_term(node).handlers, "io", "silence")
    return {
        key: partial(node._dispatch, key)
        for key in keys
        if getattr(key, "__module__", "timers").endswith(kind)
    }


def event_handlers(node: Any) -> dict[Any, Any]:
    return _routes(node, "events")


def message_handlers(node: Any) -> dict[Any, Any]:
    return _routes(node, messages.__name__)


def timer_handlers(node: Any) -> dict[Any, Any]:
    return _routes(node, "timers")


def waits_of_writer(node: Any) -> Any:
    return _term(node).waiting()


def is_outsiders_failure(node: Any, sender: Any, msg: Any) -> Any:
    return _term(node).is_failure_from_fenced_node(sender, msg)


_members_at_risk, _shortfall = reservations.members_at_risk, explain.shortfall


@released(reservations, "members_at_risk")
def _at_risk(node: Any, state: Any) -> Any:
    return _members_at_risk(node.replica, state)


@released(explain, "shortfall")
def _missing_votes(node: Any, up: Any) -> Any:
    found = _shortfall(node.env, node.stable_state.cluster, node.witness, up)
    return found if node.waiver.peer is None else None


# These modules may have imported the functions before they were adapted.
vars(deferred_fences)["members_at_risk"] = reservations.members_at_risk
vars(why)["shortfall"] = explain.shortfall


# --- constructors that took the node --------------------------------------------------------


def _local(node: Any) -> tuple[Any, ...]:
    return node.env, node.stable_state, node.election


def _leader(node: Any) -> tuple[Any, ...]:
    return node.env, node.stable_state, _part(node, "detector"), node.commits


def _takes_node(cls: type, arguments: Callable[[Any], tuple[Any, ...]]) -> None:
    released(cls)(lambda self, node: construct(self, cls, *arguments(node)))


_takes_node(DeferredFences, lambda n: (*_leader(n), n.rounds, n.replica))
_takes_node(LeaveRecords, lambda n: (*_leader(n), n.election))
_takes_node(SiteReconciler, lambda n: (*_leader(n), n.writer_memory))
_takes_node(DeadPeerWaiver, lambda n: (*_local(n), n.connections, lambda: n.term))
_takes_node(WitnessSetup, lambda n: (*_local(n), n.witness, n.waiver, lambda: n.term))
_takes_node(
    WitnessVoter,
    lambda n: (*_local(n), lambda: n.term, lambda: n.witness_setup.all_see_writer_on_witness),
)


@released(ReadLeases)
def _read_leases(self: Any, node: Any, *, spectator: bool, start: int) -> None:
    parts = *_local(node), node.replica, node.departures
    construct(self, ReadLeases, *parts, node.known_writer, start)
    self._spectator = spectator


@released(Upgrade)
def _upgrade(self: Any, node: Any, configured: Any, version: str, *, reset: bool) -> None:
    configure(node, configured_timing=configured, version=version, reset_timing=reset)
    construct(self, Upgrade, *_local(node), node.connections)


# --- other constructors and methods ---------------------------------------------------------

Upgrade._on_writer = property(lambda self: _term(self._env._node).upgrade)  # type: ignore[attr-defined]
_forward(Upgrade, "_on_writer", UpgradeReconciler, "has_stored=has_stored_timings")
_forward(RoundPlanner, "_detector", FailureDetector, "candidates")


@released(Upgrade, "tend")
def _tend_upgrade(self: Any) -> None:
    if (term := self._env._node.term) and (change := term.upgrade.next_step()):
        term.commits.propose_internal(change)


@released(WitnessSetup, "tend")
def _tend_witness(self: Any) -> None:
    if term := self._term():
        self.reconcile(term.commits)


@released(SiteReconciler, "on_found")
def _on_found(self: Any, ev: Any) -> None:
    configure(self, member_sites=dict(ev.sites))


@released(Commits)
def _commits(self: Any, env: Any, ledger: Any, election: Any, membership: Any, writer: Any) -> None:
    construct(self, Commits, env, ledger, election, membership, writer, WriterMemory(env))


@released(Commits, "begin_term")
def _begin_commits(self: Any, newest: Any) -> None:
    self.end_term()
    self.recommit(newest)


@released(Rounds)
def _rounds(self: Any, env: Any) -> None:
    construct(self, Rounds, env, 0, {}, lambda _: ZERO_VERSION, lambda *_: False, lambda *_: False)


@released(Rounds, "begin_term")
def _begin_rounds(self: Any, term: int) -> None:
    self._term, self._last_round_id = term, term << 32
    self._abandoned.clear()


@released(SiteTieBreaker)
def _ties(self: Any, env: Any, rounds: Any) -> None:
    construct(self, SiteTieBreaker, env, rounds, {})


@released(DryRunner)
def _foresight(self: Any, env: Any, commits: Any, preparing: Any, waiting: Any) -> None:
    construct(self, DryRunner, env, commits, preparing, preparing._detector, waiting)


@released(RoundPlanner)
def _preparing(
    self: Any,
    env: Any,
    ledger: Any,
    membership: Any,
    rounds: Any,
    *,
    local_fault: str,
    note_missing: Any,
) -> None:
    """The caller assigns `commits` afterwards."""
    configure(env, local_fault=local_fault)
    parts = env, ledger, membership, None, rounds, SimpleNamespace(answering=set())
    construct(self, RoundPlanner, *parts, note_missing, WriterMemory(env))
    rounds.version_on_members = ledger.version_on_members
    rounds.has_unapplied_stop = lambda *args: self._commits.has_unapplied_stop(*args)  # noqa: PLW0108
    rounds.has_unapplied_readonly = lambda *args: self._commits.has_unapplied_readonly(*args)  # noqa: PLW0108
