"""Read leases, which bound how stale a spectator's reads can be.

No commit waits for a spectator, so it may be reading a member that the other nodes have dropped.
Heartbeats do not rule that out, since they may come from a deposed writer or follow a lost commit.
The guarantee is that a read fails rather than miss a write older than `read_lease_ms`. It holds
because md may only read members that a writer has recently confirmed as in sync:

* The spectator queries an array's committed state with the dry run of an empty change, which every
  release answers. It asks only a writer that has held a lease in this term.
* Each in-sync member in the answer may be read for `read_lease_ms` after the query was *sent*.
* An array's lease ends as soon as that of any member that md may be reading. A commit that adds
  such a member, or starts the array, is applied only once that member is confirmed.

The kernel driver blocks reads by failing every member, so the state is applied again afterwards.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from mdcluster.core.effects import AllowReads
from mdcluster.core.env import Env, TimerKey
from mdcluster.core.local.departures import Departures
from mdcluster.core.local.replica import Replica
from mdcluster.core.messages import ApplyEntry, DryRun, DryRunReply
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import BumpEventCount
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, DeviceId, NodeId
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.stable_state import StableState, tombstone_version
from mdcluster.core.rules.copies import views
from mdcluster.core.timing import Timing

TIMER = "reads"
QUERIES_PER_HEARTBEAT_MAX = 8
"""The most read lease queries that a spectator sends per heartbeat, to limit the writer's load."""

ReadSource = tuple[DeviceId, int]
"""An in-sync member and its role."""


def read_lease_ms(timing: Timing, arrays: int) -> int:
    """Return how stale a read can be: time for one renewal, two elections and a query per array."""
    return 4 * timing.election_max_ms + arrays // QUERIES_PER_HEARTBEAT_MAX * timing.heartbeat_ms


def read_sources_of(state: object) -> frozenset[ReadSource]:
    """Return the members that a spectator reads in `state`; none if it does not run the array."""
    if not isinstance(state, ArrayState) or not state.running or state.exclusive:
        return frozenset()
    return frozenset((member.device, member.role) for member in state.in_sync)


@dataclass(slots=True)
class _Lease:
    entry: Entry | None = None  # the newest entry that was passed to `Replica.on_apply`
    deferred_commit: tuple[NodeId, ApplyEntry] | None = None
    sources: frozenset[ReadSource] = frozenset()  # the members that md may be reading
    revoked: bool = False  # an inherited or stopping array serves no reads until its next commit
    confirmed_until_ms: dict[ReadSource, int] = field(default_factory=dict)
    queries: dict[str, int] = field(default_factory=dict)  # the requested lease end, by query ID
    queried_ms: int = -1
    renew_at_ms: int = 0
    until_ms: int | None = None  # the deadline in the latest `AllowReads`
    needs_reapply: bool = False  # reads were blocked, so the state must be applied again
    reapplying: bool = False
    old_copies: frozenset[DeviceId] = frozenset()  # the members that are outdated on this host

    @property
    def reads_old_copy(self) -> bool:
        return any(device in self.old_copies for device, _ in self.sources)


class ReadLeases:
    """A spectator's read leases. On a voter, this class passes commits straight to `Replica`."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        election: Election,
        replica: Replica,
        departures: Departures,
        known_writer: Callable[[], NodeId | None],
        start_number: int,
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._election = election
        self._replica = replica
        self._departures = departures
        self._known_writer = known_writer
        self._spectator = env.config.spectator
        self._query_id_prefix = f"{env.me.boot_id}:{start_number}:read:"
        self._query_count = 0
        self._queries_left = QUERIES_PER_HEARTBEAT_MAX
        self._term_of_last_io_lease = 0
        self._leases: dict[ArrayId, _Lease] = {}

    def start(self) -> None:
        """Block reads from inherited arrays, since it is unknown which members they read."""
        for array in sorted(self._replica.inherited) if self._spectator else ():
            self._lease_of(array).revoked = True
            self._allow_or_block_reads(array)

    def _lease_of(self, array: ArrayId) -> _Lease:
        if not self._leases:
            self._env.set_timer_in((TIMER,), self._env.timing.heartbeat_ms)
        return self._leases.setdefault(array, _Lease())

    def on_apply(self, writer: NodeId, msg: ApplyEntry) -> None:
        """Apply a commit. A spectator waits until the writer confirms new members as in sync."""
        entry = msg.entry
        if not self._spectator or not isinstance(entry.state, ArrayState):
            self._replica.on_apply(writer, msg)
            return
        array = entry.state.uuid
        lease = self._lease_of(array)
        if lease.entry is not None and entry.version <= lease.entry.version:
            self._replica.on_apply(writer, msg)
            return
        if lease.deferred_commit is None or lease.deferred_commit[1].entry.version <= entry.version:
            lease.deferred_commit, lease.renew_at_ms = (writer, msg), 0
        self._try_apply_deferred(array)
        if lease.deferred_commit is not None:
            self._request_renewal(array)

    def _try_apply_deferred(self, array: ArrayId) -> None:
        lease = self._leases[array]
        if lease.deferred_commit is None:
            return
        writer, msg = lease.deferred_commit
        wanted = read_sources_of(msg.entry.state)
        new = wanted - lease.sources
        if new and not self._readable_until_ms(lease, new):
            return
        lease.deferred_commit, lease.entry = None, msg.entry
        lease.revoked |= bool(lease.sources) and not wanted
        lease.sources |= wanted
        self._allow_or_block_reads(array)
        self._replica.on_apply(writer, msg)

    def on_applied(self, entry: Entry) -> None:
        array = ArrayId(entry.key)
        lease = self._leases.get(array)
        if lease is None or lease.entry is None or lease.entry.version != entry.version:
            return
        lease.sources, lease.revoked, lease.reapplying = read_sources_of(entry.state), False, False
        lease.old_copies &= {device for device, _ in lease.sources}
        lease.needs_reapply &= bool(lease.sources)
        self._allow_or_block_reads(array)

    def note_old_copies(self, array: ArrayId, devices: frozenset[DeviceId]) -> None:
        if lease := self._leases.get(array):
            lease.old_copies = devices
            self._allow_or_block_reads(array)

    def on_io_lease_granted(self, term: int) -> None:
        """Note an I/O lease grant, which proves that the writer has held a lease in `term`."""
        self._term_of_last_io_lease = term

    def _writer_with_lease(self) -> NodeId | None:
        election = self._election
        leased = election.has_lease or self._term_of_last_io_lease == self._stable_state.term
        return self._known_writer() if leased else None

    def on_timer(self, _: TimerKey) -> None:
        self._queries_left = QUERIES_PER_HEARTBEAT_MAX
        for array, lease in sorted(self._leases.items(), key=lambda item: item[1].queried_ms):
            if self._is_released(array, lease):
                del self._leases[array]
                continue
            self._allow_or_block_reads(array)
            if (lease.sources or lease.deferred_commit) and self._env.now_ms >= lease.renew_at_ms:
                self._request_renewal(array)
        if self._leases:
            self._env.set_timer_in((TIMER,), self._env.timing.heartbeat_ms)

    def _is_released(self, array: ArrayId, lease: _Lease) -> bool:
        newest = lease.deferred_commit[1].entry if lease.deferred_commit else lease.entry
        void = (newest.version if newest else ZERO_VERSION) <= tombstone_version(
            self._stable_state.cluster, array
        )
        return void and self._replica.is_released(array)

    def _request_renewal(self, array: ArrayId) -> None:
        lease, writer = self._leases[array], self._writer_with_lease()
        if writer is None or not self._queries_left:
            return
        self._queries_left -= 1
        self._query_count += 1
        now_ms, timing = self._env.now_ms, self._env.timing
        # Reserve one heartbeat to notice the lease's end, and one for the driver to block reads.
        usable_ms = timing.shorten_for_drift(self._lease_length_ms) - 2 * timing.heartbeat_ms
        query = f"{self._query_id_prefix}{self._query_count}:{array}"
        lease.queries = {q: end_ms for q, end_ms in lease.queries.items() if end_ms > now_ms}
        lease.queries[query], lease.queried_ms = now_ms + usable_ms, now_ms
        run = DryRun(self._stable_state.term, query, (BumpEventCount(array),), False)
        self._env.send(writer, run, urgent=True)

    @property
    def _lease_length_ms(self) -> int:
        return read_lease_ms(self._env.timing, len(self._leases))

    def on_dry_run_reply(self, msg: DryRunReply) -> None:
        array = ArrayId(msg.proposal.rpartition(":")[2])
        lease = self._leases.get(array)
        if lease is None or msg.plan is None or msg.proposal not in lease.queries:
            return
        end_ms, now_ms = lease.queries.pop(msg.proposal), self._env.now_ms
        confirmed = {s: at_ms for s, at_ms in lease.confirmed_until_ms.items() if at_ms > now_ms}
        for change in msg.plan.changes:
            for source in read_sources_of(change.before):
                confirmed[source] = max(end_ms, confirmed.get(source, 0))
        lease.confirmed_until_ms = confirmed
        self._try_apply_deferred(array)
        self._allow_or_block_reads(array)
        if lease.deferred_commit is None:
            lease.renew_at_ms = lease.queried_ms + self._env.timing.election_max_ms // 2

    def _readable_until_ms(self, lease: _Lease, sources: frozenset[ReadSource]) -> int:
        """Return the time until which all `sources` may be read, or 0 if any has expired."""
        until_ms = min((lease.confirmed_until_ms.get(source, 0) for source in sources), default=0)
        return until_ms if until_ms > self._env.now_ms else 0

    def _allow_or_block_reads(self, array: ArrayId) -> None:
        lease = self._leases[array]
        is_barred = lease.revoked or lease.reads_old_copy
        until_ms = 0 if is_barred else self._readable_until_ms(lease, lease.sources)
        if until_ms != lease.until_ms and (lease.sources or lease.revoked):
            self._env.emit(AllowReads(array, until_ms))
            if not until_ms:
                lease.needs_reapply = True
                self._env.notify("reads_blocked", array=array)
            elif lease.needs_reapply and not lease.until_ms:
                self._env.notify("reads_resumed", array=array)
            lease.until_ms = until_ms
        replica = self._replica
        if until_ms and lease.needs_reapply and lease.entry and not replica.is_applying(array):
            lease.needs_reapply, lease.reapplying = False, True
            replica.apply_again(lease.entry)

    def waiting(self) -> list[Wait]:
        return [
            Wait(array, WaitCause.LEASE, *self._why_reads_fail(array, lease))
            for array, lease in sorted(self._leases.items())
            if (self._is_blocked(lease) or self._replica.is_held_up_by_old_copy(array))
            and array not in self._departures.left
        ]

    def _is_blocked(self, lease: _Lease) -> bool:
        if not lease.sources and not lease.revoked:
            return lease.deferred_commit is not None
        return lease.needs_reapply or lease.reapplying or (lease.until_ms or 0) <= self._env.now_ms

    def _why_reads_fail(self, array: ArrayId, lease: _Lease) -> tuple[str, tuple[str, ...], str]:
        """Return why the array's reads fail, the nodes responsible, and what would end the wait."""
        me, writer = (self._env.name,), self._writer_with_lease()
        text = f"reads fail on spectator {self._env.name}"
        if problem := self._replica.apply_errors.get(array):
            return f"{text}: it cannot apply a change: {problem}", me, "this problem is fixed"
        if lease.reads_old_copy:
            text += f": it sees an old copy of {', '.join(sorted(lease.old_copies))}"
            return text, me, f"you {views.REMAP_ADVICE}, and restart this node's daemon"
        if lease.revoked and lease.entry and not read_sources_of(lease.entry.state):
            text += ": the array was stopped or made exclusive"
            return text, me, "the array is unmounted and closed on this node"
        if writer is None:
            text += ": it hears no writer with a quorum, so its data may be out of date"
            return text, (), "this node has reached the writer and caught up"
        text += ": it has not caught up with the writer, so its data may be out of date"
        return text, (self._env.name_of(writer),), "this node has applied the latest commit"
