"""The threads that run the error gates' state machines and probe disks during an outage.

`failure.py` has the states and the safety argument. One thread per host waits for device-mapper
events. A gate has its own threads only during an outage.
"""

import logging
import mmap
import os
import select
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from mdcluster.md.driver import DriverError
from mdcluster.md.kernel import dm
from mdcluster.md.kernel.failure import (
    INHERITED_AS,
    Event,
    GatePolicy,
    MemberFailure,
    Phase,
    Position,
    Reachability,
)
from mdcluster.md.kernel.gate_device import GateDevice
from mdcluster.md.kernel.sysfs import SYS
from mdcluster.metadata.superblock import BLOCK, SUPER_OFFSET_BYTES

log = logging.getLogger(__name__)

TICK_S: Final = 0.25
"""The time between two probes, and between two retries."""
_DARK_TICK_S: Final = 1.0
"""The slower tick once no disk has answered for `_DARK_AFTER_S`. Failing reads cost CPU time."""
_DARK_AFTER_S: Final = 2.0
MODULES: Final = ("dm_multipath", "dm_round_robin")


class Disk(NamedTuple):
    path: str
    number: tuple[int, int]


Mirrors = Callable[[], Sequence[Sequence[Disk]]]
"""A function that lists, for each part of a member's data, the other disks that have a copy."""


def has_multipath() -> bool:
    """Return whether this kernel supports error gates, without loading any module."""
    return (SYS / "module/dm_multipath").exists() or _modprobe("--dry-run")


def _modprobe(*options: str) -> bool:
    command = [shutil.which("modprobe") or "/sbin/modprobe", *options, "--all", *MODULES]
    try:
        return not subprocess.run(command, check=False, capture_output=True, timeout=30).returncode
    except (OSError, subprocess.SubprocessError):
        return False


def answers(disk: Disk) -> bool:
    """Return whether the disk can be read directly, bypassing its error gate."""
    try:
        fd = os.open(disk.path, os.O_RDONLY | os.O_DIRECT | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        with mmap.mmap(-1, BLOCK) as buffer:
            for offset in (SUPER_OFFSET_BYTES, 0):  # A single bad sector is not an outage.
                with suppress(OSError):
                    os.preadv(fd, [buffer], offset)
                    return os.fstat(fd).st_rdev == os.makedev(*disk.number)
        return False
    finally:
        os.close(fd)


class _Probe:
    """A background test of whether a disk can be read, with one request at a time."""

    def __init__(self, disk: Disk, retry_ms: int, done: Callable[[], None] = lambda: None) -> None:
        self.seen = Reachability()
        self._disk, self._retry_ms, self._done = disk, retry_ms, done
        self._busy = False

    def poll(self) -> Reachability:
        if not self._busy:
            self._busy = True
            threading.Thread(target=self._read, name="probe", daemon=True).start()
        return self.seen

    def _read(self) -> None:
        began_ms, answered = _now_ms(), answers(self._disk)
        self.seen.record(began_ms, _now_ms(), answered=answered, retry_ms=self._retry_ms)
        self._busy = False
        self._done()


class Gate:
    """One member's error gate. `MemberTable.add` sets its callbacks: `mirrors`, `is_last`, and
    `on_due`, which is called when the member's failure should be proposed."""

    def __init__(self, disk: Disk, device: GateDevice, policy: GatePolicy, at: Position) -> None:
        self.disk, self.device = disk, device
        self.failure = MemberFailure(policy, INHERITED_AS[at])
        self.mirrors: Mirrors = lambda: [[]]
        self.is_last: Callable[[], bool] = lambda: False
        self.on_due: Callable[[], None] = lambda: None
        self.reports = 0
        self.path_errors = 0
        self._at = at
        self._parked = False
        self._own = _Probe(disk, policy.retry_ms)
        self._lock = threading.Lock()  # This guards state and messages, and is never held over I/O.
        self._moving = threading.Lock()
        self._wake = threading.Event()
        self._tended = False
        self._is_dark = False
        self._ended = False

    @property
    def phase(self) -> Phase:
        return self.failure.phase

    @property
    def phase_age_s(self) -> float:
        return (_now_ms() - self.failure.entered_ms) / 1000

    # --- calls that never wait for I/O ---------------------------------------------------------

    def handle(self, event: Event) -> None:
        """Apply `event`. If the gate must close or fail its I/O, it does so before this returns."""
        with self._lock:
            if self._ended or not self.failure.on(event, _now_ms()):
                return
            self.path_errors += event is Event.PATH_ERROR
            self._restrict()
        self.tend()

    def check(self) -> None:
        """Begin an outage if device-mapper has failed a path that is in use."""
        with self._lock:
            if self._ended or self._at not in (Position.OPEN, Position.RETRY):
                return
            main, side = self.device.failed_paths()
            if not (main or (side and self._at is Position.RETRY)):
                return
        self.trip()

    def trip(self) -> None:
        if self.phase is Phase.IN_USE and _now_ms() >= self.failure.passing_until_ms:
            log.warning("%s: I/O failed; it is held and retried", self.disk.path)
        self.handle(Event.PATH_ERROR)

    def _restrict(self) -> None:
        position = self.failure.position
        if self._ended or self._at in (position, Position.PASS, Position.ERROR):
            return
        if position is Position.CLOSED:
            self.device.close()
        elif position is Position.ERROR:
            self.device.fail_io()
        else:
            return
        self._at, self._parked = position, False

    def tend(self) -> None:
        """Start or wake this gate's thread, which ends when nothing is left to do."""
        with self._lock:
            idle, self._tended = not self._tended, True
        self._wake.set()
        if idle:
            threading.Thread(target=self._run, name="gate", daemon=True).start()

    def withdraw(self) -> None:
        """Keep retrying, but propose no failure, because this node is leaving the array."""
        with self._lock:
            self.failure.reported, self.failure.leaving = False, True

    def end(self) -> None:
        """Stop managing the gate, and leave its devices as they are."""
        with self._lock:
            self._ended = True
            self.failure = MemberFailure(self.failure.policy, Phase.RELEASED)

    # --- calls that may wait for the member's I/O ----------------------------------------------

    def pause(self, on: bool) -> None:
        """Hold all I/O, including reads, or let the I/O resume."""
        with self._lock:
            if self._ended or self.failure.paused == on:
                return
            self.failure.paused = on
            self._restrict()
        try:
            self._move()
        finally:
            if not self._is_at_rest():
                self.tend()

    def grow(self) -> None:
        """Follow an enlarged disk. Suspend all writes first, since an error may reach md."""
        with self._moving:
            if self.phase is not Phase.IN_USE or self._at is not Position.OPEN:
                raise DriverError(f"{self.disk.path}: its error gate is closed, and cannot grow")
            self._renew(self.device.grow)
        self.check()

    def release(self) -> None:
        """Give md errors for the I/O that the gate holds. `failure.py` says when that is safe."""
        self.handle(Event.COMMITTED_FAULTY)
        self.handle(Event.DROPPED_EVERYWHERE)

    def refused(self) -> None:
        """Record that the cluster keeps the member, because it has the last copy."""
        with self._lock:
            self.failure.refused(_now_ms())

    def _move(self) -> None:
        """Bring the devices to the position that the state machine wants."""
        with self._moving:
            position = self.failure.position
            if self._ended:
                return
            if position is Position.ERROR:
                self.device.drop_parked()
            elif self._at is Position.ERROR:
                self._renew(self.device.arm)
            elif position is Position.CLOSED:
                self._park()
            elif position is Position.PASS:
                self._park()
                if self._parked:
                    self._renew(self.device.pass_errors)
                    self.handle(Event.ERRORS_PASSED)
            elif position is not self._at:
                self._open(position)

    def _renew(self, load_table: Callable[[], None]) -> None:
        """Replace the gate's table. The gate cannot be closed meanwhile, so this is safe only while
        writes are suspended, or for a last copy, which no commit drops."""
        with self._lock:
            self._at = Position.PASS
        try:
            load_table()
        finally:
            with self._lock:
                self._at, self._parked = Position.OPEN, False
                self._restrict()

    def _park(self) -> None:
        if self._parked or self.device.retry_in_flight:
            return
        self.device.suspend_park()
        with self._lock:
            if self._at is Position.CLOSED:
                self.device.park()
                self._parked = True

    def _open(self, position: Position) -> None:
        with self._lock:
            if self.failure.position is not position:
                return
            if position is Position.RETRY:
                self.device.park()
            self.device.open(retry=position is Position.RETRY)
            self._at, self._parked = position, False
        self.device.unpark()

    def _run(self) -> None:
        mirrors: dict[Disk, _Probe] = {}
        problem = ""
        self._own = _Probe(self.disk, self.failure.policy.retry_ms, self._probed)
        while True:
            self._wake.clear()
            phase = self.phase
            try:
                self._move()
                self._step(mirrors)
            except DriverError as error:
                if str(error) != problem and not self._ended:
                    problem = str(error)
                    log.error("%s: its error gate: %s", self.disk.path, error)
            else:
                problem = ""
            with self._lock:
                if self._ended or (self.phase is phase and not problem and self._is_at_rest()):
                    self._tended = False
                    return
            answered = any(probe.seen.lasted(0) for probe in (self._own, *mirrors.values()))
            is_long = self.phase is Phase.OUTAGE and self.phase_age_s >= _DARK_AFTER_S
            self._is_dark = is_long and not answered
            self._wake.wait(_DARK_TICK_S if self._is_dark else TICK_S)

    def _probed(self) -> None:
        """Wake the gate's thread early if a long outage has ended or errors may pass to md."""
        passes = _now_ms() < self.failure.passing_until_ms and self.is_last()
        if (passes or self._is_dark) and self._own.seen.lasted(0) and not self.failure.paused:
            self._wake.set()

    def _is_at_rest(self) -> bool:
        if self.failure.in_outage or self.phase is Phase.FAILING:
            return False
        closed = self._at is Position.CLOSED
        return self._at is self.failure.position and (self._parked or not closed)

    def _step(self, mirrors: dict[Disk, _Probe]) -> None:
        if self.phase in (Phase.OUTAGE, Phase.FAILING):
            own, gone = self._own.poll(), self.device.member_is_gone
            self._report_if_due(own, mirrors)
            event = self.failure.after_probe(_now_ms(), own, is_last=self.is_last(), gone=gone)
            if event is Event.GIVE_UP:
                log.error("%s has the last copy and is unreachable; I/O fails", self.disk.path)
            is_early = event is Event.PROBE_ANSWERED and self.phase_age_s < TICK_S
            if event is not None and not is_early:
                self.handle(event)
        elif self.phase is Phase.RETRYING:
            done = self._at is Position.RETRY and not self.device.retry_in_flight
            self.check()
            if done and self.phase is Phase.RETRYING and self.phase_age_s >= TICK_S:
                log.info("%s: I/O works again", self.disk.path)
                self.handle(Event.RETRY_SUCCEEDED)
        else:
            self.check()  # A path error may have gone unnoticed while the table was replaced.

    def _report_if_due(self, own: Reachability, probes: dict[Disk, _Probe]) -> None:
        retry_ms = self.failure.policy.retry_ms
        mirrors = [
            [probes.setdefault(disk, _Probe(disk, retry_ms)).poll() for disk in group]
            for group in self.mirrors()
        ]
        with self._lock:
            if not self.failure.is_due(_now_ms(), own, mirrors):
                return
            self.reports += 1
            self.failure.reported = True
        self.on_due()


class Gates:
    """All error gates of this host. If not `enabled`, only existing gates are managed."""

    def __init__(self, policy: GatePolicy, *, enabled: bool = True) -> None:
        self.policy, self.enabled = policy, enabled
        self.may_create: Callable[[], bool] = lambda: True
        self._gates: dict[tuple[int, int], Gate] = {}
        self._lock = threading.Lock()
        self._stop_fd: int | None = None

    def create(self, disk: Disk) -> Gate:
        if self._stop_fd is None:
            _modprobe()
        device = GateDevice(disk.number)
        device.create(disk.path)
        return self._watch(Gate(disk, device, self.policy, Position.OPEN))

    def adopt(self, disk: Disk, *, faulty: bool) -> Gate:
        """Take over an earlier daemon's error gate. `faulty` means md has failed the member."""
        device = GateDevice(disk.number)
        gate = self._watch(Gate(disk, device, self.policy, device.adopt(faulty=faulty)))
        gate.check()
        gate.tend()
        return gate

    def remove(self, gate: Gate) -> None:
        """Remove an error gate that md no longer uses."""
        gate.end()
        with self._lock:
            self._gates.pop(gate.disk.number, None)
        gate.device.remove()

    def close(self) -> None:
        """Stop managing all error gates. Open gates stay open, and closed gates stay closed."""
        with self._lock:
            gates, self._gates = self._gates, {}
            if self._stop_fd is not None:
                os.close(self._stop_fd)
            self._stop_fd = None
        for gate in gates.values():
            is_open = gate.failure.position is Position.OPEN
            gate.end()
            with suppress(DriverError):
                if is_open and not gate.device.retry_in_flight:
                    gate.device.begin_standby()

    def _watch(self, gate: Gate) -> Gate:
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
        while stop not in dict(poller.poll(0)):
            dm.arm_poll(control)
            with self._lock:
                gates = list(self._gates.values())
            for gate in gates:
                with suppress(DriverError):  # The gate is being removed.
                    gate.check()
            poller.poll()
        os.close(control)
        os.close(stop)


def _now_ms() -> int:
    return time.monotonic_ns() // 1_000_000
