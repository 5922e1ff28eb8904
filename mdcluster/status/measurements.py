"""Detection of failed or stalled I/O and of unreadable or slow members, from local samples."""

from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from mdcluster.control.arrays import WaitInfo
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.cures import Hint, mdcadm, start_arguments, stop_arguments
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.rules.copies import overwritten
from mdcluster.core.rules.copies.ailments import Ailment, ailment_of
from mdcluster.core.rules.copies.older import with_way_back
from mdcluster.core.rules.copies.records import Copies, DiskFinding, Evidence
from mdcluster.core.rules.hints import add_mirror_command
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.md.activity import ActivitySample, RequestCounts
from mdcluster.md.io.counters import IoCounters
from mdcluster.status.slow_members import MemberLatencies

FAILED_READS_MAX: Final = 1
"""This many consecutive failed reads are tolerated, since a read may race with a member change."""
STALL_MS: Final = 5000
FAILURE_EXPIRY_AFTER_SUCCESS_MS: Final = 3000
"""A failed request is reported for this long if other requests have succeeded since."""
FAILURE_EXPIRY_MS: Final = 10_000
"""A failed request is reported for this long if no request has succeeded since."""


class SuperblockProbe(NamedTuple):
    """One periodic read of a member's superblock and cluster area. `problem` is '' on success."""

    problem: str
    took_ms: float = 0


@dataclass(slots=True)
class _RequestHealth:
    last_counts: RequestCounts = field(default_factory=RequestCounts)
    # The time of the last progress of [reads, other requests], or None if none are in flight.
    last_progress_ms: list[int | None] = field(default_factory=lambda: [None, None])
    last_failure_ms: int | None = None
    has_succeeded: bool = False  # whether a request has succeeded since `last_failure_ms`
    problem: str = ""
    needs_restart: bool = False

    def sample(self, activity: ActivitySample, now_ms: int) -> None:
        counts, last = activity.requests, self.last_counts
        self.last_counts = counts
        self.needs_restart = activity.needs_restart
        for kind, waiting in enumerate(counts.in_flight):
            moved = (
                counts.completed[kind] != last.completed[kind]
                or self.last_progress_ms[kind] is None
            )
            self.last_progress_ms[kind] = (
                (now_ms if moved else self.last_progress_ms[kind]) if waiting else None
            )
        if counts.failed > last.failed:
            self.last_failure_ms, self.has_succeeded = now_ms, False
        elif counts.completed != last.completed:
            self.has_succeeded = True
        expiry_ms = FAILURE_EXPIRY_AFTER_SUCCESS_MS if self.has_succeeded else FAILURE_EXPIRY_MS
        if self.last_failure_ms is not None and now_ms - self.last_failure_ms >= expiry_ms:
            self.last_failure_ms = None
        stalled = any(at is not None and now_ms - at >= STALL_MS for at in self.last_progress_ms)
        if activity.refusal_reason or self.last_failure_ms is not None:
            self.problem = f"fail ({activity.refusal_reason or counts.error})"
        else:
            self.problem = "do not finish" if stalled else ""


class ArrayMeasurements:
    def __init__(self) -> None:
        self._failed_reads: dict[DeviceId, tuple[int, str]] = {}
        self._request_health = _RequestHealth()
        self._counters: Mapping[DeviceId, IoCounters] = {}
        self._latencies = MemberLatencies()
        self._runs_here = False
        self._has_dropped_all = False  # md runs the array here, but reads no member any more
        self._evidence: dict[DeviceId, Evidence] = {}
        self._opened: Mapping[DeviceId, DiskIdentity] = {}

    def note_opened(self, opened: Mapping[DeviceId, DiskIdentity]) -> None:
        """Forget the failed reads of each member that md has opened since the previous call. Its
        superblock was read for that, possibly under another path, so they are out of date."""
        for device, _ in opened.items() - self._opened.items():
            self._failed_reads.pop(device, None)
            self._evidence.pop(device, None)
        self._opened = opened
        self._has_dropped_all &= not opened

    def sample(
        self,
        state: ArrayState,
        probes: Mapping[DeviceId, SuperblockProbe],
        activity: ActivitySample | None,
        now_ms: int,
    ) -> None:
        """Record header reads (`probes`) and I/O counts (`activity`, None if not running here)."""
        for device, read in probes.items():
            count, _ = self._failed_reads.pop(device, (0, ""))
            if read.problem:
                self._failed_reads[device] = count + 1, read.problem
                self._evidence[device] = Evidence(DiskFinding.UNREACHABLE, now_ms)
            else:
                self._evidence.pop(device, None)
        in_use = {member.device for member in state.writable}
        self._failed_reads = {x: miss for x, miss in self._failed_reads.items() if x in in_use}
        self._evidence = {x: seen for x, seen in self._evidence.items() if x in in_use}
        self._runs_here = activity is not None
        if activity is None:
            self._request_health, self._latencies = _RequestHealth(), MemberLatencies()
            return
        self._request_health.sample(activity, now_ms)
        self._sample_latencies(state, probes, activity.members)

    def note_evidence(self, evidence: Mapping[DeviceId, Evidence], has_dropped_all: bool) -> None:
        """Refine the last `sample`, whose probes only tell whether a disk had a problem."""
        self._evidence |= evidence
        self._has_dropped_all = has_dropped_all

    def _ailments(self, state: ArrayState) -> Iterator[tuple[DeviceId, Ailment, str]]:
        """Yield each disk with a lasting problem, and the text of that problem."""
        copies = Copies(state, self._evidence)
        for copy in copies:
            count, why = self._failed_reads.get(copy.device, (0, ""))
            if count > FAILED_READS_MAX and copy.member in state.writable:
                yield copy.device, ailment_of(copies, copy), why

    def _sample_latencies(
        self,
        state: ArrayState,
        probes: Mapping[DeviceId, SuperblockProbe],
        counters: Mapping[DeviceId, IoCounters],
    ) -> None:
        """Record each member's mean latency. On an idle node, only `probes` supplies samples."""
        before, self._counters, latencies_ms = self._counters, counters, {}
        for device in (m.device for m in state.in_sync if m.device in counters):
            now, old = counters[device], before.get(device, counters[device])
            requests, time_ms = now.requests - old.requests, now.time_ms - old.time_ms
            if requests < 0 or time_ms < 0:  # The member was re-attached, which reset its counters.
                requests, time_ms = 0, 0
            if (read := probes.get(device)) and not read.problem:
                requests, time_ms = requests + 1, time_ms + read.took_ms
            if requests:
                latencies_ms[device] = time_ms / requests
        if all(member.device in latencies_ms for member in state.in_sync):
            exempt = {m.device for m in state.in_sync if m.write_mostly or state.sync}
            self._latencies.sample(latencies_ms, exempt)

    @property
    def has_errors(self) -> bool:
        return bool(self._failed_reads or self._request_health.problem or self._has_dropped_all)

    @property
    def has_problems(self) -> bool:
        return self.has_errors or bool(self._latencies.slow_members())

    @property
    def has_unreadable_members(self) -> bool:
        return any(count > FAILED_READS_MAX for count, _ in self._failed_reads.values())

    def waits(
        self, state: ArrayState, node: str, reappeared: Container[DeviceId]
    ) -> Iterator[WaitInfo]:
        """Yield the problems. `reappeared` has the members that are back as new block devices."""
        for device, ailment, why in self._ailments(state):
            text, ends = f"{node} cannot read {device}: {why}", f"{node} can read the disk again"
            if ailment is Ailment.DISPENSABLE:
                cure = mdcadm(state.name, "--fail", device)
                ends = Hint(ends, "; if the disk itself is lost, run ", cure)
            elif ailment is Ailment.LAST_COPY_WORN:
                ends = _rescue_advice(state)
            elif not (state.running or self._runs_here):
                ends = f"{ends}; {overwritten.SEE_MANUAL}"
            elif self._runs_here:
                ends = _last_copy_advice(state, is_back=device in reappeared)
                yield WaitInfo(state.name, text, 0, WaitCause.PATH, (device,), ends)
                continue
            yield WaitInfo(state.name, text, 0, WaitCause.MEMBER, (node, device), ends)
        yield from self._io_waits(state, node)

    def snapshot_waits(
        self, snapshot: ArrayState, node: str, reappeared: Container[DeviceId]
    ) -> Iterator[WaitInfo]:
        """Like `waits`, for the one-member array that stands for a snapshot."""
        name, ailments = snapshot.name, [*self._ailments(snapshot)]
        restart = mdcadm("--stop", name, node=node).then("--assemble", name)
        restart_advice = Hint("you close the snapshot and run ", restart)
        for device, ailment, why in ailments:
            reads_fail = self._runs_here and ailment is not Ailment.LAST_COPY_WORN
            cause = WaitCause.PATH if reads_fail else WaitCause.MEMBER
            is_back = device in reappeared
            ends = restart_advice if is_back else self._snapshot_advice(name, node, ailment)
            text = f"{node} cannot read the snapshot's disk {device}: {why}"
            yield WaitInfo(name, text, 0, cause, (node, device), ends)
        if self._has_dropped_all and not self._failed_reads:
            text = f"reads fail on {node}, which has stopped using the snapshot's disk"
            yield WaitInfo(name, text, 0, WaitCause.REQUESTS, (node,), restart_advice)
        else:
            yield from self._io_waits(snapshot, node)

    def _snapshot_advice(self, name: str, node: str, ailment: Ailment) -> Hint:
        has_data = ailment is not Ailment.LAST_COPY_OVERWRITTEN
        cure = mdcadm("--forget", name, risky=has_data)
        if self._runs_here:
            cure = mdcadm("--stop", name, node=node, risky=has_data).then("--forget", name)
        if has_data:
            return Hint(f"{node} can read the disk again; to give up the snapshot, run ", cure)
        return Hint("you discard any backup that was running, and run ", cure)

    def _io_waits(self, state: ArrayState, node: str) -> Iterator[WaitInfo]:
        if problem := self._request_health.problem:
            text = f"requests of applications on {node} {problem}"
            ends = "requests succeed again; if no other problem explains it, see the kernel log"
            if self._request_health.needs_restart:
                start = start_arguments(state.name, exclusive=state.exclusive)
                cure = mdcadm("--stop", state.name, "--local", node=node).then(*start)
                ends = Hint("you close the array there and run ", cure)
            yield WaitInfo(state.name, text, 0, WaitCause.REQUESTS, (node,), ends)
        for device, figures in self._latencies.slow_members().items():
            text = f"{device} is slow on {node}: {figures}"
            yield WaitInfo(state.name, text, 0, WaitCause.SLOW, (node, device))


def merge_measured_waits(
    waits: Sequence[WaitInfo], measured: Sequence[WaitInfo]
) -> tuple[WaitInfo, ...]:
    """Merge the core's `waits` with the `measured` ones. Of two duplicates, keep the core's, except
    for a path failure: only the measured wait knows whether the lost disk has returned. It
    also comes first, because the core's waits and their cures may only be its consequences."""
    paths = {wait.key: wait for wait in measured if wait.cause == WaitCause.PATH}
    kept = [*paths.values(), *(wait for wait in waits if wait.key not in paths)]
    kept_keys = {wait.key for wait in kept}
    return (*kept, *(wait for wait in measured if wait.key not in kept_keys))


def _rescue_advice(state: ArrayState) -> str:
    if any(member.state is MemberState.RECOVERING for member in state.members):
        return "the recovery has copied its data, and the disk is set faulty"
    return Hint("you copy its data to a new disk: ", add_mirror_command(state))


def _last_copy_advice(state: ArrayState, *, is_back: bool) -> str:
    if not is_back:
        return with_way_back("the disk is back; check the storage and the paths to it", state)
    cure = mdcadm(*stop_arguments(state.name)).then(
        *start_arguments(state.name, exclusive=state.exclusive)
    )
    return Hint("you close the array and run ", cure, ": the disk is back as a new device")
