"""The invariants of docs/internals/INVARIANTS.md, checked by wall truth wherever the world changes.

Each method is called by a model at the moment the thing happens; the number of the
invariant stands in the message. `periodic` compares members now and then.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NoReturn

from mdcluster.core.effects import Effect, PersistEntry, PersistPromise, Send
from mdcluster.core.local.departures import SHUTDOWN_MS
from mdcluster.core.messages import ApplyEntry, ProposeReply, ReplicateAck, Report, Vote
from mdcluster.core.model import (
    CLUSTER_KEY,
    RECENT_MAX,
    ZERO,
    AddMember,
    AdoptArray,
    ArrayId,
    ArrayState,
    Change,
    ClusterState,
    CreateArray,
    DeviceId,
    Entry,
    Life,
    MemberState,
    NodeId,
    ReAddMember,
    RemoveMember,
    Stamp,
)
from mdcluster.core.rules.forks import is_forked
from tests.sim import exclusive, readding
from tests.sim.bad_sectors import Medium
from tests.sim.disks import BLOCK_SECTORS, BLOCKS, Disk
from tests.sim.health import HealthCheck
from tests.sim.layout import layout_of, size_blocks
from tests.sim.overtaking import Overtaking
from tests.sim.splitting import Snapshots

if TYPE_CHECKING:
    from tests.sim.hosts import Host
    from tests.sim.mdmodel import Leg, MdArray, Write
    from tests.sim.world import World

EFFECTS_MAX = 400
MESSAGES_PER_S_MAX = 4000
NEVER_VAIN = (CreateArray, AdoptArray, AddMember, RemoveMember, ReAddMember)
"""Changes that are never done without a commit."""


class Violation(AssertionError):
    """An invariant does not hold; the text says which, when and where."""


class Checkers:
    def __init__(self, world: World) -> None:
        self.world = world
        self.snapshots = Snapshots(world)
        self.on_read = lambda array, block, value: None  # a world's own check
        self.overtaking = Overtaking(world)
        self.medium = Medium(world)
        self.health = HealthCheck(world)
        self.seen: dict[tuple[str, Stamp], Entry] = {}
        self.newest_seen: dict[str, Entry] = {}
        self.applied_newest: dict[str, Entry] = {}  # by some md
        self.committed_newest: dict[str, Entry] = {}  # as some writer says
        self.cluster_history: list[ClusterState] = []
        self.durable_term: dict[NodeId, int] = {}
        self.durable: dict[tuple[NodeId, str], Stamp] = {}
        self.applied_by_life: dict[tuple[Life, str], Stamp] = {}
        self.gate_terms: dict[int, Life] = {}
        self.settled: dict[str, tuple[str, Stamp]] = {}
        self.refused_in: dict[str, int] = {}  # proposals refused before they were done: the term
        self.on_record: set[str] = set()  # proposals that some entry carries
        self.acked: dict[tuple[str, int], int] = {}
        self.pinned_seen: dict[tuple[str, int], tuple[int, DeviceId]] = {}
        self.stable_seen: dict[tuple[str, int], int] = {}
        self.lagging_seen: dict[tuple[str, int], tuple[int, Leg]] = {}
        self.sent_in: tuple[int, int] = (0, 0)
        self.fenced_alive: set[Life] = set()
        self.torn: dict[tuple[str, Life], set[int]] = {}  # last writes of lives without a bitmap

    def fail(self, text: str) -> NoReturn:
        raise Violation(f"at {self.world.now_us / 1e6:.6f} s: {text}")

    def bounded(self, what: str, count: int, limit: int) -> None:
        if count > limit:
            self.fail(f"(10) {what}: {count}, more than {limit}")

    # --- (1) the gate --------------------------------------------------------------------

    def gate_opened(self, host: Host) -> None:
        term = host.gate[0]
        holder = self.gate_terms.setdefault(term, host.life)
        if holder != host.life:
            self.fail(f"(1) two gates of term {term}: {holder.boot_id}, {host.life.boot_id}")
        if host.spectator and not self._has_vote(host):
            self.fail(f"(8) {host.name}, a spectator, opens its gate")
        self._one_gate(host)

    def _has_vote(self, host: Host) -> bool:
        """By commit, whatever clusterips says by now."""
        cluster, latest = self.newest_cluster(), self.newest_seen.get(CLUSTER_KEY)
        if cluster is not None and cluster.voter(host.node) is not None:
            return True
        # The gate opens at the commit, before anybody is told of it.
        return bool(latest and latest.state.voter(host.node)) and self._committed(latest)

    def gated_write(self, host: Host) -> None:
        self._one_gate(host)

    def _one_gate(self, host: Host) -> None:
        if not host.gate_open():
            return
        for other in self.world.hosts:
            if other is not host and other.up and other.gate_open():
                self.fail(
                    f"(1) two open gates: {host.name} (term {host.gate[0]}) and "
                    f"{other.name} (term {other.gate[0]})"
                )

    # --- (2) stamps, (3) acknowledged changes ----------------------------------------------

    def _see(self, entry: Entry) -> None:
        """Every entry anybody stores or applies: one state per stamp, nothing lost."""
        key = (entry.key, entry.stamp)
        known = self.seen.get(key)
        if known is entry:
            return
        if known is not None:
            if known != entry:
                self.fail(f"(2) two states of {entry.key} carry {entry.stamp}")
            return
        self.seen[key] = entry
        newest = self.newest_seen.get(entry.key)
        if newest is None or newest.stamp < entry.stamp:
            self._stays_gone(entry, newest)
            readding.check(self.world, entry, newest)
            self._lives_ended(entry, newest)
            self.newest_seen[entry.key] = entry
            self._nothing_undone(entry)
            self._none_refused(entry)

    def _none_refused(self, entry: Entry) -> None:
        """What a writer has refused it does not do when a retry comes that was on its way."""
        for proposal in set(entry.recent) - self.on_record:
            self.on_record.add(proposal)
            if self.refused_in.get(proposal) == entry.stamp.term:
                self.fail(f"(3) {proposal} was refused, now {entry.key} {entry.stamp} carries it")

    # --- what was given back ----------------------------------------------------------------

    def _stays_gone(self, entry: Entry, before: Entry | None) -> None:
        """What was released comes back by an adoption only, and begins anew then.

        Not what a writer wanted to release, and had no quorum for.
        """
        if before is None or not _released(before) or _released(entry):
            return
        committed = self.committed_newest.get(entry.key)
        if committed is not None and not _released(committed) and not self._committed(before):
            return
        wishes = self.world.workload.wishes
        asked = [wishes[one].change for one in entry.recent if one in wishes]
        if not any(isinstance(change, AdoptArray) for change in asked):
            self.fail(f"(3) {entry.key} was released, and is back at {entry.stamp}")
        self.settled = {p: at for p, at in self.settled.items() if at[0] != entry.key}
        self.world.load["adopted"] += 1

    def is_released(self, uuid: str) -> bool:
        newest = self.newest_seen.get(uuid)
        return newest is not None and _released(newest)

    def given_back(self, uuid: ArrayId) -> None:
        """Whoever asked for the release is told that it is done."""
        newest = self.newest_seen[uuid].state
        assert isinstance(newest, ArrayState)
        for member in newest.writable if newest.released else ():
            disk = self.world.disk_of(member.device)
            if disk is not None and not disk.plain:
                self.fail(f"(3) {newest.name} was released, but {disk.path} is not plain")
        for host in self.world.hosts:
            if host.md_up and not host.spectator and uuid in host.md.arrays:
                self.fail(f"(3) {newest.name} was released, but {host.name} runs it")

    def not_forgotten(self, uuid: str) -> list[str]:
        """Who still remembers a released array, in quiet times."""
        cluster, newest = self.newest_cluster(), self.newest_seen[uuid]
        gone = {g.array: g.stamp for g in cluster.gone} if cluster is not None else {}
        wish = self.world.workload.wishes.get(newest.recent[-1]) if newest.recent else None
        if wish is not None and isinstance(wish.change, AdoptArray) and wish.is_unknown:
            return []  # a node has stored the next adoption, which a later writer may commit
        if newest.stamp > gone.get(ArrayId(uuid), ZERO):
            return [f"{uuid} is released, but not forgotten"]
        return [
            f"{host.name} remembers {uuid}"
            for host in self.world.hosts
            if host.up and not host.spectator and uuid in host.store.entries
        ]

    def _shape(self, entry: Entry, before: Entry | None) -> None:
        """For the load; and what a growth brings back of a larger array of before may be lost."""
        was, state = before.state if before else None, entry.state
        if not isinstance(was, ArrayState) or not isinstance(state, ArrayState):
            return
        if state.size_sectors > was.size_sectors:
            self._forget_from(state.uuid, size_blocks(was))
        for member in was.members:
            now = state.member(member.device)
            done = member.replacement and now is not None and now.state is MemberState.IN_SYNC
            self.world.load["members replaced"] += done
        self.world.load["roles changed"] += state.raid_disks != was.raid_disks
        if was.former_sectors is not None and state.former_sectors is None:
            grown = state.size_sectors > was.former_sectors
            self.world.load["sizes_grown" if grown else "sizes_shrunk"] += 1

    def _forget_from(self, array: ArrayId, end: int) -> None:
        """Nobody was promised what lies in this array from this block on."""
        known: tuple[dict[tuple[str, int], Any], ...] = (
            self.acked,
            self.pinned_seen,
            self.stable_seen,
            self.lagging_seen,
        )
        for seen in known:
            for key in [key for key in seen if key[0] == array and key[1] >= end]:
                del seen[key]

    def rolled_back(self, entry: Entry, role: int) -> None:
        """The administrator has given up the writes that this member lacks."""
        state = entry.state
        self.applied_newest[entry.key] = entry  # the stopped state never had the old copy
        layout = layout_of(state)
        elsewhere = {
            (uuid, block): value
            for (uuid, block), value in self.acked.items()
            if uuid == state.uuid and not layout.holds(role, block)
        }
        self._forget_from(state.uuid, 0)
        self.acked.update(elsewhere)

    def _nothing_undone(self, entry: Entry) -> None:
        if len(entry.recent) >= RECENT_MAX:
            return
        for proposal, (key, stamp) in self.settled.items():
            if key == entry.key and stamp <= entry.stamp and proposal not in entry.recent:
                self.fail(f"(3) {entry.key} {entry.stamp} has lost acknowledged {proposal}")

    def answered_done(self, proposal: str, change: Change) -> None:
        """A client was told that its change is committed (or had been true before)."""
        for entry in self.committed_newest.values():
            if proposal in entry.recent:
                self.settled.setdefault(proposal, (entry.key, entry.stamp))
                self._nothing_undone(self.newest_seen[entry.key])
                return
        if isinstance(change, NEVER_VAIN):
            self.fail(f"(3) {proposal} was called done but no entry carries it")

    def persisted(self, host: Host, effect: PersistPromise | PersistEntry) -> None:
        if isinstance(effect, PersistPromise):
            if effect.promise.term < self.durable_term.get(host.node, 0):
                self.fail(f"(2) {host.name}: its promised term goes back to {effect.promise.term}")
            self.durable_term[host.node] = effect.promise.term
            return
        entry = effect.entry
        self._see(entry)
        where = (host.node, entry.key)
        if entry.stamp < self.durable.get(where, ZERO):
            self.fail(f"(2) {host.name}: stored {entry.key} goes back to {entry.stamp}")
        self.durable[where] = entry.stamp
        self.world.witnesses.persisted(host, entry)

    def witness_stores(self, witness, entry):
        """It may have a writer's entry before any node has stored that."""
        self._see(entry)
        where = witness, entry.key
        self.durable[where] = max(entry.stamp, self.durable.get(where, ZERO))

    def sending(self, host: Host, effect: Send) -> None:
        """What leaves the host must be durable if it says so."""
        message = effect.message
        if isinstance(message, ProposeReply) and message.state == "refused":
            key = self.settled.get(message.proposal, ("",))[0]
            if key and not self.is_released(ArrayId(key)):
                self.fail(f"(3) {message.proposal} was done, now it is refused: {message.text}")
            self.refused_in[message.proposal] = message.term
        kind = type(message)
        if kind is ReplicateAck:
            ack: ReplicateAck = message  # type: ignore[assignment]
            have = host.store.entries.get(ack.key)
            if have is None or have.stamp < ack.stamp:
                self.fail(f"(3) {host.name} acknowledges {ack.key} {ack.stamp}, not persisted")
        elif kind is Vote:
            vote: Vote = message  # type: ignore[assignment]
            if vote.granted and host.store.promise.term < vote.term:
                self.fail(f"(2) {host.name} votes in term {vote.term}, not persisted")
        elif kind is Report:
            behind = [a.uuid for a in host.md.arrays.values() if not a.caught_up]
            if any(array in host.store.entries for array in behind):
                self.fail(f"(4) {host.name} reports, but has not caught up with {behind}")
        elif kind is ApplyEntry:
            self._called_committed(host, message.entry)  # type: ignore[union-attr]
        second, count = self.sent_in
        now_s = self.world.now_us // 1_000_000
        self.sent_in = (now_s, count + 1 if now_s == second else 1)
        if count > MESSAGES_PER_S_MAX * len(self.world.hosts):
            self.fail(f"(10) more than {count} messages in one second")

    # --- (4) applied in order, committed ---------------------------------------------------

    def applied(self, host: Host, entry: Entry, problem: str) -> None:
        self._see(entry)
        where = (host.life, entry.key)
        before = self.applied_by_life.get(where, ZERO)
        if entry.stamp < before:
            self.fail(f"(4) {host.name} applies {entry.key} {entry.stamp} after {before}")
        self.applied_by_life[where] = entry.stamp
        self._called_committed(host, entry)
        newest = self.applied_newest.get(entry.key)
        if newest is None or newest.stamp < entry.stamp:
            self.applied_newest[entry.key] = entry
        if problem:
            self.world.load["apply_problems"] += 1

    def _called_committed(self, host: Host, entry: Entry) -> None:
        """A writer tells others to apply this entry."""
        newest = self.committed_newest.get(entry.key)
        if newest is not None and newest.stamp >= entry.stamp:
            return
        if not self._committed(entry):
            self.fail(f"(3) {host.name} takes {entry.key} {entry.stamp} as committed")
        self._shape(entry, newest)
        self.world.assembler.committed(entry)
        self.world.workload.committed(entry, newest)
        self.snapshots.committed(entry.state)
        self.overtaking.committed(entry.state)
        self.medium.committed(entry.state)
        self._no_fork(entry)
        self._forget_reads_of_returning(entry.state)
        self.committed_newest[entry.key] = entry
        last = self.cluster_history[-1] if self.cluster_history else None
        if isinstance(entry.state, ClusterState) and entry.state != last:
            self.cluster_history.append(entry.state)

    def _no_fork(self, entry: Entry) -> None:
        """There is one history here, so no stale or rolled-back member may be called forked."""
        for disk in self.world.disks.values():
            record = disk.superblock
            if record is None or record.key != entry.key or disk.plain:
                continue
            member = record.state.member(disk.device)
            if member is not None and member.role >= 0 and is_forked(record, entry):
                self.fail(f"(2) {disk.path} at {record.stamp} counts as a fork of {entry.stamp}")

    def _committed(self, entry: Entry) -> bool:
        """A majority of a recent voter set has it on stable storage."""
        sets = self.cluster_history[-2:]
        for newer in (entry, self.newest_seen.get(CLUSTER_KEY)):
            if newer is not None and isinstance(newer.state, ClusterState):
                sets = [*sets, newer.state]
        return any(self._durable_on_most(entry, voters) for voters in sets)

    def _durable_on_most(self, entry: Entry, cluster: ClusterState) -> bool:
        count = sum(
            1
            for voter in cluster.voters
            if voter.node is not None
            and self.durable.get((voter.node, entry.key), ZERO) >= entry.stamp
        )
        total, witness = sum(voter.node is not None for voter in cluster.voters), cluster.witness
        total += witness.votes if witness else 0
        if 2 * count > total:
            return True
        if witness is None or self.durable.get((witness.id, entry.key), ZERO) < entry.stamp:
            return self.world.witnesses.stored_by_survivor(entry)
        enough = 2 * (count + witness.votes) > total
        self.world.load["commits that needed the witness"] += enough
        return enough

    def stopped(self, host: Host, kept: tuple[ArrayId, ...]) -> None:
        """A daemon says that it may end: unless its time was out, in order."""
        if host.stop_asked_ms < 0:
            self.fail(f"(9) {host.name} stops unasked")
        if host.clock_ms() - host.stop_asked_ms >= SHUTDOWN_MS:
            self.world.load["stops_out_of_time"] += 1
            return
        self.world.load["stopped_in_order"] += 1
        self.world.load["left_running"] += len(kept)
        for array in host.md.arrays.values():
            if not host.outlives or array.uuid not in kept:
                self.fail(f"(9) {host.name} stops in order and still runs {array.uuid}")
            if array.sync is not None:
                self.fail(f"(6) {host.name} stops in order and still copies {array.uuid}")
        for state in self.newest_committed():
            if host.life in state.running and state.uuid not in kept:
                self.fail(f"(9) {host.name} stops in order but runs {state.name} as committed")

    def _forget_reads_of_returning(self, state):
        """What was read of an unfinished write has gone with the member's failure."""
        if isinstance(state, ArrayState):
            back = {m.device for m in state.members if m.state is MemberState.RECOVERING}
            for where, (_, source) in list(self.pinned_seen.items()) if back else ():
                if where[0] == state.uuid and source in back:
                    del self.pinned_seen[where]

    def newest_committed(self) -> Iterable[ArrayState]:
        for entry in self.committed_newest.values():
            if isinstance(entry.state, ArrayState):
                yield entry.state

    def host_died(self, host: Host) -> None:
        self.world.load["deaths"] += 1
        self.overtaking.host_died(host)

    # --- (5) failed members ----------------------------------------------------------------

    def app_write_acked(self, array: MdArray, write: Write) -> None:
        name = array.host.name
        if not any(leg.in_sync for leg in write.landed):
            self.fail(f"(5) {name} acknowledged a write that no member in sync has")
        for leg in write.failed:
            for other in self.world.hosts:
                running = other.md.arrays.get(array.uuid) if other.md_up else None
                there = running.leg(leg.device) if running is not None else None
                if there is None or there.faulty or not there.in_sync:
                    continue
                if running.may_read(there, write.block):
                    self.fail(
                        f"(5) {name} acknowledged a write of block {write.block} that failed on "
                        f"{leg.device}, which {other.name} still uses"
                    )
        self.acked[array.uuid, write.block] = write.value
        self.snapshots.acked(array.uuid, write)

    def app_read(self, array: MdArray, block: int, value: int, leg: Leg) -> None:
        where = (array.uuid, block)
        acked = self.acked.get(where)
        if acked is not None and value < acked:
            self.fail(
                f"(5) {array.host.name} reads {value} from block {block} of {leg.device}, "
                f"acknowledged was {acked}"
            )
        self._stable(array, block, value)
        self.on_read(array, block, value)
        first = leg is array.sources(block)[0] and not self._failed_here_alone(array, leg, block)
        if array.pinned and first and self._failed_elsewhere(array, leg):
            # Others read another member already; this host must still agree with itself,
            # and with whatever any host has read from the same member.
            seen, source = self.pinned_seen.get(where, (0, leg.device))
            if 0 < value < seen and source == leg.device:
                self.fail(f"(7) {array.host.name} reads {value} after {seen} from block {block}")
            seen, same = self.lagging_seen.get(where, (0, leg))
            if 0 < value < seen and same is leg:
                self.fail(f"(7) {array.host.name} rereads {value} after {seen} in block {block}")
            self.lagging_seen[where] = (value, leg)
        elif array.pinned and first:
            seen, source = self.pinned_seen.get(where, (0, leg.device))
            stable = source == leg.device or not self.overtaking.may_change(*where)
            if 0 < value < seen and source in array.readable() and stable:
                self.fail(f"(7) {array.host.name} reads {value} after {seen} from block {block}")
            self.pinned_seen[where] = (value, leg.device)

    def _failed_here_alone(self, array: MdArray, leg: Leg, block: int) -> bool:
        """Whether this host has gone over to it before that was committed: if it dies now, nobody
        else has read what it was writing there."""
        state = next((s for s in self.newest_committed() if s.uuid == array.uuid), None)
        used = {m.device for m in state.in_sync} if state is not None else set()
        roles = array.layout.roles[block]
        earlier = roles[: roles.index(leg.role)]
        return any(x.faulty and x.role in earlier and x.device in used for x in array.legs)

    def _failed_elsewhere(self, reader: MdArray, leg: Leg) -> bool:
        """Whether another host has gone over to the next member, and this one will any moment."""
        entry = self.applied_newest.get(reader.uuid)
        own = self.applied_by_life.get((reader.host.life, reader.uuid), ZERO)
        # That host may have died since, or have started without the member.
        missed = entry.state if entry is not None and own < entry.stamp else None
        if isinstance(missed, ArrayState) and all(m.device != leg.device for m in missed.writable):
            return True
        arrays = (x for host in self.world.hosts if host.md_up for x in host.md.arrays.values())
        there = (one for array in arrays for one in array.legs if one.disk is leg.disk)
        return any(one.faulty for one in there)

    def _stable(self, array: MdArray, block: int, value: int) -> None:
        """Once its writer is dead for long enough, a block does not change back any more."""
        after_us = self.world.quirks.stable_after_us
        hosts = self.world.hosts
        writer = hosts[block % len(hosts)]
        died_us = self.world.dead_at_us.get(writer.life, self.world.now_us)
        if not after_us or writer.md_up or self.world.now_us - died_us < after_us:
            return
        where = (array.uuid, block)
        seen = self.stable_seen.get(where, 0)
        if 0 < value < seen:
            name = array.host.name
            self.fail(f"(7) {name} reads {value} after {seen} from block {block}, not pinned")
        self.stable_seen[where] = value

    def pinned(self, host: Host, array: MdArray) -> None:
        self.world.load["pins"] += 1

    # --- (6) windows -----------------------------------------------------------------------

    def copying(self, host: Host, array: MdArray, block: int, source: Leg) -> None:
        """A block is read or written by a resync: nobody else may write to it."""
        if array.uuid in self.world.workload.paused:
            self.fail(f"(6) {host.name} copies in {array.uuid}, which is paused")
        for other in self.world.hosts:
            there = other.md.arrays.get(array.uuid) if other.md_up else None
            disks = [leg.disk for leg in array.legs if not leg.faulty]
            if there is None or self.world.locked_out(other.life, disks):
                continue
            writes = there.in_flight + there.held
            busy = [w for w in writes if w.block == block and not w.doomed]
            if other is host:
                busy = [w for w in busy if w in there.held and source in w.failed]
            if busy:
                self.fail(
                    f"(6) {host.name} copies block {block} over a write of {other.name} "
                    f"({'held' if busy[0] in there.held else 'in flight'})"
                )
            if other is not host and not self._holds(there, block):
                self.fail(f"(6) {host.name} copies block {block}, {other.name} does not hold it")

    @staticmethod
    def _holds(array: MdArray, block: int) -> bool:
        lo, hi = array.hold
        inside = lo <= block * BLOCK_SECTORS and (block + 1) * BLOCK_SECTORS <= hi
        return inside or array.host.md.hold_all or not array.started

    def hold_moves(self, array: MdArray) -> None:
        """A host moves a hold: an error at this very moment may hang its md for ever."""
        self.world.load["holds_moved"] += 1
        for other in self.world.hosts if self.world.quirks.serial_holds else ():
            there = (
                other.md.arrays.get(array.uuid) if other.up and other is not array.host else None
            )
            if there is not None and there.moving:
                self.fail(f"(9) {array.host.name} and {other.name} move holds at once: md may hang")

    def app_write_issued(self, array: MdArray, write: Write) -> None:
        if array.uuid in self.world.workload.shut:
            self.fail(f"(4) {array.host.name} writes to {array.uuid}, which is read-only")
        for other in self.world.hosts:
            there = other.md.arrays.get(array.uuid) if other.md_up else None
            if there is None or other is array.host:
                continue
            if there.size <= write.block < array.shown:
                self.fail(
                    f"(6) {array.host.name} writes block {write.block}, {other.name} has no more "
                    f"than {there.size} yet"
                )
            may_land = not self.world.locked_out(array.host.life, [leg.disk for leg in there.legs])
            if there.sync is not None and there.sync.busy_block == write.block and may_land:
                self.fail(
                    f"(6) {array.host.name} writes block {write.block} while {other.name} copies it"
                )

    # --- (7) dead lives and their bits -------------------------------------------------------

    def _lives_ended(self, entry: Entry, before: Entry | None) -> None:
        state = entry.state
        if before is None or not isinstance(state, ArrayState):
            return
        was = before.state
        if not isinstance(was, ArrayState):
            return
        for slot in state.slots:
            if slot.dirty and slot.life in was.running and self._may_write(slot.life, state):
                self.fail(f"(7) {slot.life.boot_id} is ended in {state.name} but not fenced")

    def _may_write(self, life: Life, state: ArrayState) -> bool:
        """The life is there, or frozen, and has not stopped this array."""
        owner = self.world.lives.get(life)
        alive = owner is not None and owner.md_up and owner.life == life
        if self.world.locked_out(life, [self.world.disk_of(m.device) for m in state.writable]):
            return False
        return alive and owner is not None and state.uuid in owner.md.arrays

    def confirmed_by_time(self, host: Host, life: Life) -> None:
        """A provider said that a watchdog has ended this life, and the writer may believe it."""
        if host.core is None or life not in host.core.view().fenced:
            return
        world = self.world
        world.load["fenced_by_time"] += 1
        died_us = world.dead_at_us.get(life)
        if died_us is None and not world.lives[life].md.arrays:
            self.fenced_alive.add(life)  # it can do no harm, and must not begin to
        elif died_us is None:
            self.fail(f"(7) {life.boot_id} is fenced by its watchdog, but lives")
        elif world.now_us < died_us + world.timing.device_timeout_ms * 1000:
            self.fail(f"(7) what {life.boot_id} sent may still land, but it is called fenced")

    def slot_zeroed(self, host: Host, array: MdArray, index: int, life: Life) -> None:
        state = self.newest_array(array.uuid)
        if state is not None and self._may_write(life, state):
            self.fail(f"(7) {host.name} zeroes slot {index} of {life.boot_id}, which is alive")
        disks = [leg.disk for leg in array.legs if leg.in_sync and not leg.faulty]
        mine, others = 0, 0
        for disk in disks:
            mine |= disk.bits[index]
            for slot, bits in enumerate(disk.bits):
                if slot != index:
                    others |= bits
        missing = [m for m in state.members if m.by_bitmap] if state is not None else []
        disks += [d for m in missing if (d := self.world.disk_of(m.device)) and not d.rolled_back]
        end = size_blocks(state) if state is not None else BLOCKS
        for block in _blocks(mine & ~others & (1 << end) - 1):
            if len({d.data[block] for d in disks if array.layout.holds(d.role, block)}) > 1:
                self.fail(f"(7) {host.name} zeroes slot {index}: block {block} still differs")

    # --- members, disks ----------------------------------------------------------------------

    def disk_written(self, host: Host, disk: Disk) -> None:
        self.snapshots.written(host, disk)
        if disk.given_back:
            self.fail(f"(3) {host.name} writes to {disk.path}, which was given back")
        listed = any(host.life in state.running for state in self.newest_committed())
        if host.spectator and not listed and not self._has_vote(host):
            self.fail(f"(8) {host.name}, a spectator, writes to {disk.path}")

    def erased(self, host: Host, disk: Disk) -> None:
        """No array has it, and no node that lives uses it; for spectators nothing waits."""
        self.disk_written(host, disk)
        for state in self.newest_arrays():
            has = disk.device is not None and state.member(disk.device) is not None
            if has and not state.released:  # what was faulty then is nobody's
                self.fail(f"(3) {host.name} erases {disk.path}, a member of {state.name}")
        for other in self.world.hosts:
            arrays = other.md.arrays.values() if other.md_up and not other.spectator else ()
            if any(leg.disk is disk and not leg.faulty for a in arrays for leg in a.legs):
                self.fail(f"(3) {host.name} erases {disk.path}, which {other.name} uses")
        self.world.load["erased"] += 1

    def superblock_written(self, host: Host, disk: Disk, entry: Entry) -> None:
        if disk.given_back:
            self.fail(f"(3) {host.name} writes a superblock to {disk.path}, which was given back")
        old = disk.superblock
        if old is None or old.key != entry.key or disk.torn or old.stamp <= entry.stamp:
            return
        if host.gate_open():
            self.fail(f"(2) {disk.path}: superblock goes back from {old.stamp} to {entry.stamp}")
        self.world.load["late_superblocks"] += 1

    def superblocks_behind(self, state: ArrayState) -> list[str]:
        """Members whose superblock is not the newest commit: a cold start reads them."""
        newest = self.committed_newest[state.uuid].stamp
        disks = [d for m in state.writable if (d := self.world.disk_of(m.device)) is not None]
        behind = [d for d in disks if d.superblock is None or d.superblock.stamp < newest]
        return [f"the superblock of {disk.path} is older than {newest}" for disk in behind]

    def assembled(self, host: Host, array: MdArray, state: ArrayState) -> None:
        self.torn.pop((state.uuid, host.life), None)
        exclusive.check_start(self.world, host, state)
        if host.node in state.stopped_on or host.node not in (state.started_on or (host.node,)):
            self.fail(f"(4) {host.name} starts {state.name}, which is stopped there")
        if host.life in self.fenced_alive:
            self.fail(f"(7) {host.life.boot_id} was called fenced, and starts {state.name}")
        newest = self.applied_newest.get(state.uuid)
        if newest is None or not isinstance(newest.state, ArrayState) or _released(newest):
            return  # adopted: what it was before does not count any more
        for leg in array.legs:
            member = newest.state.member(leg.device)
            stale = member is None or member not in newest.state.in_sync
            if leg.in_sync and stale and host.life not in newest.state.running:
                self.fail(f"(5) {host.name} starts {state.name} with stale member {leg.device}")

    def stop_prepared(self, host: Host, uuid: ArrayId) -> None:
        for other in self.world.hosts:
            if (array := other.md.arrays.get(uuid)) is not None and array.mounted:
                self.fail(f"(9) {host.name} loses {uuid} for a stop that {other.name} refuses")

    def newest_array(self, uuid: str) -> ArrayState | None:
        """As committed: where every node has left it, no md applies it any more."""
        known = (self.applied_newest.get(uuid), self.committed_newest.get(uuid))
        entry = max((e for e in known if e is not None), key=lambda e: e.stamp, default=None)
        return entry.state if entry is not None and isinstance(entry.state, ArrayState) else None

    def newest_arrays(self) -> Iterable[ArrayState]:
        for entry in self.newest_seen.values():
            if isinstance(entry.state, ArrayState):
                yield entry.state

    def newest_cluster(self) -> ClusterState | None:
        return self.cluster_history[-1] if self.cluster_history else None

    def periodic(self) -> None:
        """Members in sync have what was acknowledged; where they differ a bit says so."""
        self.health.periodic()
        for entry in list(self.applied_newest.values()):
            if isinstance(entry.state, ArrayState):
                self._compare(self._without_dropped(entry.state))

    def _without_dropped(self, state):
        """A failure counts once it is committed and every md has stopped reading the member, even
        if no node has finished applying it. Plain md takes it from a released array's members."""
        newest = self.committed_newest[state.uuid].state
        arrays = [h.md.arrays.get(state.uuid) for h in self.world.hosts if h.md_up]
        read = {
            leg.device for array in arrays if array for leg in array.legs if len(leg.bad) < BLOCKS
        }
        kept = read | {m.device for m in newest.writable}
        if not (any(arrays) or newest.released) or all(m.device in kept for m in state.in_sync):
            return state
        return replace(state, members=tuple(m for m in state.members if m.device in kept))

    def copies(self, state: ArrayState) -> list[dict[DeviceId, int]]:
        """By block: what each member in sync with a copy of it holds."""
        found = ((m.role, self.world.disk_of(m.device)) for m in state.in_sync)
        disks = {role: disk for role, disk in found if disk and not disk.rolled_back}
        return [
            {disk.device: disk.data[block] for role in roles if (disk := disks.get(role))}
            for block, roles in enumerate(layout_of(state).roles[: size_blocks(state)])
        ]

    def _compare(self, state: ArrayState) -> None:
        copies = self.copies(state)
        for block, values in enumerate(copies):
            acked = self.acked.get((state.uuid, block))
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
        excused = self._under_way(state) | self.overtaking.unrepaired(state)
        for block, values in enumerate(copies):
            if not bits >> block & 1 and block not in excused and len({*values.values()}) > 1:
                self.fail(f"(6) block {block} differs with no bit set: {values}")

    def _under_way(self, state: ArrayState) -> set[int]:
        """Blocks being written or copied right now."""
        blocks: set[int] = set()
        for life in state.running:  # the commit that ends the life must see to these
            blocks |= self.torn.get((state.uuid, life), set())
        for host in self.world.hosts:
            array = host.md.arrays.get(state.uuid) if host.md_up else None
            if array is not None:
                blocks.update(w.block for w in array.in_flight + array.held)
                if array.sync is not None:
                    blocks.add(array.sync.busy_block)
        return blocks

    def stepped(self, host: Host, effects: list[Effect]) -> None:
        if len(effects) > EFFECTS_MAX:
            self.fail(f"(10) {host.name}: {len(effects)} effects in one step")


def _released(entry: Entry) -> bool:
    return isinstance(entry.state, ArrayState) and entry.state.released


def _blocks(mask: int) -> list[int]:
    return [block for block in range(mask.bit_length()) if mask >> block & 1]
