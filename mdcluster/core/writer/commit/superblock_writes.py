"""The stage in which the writer records a commit on the members, before any node applies it."""

from collections.abc import Iterable
from dataclasses import replace

from mdcluster.core.effects import WriteSuperblocks
from mdcluster.core.events import SuperblocksWritten
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import EndIncarnation
from mdcluster.core.model.cluster import (
    Entry,
    is_array_entry,
)
from mdcluster.core.model.ids import (
    Incarnation,
)
from mdcluster.core.rules.copies import twins, verdicts, views
from mdcluster.core.writer.commit import superblock_pacer
from mdcluster.core.writer.commit.blank_slots import BlankSlots
from mdcluster.core.writer.commit.outages import SuperblockOutages
from mdcluster.core.writer.commit.pipeline import CommitStage, Pipeline
from mdcluster.core.writer.commit.resends import Resends
from mdcluster.core.writer.commit.shared import Part, Shared
from mdcluster.core.writer.commit.unblocking import Unblocking
from mdcluster.core.writer.write_paths import has_unrecorded_failure, must_await_member_path

SUPERBLOCK_TIMER = "project"
SUPERBLOCK_RETRY_MAX_MS = 8_000


class SuperblockWrites(Part):
    def __init__(
        self, shared: Shared, resends: Resends, unblocking: Unblocking, slots: BlankSlots
    ) -> None:
        super().__init__(shared)
        self._resends = resends
        self._unblocking = unblocking
        self.outages = SuperblockOutages(shared.env)
        # For each array whose newest commit starts it on a node: the nodes that may write instead.
        self._deputies: dict[str, tuple[Incarnation, ...]] = {}
        self._previous_runners: dict[str, tuple[Incarnation, ...]] = {}  # before the newest commit
        self._pacer = superblock_pacer.SuperblockPacer(shared.env, slots.has_backlog)

    def note_commit(self, before: object, state: object) -> None:
        if isinstance(before, ArrayState) and isinstance(state, ArrayState):
            self._previous_runners[state.uuid] = before.running
            starts = not set(state.running) <= set(before.running)
            if starts and self.env.me not in state.running:
                self._deputies[state.uuid] = before.running or state.running

    def begin(self, pipeline: Pipeline, entry: Entry) -> None:
        """Write a commit to the commit rings and superblocks. The cluster entry skips this."""
        assert entry is pipeline.committed, "only the newest commit may reach the members"
        if not isinstance(entry.state, ArrayState):
            self._unblocking.send_apply_to_all(pipeline)
            return
        pipeline.stage, pipeline.entry, pipeline.stall_reason = (
            CommitStage.WRITING_SUPERBLOCKS,
            entry,
            "",
        )
        self._resends.set_timer(pipeline, restart=True)
        self.write(pipeline)

    def write(self, pipeline: Pipeline) -> None:
        assert is_array_entry(pipeline.entry)
        if pipeline.writing_superblocks or not (
            self.election.may_open_gate and self.election.has_lease
        ):
            return
        late = self.hooks.former_writers.possibly_writing_to(pipeline.entry.state.uuid)
        if late and pipeline.entry.state.released:
            pipeline.stall_reason = self.hooks.former_writers.fence_silent_writers(late) or ""
            return
        has_waited = self._pacer.is_waiting(pipeline.key)
        if not self._pacer.admit(pipeline, len(self.pipelines) - 1):
            self.env.timers.cancel(("commit", pipeline.key))  # Hundreds would slow every step.
            return
        if has_waited:
            self._resends.set_timer(pipeline, restart=True)
        pipeline.rewrite_superblocks = False  # This write serves all requests so far.
        pipeline.writing_superblocks = True
        on_members = self.stable_state.version_on_members(pipeline.key)
        self.env.emit(WriteSuperblocks(pipeline.entry, on_members, bool(late)))

    def on_queued(self, pipeline: Pipeline) -> None:
        if not self._pacer.is_waiting(pipeline.key):
            return
        if pipeline.stage is not CommitStage.WRITING_SUPERBLOCKS:
            return
        if self._may_skip_recommit(pipeline):
            # The caller advances the pipeline at once, which either commits or writes after all.
            pipeline.stage, pipeline.entry, pipeline.rewrite_superblocks = (
                CommitStage.IDLE,
                None,
                True,
            )
        else:
            self.write(pipeline)  # The new proposal may be urgent.

    def _may_skip_recommit(self, pipeline: Pipeline) -> bool:
        """Return whether a dead node's end may be written and applied in place of the term's first
        commit. That commit cannot finish earlier, because this node has yet to apply it."""
        if len(pipeline.unapplied) != 1 or not isinstance(pipeline.queue[0].change, EndIncarnation):
            return False
        first = pipeline.unapplied[0]
        is_unsent = first.proposal is None and not pipeline.sent_versions
        return is_unsent and self.env.me in self.applied.lagging_nodes(pipeline, first)

    def on_gate_opened(self) -> None:
        for pipeline in list(self.pipelines.values()):
            if pipeline.stage is CommitStage.WRITING_SUPERBLOCKS:
                self.write(pipeline)

    def put_first(self, keys: Iterable[str]) -> None:
        self._pacer.put_first(keys)

    def start_paced_writes(self) -> None:
        for key in self._pacer.due_keys():
            pipeline = self.pipelines.get(key)
            if pipeline is not None and pipeline.stage is CommitStage.WRITING_SUPERBLOCKS:
                self._resends.set_timer(pipeline, restart=True)
                self.write(pipeline)

    def on_superblocks_written(self, ev: SuperblocksWritten) -> None:
        self._pacer.on_written(ev.array)
        self.start_paced_writes()
        pipeline = self.pipelines.get(ev.array)
        if pipeline is None:
            return
        entry = pipeline.entry
        if (
            pipeline.stage is not CommitStage.WRITING_SUPERBLOCKS
            or entry is None
            or ev.version != entry.version
        ):
            return  # the event belongs to an earlier term
        pipeline.writing_superblocks, pipeline.stall_reason = False, ev.refused
        if not isinstance(entry.state, ArrayState):
            return
        if not ev.written and not ev.failed and entry.state.writable:
            return  # the write gate was closed; the write is retried once the lease is valid
        pipeline.superblock_errors = ev.failed
        if why := self._superblock_stall_reason(pipeline, entry.state, ev):
            pipeline.stall_reason = why
            return
        due = self.outages.members_to_fail(entry.state, ev.failed, self.env.now_ms)
        # Retry soon, or two short outages of a member could look like one long outage.
        if self.outages.within_path_retry_time(entry.state.uuid, self.env.now_ms):
            pipeline.superblock_retry_ms = 0
        if ev.failed:
            self._retry_superblocks_later(pipeline)
        else:
            pipeline.superblock_retry_ms = 0
            self.stable_state.note_version_on_members(pipeline.key, ev.version)
        for device, verdict in ev.failed:
            self.hooks.superblock_failed(entry.state, device, verdict.message, due.get(device))
        self._unblocking.send_apply_to_all(pipeline)

    def _superblock_stall_reason(
        self, pipeline: Pipeline, state: ArrayState, ev: SuperblocksWritten
    ) -> str | None:
        """Return why the superblock writes must be retried before nodes get the commit, or None."""
        former = self.hooks.former_writers
        if busy := [one for _, one in ev.failed if isinstance(one, verdicts.StillClaimed)]:
            late = former.possibly_writing_to(state.uuid)
            return former.fence_silent_writers(late) or busy[0].message
        unrecorded = has_unrecorded_failure(
            state, ev.written, self.stable_state.version_on_members(state.uuid)
        )
        if unrecorded and (
            self.hooks.seek_write_path(state, ev.version, for_failure=True)
            or (must_await_member_path(pipeline, state, ev) and self._has_live_user(state))
        ):
            others = " or ".join(member.device for member in state.in_sync)
            return f"a member's failure cannot be recorded on {others}"
        if self._seeks_deputy(state, ev):
            missed = " or ".join(m.device for m in views.unproven_members(state, ev.written))
            return f"a starting node could not tell {missed} from its clone"
        has_sought = unrecorded or state.uuid in self._deputies
        if not has_sought and self._seeks_runner(state, ev):
            return "the writer sees a clone in place of a member"
        self._deputies.pop(state.uuid, None)
        self._previous_runners.pop(state.uuid, None)
        return None

    def _has_live_user(self, state: ArrayState) -> bool:
        """A fenced node acknowledges no write. Waiting for it would only prevent a takeover."""
        return any(one not in self.detector.fenced for one in state.running)

    def _seeks_runner(self, state: ArrayState, ev: SuperblocksWritten) -> bool:
        """Seek a writer whose commit outdates the clones. Return whether the commit waits."""
        if not (cloned := twins.cloned_members(state, ev.failed)):
            return False
        runners = self._previous_runners.get(state.uuid) or state.running
        wanted = replace(state, members=cloned, running=runners)
        return self.hooks.seek_write_path(wanted, ev.version)

    def _seeks_deputy(self, state: ArrayState, ev: SuperblocksWritten) -> bool:
        """Seek a writer for a start that has missed a member. Return whether the start waits."""
        deputies = self._deputies.get(state.uuid)
        if not (deputies and (missed := views.unproven_members(state, ev.written))):
            return False
        wanted = replace(state, members=missed, running=deputies)
        return self.hooks.seek_write_path(wanted, ev.version)

    def _retry_superblocks_later(self, pipeline: Pipeline) -> None:
        """Retry failed superblock writes later, since the last good member is never set faulty."""
        least_ms = self.env.timing.retry_max_ms
        pipeline.superblock_retry_ms = min(
            max(2 * pipeline.superblock_retry_ms, least_ms), SUPERBLOCK_RETRY_MAX_MS
        )
        self.env.set_timer_in((SUPERBLOCK_TIMER, pipeline.key), pipeline.superblock_retry_ms)
