"""Checks of `docs/internals/INVARIANTS.md` against the true state of the simulated world.

The models call a method of `Checkers` whenever something relevant happens, and `periodic` compares
the members regularly. Numbers in brackets, in messages and in titles, are those of the invariants.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NoReturn

from mdcluster.core.effects import Effect, PersistEntry, PersistHardState, Send
from mdcluster.core.local.departures import SHUTDOWN_TIMEOUT_MS
from mdcluster.core.messages import ApplyEntry, NodeReport, ProposeReply, ReplicateAck, Vote
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.changes import (
    AddMember,
    AdoptArray,
    Change,
    CreateArray,
    ReAddMember,
    RemoveMember,
)
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.ids import (
    CLUSTER_KEY,
    RECENT_PROPOSALS_MAX,
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.rules.forks import is_forked
from tests.sim import exclusive, readding
from tests.sim.bad_sectors import BadSectorModel
from tests.sim.disks import BLOCK_SECTORS, BLOCKS, Disk
from tests.sim.excuses import Excuse, Excuses
from tests.sim.failure_records import FailureRecords
from tests.sim.health import HealthCheck
from tests.sim.layout import layout_of, size_blocks
from tests.sim.lost_bits import LostBits
from tests.sim.pinned_reads import PinnedReads
from tests.sim.scrubbing import ScrubModel
from tests.sim.splitting import SnapshotCheck
from tests.sim.sync_budget import BudgetCheck

if TYPE_CHECKING:
    from tests.sim.hosts import Host
    from tests.sim.mdmodel import MdArray, MdMember, Write
    from tests.sim.world import World

EFFECTS_MAX = 400
MESSAGES_PER_S_MAX = 4000
ALWAYS_COMMITTED = (CreateArray, AdoptArray, AddMember, RemoveMember, ReAddMember)
"""Changes that are never no-ops, so the answer "done" implies a commit."""


class Violation(AssertionError):
    """A broken invariant. The message gives the time, the invariant's number and the details."""


class Checkers:
    def __init__(self, world: World) -> None:
        self.world = world
        self.excuses = Excuses(world)
        self.slots_read = set()  # the term, array and slot of each `ReadSlot`
        self.snapshots = SnapshotCheck(world)
        self.on_read = lambda array, block, value: None  # a hook for an extra check of each read
        self.lost_bits = LostBits(world)
        self.failure_records = FailureRecords(world)
        self.bad_sectors = BadSectorModel(world)
        self.health = HealthCheck(world)
        self.scrubs = ScrubModel(world)
        self.budget = BudgetCheck(world)
        self.seen: dict[tuple[str, CommitVersion], Entry] = {}
        self.newest_seen: dict[str, Entry] = {}
        self.applied_newest: dict[str, Entry] = {}  # the newest entries that any host has applied
        self.committed_newest: dict[str, Entry] = {}  # the newest entries announced as committed
        self.cluster_history: list[ClusterState] = []
        self.durable_term: dict[NodeId, int] = {}
        self.durable: dict[tuple[NodeId, str], CommitVersion] = {}
        self.applied_by_incarnation: dict[tuple[Incarnation, str], CommitVersion] = {}
        self.gate_terms: dict[int, Incarnation] = {}
        self.acknowledged_proposals: dict[str, tuple[str, CommitVersion]] = {}
        self.refusal_terms: dict[
            str, int
        ] = {}  # by proposal: the term in which it was last refused
        self.recorded_proposals: set[str] = (
            set()
        )  # the proposal IDs that have appeared in any entry
        self.acked_writes: dict[tuple[str, int], int] = {}
        self.pinned_reads = PinnedReads(world)
        self.stable_reads: dict[tuple[str, int], int] = {}
        self._trusted_gates = set()  # each array and member whose gate has excused a copy
        self.messages_this_second: tuple[int, int] = (0, 0)
        self.fenced_alive: set[Incarnation] = set()
        # The blocks that each incarnation left half-written in an array without a bitmap.
        self.torn: dict[tuple[str, Incarnation], set[int]] = {}

    def fail(self, text: str) -> NoReturn:
        raise Violation(f"at {self.world.now_us / 1e6:.6f} s: {text}")

    def check_bound(self, what: str, count: int, limit: int) -> None:
        if count > limit:
            self.fail(f"(10) {what}: {count}, more than {limit}")

    # --- invariant 1: at most one write gate is open --------------------------------------

    def gate_opened(self, host: Host) -> None:
        term = host.write_gate[0]
        holder = self.gate_terms.setdefault(term, host.incarnation)
        if holder != host.incarnation:
            self.fail(f"(1) two gates of term {term}: {holder.boot_id}, {host.incarnation.boot_id}")
        if host.spectator and not self._has_vote(host):
            self.fail(f"(8) {host.name}, a spectator, opens its gate")
        self._check_single_write_gate(host)

    def _has_vote(self, host: Host) -> bool:
        """Whether the committed cluster state lists the host as a voter. clusterips is ignored."""
        cluster, latest = self.newest_cluster(), self.newest_seen.get(CLUSTER_KEY)
        if cluster is not None and cluster.voter(host.node) is not None:
            return True
        # A new writer opens its write gate before it announces the commit that makes it a voter.
        return bool(latest and latest.state.voter(host.node)) and self._is_committed(latest)

    def gated_write(self, host: Host) -> None:
        self._check_single_write_gate(host)

    def _check_single_write_gate(self, host: Host) -> None:
        if not host.is_write_gate_open():
            return
        for other in self.world.hosts:
            if other is not host and other.up and other.is_write_gate_open():
                self.fail(
                    f"(1) two open gates: {host.name} (term {host.write_gate[0]}) and "
                    f"{other.name} (term {other.write_gate[0]})"
                )

    # --- invariants 2 and 3: versions only increase, and acknowledged changes stay --------

    def _check_entry(self, entry: Entry) -> None:
        """Check a stored or applied entry: its version is unique, and it undoes no change."""
        key = (entry.key, entry.version)
        known = self.seen.get(key)
        if known is entry:
            return
        if known is not None:
            if known != entry:
                self.fail(f"(2) two states of {entry.key} carry {entry.version}")
            return
        self.seen[key] = entry
        if self.world.held_level:
            self.world.held_level.check_entry(entry)
        newest = self.newest_seen.get(entry.key)
        if newest is None or newest.version < entry.version:
            self._check_stays_released(entry, newest)
            readding.check_automatic_re_adds(self.world, entry, newest)
            self._check_ended_are_fenced(entry, newest)
            self.newest_seen[entry.key] = entry
            self._check_nothing_undone(entry)
            self._check_no_refused_proposal(entry)

    def _check_no_refused_proposal(self, entry: Entry) -> None:
        """Check that a delayed retry does not execute a proposal that this writer has refused."""
        for proposal in set(entry.recent_proposals) - self.recorded_proposals:
            self.recorded_proposals.add(proposal)
            if self.refusal_terms.get(proposal) == entry.version.term:
                self.fail(f"(3) {proposal} was refused, now {entry.key} {entry.version} carries it")

    def _check_stays_released(self, entry: Entry, before: Entry | None) -> None:
        """Check that a released array returns only through --adopt.

        A release that never reached a quorum is exempt, because a later writer may discard it.
        """
        if before is None or not _released(before) or _released(entry):
            return
        committed = self.committed_newest.get(entry.key)
        if committed is not None and not _released(committed) and not self._is_committed(before):
            return
        requests = self.world.workload.commands
        asked = [requests[one].change for one in entry.recent_proposals if one in requests]
        if not any(isinstance(change, AdoptArray) for change in asked):
            self.fail(f"(3) {entry.key} was released, and is back at {entry.version}")
        self.acknowledged_proposals = {
            p: at for p, at in self.acknowledged_proposals.items() if at[0] != entry.key
        }
        self.world.event_counts["adopted"] += 1

    def is_released(self, uuid: str) -> bool:
        newest = self.newest_seen.get(uuid)
        return newest is not None and _released(newest)

    def check_released(self, uuid: ArrayId) -> None:
        """After --release reports success, check that members are plain and no voter runs it."""
        newest = self.newest_seen[uuid].state
        assert isinstance(newest, ArrayState)
        for member in newest.writable if newest.released else ():
            disk = self.world.disk_of(member.device)
            if disk is not None and not disk.plain:
                self.fail(f"(3) {newest.name} was released, but {disk.path} is not plain")
        for host in self.world.hosts:
            if host.md_up and not host.spectator and uuid in host.md.arrays:
                self.fail(f"(3) {newest.name} was released, but {host.name} runs it")

    def release_leftovers(self, uuid: str) -> list[str]:
        """List the leftovers of a released array. A settled cluster must have none."""
        cluster, newest = self.newest_cluster(), self.newest_seen[uuid]
        gone = {g.array: g.version for g in cluster.tombstones} if cluster is not None else {}
        request = (
            self.world.workload.commands.get(newest.recent_proposals[-1])
            if newest.recent_proposals
            else None
        )
        if (
            request is not None
            and isinstance(request.change, AdoptArray)
            and request.has_unknown_outcome
        ):
            return []  # a node may have stored a new adoption, which a later writer can commit
        if newest.version > gone.get(ArrayId(uuid), ZERO_VERSION):
            return [f"{uuid} is released, but not forgotten"]
        return [
            f"{host.name} remembers {uuid}"
            for host in self.world.hosts
            if host.up and not host.spectator and uuid in host.store.entries
        ]

    def _note_reshape(self, entry: Entry, before: Entry | None) -> None:
        """Count reshapes for the statistics, and forget old writes to space that a growth adds."""
        was, state = before.state if before else None, entry.state
        if not isinstance(was, ArrayState) or not isinstance(state, ArrayState):
            return
        if state.size_sectors > was.size_sectors:
            self._forget_from(state.uuid, size_blocks(was))
        for member in was.members:
            now = state.member(member.device)
            done = member.replacement and now is not None and now.state is MemberState.IN_SYNC
            self.world.event_counts["members replaced"] += done
        self.world.event_counts["roles changed"] += state.raid_disks != was.raid_disks
        if was.old_size_sectors is not None and state.old_size_sectors is None:
            grown = state.size_sectors > was.old_size_sectors
            self.world.event_counts["sizes_grown" if grown else "sizes_shrunk"] += 1

    def _forget_from(self, array: ArrayId, end: int) -> None:
        """Stop expecting any particular data in the array's blocks from `end` upwards."""
        known: tuple[dict[tuple[str, int], Any], ...] = (
            self.acked_writes,
            self.pinned_reads.latest,
            self.pinned_reads.lagging,
            self.stable_reads,
        )
        for seen in known:
            for key in [key for key in seen if key[0] == array and key[1] >= end]:
                del seen[key]

    def rolled_back(self, entry: Entry, role: int) -> None:
        """Forget the writes that were lost by a forced start from an old copy in this role."""
        state = entry.state
        self.applied_newest[entry.key] = entry  # stop comparing the disks with earlier states
        layout = layout_of(state)
        elsewhere = {
            (uuid, block): value
            for (uuid, block), value in self.acked_writes.items()
            if uuid == state.uuid and not layout.stores(role, block)
        }
        self._forget_from(state.uuid, 0)
        self.acked_writes.update(elsewhere)

    def _check_nothing_undone(self, entry: Entry) -> None:
        if len(entry.recent_proposals) >= RECENT_PROPOSALS_MAX:
            return
        for proposal, (key, version) in self.acknowledged_proposals.items():
            if (
                key == entry.key
                and version <= entry.version
                and proposal not in entry.recent_proposals
            ):
                self.fail(f"(3) {entry.key} {entry.version} has lost acknowledged {proposal}")

    def answered_done(self, proposal: str, change: Change) -> None:
        """Record that a client was told "done". From now on, no entry may lose that change."""
        for entry in self.committed_newest.values():
            if proposal in entry.recent_proposals:
                self.acknowledged_proposals.setdefault(proposal, (entry.key, entry.version))
                self._check_nothing_undone(self.newest_seen[entry.key])
                return
        if isinstance(change, ALWAYS_COMMITTED):
            self.fail(f"(3) {proposal} was called done but no entry carries it")

    def persisted(self, host: Host, effect: PersistHardState | PersistEntry) -> None:
        if isinstance(effect, PersistHardState):
            if effect.hard_state.term < self.durable_term.get(host.node, 0):
                self.fail(
                    f"(2) {host.name}: its promised term goes back to {effect.hard_state.term}"
                )
            self.durable_term[host.node] = effect.hard_state.term
            return
        entry = effect.entry
        self._check_entry(entry)
        where = (host.node, entry.key)
        if entry.version < self.durable.get(where, ZERO_VERSION):
            self.fail(f"(2) {host.name}: stored {entry.key} goes back to {entry.version}")
        self.durable[where] = entry.version
        self.world.witnesses.persisted(host, entry)

    def witness_stores(self, witness, entry):
        """Record an entry stored by the witness, which may get it before any node has stored it."""
        self._check_entry(entry)
        where = witness, entry.key
        self.durable[where] = max(entry.version, self.durable.get(where, ZERO_VERSION))

    def sending(self, host: Host, effect: Send) -> None:
        """Check an outgoing message. Votes and acknowledgements must be durable by now."""
        self.failure_records.sending(host, effect)
        message = effect.message
        if isinstance(message, ProposeReply) and message.state == "refused":
            key = self.acknowledged_proposals.get(message.proposal, ("",))[0]
            if key and not self.is_released(ArrayId(key)):
                self.fail(f"(3) {message.proposal} was done, now it is refused: {message.text}")
            self.refusal_terms[message.proposal] = message.term
        kind = type(message)
        if kind is ReplicateAck:
            ack: ReplicateAck = message  # type: ignore[assignment]
            have = host.store.entries.get(ack.key)
            if have is None or have.version < ack.version:
                self.fail(f"(3) {host.name} acknowledges {ack.key} {ack.version}, not persisted")
        elif kind is Vote:
            vote: Vote = message  # type: ignore[assignment]
            if vote.granted and host.store.hard_state.term < vote.term:
                self.fail(f"(2) {host.name} votes in term {vote.term}, not persisted")
        elif kind is NodeReport:
            behind = [a.uuid for a in host.md.arrays.values() if not a.caught_up]
            if any(x in host.store.entries and x not in message.unfinished for x in behind):
                self.fail(f"(4) {host.name} reports, but has not caught up with {behind}")
        elif kind is ApplyEntry:
            self._check_committed(host, message.entry)  # type: ignore[union-attr]
        second, count = self.messages_this_second
        now_s = self.world.now_us // 1_000_000
        self.messages_this_second = (now_s, count + 1 if now_s == second else 1)
        if count > MESSAGES_PER_S_MAX * len(self.world.hosts):
            self.fail(f"(10) more than {count} messages in one second")

    # --- invariant 4: nodes apply only committed entries, and in order --------------------

    def applied(self, host: Host, entry: Entry, problem: str) -> None:
        self._check_entry(entry)
        where = (host.incarnation, entry.key)
        before = self.applied_by_incarnation.get(where, ZERO_VERSION)
        if entry.version < before:
            self.fail(f"(4) {host.name} applies {entry.key} {entry.version} after {before}")
        self.applied_by_incarnation[where] = entry.version
        self._check_committed(host, entry)
        self.failure_records.applied(host, entry.state)
        newest = self.applied_newest.get(entry.key)
        if newest is None or newest.version < entry.version:
            self.applied_newest[entry.key] = entry
        if problem:
            self.world.event_counts["apply_problems"] += 1

    def _check_committed(self, host: Host, entry: Entry) -> None:
        """Check that an entry which a host treats as committed really is, and record the commit."""
        newest = self.committed_newest.get(entry.key)
        if newest is not None and newest.version >= entry.version:
            return
        if not self._is_committed(entry):
            self.fail(f"(3) {host.name} takes {entry.key} {entry.version} as committed")
        self._note_reshape(entry, newest)
        self.world.assembler.committed(entry)
        self.world.workload.committed(entry, newest)
        self.snapshots.committed(entry.state)
        self.lost_bits.committed(entry.state)
        self.scrubs.committed(entry, newest)
        self.bad_sectors.committed(entry.state)
        self._check_no_false_fork(entry)
        self.pinned_reads.committed(entry.state)
        self.committed_newest[entry.key] = entry
        last = self.cluster_history[-1] if self.cluster_history else None
        if isinstance(entry.state, ClusterState) and entry.state != last:
            self.cluster_history.append(entry.state)

    def _check_no_false_fork(self, entry: Entry) -> None:
        """Check that `is_forked` flags no stale or rolled-back member, since runs never fork."""
        for disk in self.world.disks.values():
            record = disk.superblock
            if record is None or record.key != entry.key or disk.plain:
                continue
            member = record.state.member(disk.device)
            if member is not None and member.role >= 0 and is_forked(record, entry):
                self.fail(
                    f"(2) {disk.path} at {record.version} counts as a fork of {entry.version}"
                )

    def _is_committed(self, entry: Entry) -> bool:
        """Whether a majority of a recent voter set has stored the entry durably."""
        sets = self.cluster_history[-2:]
        for newer in (entry, self.newest_seen.get(CLUSTER_KEY)):
            if newer is not None and isinstance(newer.state, ClusterState):
                sets = [*sets, newer.state]
        return any(self._is_on_quorum(entry, voters) for voters in sets)

    def _is_on_quorum(self, entry: Entry, cluster: ClusterState) -> bool:
        count = sum(
            1
            for voter in cluster.voters
            if voter.node is not None
            and self.durable.get((voter.node, entry.key), ZERO_VERSION) >= entry.version
        )
        total, witness = sum(voter.node is not None for voter in cluster.voters), cluster.witness
        total += witness.votes if witness else 0
        if 2 * count > total:
            return True
        if (
            witness is None
            or self.durable.get((witness.id, entry.key), ZERO_VERSION) < entry.version
        ):
            return self.world.witnesses.stored_by_survivor(entry)
        enough = 2 * (count + witness.votes) > total
        self.world.event_counts["commits that needed the witness"] += enough
        return enough

    def stopped(self, host: Host, kept: tuple[ArrayId, ...]) -> None:
        """Check that a daemon exits cleanly, unless its shutdown has timed out."""
        if host.stop_requested_ms < 0:
            self.fail(f"(9) {host.name} stops unasked")
        if host.clock_ms() - host.stop_requested_ms >= SHUTDOWN_TIMEOUT_MS:
            self.excuses.grant(Excuse.LATE_STOP, host.process, f"(9) {host.name} stops late")
            return
        self.world.event_counts["stopped_cleanly"] += 1
        self.world.event_counts["left_running"] += len(kept)
        for array in host.md.arrays.values():
            if not host.arrays_outlive_daemon or array.uuid not in kept:
                self.fail(f"(9) {host.name} stops in order and still runs {array.uuid}")
            if array.sync is not None:
                self.fail(f"(6) {host.name} stops in order and still copies {array.uuid}")
        for announced in self.newest_committed():
            # A quorum may have stored a newer entry, which the writer has not announced yet.
            seen = self.newest_seen[announced.uuid]
            is_known = seen == host.core.stable_state.entries.get(seen.key)
            state = seen.state if is_known and self._is_committed(seen) else announced
            if host.incarnation in state.running and state.uuid not in kept:
                self.fail(f"(9) {host.name} stops in order but runs {state.name} as committed")

    def newest_committed(self) -> Iterable[ArrayState]:
        for entry in self.committed_newest.values():
            if isinstance(entry.state, ArrayState):
                yield entry.state

    def host_died(self, host: Host) -> None:
        self.world.event_counts["deaths"] += 1
        self.lost_bits.host_died(host)

    # --- invariants 5 and 7: reads are current and stable ---------------------------------

    def app_write_acked(self, array: MdArray, write: Write) -> None:
        name = array.host.name
        if not any(leg.in_sync for leg in write.landed):
            self.fail(f"(5) {name} acknowledged a write that no member in sync has")
        for leg in write.failed:
            for other in self.world.hosts:
                running = other.md.arrays.get(array.uuid) if other.md_up else None
                there = running.member(leg.device) if running is not None else None
                if there is None or there.faulty or not there.in_sync:
                    continue
                if running.may_read(there, write.block):
                    self.fail(
                        f"(5) {name} acknowledged a write of block {write.block} that failed on "
                        f"{leg.device}, which {other.name} still uses"
                    )
        self.acked_writes[array.uuid, write.block] = write.value
        self.snapshots.acked(array.uuid, write)

    def app_read(self, array: MdArray, block: int, value: int, leg: MdMember) -> None:
        where = (array.uuid, block)
        acked = self.acked_writes.get(where)
        if acked is not None and value < acked:
            self.fail(
                f"(5) {array.host.name} reads {value} from block {block} of {leg.device}, "
                f"acknowledged was {acked}"
            )
        self._check_read_is_stable(array, block, value)
        self.on_read(array, block, value)
        self.pinned_reads.check(array, block, value, leg)

    def _check_read_is_stable(self, array: MdArray, block: int, value: int) -> None:
        """Check that a block never reverts once the host that wrote it has long been dead."""
        after_us = self.world.quirks.reads_stable_after_us
        hosts = self.world.hosts
        writer = hosts[block % len(hosts)]
        died_us = self.world.dead_at_us.get(writer.incarnation, self.world.now_us)
        if not after_us or writer.md_up or self.world.now_us - died_us < after_us:
            return
        where = (array.uuid, block)
        seen = self.stable_reads.get(where, 0)
        if 0 < value < seen:
            name = array.host.name
            self.fail(f"(7) {name} reads {value} after {seen} from block {block}, not pinned")
        self.stable_reads[where] = value

    def pinned(self, host: Host, array: MdArray) -> None:
        self.world.event_counts["pins"] += 1

    # --- invariant 6: no other node writes to a window while it is copied -----------------

    def copying(self, host: Host, array: MdArray, block: int, source: MdMember) -> None:
        """Check that no host can write to a block while a sync reads or writes it."""
        if array.uuid in self.world.workload.paused:
            self.fail(f"(6) {host.name} copies in {array.uuid}, which is paused")
        disks = [leg.disk for leg in array.members if not leg.faulty]
        for other in self.world.hosts:
            there = other.md.arrays.get(array.uuid) if other.md_up else None
            if there is None or self.world.is_preempted(other.incarnation, disks):
                continue
            if not (obstacle := self._obstacle_to_copy(array, there, block, source)):
                continue
            what = f"(6) {host.name} copies block {block}{obstacle}"
            usable = [x for x in disks if not self.world.is_preempted(other.incarnation, [x])]
            if any(map(there.may_write_to, usable)):
                self.fail(what)
            self.excuses.grant(Excuse.RELEASED_GATE, (there, block), what)
            self._trusted_gates.update((there, leg) for leg in there.members if leg.disk in usable)

    def _obstacle_to_copy(
        self, array: MdArray, there: MdArray, block: int, source: MdMember
    ) -> str:
        writes = there.in_flight + there.blocked_writes
        busy = [w for w in writes if w.block == block and not w.must_fail]
        if there is array:
            busy = [w for w in busy if w in there.blocked_writes and source in w.failed]
        if busy:
            stage = "held" if busy[0] in there.blocked_writes else "in flight"
            return f" over a write of {there.host.name} ({stage})"
        if there is not array and not self._is_suspended(there, block):
            return f", {there.host.name} does not hold it"
        return ""

    def _check_gates_stay_released(self) -> None:
        """A copy may pass a fenced host's write only because that write can never land."""
        for array, leg in self._trusted_gates:
            is_running = array.host.md_up and array.host.md.arrays.get(array.uuid) is array
            if is_running and leg in array.members and array.may_write_to(leg.disk):
                self.fail("(6) a released gate has opened, after a copy has relied on it")

    @staticmethod
    def _is_suspended(array: MdArray, block: int) -> bool:
        lo, hi = array.suspended_range
        inside = lo <= block * BLOCK_SECTORS and (block + 1) * BLOCK_SECTORS <= hi
        return inside or array.is_held or not array.started

    def range_moves(self, array: MdArray) -> None:
        """With `serial_suspend`, check that no two hosts move a suspended range at the same
        time."""
        self.world.event_counts["holds_moved"] += 1
        for other in self.world.hosts if self.world.quirks.serial_suspend else ():
            there = (
                other.md.arrays.get(array.uuid) if other.up and other is not array.host else None
            )
            if there is not None and there.is_moving_range:
                self.fail(f"(9) {array.host.name} and {other.name} move holds at once: md may hang")

    def app_write_issued(self, array: MdArray, write: Write) -> None:
        if array.uuid in self.world.workload.readonly_arrays:
            self.fail(f"(4) {array.host.name} writes to {array.uuid}, which is read-only")
        for other in self.world.hosts:
            there = other.md.arrays.get(array.uuid) if other.md_up else None
            if there is None or other is array.host:
                continue
            if there.size_blocks <= write.block < array.visible_blocks:
                self.fail(
                    f"(6) {array.host.name} writes block {write.block}, {other.name} has no more "
                    f"than {there.size_blocks} yet"
                )
            may_land = not self.world.is_preempted(
                array.host.incarnation, [leg.disk for leg in there.members]
            )
            if there.sync is not None and there.sync.busy_block == write.block and may_land:
                self.fail(
                    f"(6) {array.host.name} writes block {write.block} while {other.name} copies it"
                )

    # --- invariant 7: dead incarnations are fenced, and their dirty chunks resynced -------

    def _check_ended_are_fenced(self, entry: Entry, before: Entry | None) -> None:
        state = entry.state
        if before is None or not isinstance(state, ArrayState):
            return
        was = before.state
        if not isinstance(was, ArrayState):
            return
        for slot in state.slots:
            if (
                slot.dirty
                and slot.incarnation in was.running
                and self._may_write(slot.incarnation, state)
            ):
                self.fail(f"(7) {slot.incarnation.boot_id} is ended in {state.name} but not fenced")
        if state.trusts_bitmap and state.resync_sectors is None:
            kept = {slot.incarnation for slot in state.slots}
            for slot in (slot for slot in was.slots if slot.incarnation not in kept):
                disks = filter(None, (self.world.disk_of(m.device) for m in was.in_sync))
                if (entry.version.term, state.uuid, slot) in self.slots_read and any(
                    disk.bits[slot.index] and not disk.rolled_back for disk in disks
                ):
                    self.fail(f"(7) slot {slot.index} of {state.name} is freed with its bits")

    def _may_write(self, incarnation: Incarnation, state: ArrayState) -> bool:
        """Whether the incarnation, even if frozen, still runs the array and is not locked out."""
        owner = self.world.incarnations.get(incarnation)
        alive = owner is not None and owner.md_up and owner.incarnation == incarnation
        if self.world.is_preempted(
            incarnation, [self.world.disk_of(m.device) for m in state.writable]
        ):
            return False
        return alive and owner is not None and state.uuid in owner.md.arrays

    def fenced_by_watchdog(self, host: Host, incarnation: Incarnation) -> None:
        """If the writer accepts that a watchdog has fenced the incarnation, check that it has."""
        if host.core is None or incarnation not in host.core.view().fenced:
            return
        world = self.world
        world.event_counts["fenced_by_time"] += 1
        died_us = world.dead_at_us.get(incarnation)
        if died_us is None and not world.incarnations[incarnation].md.arrays:
            self.fenced_alive.add(
                incarnation
            )  # harmless without arrays, but it must never start one
        elif died_us is None:
            self.fail(f"(7) {incarnation.boot_id} is fenced by its watchdog, but lives")
        elif world.now_us < died_us + world.timing.device_timeout_ms * 1000:
            self.fail(
                f"(7) what {incarnation.boot_id} sent may still land, but it is called fenced"
            )

    def slot_zeroed(self, host: Host, array: MdArray, index: int, incarnation: Incarnation) -> None:
        state = self.newest_array(array.uuid)
        if state is not None and self._may_write(incarnation, state):
            self.fail(
                f"(7) {host.name} zeroes slot {index} of {incarnation.boot_id}, which is alive"
            )
        disks = [leg.disk for leg in array.members if leg.in_sync and not leg.faulty]
        mine, others = 0, 0
        for disk in disks:
            mine |= disk.bits[index]
            for slot, bits in enumerate(disk.bits):
                if slot != index:
                    others |= bits
        missing = [m for m in state.members if m.bitmap_covered] if state is not None else []
        disks += [d for m in missing if (d := self.world.disk_of(m.device)) and not d.rolled_back]
        end = size_blocks(state) if state is not None else BLOCKS
        for block in _blocks(mine & ~others & (1 << end) - 1):
            if len({d.data[block] for d in disks if array.layout.stores(d.role, block)}) > 1:
                self.fail(f"(7) {host.name} zeroes slot {index}: block {block} still differs")

    # --- checks of the disks' metadata and data -------------------------------------------

    def disk_written(self, host: Host, disk: Disk) -> None:
        self.snapshots.written(host, disk)
        if disk.released_to_user:
            self.fail(f"(3) {host.name} writes to {disk.path}, which was given back")
        listed = any(host.incarnation in state.running for state in self.newest_committed())
        if host.spectator and not listed and not self._has_vote(host):
            self.fail(f"(8) {host.name}, a spectator, writes to {disk.path}")

    def erased(self, host: Host, disk: Disk) -> None:
        """Check that a disk being erased is in no array, and that only spectators still use it."""
        self.disk_written(host, disk)
        for state in self.newest_arrays():
            has = disk.device is not None and state.member(disk.device) is not None
            if has and not state.released:  # a released array's faulty members may be erased
                self.fail(f"(3) {host.name} erases {disk.path}, a member of {state.name}")
        for other in self.world.hosts:
            arrays = other.md.arrays.values() if other.md_up and not other.spectator else ()
            if any(leg.disk is disk and not leg.faulty for a in arrays for leg in a.members):
                self.fail(f"(3) {host.name} erases {disk.path}, which {other.name} uses")
        self.world.event_counts["erased"] += 1

    def superblock_written(self, host: Host, disk: Disk, entry: Entry) -> None:
        if disk.released_to_user:
            self.fail(f"(3) {host.name} writes a superblock to {disk.path}, which was given back")
        old = disk.superblock
        if old is None or old.key != entry.key or disk.torn or old.version <= entry.version:
            return
        what = f"(2) {disk.path}: superblock goes back from {old.version} to {entry.version}"
        if host.is_write_gate_open() and entry.version.term == host.store.hard_state.term:
            self.fail(what)
        self.excuses.grant(Excuse.LATE_SUPERBLOCK, (disk.path, entry.key, entry.version), what)

    def superblocks_behind(self, state: ArrayState) -> list[str]:
        """Describe the members whose superblock lacks the newest commit, for a settling run."""
        newest = self.committed_newest[state.uuid].version
        disks = [d for m in state.writable if (d := self.world.disk_of(m.device)) is not None]
        behind = [d for d in disks if d.superblock is None or d.superblock.version < newest]
        return [f"the superblock of {disk.path} is older than {newest}" for disk in behind]

    def assembled(self, host: Host, array: MdArray, state: ArrayState) -> None:
        self.torn.pop((state.uuid, host.incarnation), None)
        exclusive.check_start(self.world, host, state)
        if host.node in state.stopped_on or host.node not in (state.started_on or (host.node,)):
            self.fail(f"(4) {host.name} starts {state.name}, which is stopped there")
        if host.incarnation in self.fenced_alive:
            self.fail(f"(7) {host.incarnation.boot_id} was called fenced, and starts {state.name}")
        for leg in array.members:
            if leg.disk.is_unclaimed:
                self.fail(f"(3) {host.name} starts {state.name} on {leg.disk.path} of plain md")
        newest = self.applied_newest.get(state.uuid)
        if newest is None or not isinstance(newest.state, ArrayState) or _released(newest):
            return  # the array was just adopted, so its earlier states are irrelevant
        for leg in array.members:
            member = newest.state.member(leg.device)
            stale = member is None or member not in newest.state.in_sync
            if leg.in_sync and stale and host.incarnation not in newest.state.running:
                self.fail(f"(5) {host.name} starts {state.name} with stale member {leg.device}")

    def stop_prepared(self, host: Host, uuid: ArrayId) -> None:
        for other in self.world.hosts:
            if (array := other.md.arrays.get(uuid)) is not None and array.mounted:
                self.fail(f"(9) {host.name} loses {uuid} for a stop that {other.name} refuses")

    def newest_array(self, uuid: str) -> ArrayState | None:
        """Return the array's newest committed state, even if no host has applied it."""
        known = (self.applied_newest.get(uuid), self.committed_newest.get(uuid))
        entry = max((e for e in known if e is not None), key=lambda e: e.version, default=None)
        return entry.state if entry is not None and isinstance(entry.state, ArrayState) else None

    def newest_arrays(self) -> Iterable[ArrayState]:
        for entry in self.newest_seen.values():
            if isinstance(entry.state, ArrayState):
                yield entry.state

    def newest_cluster(self) -> ClusterState | None:
        return self.cluster_history[-1] if self.cluster_history else None

    def periodic(self) -> None:
        """Check that in-sync members have all acknowledged writes, and differ only where marked."""
        self.health.periodic()
        self._check_gates_stay_released()
        for entry in list(self.applied_newest.values()):
            if isinstance(entry.state, ArrayState):
                self._compare(self._without_dropped(entry.state))

    def _without_dropped(self, state):
        """Return `state` without the members that a commit has failed and that no md still reads.

        Such a failure counts even before any node has finished applying the commit. For a released
        array it counts too, because plain md finds it in the superblocks. A host whose gates hold
        all I/O reads nothing, and `app_read` judges whatever it reads later.
        """
        newest = self.committed_newest[state.uuid].state
        if newest is state:
            return state
        arrays = [h.md.arrays.get(state.uuid) for h in self.world.hosts if h.md_up]
        read = {
            leg.device
            for array in arrays
            if array
            for leg in array.members
            if not leg.faulty and any(array.may_read(leg, block) for block in range(BLOCKS))
        }
        kept = read | {m.device for m in newest.writable}
        if not (any(arrays) or newest.released) or all(m.device in kept for m in state.in_sync):
            return state
        return replace(state, members=tuple(m for m in state.members if m.device in kept))

    def copies(self, state: ArrayState) -> list[dict[DeviceId, int]]:
        """Return, for each block, the value on every in-sync member that stores a copy."""
        found = ((m.role, self.world.disk_of(m.device)) for m in state.in_sync)
        disks = {role: disk for role, disk in found if disk and not disk.rolled_back}
        return [
            {disk.device: disk.data[block] for role in roles if (disk := disks.get(role))}
            for block, roles in enumerate(layout_of(state).roles[: size_blocks(state)])
        ]

    def _compare(self, state: ArrayState) -> None:
        copies = self.copies(state)
        for block, values in enumerate(copies):
            acked = self.acked_writes.get((state.uuid, block))
            for device, value in values.items() if acked is not None else ():
                if value < acked:
                    self.fail(
                        f"(3) block {block} of {device} has {value}, acknowledged was {acked}"
                    )
        bits = 0
        for disk in filter(None, (self.world.disk_of(m.device) for m in state.in_sync)):
            for mask in disk.bits:
                bits |= mask
        if state.resync_sectors is not None:
            copies = copies[: layout_of(state).blocks_below(state.resync_sectors)]
        for block, values in enumerate(copies):
            if not bits >> block & 1 and len({*values.values()}) > 1:
                self._check_unmarked_difference(state, block, values)

    def _check_unmarked_difference(
        self, state: ArrayState, block: int, values: dict[DeviceId, int]
    ) -> None:
        if block in self._unfinished_blocks(state):
            return
        what = f"(6) block {block} differs with no bit set: {values}"
        case = state.uuid, block, max(values.values())
        # A torn write is excused only until `EndIncarnation`, which must schedule a resync.
        if any(block in self.torn.get((state.uuid, one), ()) for one in state.running):
            self.excuses.grant(Excuse.TORN_WITHOUT_BITMAP, case, what)
        elif block in self.lost_bits.unrepaired(state):
            self.excuses.grant(Excuse.LOST_BIT, case, what)
        else:
            self.fail(what)

    def _unfinished_blocks(self, state: ArrayState) -> set[int]:
        """Return the blocks that a write or a sync is changing right now."""
        blocks: set[int] = set()
        for host in self.world.hosts:
            array = host.md.arrays.get(state.uuid) if host.md_up else None
            if array is not None:
                blocks.update(w.block for w in array.in_flight + array.blocked_writes)
                if array.sync is not None:
                    blocks.add(array.sync.busy_block)
        return blocks

    def stepped(self, host: Host, effects: list[Effect]) -> None:
        self.budget.stepped(host, effects)
        if len(effects) > EFFECTS_MAX:
            self.fail(f"(10) {host.name}: {len(effects)} effects in one step")


def _released(entry: Entry) -> bool:
    return isinstance(entry.state, ArrayState) and entry.state.released


def _blocks(mask: int) -> list[int]:
    return [block for block in range(mask.bit_length()) if mask >> block & 1]
