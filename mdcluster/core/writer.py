"""The writer role: beginning and ending a term, and transferring the role.

The modules in `leader/` make the decisions. This module passes events and results between them.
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
"""How often the writer refreshes each array's superblocks, which a late write may have undone.
A copy of a member can be mistaken for the member only if it was made since the last refresh."""


class Writer:
    """Coordinates the writer's components. It is idle while another node is the writer."""

    def __init__(self, node: "Node") -> None:
        self._node = node

    @property
    def upgrade(self) -> "Upgrade":
        return self._node.upgrade

    # --- the term --------------------------------------------------------------------------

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
        """Propose any automatic changes that are due. `key` names the changed array, if known."""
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
        """Schedule the next refresh. Arrays take turns, because the replies for all arrays at once
        could delay the heartbeat acknowledgements that renew the writer's lease."""
        arrays = len(self._node.commits.tracks) - 1
        self._node.env.after(("patrol",), PATROL_MS * self._patrol_batch() // max(arrays, 1))

    def _patrol_batch(self) -> int:
        """Return how many arrays to refresh at once. In a large cluster, several share an fsync."""
        arrays = len(self._node.commits.tracks) - 1
        return 1 if arrays <= SMALL_ARRAYS_MAX else arrays // 16

    # --- heartbeats, reports and fencing ---------------------------------------------------

    def on_beat_ack(self, sender: Life, msg: BeatAck) -> None:
        if not self._node.election.is_writer:
            return
        was_open = self._node.election.has_lease
        self._node.former_writers.on_heartbeat(sender, writing=msg.writing)
        self._node.membership.on_beat_ack(sender, msg)
        if not was_open and self._node.election.has_lease:
            self._node.commits.gate_opened()

    def check_behind(self, node: NodeId) -> None:
        """Resend commits to `node` if its digest shows that it lacks a commit or a `Release`."""
        commits, peer = self._node.commits, self._node.membership.peers[node]
        commits.on_digest(node, peer.digest)
        peer.caught_up = peer.caught_up or commits.has_caught_up(peer.digest)

    def on_first_report(self, life: Life) -> None:
        """Rewrite all superblocks, since the report proves that no late write of `life` remains."""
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
        """Return whether the commit must wait while a node is sought that can write superblocks."""
        node = self._node
        others = node.preparing.candidates().intersection(state.running) - {node.me}
        return node.write_paths.seek(state, stamp, others, node.commits.gate_opened)

    def is_harmless(self, state: ArrayState, life: Life) -> bool:
        return self._node.deferred_fences.is_harmless(state, life)

    # --- proposals and commits -------------------------------------------------------------

    def on_propose(self, sender: Life, msg: Propose) -> None:
        membership = self._node.membership
        cut_off = membership.is_shut_out(sender) or membership.is_kept_out(sender.node)
        if cut_off and isinstance(msg.change, FailMember):
            return  # the fence itself may have caused the sender's I/O errors
        # Ignore a delayed proposal from an older term, as another writer may have refused it since.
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
        """Stop an unowned array's sync if `ask` needs that. Return why `ask` must wait, or ''."""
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
        """Start the round that the proposal needs, and return False if it needs none.

        The round ends by calling `Commits.round_done` or `Commits.round_failed`.
        """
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
        """Quiesce any sync first, since a second owner writes as soon as the commit is made."""
        keeper, array = self._node.keeper, ArrayId(track.key)

        def rested() -> None:
            if keeper.is_idle(array):
                self._rested(track, ask)
            elif track.ask is ask:
                self._node.commits.round_failed(track, "waiting", "a sync is being paused")

        return keeper.rest(array, rested, idle=True) or self._node.preparing.start(track, ask)

    def _rested(self, track: Track, ask: Ask) -> None:
        """Continue the proposal if the sync has quiesced. A member failure may have cut in."""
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
        """Report a failed superblock write, and propose to fail the member.

        Nothing is proposed if this node does not run the array, since the fault may be its own.
        A `doubt` of None also proposes nothing, and means that the outage may be short.
        """
        self._node.env.notify("superblock_failed", array=state.name, device=device, why=why)
        if doubt is not None and self._node.replica.runs(state):
            self._node.departures.propose_failure(state.uuid, device, why, doubt)

    def on_cannot_apply(self, entry: Entry, why: str) -> None:
        """Leave an array whose commit the writer's own md cannot apply, so that others continue."""
        if isinstance(entry.state, ArrayState):
            self._node.departures.leave(
                entry.state.uuid, f"cannot apply a change on this node: {why}"
            )

    # --- transferring the writer role ------------------------------------------------------

    def _begin_hand_over(self, change: HandOver) -> bool:
        """Close the write gate and stop all syncs. `Transfer` is sent after the last write ends."""
        if change.target == self._node.me.node:
            return False
        self._node.election.begin_hand_over(change.target)
        self._node.keeper.stop_passes()
        self._node.env.after(("handover",), self._node.env.timing.apply_deadline_ms)
        return True

    def on_hand_over_timer(self, _: TimerKey) -> None:
        """Step down with the write gate closed, because a gated write has not returned in time."""
        if self._node.election.handing_over is not None:
            self._node.election.stand_down("the transfer of the writer role timed out")

    def try_give_word(self) -> None:
        if self._node.election.handing_over is not None and not self._node.is_writing:
            self._node.env.timers.cancel(("handover",))
            self._node.election.give_word()
