"""The writer's proposals to run an array on more nodes, or to start it without a missing member.

* A node joins only if no incarnation runs the array, or one that does has answered in this term.
  It never joins while an earlier incarnation of the same node is still recorded as running it.
* A member that no node finds is failed if the other members have all the data, so that the array
  can start. The writer first waits `degraded_wait_ms`, since storage may come up after the hosts.
"""

from mdcluster.core.config import DEGRADED_WAIT_MS
from mdcluster.core.env import Env
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import AddRunningNode, FailMember
from mdcluster.core.model.ids import ArrayId, DeviceId, Incarnation
from mdcluster.core.rules.geometry import survives_without
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.round_planner import MissingDevices
from mdcluster.core.writer.sync.runner import SyncRunner

JOIN_PAUSE_REASON = "a node is joining"


class MissingMembers:
    """The members that each node cannot find, for an array that cannot start yet."""

    def __init__(self, startable_since_ms: int) -> None:
        # This is None while too many members are missing for the array to start.
        self.startable_since_ms: int | None = startable_since_ms
        self.by_incarnation: dict[Incarnation, MissingDevices] = {}
        # These are the missing members for which the node has found an old copy instead.
        self.old_copies: dict[Incarnation, frozenset[DeviceId]] = {}


class Joins:
    def __init__(
        self, env: Env, detector: FailureDetector, commits: Commits, syncs: SyncRunner
    ) -> None:
        self._env = env
        self._detector = detector
        self._commits = commits
        self._syncs = syncs
        self.missing_members: dict[ArrayId, MissingMembers] = {}
        self.errors: dict[ArrayId, dict[Incarnation, str]] = {}  # why a node cannot run an array
        self._next_join_ms: dict[tuple[ArrayId, Incarnation], tuple[int, int]] = {}
        self._degraded_wait_done: set[ArrayId] = set()  # arrays that waited `degraded_wait_ms`

    def has_no_join_problem(self, array: ArrayId) -> bool:
        return not (array in self.missing_members or self.errors.get(array))

    def on_report(self, incarnation: Incarnation) -> None:
        for unable in self.errors.values():
            unable.pop(incarnation, None)

    def reconcile(self, state: ArrayState, able: set[Incarnation]) -> None:
        if state.running and not self._detector.any_reported(state):
            return  # all nodes that run the array are silent, so its state is unknown
        listed = {x.node for x in state.running}  # includes nodes that have since restarted
        absent = (x for x in able if state.is_started_on(x.node) and x.node not in listed)
        wanted = [x for x in absent if self._may_join(state, x)]
        if wanted and not self._try_pause_sync(state.uuid):
            return
        for incarnation in sorted(wanted):
            t = self._env.timing
            wait_ms = self._next_join_ms.get((state.uuid, incarnation), (0, 0))[1]
            wait_ms = min(max(2 * wait_ms, 4 * t.retry_min_ms), 6 * t.prepare_deadline_ms)
            self._next_join_ms[state.uuid, incarnation] = (self._env.now_ms + wait_ms, wait_ms)
            self._commits.propose_internal(AddRunningNode(state.uuid, incarnation))
        if not wanted:
            self._resume_sync(state)
        if not state.running:
            self._start_degraded(state)

    def reset_backoff(self, array: ArrayId) -> None:
        kept = {key: due for key, due in self._next_join_ms.items() if key[0] != array}
        self._next_join_ms = kept

    def _may_join(self, state: ArrayState, incarnation: Incarnation) -> bool:
        due_ms = self._next_join_ms.get((state.uuid, incarnation), (0, 0))[0]
        has_reported = self._detector.has_reported_on(incarnation, state.uuid)
        return has_reported and self._env.now_ms >= due_ms

    def _try_pause_sync(self, array: ArrayId) -> bool:
        """Pause any sync so that a node can join and write. Return whether copying has stopped."""
        sync = self._syncs.jobs.get(array)
        if sync is None:
            return True
        sync.pause(JOIN_PAUSE_REASON)
        return sync.is_fully_paused

    def _resume_sync(self, state: ArrayState) -> None:
        sync, pipeline = self._syncs.jobs.get(state.uuid), self._commits.pipelines[state.uuid]
        if sync is not None and not self._commits.has_pending(pipeline, AddRunningNode):
            sync.resume(JOIN_PAUSE_REASON)

    def note_missing(
        self, array: str, incarnation: Incarnation, missing: MissingDevices, problem: str
    ) -> None:
        """Record the members that a node could not open, or a `problem` with the whole array."""
        unable = self.errors.setdefault(ArrayId(array), {})
        if problem:
            unable[incarnation] = problem
            return
        unable.pop(incarnation, None)
        members = self.missing_members.setdefault(ArrayId(array), MissingMembers(self._env.now_ms))
        if missing:
            members.by_incarnation[incarnation] = missing
        else:
            self.missing_members.pop(ArrayId(array), None)

    def note_old_copies(
        self, array: ArrayId, incarnation: Incarnation, devices: frozenset[DeviceId]
    ) -> None:
        """Record which of the members that `note_missing` was just given are old copies."""
        if members := self.missing_members.get(array):
            members.old_copies[incarnation] = devices

    def clear_missing(self, state: ArrayState) -> None:
        if state.running or not state.active:
            self._degraded_wait_done.discard(state.uuid)
        members = self.missing_members.get(state.uuid)
        if members is not None:
            for incarnation in state.running:
                members.by_incarnation.pop(incarnation, None)
                members.old_copies.pop(incarnation, None)
            if not members.by_incarnation:
                del self.missing_members[state.uuid]

    def forget(self, array: ArrayId) -> None:
        self.missing_members.pop(array, None)
        self.errors.pop(array, None)
        self.reset_backoff(array)

    def _start_degraded(self, state: ArrayState) -> None:
        """Fail the members that no node finds, one at a time, after `degraded_wait_ms`."""
        members, now_ms = self.missing_members.get(state.uuid), self._env.now_ms
        if members is None:
            return
        able = self._detector.candidates() - self.errors[state.uuid].keys()
        tried = [members.by_incarnation.get(x, {}) for x in able if state.is_started_on(x.node)]
        missing = sorted(set.intersection(*(set(m) for m in tried)) if tried else ())
        wait_ms = self._env.config.degraded_wait_ms
        if state.uuid in self._degraded_wait_done:
            wait_ms = min(wait_ms, DEGRADED_WAIT_MS)
        if not survives_without(state, *missing):
            members.startable_since_ms = None
        elif members.startable_since_ms is None:
            members.startable_since_ms = now_ms
            self.reset_backoff(state.uuid)  # the remaining members may appear at any moment
        elif missing and now_ms - members.startable_since_ms >= wait_ms:
            why = f"no node can use it: {tried[0][missing[0]]}"
            self._env.notify("member_failed", array=state.uuid, device=missing[0], why=why)
            self._commits.propose_internal(FailMember(state.uuid, missing[0], why, io_error=True))
            del self.missing_members[state.uuid]
            self._degraded_wait_done.add(state.uuid)
        elif missing and now_ms - members.startable_since_ms >= DEGRADED_WAIT_MS:
            # Cap the join backoff, so that a member that arrives during a long wait is noticed.
            soon = now_ms + DEGRADED_WAIT_MS, DEGRADED_WAIT_MS
            for key in ((state.uuid, incarnation) for incarnation in able):
                self._next_join_ms[key] = min(self._next_join_ms.get(key, soon), soon)
