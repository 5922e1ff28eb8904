"""The running of the error gates' state machines.

`state.py` has the states and the safety argument. One thread per host waits for device-mapper
events. During an outage, a gate takes its steps as jobs of the scheduler (`probes.py`).
"""

import logging
import os
import select
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

from mdcluster.host.blockdev import ERROR_GATE_PREFIX
from mdcluster.host.programs import run_program, system_program
from mdcluster.md.kernel.error_gates import probes
from mdcluster.md.kernel.error_gates.device import REMOVE_WAIT_S, GateDevice
from mdcluster.md.kernel.error_gates.probes import WAITING_GATES, ReadProbe
from mdcluster.md.kernel.error_gates.read_errors import ReadErrorPasses
from mdcluster.md.kernel.error_gates.redirect import Redirect, shared_reachability
from mdcluster.md.kernel.error_gates.state import (
    INITIAL_PHASE_BY_POSITION,
    SLOW_PROBE_MS,
    GateEvent,
    GatePhase,
    GatePolicy,
    GatePosition,
    GateState,
    Reachability,
)
from mdcluster.md.kernel.linux import dm, dm_events
from mdcluster.md.results import DriverError
from mdcluster.scheduling.scheduler import Routine
from mdcluster.scheduling.workers import monotonic_ms

log = logging.getLogger(__name__)

PROBE_INTERVAL_S: Final = probes.INTERVAL_MS / 1000
"""While an error gate is closed, the least time between test reads of its disk, or retries."""
_FRESH_PROBE_MS: Final = 2 * probes.INTERVAL_MS
_EVENT_PAUSE_PER_GATE_S: Final = 0.0005
_PASS_END_WAIT_S: Final = 10.0
_GUARD_RETRY_S: Final = 1.0
_REPARK_INTERVAL_MS: Final = 1000
_FAILED_REPARK_INTERVAL_MS: Final = 60_000
MODULES: Final = ("dm_multipath", "dm_round_robin", "dm_delay", "dm_log", "dm_mirror")


class Disk(NamedTuple):
    path: str
    number: tuple[int, int]


_DELETED_DISK: Final = Disk("", (0, 0))

ListMirrors = Callable[[], Sequence[Sequence[Disk]]]
"""A function that lists, for each part of a member's data, the other disks that have a copy."""


def is_reachable(disk: Disk) -> bool:
    return probes.can_read(*disk)


class ErrorGate:
    """One member's error gate. `MemberTable.add` sets its callbacks: `list_mirrors`,
    `is_last_copy`, `before_reopening`, and `on_member_failing`, which is called to propose the
    member's failure."""

    def __init__(
        self, disk: Disk, device: GateDevice, policy: GatePolicy, dm_position: GatePosition
    ) -> None:
        self.disk, self.device = disk, device
        self.probed_disk = disk  # `MemberTable.add` gives it a path that survives a renaming.
        self.state = GateState(policy, INITIAL_PHASE_BY_POSITION[dm_position])
        self.list_mirrors: ListMirrors = lambda: [[]]
        self.is_last_copy: Callable[[], bool] = lambda: False
        self.on_member_failing: Callable[[], None] = lambda: None
        self.before_reopening: Callable[[], None] = lambda: None
        # It stayed open after its member was dropped, so other nodes' gates may still be open.
        self.closes_late = False
        self.failure_report_count = 0
        self.path_errors = 0
        self._dm_position = dm_position
        self._parked = False  # I/O waits in the park device.
        self._park_path_failed = False  # Read-ahead has made the gate queue its I/O again.
        self._next_repark_ms = 0
        self._probe = self._new_own_probe()
        self._other_probes: dict[Disk, ReadProbe] = {}
        self._lock = threading.Lock()  # guards `state` and dm messages; never held across I/O
        self._dm_change_lock = threading.Lock()
        self._routine = Routine(self._step)
        # A step may wait for a write that the guard holds, so the reset cannot be part of it.
        self._guard_routine = Routine(self._reset_guard)
        self._problem = ""  # the error of the last step
        self._in_total_outage = False
        self._read_passes = ReadErrorPasses()
        self._stopped_managing = False

    @property
    def phase(self) -> GatePhase:
        return self.state.phase

    @property
    def phase_age_s(self) -> float:
        return (monotonic_ms() - self.state.phase_start_ms) / 1000

    # --- calls that never wait for I/O ---------------------------------------------------------

    def handle(self, event: GateEvent) -> None:
        """Apply `event`. If it closes the error gate or fails I/O, that is done on return."""
        with self._lock:
            if self._stopped_managing or not self.state.apply(event, monotonic_ms()):
                return
            if event is GateEvent.PATH_ERROR:
                self.path_errors += 1
                self._read_passes.on_path_error(in_retry=self.state.retried)
            self._close_if_required()
        self.wake_thread()

    def check_paths(self) -> None:
        """Close the error gate and start retrying if dm-multipath has failed a path in use."""
        self._check_park_path()
        with self._lock:
            if self._stopped_managing or self._dm_position not in (
                GatePosition.OPEN,
                GatePosition.RETRY,
            ):
                return
            main, park = self.device.failed_paths()
            if not (main or (park and self._dm_position is GatePosition.RETRY)):
                return
        self.begin_outage()

    def check_guard(self) -> None:
        if self.device.guard.is_tripped:
            self.begin_outage()  # A held write fails no path, and the reset needs an idle disk.
            self._guard_routine.run()

    def _reset_guard(self) -> None:
        try:
            self.device.guard.reset()
        except DriverError as error:
            if not self._stopped_managing:
                log.error("%s: its error gate: %s", self.disk.path, error)
                self._guard_routine.run_in(_GUARD_RETRY_S)

    def _check_park_path(self) -> None:
        with self._lock:
            self._park_path_failed = self._parked and self.device.failed_paths()[1]
        if self._park_path_failed:
            self.wake_thread()

    def begin_outage(self) -> None:
        if self.phase is GatePhase.IN_USE and monotonic_ms() >= self.state.pass_errors_until_ms:
            log.warning("%s: I/O failed; it is held and retried", self.disk.path)
        self.handle(GateEvent.PATH_ERROR)

    def _close_if_required(self) -> None:
        position = self.state.position
        if self._stopped_managing or self._dm_position in (
            position,
            GatePosition.PASS_ERRORS,
            GatePosition.FAIL_IO,
        ):
            return
        if position is GatePosition.CLOSED:
            self.device.close()
        elif position is GatePosition.FAIL_IO:
            self.device.fail_io()
        else:
            return
        self._dm_position, self._parked = position, False

    def begin_pause(self) -> None:
        """Close the error gate at once. Call `pause` afterwards, which parks its I/O."""
        with self._lock:
            self.state.paused = True
            self._close_if_required()

    def wake_thread(self) -> None:
        self._routine.run()

    def stop_reporting_failure(self) -> None:
        """Keep retrying I/O, but never ask to fail the member, as this node leaves the array."""
        with self._lock:
            self.state.failure_reported, self.state.is_leaving_array = False, True
        self.handle(GateEvent.MEMBER_STAYS)

    def stop_managing(self) -> None:
        """Ignore all further events, and leave the device-mapper devices as they are."""
        with self._lock:
            self._stopped_managing = True
            self.state = GateState(self.state.policy, GatePhase.RELEASED)

    # --- calls that may wait for the member's I/O ----------------------------------------------

    def hand_over(self) -> None:
        """Stop managing the gate, and leave it fit to run without a daemon."""
        is_open = self.state.position is GatePosition.OPEN
        self.stop_managing()
        # An exit would interrupt the gate's suspend, and leave it passing all errors.
        passes = self._dm_position is GatePosition.PASS_ERRORS
        if passes and self._dm_change_lock.acquire(timeout=_PASS_END_WAIT_S):
            self._dm_change_lock.release()
        with suppress(DriverError):
            if is_open and not self.device.retry_in_flight:
                self.device.prepare_for_no_daemon()

    def remove_device(self) -> None:
        """Let the gate's step end its change first, since dm refuses two table swaps at once.
        The wait is limited, because that change may wait for the I/O that a removal fails."""
        if self._dm_change_lock.acquire(timeout=REMOVE_WAIT_S):
            self._dm_change_lock.release()  # After `stop_managing`, no other change begins.
        self.device.remove()

    def pause(self, on: bool) -> None:
        with self._lock:
            if self._stopped_managing or not (on or self.state.paused):
                return
            self.state.paused = on
            self._close_if_required()
        try:
            self._apply_position()
        finally:
            if not self._is_idle():
                self.wake_thread()

    def reload(self) -> None:
        """Pick up the disk's new size. Suspend all writes first, since an error may reach md."""
        self._change_while_open(self.device.reload, "grow")

    def add_guard(self, data_offset_sectors: int) -> None:
        """Suspend all writes first, since an error may reach md."""
        self._change_while_open(partial(self.device.add_guard, data_offset_sectors), "be guarded")

    def redirect_reads(self, redirect: Redirect) -> None:
        """Read from another disk. Suspend all writes first, since an error may reach md."""
        self._change_while_open(partial(self.device.redirect_reads, redirect), "redirect reads")

    def _change_while_open(self, change: Callable[[], None], purpose: str) -> None:
        with self._dm_change_lock:
            if self.phase is not GatePhase.IN_USE or self._dm_position is not GatePosition.OPEN:
                text = f"its error gate is closed, and cannot {purpose}"
                raise DriverError(f"{self.disk.path}: {text}")
            self._replace_table(change)
        self.check_paths()

    def fail_io_for_good(self) -> None:
        """Fail all waiting and future I/O of the member. `state.py` says when that is safe."""
        self.handle(GateEvent.COMMITTED_FAULTY)
        self.handle(GateEvent.FAULTY_ON_ALL_NODES)

    def on_failure_proposal_refused(self) -> None:
        self.handle(GateEvent.MEMBER_STAYS)
        with self._lock:
            self.state.on_failure_proposal_refused(monotonic_ms())
        if self.state.in_outage:
            self._routine.run_in(PROBE_INTERVAL_S)

    def _apply_position(self) -> None:
        """Make the device-mapper devices pass, delay or fail I/O, as `state.position` requires."""
        with self._dm_change_lock:
            position = self.state.position
            if self._stopped_managing:
                return
            if position is GatePosition.FAIL_IO:
                self.device.fail_parked_io()
            elif self._dm_position is GatePosition.FAIL_IO:
                self._replace_table(self.device.load_table)
            elif position is GatePosition.CLOSED:
                self._park_queued_io()
                is_due = self._park_path_failed and monotonic_ms() >= self._next_repark_ms
                if self._parked and is_due:
                    self._park_read_ahead()
            elif position is GatePosition.PASS_ERRORS:
                self._park_queued_io()
                if self._parked:
                    self._park_read_ahead()  # Requests that are still queued would fail untried.
                    self._replace_table(self.device.retry_and_pass_errors)
                    self.handle(GateEvent.ERRORS_PASSED_TO_MD)
            elif position is not self._dm_position:
                if position is GatePosition.RETRY and self._read_passes.is_due(monotonic_ms()):
                    self._pass_read_errors()
                self._open(position)

    def _pass_read_errors(self) -> None:
        def is_retrying() -> bool:
            return self.state.position is GatePosition.RETRY and not self.state.failure_reported

        self._read_passes.on_tried(monotonic_ms(), passed=False)
        self._park_queued_io()
        if not (self._parked and self.device.holds_reads) or self.is_last_copy():
            return
        self._park_read_ahead()
        if not (self.device.delays_reads() and self.device.retry_writes(is_retrying)):
            return
        with self._lock:
            if not is_retrying():
                return
            self._dm_position = GatePosition.PASS_ERRORS
        try:
            self.device.pass_errors_and_close()
        finally:
            with self._lock:
                self._dm_position, self._parked = GatePosition.CLOSED, False
                self.state.outage_start_ms = self.state.phase_start_ms = now_ms = monotonic_ms()
                self._read_passes.on_tried(now_ms, passed=True)
                self._close_if_required()

    def _replace_table(self, load_table: Callable[[], None]) -> None:
        """Replace the dm table. Errors can reach md meanwhile, so this is safe only while writes
        are suspended, or if the member has the only copy and therefore cannot be failed."""
        with self._lock:
            self._dm_position = GatePosition.PASS_ERRORS
        try:
            load_table()
        finally:
            with self._lock:
                self._dm_position, self._parked = GatePosition.OPEN, False
                self._close_if_required()

    def _park_queued_io(self) -> None:
        if self._parked or self.device.retry_in_flight:
            return
        self.device.suspend_park_device()
        with self._lock:
            if self._dm_position is GatePosition.CLOSED:
                self.device.park_queued_io()
                self._parked = True

    def _park_read_ahead(self) -> None:
        interval_ms = _REPARK_INTERVAL_MS
        try:
            self.device.delay_parked_reads()
        except DriverError as error:
            interval_ms = _FAILED_REPARK_INTERVAL_MS
            log.warning(
                "%s is offline; held reads may keep a CPU busy (%s)",
                self.disk.path,
                error,
            )
        with self._lock:
            self._park_path_failed, self._next_repark_ms = False, monotonic_ms() + interval_ms
            if self._parked:
                self.device.park_queued_io()

    def _open(self, position: GatePosition) -> None:
        with self._lock:
            if self.state.position is not position:
                return
            self.device.open(retry=position is GatePosition.RETRY)
            if position is GatePosition.RETRY:
                # The main path opens first, or queued read-ahead would fail the park path.
                self.device.park_queued_io()
            self._dm_position, self._parked = position, False
        self.device.resume_parked_io()

    def _step(self) -> None:
        phase = self.phase
        try:
            self._apply_position()
            self._probe_and_advance()
        except DriverError as error:
            if str(error) != self._problem and not self._stopped_managing:
                self._problem = str(error)
                log.error("%s: its error gate: %s", self.disk.path, error)
        else:
            self._problem = ""
        with self._lock:
            is_done = self._stopped_managing or (
                self.phase is phase and not self._problem and self._is_idle()
            )
        if is_done:
            WAITING_GATES.note(self._routine, is_waiting=False)
            self._probe, self._other_probes = self._new_own_probe(), {}
        else:
            self._routine.run_in(self._pause_s())

    def _pause_s(self) -> float:
        own, now_ms = self._probe.reachability, monotonic_ms()
        others = [probe.reachability for probe in self._other_probes.values()]
        self._in_total_outage = probes.is_total_outage(self.state, (own, *others), now_ms)
        is_probing = self.phase in (GatePhase.OUTAGE, GatePhase.FAILING) and not self._problem
        is_waiting = is_probing and not own.has_answered_for(0)
        WAITING_GATES.note(self._routine, is_waiting=is_waiting)
        if not is_waiting:
            return PROBE_INTERVAL_S
        return probes.pause_ms(self.state, others, len(WAITING_GATES), now_ms) / 1000

    def _new_own_probe(self) -> ReadProbe:
        retry_ms = self.state.policy.retry_ms
        return ReadProbe(self._is_disk_ready, retry_ms, self._on_probe_done)

    def _is_disk_ready(self) -> bool:
        """Only this probe's answer ends an outage, so every reopening follows the preparation."""
        if answers := is_reachable(self.probed_disk):
            self.before_reopening()
        return answers

    def _poll(self, disk: Disk) -> Reachability:
        if disk not in self._other_probes:
            read = partial(is_reachable, disk)
            self._other_probes[disk] = ReadProbe(read, self.state.policy.retry_ms)
        return self._other_probes[disk].poll()

    def _on_probe_done(self) -> None:
        """Retry I/O at once if the disk answers after a total outage, or if errors now go to md."""
        if self.state.paused or not self._probe.reachability.has_answered_for(0):
            return
        errors_pass = monotonic_ms() < self.state.pass_errors_until_ms and self.is_last_copy()
        if errors_pass or self._in_total_outage:
            self._routine.run()
        else:
            self._routine.run_in(PROBE_INTERVAL_S)

    def _is_idle(self) -> bool:
        if self.state.in_outage or self.phase is GatePhase.FAILING:
            return False
        closed = self._dm_position is GatePosition.CLOSED
        parked = self._parked and not self._park_path_failed
        return self._dm_position is self.state.position and (parked or not closed)

    def _probe_and_advance(self) -> None:
        if self.phase in (GatePhase.OUTAGE, GatePhase.FAILING):
            self._probe_closed_gate()
        elif self.phase is GatePhase.REJECTING:
            if not all(self.list_mirrors()):  # A mirror's failure may wait for this gate's I/O.
                self.handle(GateEvent.MEMBER_STAYS)
        elif self.phase is GatePhase.RETRYING:
            done = self._dm_position is GatePosition.RETRY and not self.device.retry_in_flight
            done &= self.state.has_retry_succeeded(monotonic_ms(), is_idle=self.device.is_idle)
            self.check_paths()
            if done and self.phase is GatePhase.RETRYING and self.phase_age_s >= PROBE_INTERVAL_S:
                log.info("%s: I/O works again", self.disk.path)
                self.handle(GateEvent.RETRY_SUCCEEDED)
        else:
            self.check_paths()  # A path error may have been missed during the dm table swap.

    def _probe_closed_gate(self) -> None:
        needed = own = self._probe.poll()
        gone, source = self.device.member_is_gone, self._poll_redirect_source()
        if source:
            needed = shared_reachability(own, source)
            with self._lock:  # A retry that may have failed for the source proves nothing.
                self.state.retried &= source.has_answered_for(0)
        if not needed.has_answered_for(0):
            self._read_passes.on_probe_failed()
        if not source or source.has_answered_for(self.state.policy.retry_ms):
            self._report_failure_if_due(own)
        event = self.state.event_after_probe(
            monotonic_ms(), needed, is_last=self.is_last_copy(), gone=gone
        )
        if event is GateEvent.LAST_COPY_UNREACHABLE:
            if not (gone or self._has_fresh_probe()):
                self._routine.run_in(PROBE_INTERVAL_S)
                return
            log.error("%s has the last copy and is unreachable; I/O fails", self.disk.path)
        is_early = event is GateEvent.PROBE_ANSWERED and self.phase_age_s < PROBE_INTERVAL_S
        if event is None or is_early:
            return
        # A tripped guard would fail the retry, and the disk would get the blame.
        if event is GateEvent.LAST_COPY_UNREACHABLE or not self.device.guard.is_tripped:
            self.handle(event)

    def _has_fresh_probe(self, mirrors: Iterable[Reachability] = ()) -> bool:
        """With many gates the last probe may be old, and the disk may have returned since."""
        now_ms = monotonic_ms()
        due_ms = probes.failure_due_ms(self.state, mirrors, now_ms)
        return self._probe.has_looked_since(min(due_ms, now_ms) - _FRESH_PROBE_MS)

    def _poll_redirect_source(self) -> Reachability | None:
        """Probe the other disk that held reads wait for, if any."""
        if not self.device.redirects_reads:
            return None
        found = self.device.redirect_source()
        disk = Disk(*found) if found else _DELETED_DISK
        if not found and disk not in self._other_probes and self.device.redirects_reads:
            log.error(
                "%s: its reads wait for a trusted mirror that this host has lost;"
                " reboot this host, or fail that mirror",
                self.disk.path,
            )
        return self._poll(disk)

    def _report_failure_if_due(self, own: Reachability) -> None:
        mirrors = [[self._poll(disk) for disk in group] for group in self.list_mirrors()]
        with self._lock:
            if not self.state.should_propose_failure(monotonic_ms(), own, mirrors):
                return
            if not self._has_fresh_probe(chain(*mirrors)):
                return
            # No probe runs during a pass, so the age of the last one says nothing about the disk.
            answers = not self._probe.hangs_for(SLOW_PROBE_MS)
            if answers and self._read_passes.may_help(monotonic_ms()) and self.device.holds_reads:
                return
            self.failure_report_count += 1
            self.state.failure_reported = True
        self.on_member_failing()


class ErrorGates:
    """All error gates of this host. If not `enabled`, only existing gates are managed."""

    def __init__(self, policy: GatePolicy, *, enabled: bool = True) -> None:
        self.policy, self.enabled = policy, enabled
        self._gates: dict[tuple[int, int], ErrorGate] = {}
        self._lock = threading.Lock()
        self._stop_fd: int | None = None
        self._has_modules = False

    def load_modules(self) -> None:
        """Load the gates' kernel modules, unless that has succeeded or a gate exists already."""
        if not self._has_modules and self._stop_fd is None:
            ran = run_program([system_program("modprobe"), "--all", *MODULES], timeout_s=30)
            self._has_modules = ran.returncode == 0

    def create(self, disk: Disk, data_offset_sectors: int) -> ErrorGate:
        self.load_modules()
        device = GateDevice(disk.number)
        device.create(disk.path, data_offset_sectors)
        return self._watch(ErrorGate(disk, device, self.policy, GatePosition.OPEN))

    def take_over(self, disk: Disk, *, faulty: bool) -> ErrorGate:
        """Take over an earlier daemon's error gate. `faulty` means md has failed the member."""
        device = GateDevice(disk.number)
        gate = self._watch(ErrorGate(disk, device, self.policy, device.take_over(faulty=faulty)))
        gate.check_guard()
        gate.check_paths()
        gate.wake_thread()
        return gate

    def remove(self, gate: ErrorGate) -> None:
        gate.stop_managing()
        with self._lock:
            self._gates.pop(gate.disk.number, None)
        gate.remove_device()

    def close(self) -> None:
        """Stop managing all error gates. Each stays open or closed, as it is now."""
        with self._lock:
            gates, self._gates = self._gates, {}
            if self._stop_fd is not None:
                os.close(self._stop_fd)
            self._stop_fd = None
        for gate in gates.values():
            gate.hand_over()

    def _watch(self, gate: ErrorGate) -> ErrorGate:
        with self._lock:
            self._gates[gate.disk.number] = gate
            if self._stop_fd is None:
                control = dm.open_control()
                stop, self._stop_fd = os.pipe2(os.O_CLOEXEC)
                threading.Thread(
                    target=self._run, args=(control, stop), name="gates", daemon=True
                ).start()
        return gate

    def _run(self, control: int, stop: int) -> None:
        poller = select.poll()
        poller.register(control, select.POLLIN)
        poller.register(stop, select.POLLIN)
        seen: dict[ErrorGate, tuple[int | None, int | None]] = {}
        while stop not in dict(poller.poll(0)):
            dm.arm_poll(control)
            counts = dm_events.event_counts(control, ERROR_GATE_PREFIX)
            with self._lock:
                gates = list(self._gates.values())
            before, seen = seen, {}
            for gate in gates:
                own, guard = counts.get(gate.device.name), counts.get(gate.device.guard.device.name)
                own_before, guard_before = before.get(gate, (None, None))
                with suppress(DriverError):  # Unless it is being removed, it is checked again.
                    if own is None or own != own_before:
                        gate.check_paths()
                    if guard is None or guard != guard_before:
                        gate.check_guard()
                    seen[gate] = own, guard
            # One listing then serves all the events that arrive in a burst.
            time.sleep(len(seen) * _EVENT_PAUSE_PER_GATE_S)
            poller.poll()
        os.close(control)
        os.close(stop)
