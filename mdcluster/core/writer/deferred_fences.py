"""Deferred fences: continuing before a node is fenced from members that were lost with it.

The node must never acknowledge a write that the surviving members lack, and its late writes to a
lost member must do no harm (docs/adr/fencing.md).

* If the node cannot be preempted on a member for `path_retry_ms`, one commit fails the member and
  defers its fence. The node has not applied that failure, so each of its writes still needs a
  surviving member, where it is fenced. For a member at the node's own, far site, the node's
  silence counts towards that time.
* Nothing is deferred if the node's host is known to be up without a working daemon. Its md could
  then drop a surviving member by itself, and acknowledge writes that only the lost member has.
* After the deferral is committed, writes are unblocked once the node is reset or locked out of all
  remaining members. It can then complete no write. Everything else waits for the full fence.
* The deferral ends when the node applies the failure or a provider confirms the fence. Until then
  the node gets no I/O lease (`failure_detector.py`), and the member is not reused (`site_loss.py`).
"""

from dataclasses import dataclass

from mdcluster.core.env import Env
from mdcluster.core.events import Fenced, FencePending, FenceStarted
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.local.replica import Replica
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import CompleteFence, DeferFence
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, DeviceId, Incarnation
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.cluster.fence_waits import deferral_wait_ms
from mdcluster.core.rules.geometry import survives_without
from mdcluster.core.rules.site_loss import unfenced_devices
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.pipeline import Pipeline
from mdcluster.core.writer.commit.rounds import Rounds
from mdcluster.core.writer.reservations import members_at_risk

OUTAGE_POLL_MS = 500
"""Interval between fence attempts while the writer measures the length of a member's outage."""


@dataclass(slots=True)
class _FenceProgress:
    """The fence providers' latest result for a node, valid until that node answers again."""

    latest_result: FencePending
    unreachable_since_ms: dict[DeviceId, int]  # when each member's continuous outage began


class DeferredFences:
    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        detector: FailureDetector,
        commits: Commits,
        rounds: Rounds,
        replica: Replica,
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._detector = detector
        self._commits = commits
        self._rounds = rounds
        self._replica = replica
        self._progress: dict[Incarnation, _FenceProgress] = {}
        self._confirmed_fenced: set[Incarnation] = set()
        # For each incarnation: the time of the next fence attempt, and the last error.
        self._fence_attempts: dict[Incarnation, tuple[int, str]] = {}

    def on_fence_started(self, ev: FenceStarted) -> None:
        """Note the members whose fence is not deferred, since the node may now lose them first."""
        for pipeline, state in self._commits.committed_arrays():
            if self._env.config.uses_reservations and ev.incarnation in state.running:
                deferred = unfenced_devices(state, ev.incarnation)
                targets = members_at_risk(self._replica, state) - deferred
                pipeline.dropped_members.on_preemption_started(ev.incarnation, targets)

    def on_fence_pending(self, ev: FencePending) -> None:
        for pipeline, _ in self._commits.committed_arrays():
            pipeline.dropped_members.on_fence_pending(ev.incarnation, ev.unreachable)
        if ev.incarnation in self._fence_attempts:
            self._fence_attempts[ev.incarnation] = self._fence_attempts[ev.incarnation][0], ev.why
        if not self._is_current(ev):
            return
        self._rounds.drop_from_probe_rounds(ev.incarnation)
        known = self._progress_of(ev.incarnation)
        before = known.unreachable_since_ms if known else {}
        unreachable = (
            () if ev.host_up or self._detector.has_daemon_exited(ev.incarnation) else ev.unreachable
        )
        since_ms = {device: before.get(device, self._env.now_ms) for device in unreachable}
        progress = self._progress[ev.incarnation] = _FenceProgress(ev, since_ms)
        for pipeline, state in self._commits.committed_arrays():
            if ev.incarnation in state.running:
                self._propose_deferral(pipeline, state, progress)

    def _is_current(self, answer: FencePending) -> bool:
        detector = self._detector
        fencing = answer.incarnation in detector.fencing
        return fencing and answer.last_request_ms == detector.last_request_ms(answer.incarnation)

    def _progress_of(self, incarnation: Incarnation) -> _FenceProgress | None:
        if incarnation in self._progress and not self._is_current(
            self._progress[incarnation].latest_result
        ):
            del self._progress[incarnation]
        return self._progress.get(incarnation)

    def _propose_deferral(
        self, pipeline: Pipeline, state: ArrayState, progress: _FenceProgress
    ) -> None:
        incarnation = progress.latest_result.incarnation
        at_risk = members_at_risk(self._replica, state) - unfenced_devices(state, incarnation)
        lost = at_risk & progress.unreachable_since_ms.keys()
        if lost and survives_without(state, *lost):
            if all(self._outage_is_long_enough(state, one, progress) for one in lost):
                self._commits.propose_internal(
                    DeferFence(state.uuid, incarnation, tuple(sorted(lost)))
                )
                self._rounds.interrupt_for_failure(state.uuid)
            else:
                self._detector.retry_fence_in(incarnation, OUTAGE_POLL_MS)
        elif self._cannot_write(state, progress) and (
            dropped := self._members_needing_deferral(state, incarnation)
        ):
            self._commits.propose_internal(
                DeferFence(state.uuid, incarnation, tuple(sorted(dropped)))
            )
        self._commits.unblock_before_fence(pipeline)

    def _outage_is_long_enough(
        self, state: ArrayState, device: DeviceId, progress: _FenceProgress
    ) -> bool:
        env, member = self._env, state.member(device)
        sites = env.site_of(progress.latest_result.incarnation.node), env.site_of(env.me.node)
        wait_ms = deferral_wait_ms(env.timing, env.config.path_retry_ms, member, *sites)
        return env.now_ms - progress.unreachable_since_ms[device] >= wait_ms

    def _members_needing_deferral(
        self, state: ArrayState, incarnation: Incarnation
    ) -> set[DeviceId]:
        """Return the failed members that the node may write to and that have no deferred fence."""
        in_use = {member.device for member in state.writable}
        return members_at_risk(self._replica, state) - in_use - unfenced_devices(state, incarnation)

    @staticmethod
    def _cannot_write(state: ArrayState, progress: _FenceProgress) -> bool:
        locked_out = {m.device for m in state.writable} <= set(progress.latest_result.locked_out)
        return progress.latest_result.stopped or locked_out

    def is_unable_to_write(self, state: ArrayState, incarnation: Incarnation) -> bool:
        """Return whether writes may be unblocked before this incarnation applies `state`."""
        progress = self._progress_of(incarnation)
        if progress is None or not unfenced_devices(state, incarnation):
            return False
        return not self._members_needing_deferral(state, incarnation) and self._cannot_write(
            state, progress
        )

    def on_deferred(self, state: ArrayState) -> None:
        """Retry fencing now that the deferral is committed, since the lost members are exempt."""
        for incarnation in sorted({incarnation for incarnation, _ in state.deferred_fences}):
            self._detector.retry_fence_in(incarnation, 0)

    def on_confirmed(self, ev: Fenced) -> None:
        if ev.deferred and ev.last_request_ms == self._detector.last_request_ms(ev.incarnation):
            self.confirm_fenced(ev.incarnation)

    def confirm_fenced(self, incarnation: Incarnation) -> None:
        """Record that no write of this incarnation can reach any member."""
        if incarnation in self._stable_state.with_deferred_fence:
            self._confirmed_fenced.add(incarnation)

    def reconcile(self) -> None:
        unfenced = self._stable_state.with_deferred_fence
        self._confirmed_fenced &= unfenced
        self._fence_attempts = {
            x: asked for x, asked in self._fence_attempts.items() if x in unfenced
        }
        for pipeline, state in self._commits.committed_arrays() if unfenced else ():
            for incarnation in sorted({incarnation for incarnation, _ in state.deferred_fences}):
                if incarnation in self._confirmed_fenced or self._has_applied_latest(
                    pipeline, incarnation
                ):
                    self._commits.propose_internal(CompleteFence(state.uuid, incarnation))
                elif (
                    incarnation not in self._detector.running_incarnations()
                    and incarnation != self._env.me
                ):
                    self._request_fence(incarnation)

    def _has_applied_latest(self, pipeline: Pipeline, incarnation: Incarnation) -> bool:
        assert pipeline.committed is not None
        applied = pipeline.applied_by.get(incarnation, ZERO_VERSION) >= pipeline.committed.version
        return applied and self._detector.has_reported_on(incarnation, ArrayId(pipeline.key))

    def _request_fence(self, incarnation: Incarnation) -> None:
        env = self._env
        due_ms, why = self._fence_attempts.get(incarnation, (0, "a fence provider"))
        if env.now_ms >= due_ms:
            self._fence_attempts[incarnation] = env.now_ms + env.timing.retry_max_ms, why
            env.emit(self._detector.fence_request(incarnation, deferred=True))

    def waiting(self) -> list[Wait]:
        waits = []
        for _, state in self._commits.committed_arrays() if self._fence_attempts else ():
            for incarnation, (_, why) in sorted(self._fence_attempts.items()):
                if devices := sorted(unfenced_devices(state, incarnation)):
                    name = self._env.name_of(incarnation.node)
                    text = f"{', '.join(devices)} cannot return while {name} may write to it: {why}"
                    ends = Hint(
                        f"the member is reachable, or {name} has rebooted; only if its host is "
                        "powered off: ",
                        mdcadm("--fence-ack", name, risky=True),
                    )
                    waits.append(Wait(state.uuid, WaitCause.FENCING, text, (name, *devices), ends))
        return waits
