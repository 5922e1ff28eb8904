"""This node as the writer: what its term begins and ends with, what it takes on meanwhile.

What it decides has files of its own (commits.py, keeper.py, preparing.py, rounds.py, foresight.py);
here one of them hears what comes of another.
"""

from dataclasses import replace
from typing import TYPE_CHECKING

from mdcluster.core.env import TimerKey
from mdcluster.core.leader.tracks import Ask, Track
from mdcluster.core.ledger import without_gone
from mdcluster.core.messages import BeatAck, Consult, Propose
from mdcluster.core.model import (
    CLUSTER_KEY,
    SMALL_ARRAYS_MAX,
    ArrayChange,
    ArrayId,
    ArrayState,
    Checkpoint,
    ClusterState,
    DeviceId,
    Doubt,
    Entry,
    FailMember,
    ForgetArray,
    HandOver,
    Life,
    NodeId,
    Stamp,
    StartArray,
    StopArray,
)
from mdcluster.core.reservations import is_outsiders_failure
from mdcluster.core.rules.exclusive import displaced, is_activation
from mdcluster.core.rules.policy import Policy, policy_of
from mdcluster.core.rules.unowned import needs_stopped
from mdcluster.core.rules.voters import birth, with_writer

if TYPE_CHECKING:
    from mdcluster.core.leader.former_writers import FormerWriters
    from mdcluster.core.node import Node
    from mdcluster.core.upgrade import Upgrade

PATROL_MS = 60_000
"""How often the writer projects the superblocks of each array again: a late write may have undone
them. A copy of a member passes for it only if it is newer than that."""


class Writer:
    """Does nothing while another node is the writer."""

    def __init__(self, node: "Node") -> None:
        self._node = node

    @property
    def upgrade(self) -> "Upgrade":
        return self._node.upgrade

    # --- its term --------------------------------------------------------------------------

    def begin(self, newest: dict[str, Entry], projected: dict[str, Stamp]) -> None:
        for key, stamp in projected.items():
            self._node.ledger.note_projected(key, stamp)
        if CLUSTER_KEY not in newest:
            names = self._node.env.names
            seed = f"{self._node.me.node}/{self._node.me.boot_id}/{self._node.ledger.term}"
            first = self.upgrade.bootstrap(birth(self._node.ledger.cluster, names, seed))
            newest = {**newest, CLUSTER_KEY: first}
        cluster = newest[CLUSTER_KEY].state
        assert isinstance(cluster, ClusterState)
        predecessor, term = self._node.election.transferred or (None, 0)
        finished = predecessor if term == self._node.ledger.term else None
        cluster = with_writer(cluster, self._node.me, finished)
        newest = without_gone(newest, cluster)
        newest[CLUSTER_KEY] = replace(newest[CLUSTER_KEY], state=cluster)
        self._node.rounds.begin_term(self._node.ledger.term)
        self._node.keeper.begin_term()
        self._node.commits.begin_term(newest[k] for k in sorted(newest))
        self._node.membership.begin_term()
        self._patrol_later()

    def end(self, why: str) -> None:
        self._node.env.notify("writer_stood_down", node=self._node.me.node, why=why)
        for pass_ in self._node.keeper.passes.values():
            self._node.holds.note(pass_.report())
        self._node.keeper.end_term()
        self._node.commits.end_term()
        self._node.rounds.end_term()
        self._node.foresight.end_term()
        self._node.deferred_fences.end_term()
        self._node.former_writers.end_term()
        self._node.write_paths.end_term()
        self._node.sites.end_term()
        self._node.leave_records.end_term()
        self._node.membership.end_term()
        self._node.env.timers.cancel(("patrol",))

    def on_ready(self) -> None:
        self._node.commits.gate_opened()
        self._node.asks.new_writer()
        self.tend()

    def tend(self, key: str = CLUSTER_KEY) -> None:
        """key: the only array that has changed, if that is known."""
        if self._node.election.is_writer and self._node.election.ready:
            self._node.keeper.tend(self._node.lines, self._node.lines_digest, key)
            self._node.leave_records.tend()
            self._node.deferred_fences.tend()
            self._node.sites.tend()
            self.upgrade.tend()
            self._node.witness_setup.tend()
            if step := self._node.former_writers.next_step():
                self._node.commits.own(step)

    def on_beat_timer(self, _: TimerKey) -> None:
        self._node.membership.beat()
        self.tend()

    def on_patrol_timer(self, _: TimerKey) -> None:
        self._node.commits.patrol(self._patrol_batch())
        self._patrol_later()

    def _patrol_later(self) -> None:
        """One array after the other: answers of many nodes for many arrays at a time would keep
        this node from hearing that it still has its lease."""
        arrays = len(self._node.commits.tracks) - 1
        self._node.env.after(("patrol",), PATROL_MS * self._patrol_batch() // max(arrays, 1))

    def _patrol_batch(self) -> int:
        """In a large cluster, several arrays share a wake-up and the journal's fsync."""
        arrays = len(self._node.commits.tracks) - 1
        return 1 if arrays <= SMALL_ARRAYS_MAX else arrays // 16

    # --- who is there ----------------------------------------------------------------------

    def on_beat_ack(self, sender: Life, msg: BeatAck) -> None:
        if not self._node.election.is_writer:
            return
        was_open = self._node.election.has_lease
        self._node.former_writers.on_heartbeat(sender, writing=msg.writing)
        self._node.membership.on_beat_ack(sender, msg)
        if not was_open and self._node.election.has_lease:
            self._node.commits.gate_opened()

    def check_behind(self, node: NodeId) -> None:
        """A node's digest tells whether it lacks a commit or a release."""
        commits, peer = self._node.commits, self._node.membership.peers[node]
        commits.on_digest(node, peer.digest)
        peer.caught_up = peer.caught_up or commits.has_caught_up(peer.digest)

    def on_first_report(self, life: Life) -> None:
        """A node has answered: none of its late writes is still to come; project again."""
        self._node.keeper.on_report(life)
        self._node.commits.reproject_all()
        self.tend()

    def on_restarted(self, life: Life) -> None:
        self._node.commits.on_restarted(life)

    def on_life_fenced(self, life: Life) -> None:
        self._node.rounds.on_fenced(life)
        self._node.keeper.on_fenced(life)
        self._node.commits.on_fenced()
        self.tend()

    def on_vouched(self, life: Life) -> None:
        self._node.deferred_fences.confirm(life)
        if self._node.election.is_writer and life != self._node.me:
            self._node.former_writers.on_confirmed_dead(life)

    @property
    def former_writers(self) -> "FormerWriters":
        return self._node.former_writers

    def seek_write_path(self, state: ArrayState, stamp: Stamp) -> bool:
        """Whether a commit that no surviving member has taken waits for another writer."""
        node = self._node
        others = node.preparing.candidates().intersection(state.running) - {node.me}
        return node.write_paths.seek(state, stamp, others, node.commits.gate_opened)

    def is_harmless(self, state: ArrayState, life: Life) -> bool:
        return self._node.deferred_fences.is_harmless(state, life)

    # --- changes ---------------------------------------------------------------------------

    def on_propose(self, sender: Life, msg: Propose) -> None:
        membership = self._node.membership
        cut_off = membership.is_shut_out(sender) or membership.is_kept_out(sender.node)
        if cut_off and isinstance(msg.change, FailMember):
            return  # the fence itself may cause its I/O errors
        # A delayed copy must not be committed after another writer has refused the proposal.
        if self._node.election.is_writer and msg.term == self._node.ledger.term:
            ask = Ask(msg.proposal, msg.change, msg.force, sender.node)
            if is_outsiders_failure(self._node, sender, msg):
                self._node.commits.answer(ask, "refused", "this node no longer runs the array")
                return
            if isinstance(msg.change, ArrayChange) and Policy.NEEDS_IDLE in policy_of(msg.change):
                self._node.keeper.repairs.defer(msg.change.array)
            self._node.commits.propose(ask)
            if isinstance(msg.change, FailMember):
                self._node.rounds.give_way(msg.change.array)
                self._node.keeper.failure_proposed(msg.change.array)
            elif isinstance(msg.change, StartArray):
                self._node.keeper.join_at_once(msg.change.array)

    def on_consult(self, sender: Life, msg: Consult) -> None:
        if self._node.election.is_writer and self._node.election.ready and msg.changes:
            self._node.foresight.on_consult(sender, msg)

    def make_way(self, ask: Ask) -> str:
        """Stop a sync without an owner for this proposal; why it has to wait, or ''."""
        commits = self._node.commits
        track = commits.tracks.get(getattr(ask.change, "array", ""))
        state = track.committed.state if track and track.committed else None
        if not (track and isinstance(state, ArrayState) and state.exclusive):
            return ""
        if not needs_stopped(ask.change):
            return ""
        self._node.keeper.unowned.give_way(state.uuid)
        if state.sync_only:
            name = self._node.env.name_of(state.running[0].node)
            return f"{state.name}: waiting for {name} to interrupt its sync and stop the array"
        if isinstance(ask.change, ForgetArray) and commits.has_own_start_or_stop(track):
            return f"{state.name}: waiting for the array to stop"
        return ""

    def start_round(self, track: Track, ask: Ask) -> bool:
        """Begin the round that this proposal needs, which ends in `round_done` or `round_failed`
        of the commits; False if it needs none."""
        if isinstance(ask.change, HandOver):
            return self._begin_hand_over(ask.change)
        state = track.committed.state if track.committed else None
        stops_here = isinstance(ask.change, StopArray) and ask.change.node == self._node.me.node
        stops_here |= self._node.me in displaced(state, ask.change)
        if is_activation(ask.change, state):
            return self._begin_activation(track, ask)
        if stops_here or Policy.STOPS_SYNC in policy_of(ask.change):
            array = ArrayId(track.key)
            if self._node.keeper.rest(array, lambda: self._rested(track, ask)):
                return True
        return self._node.preparing.start(track, ask)

    def _begin_activation(self, track: Track, ask: Ask) -> bool:
        """A second owner writes as soon as it is committed, so a sync has to be idle by then."""
        keeper, array = self._node.keeper, ArrayId(track.key)

        def rested() -> None:
            if keeper.is_idle(array):
                self._rested(track, ask)
            elif track.ask is ask:
                self._node.commits.round_failed(track, "waiting", "a sync is being paused")

        return keeper.rest(array, rested, idle=True) or self._node.preparing.start(track, ask)

    def _rested(self, track: Track, ask: Ask) -> None:
        """The pass that a change ends has stopped copying, or a member failure cannot wait."""
        if track.ask is not ask:
            return
        if not self._node.keeper.is_still(ArrayId(track.key)):
            self._node.commits.round_failed(track, "waiting", "a sync is being paused")
        elif not self._node.preparing.start(track, ask):
            self._node.commits.round_done(track, ())

    def on_committed(self, before: ArrayState, entry: Entry) -> None:
        assert isinstance(entry.state, ArrayState)
        if not set(entry.state.unfenced) <= set(before.unfenced):
            self._node.keeper.failure_proposed(before.uuid)
            self._node.deferred_fences.on_deferred(entry.state)

    def on_everywhere(self, entry: Entry) -> None:
        if isinstance(entry.state, ArrayState):
            self._node.keeper.everywhere(entry.state)
        self.tend(entry.key)

    def note_missing(
        self, array: str, life: Life, missing: dict[DeviceId, str], problem: str
    ) -> None:
        self._node.keeper.note_missing(array, life, missing, problem)

    def in_reach(self, voters: ClusterState) -> bool:
        return self._node.witness_setup.in_reach(voters)

    def at_rest(self, state: ArrayState) -> bool:
        return self._node.keeper.at_rest(state)

    def progress(self, state: ArrayState) -> Checkpoint | None:
        return self._node.keeper.progress(state)

    def superblock_failed(
        self, state: ArrayState, device: DeviceId, why: str, doubt: Doubt | None = Doubt.NONE
    ) -> None:
        """The projection could not be written to a member: it fails, if the data allow it.

        Not if this node does not run the array: then the fault may well be its own. Nor with
        a doubt of None: the outage may be a short one.
        """
        self._node.env.notify("superblock_failed", array=state.name, device=device, why=why)
        if doubt is not None and self._node.replica.runs(state):
            self._node.departures.propose_failure(state.uuid, device, why, doubt)

    def on_cannot_apply(self, entry: Entry, why: str) -> None:
        """The writer's own md cannot follow: it leaves, so that the others can go on."""
        if isinstance(entry.state, ArrayState):
            self._node.departures.leave(
                entry.state.uuid, f"cannot apply a change on this node: {why}"
            )

    # --- handing over ----------------------------------------------------------------------

    def _begin_hand_over(self, change: HandOver) -> bool:
        """Shut the gate, stop copying; the word follows when the last write has returned."""
        if change.target == self._node.me.node:
            return False
        self._node.election.begin_hand_over(change.target)
        self._node.keeper.stop_passes()
        self._node.env.after(("handover",), self._node.env.timing.apply_deadline_ms)
        return True

    def on_hand_over_timer(self, _: TimerKey) -> None:
        """Some gated write does not return: an election decides, this node's gate stays shut."""
        if self._node.election.handing_over is not None:
            self._node.election.stand_down("the transfer of the writer role timed out")

    def try_give_word(self) -> None:
        if self._node.election.handing_over is not None and not self._node.is_writing:
            self._node.env.timers.cancel(("handover",))
            self._node.election.give_word()
