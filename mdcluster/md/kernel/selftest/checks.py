"""`mdclusterd --self-test`: checks that this kernel's md behaves as the driver requires.

The checks need root. They build their own `KernelArray` on loop devices over temporary files, and
touch nothing else. A daemon runs them once for each kernel (`daemon/monitors/kernel_fitness.py`).
"""

import json
import os
import signal
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final

from mdcluster.core.model.array import BitmapMode, SyncKind
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.device.array_device import DEV
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.driver.arrays import MODULES
from mdcluster.md.kernel.error_gates.gates import MODULES as GATE_MODULES
from mdcluster.md.kernel.error_gates.gates import ErrorGates
from mdcluster.md.kernel.error_gates.state import GatePolicy
from mdcluster.md.kernel.linux.sysfs import SYS
from mdcluster.md.kernel.selftest.fixtures import (
    BITMAP_CHUNK_SECTORS,
    BLOCK,
    DATA_OFFSET_SECTORS,
    SLOT_OFFSET_SECTORS,
    TOOLS,
    TRIAL_NAME,
    Fault,
    ParallelWrites,
    TrialDisks,
    is_installed,
    read,
    run_tool,
    trial_state,
)
from mdcluster.md.kernel.selftest.leftovers import REMOVAL_LIMIT_S, remove_leftovers
from mdcluster.md.kernel.selftest.record import SelfTestRecord, running_kernel, write_record
from mdcluster.md.kernel.sync.operation import KernelSync
from mdcluster.md.results import ArrayBusyError, DriverError
from mdcluster.md.scrub import ScrubRun
from mdcluster.md.thin.map_policy import MapPolicy
from mdcluster.metadata import bitmap as raw
from mdcluster.metadata.bitmap_slot import strip_header
from mdcluster.metadata.superblock import SECTOR
from mdcluster.scheduling.threads import start_call

SIZE_SECTORS: Final = 8192
DISK_COUNT: Final = 2
FAILING_WRITE_COUNT: Final = 16
OBSERVATION_TIME_S: Final = 0.5
"""How long a check waits before it concludes that something does not happen."""
TIMEOUT_S: Final = 10.0
CHECK_LIMIT_S: Final = 60.0
STOP_LIMIT_S: Final = 10.0
CHUNK_BYTES: Final = BITMAP_CHUNK_SECTORS * SECTOR
FAILING_OFFSETS: Final = range(0, FAILING_WRITE_COUNT * CHUNK_BYTES, CHUNK_BYTES)


@dataclass(frozen=True, slots=True)
class CheckOutcome:
    check: str
    passed: bool
    detail: str

    def __str__(self) -> str:
        word = "ok" if self.passed else "FAILED"
        return f"{word:8}{self.check}: {self.detail}"


class HungOutcome(CheckOutcome):
    """The result of a check that never returned. md is stuck, so no further check can run."""


class UnsafeOutcome(CheckOutcome):
    """The result of a check that has seen a fault. Other failures may be due to a slow host."""


class UnexpectedBehaviourError(DriverError):
    """md has done what it must never do. No timeout raises this error."""


class _TrialKernelArray(KernelArray):
    metadata_type = TRIAL_NAME  # A daemon refuses to start beside an unknown cluster array.


def self_test() -> Iterator[CheckOutcome]:
    if why := _missing_prerequisite():
        yield CheckOutcome("ground", False, why)
        return
    with _deferring_stop_signals() as stop:
        clean_up()
        for name, check, gated in CHECKS:
            if stop.is_set():
                yield CheckOutcome(name, False, "the test was interrupted")
                return
            outcome = _run_with_timeout(name, check, gated=gated)
            yield outcome
            if isinstance(outcome, HungOutcome):
                return


def clean_up() -> None:
    """Remove the devices of killed tests. Any that stay do not disturb a new test."""

    def remove() -> None:
        with suppress(DriverError, OSError):  # Another test may be removing them too.
            remove_leftovers()

    start_call(remove).wait(REMOVAL_LIMIT_S)


@contextmanager
def _deferring_stop_signals() -> Iterator[threading.Event]:
    """Let the running check end and remove its devices. Only the main thread can take signals."""
    stop, is_main = threading.Event(), threading.current_thread() is threading.main_thread()
    numbers = (signal.SIGTERM, signal.SIGINT) if is_main else ()
    before = {number: signal.signal(number, lambda *_: stop.set()) for number in numbers}
    try:
        yield stop
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def record_verdict(state_dir: Path, outcomes: Sequence[CheckOutcome]) -> None:
    """Store a pass or a fault, or raise OSError. After any other result, the old record stands."""
    faults = (f"{x.check}: {x.detail}" for x in outcomes if isinstance(x, UnsafeOutcome))
    if (fault := next(faults, None)) or passed(outcomes):
        write_record(state_dir, SelfTestRecord(running_kernel(), fault))


def as_json(outcomes: Iterable[CheckOutcome]) -> str:
    kernel = os.uname().release
    return json.dumps({"kernel": kernel, "checks": [asdict(o) for o in outcomes]}, indent=2)


def passed(outcomes: Iterable[CheckOutcome]) -> bool:
    results = [outcome.passed for outcome in outcomes]
    return False not in results and True in results


def _missing_prerequisite() -> str | None:
    if os.geteuid() != 0:
        return "run as root: the test creates arrays on loop devices"
    if missing := [tool for tool in TOOLS if not is_installed(tool)]:
        return f"install {' and '.join(missing)}, which the test needs"
    try:
        if is_installed("modprobe"):
            run_tool("modprobe", "-a", *MODULES, *GATE_MODULES)
    except DriverError as error:
        return f"install the kernel's missing modules: {error}"
    return None


Check = Callable[["TrialArray"], str]


def _run_with_timeout(name: str, check: Check, *, gated: bool) -> CheckOutcome:
    """Run a check in a thread with a time limit, since a faulty kernel may never return."""
    late = f"md did not respond within {CHECK_LIMIT_S:g} s; restart this host"
    found: list[CheckOutcome] = [HungOutcome(name, False, late)]

    def work() -> None:
        try:
            with _trial_array(gated=gated) as array:
                try:
                    found[0] = CheckOutcome(name, True, check(array))
                except UnexpectedBehaviourError as error:
                    found[0] = UnsafeOutcome(name, False, str(error))
        except UnexpectedBehaviourError as error:
            found[0] = UnsafeOutcome(name, False, str(error))
        except (DriverError, OSError) as error:
            if not isinstance(found[0], UnsafeOutcome):
                found[0] = CheckOutcome(name, False, str(error))

    # The outcome is stored early, so that it counts even if the array's removal then hangs.
    start_call(work).wait(CHECK_LIMIT_S)
    return found[0]


@dataclass(frozen=True, slots=True)
class TrialArray:
    disks: TrialDisks
    array: KernelArray

    @property
    def second_member(self) -> AttachedMember:
        return list(self.array.table.members.values())[1]

    def read_data(self, number: int, offset_bytes: int, length_bytes: int) -> bytes:
        at = DATA_OFFSET_SECTORS + offset_bytes // SECTOR
        return self.disks.read_image(number, at, length_bytes)

    def write_data(self, number: int, offset_bytes: int, data: bytes) -> None:
        self.disks.write_image(number, DATA_OFFSET_SECTORS + offset_bytes // SECTOR, data)

    def start_writes(self, offsets: Iterable[int], fill: bytes) -> ParallelWrites:
        return ParallelWrites(self.array.md.device_path, offsets, fill * BLOCK)

    def set_all_bits(self) -> None:
        slot = self.array.bitmap.slot
        assert slot is not None
        slot.set(0, self.array.md.geometry.array_sectors)

    def suspend(self, lo_sectors: int, hi_sectors: int) -> None:
        self.array.ranges.requested_sectors = (lo_sectors, hi_sectors)
        self.array.ranges.suspend()


@contextmanager
def _trial_array(*, gated: bool) -> Iterator[TrialArray]:
    with tempfile.TemporaryDirectory(prefix=f"{TRIAL_NAME}-{os.getpid()}-") as name:
        folder = Path(name)
        sectors = DATA_OFFSET_SECTORS + SIZE_SECTORS
        disks = TrialDisks(folder, DISK_COUNT, sectors)
        gates = ErrorGates(GatePolicy(retry_ms=0), enabled=gated)
        try:
            array = TrialArray(disks, start(disks, folder, gates=gates))
            try:
                yield array
            finally:
                stop(array.array, disks)
        finally:
            gates.close()
            disks.close()


def start(
    disks: TrialDisks,
    folder: Path,
    *,
    level: int = 1,
    size: int = SIZE_SECTORS,
    bitmap: BitmapMode = BitmapMode.INTERNAL,
    gates: ErrorGates | None = None,
) -> KernelArray:
    state = trial_state(size, level=level, disks=disks.count, name=f"trial{os.getpid()}")
    state = replace(state, bitmap=bitmap)
    array = _TrialKernelArray(state, read_only=False, notes_dir=folder / "notes", gates=gates)
    array.assemble({m.device: disks.path(m.number) for m in state.members}, SLOT_OFFSET_SECTORS)
    array.run()
    array.admission.activate()
    first = ParallelWrites(array.md.device_path, [0], b"\0" * BLOCK)
    array.md.wait_until(
        lambda: array.md.write_pending, "the first write was not held in write-pending"
    )
    if first.acknowledged_offsets:
        raise UnexpectedBehaviourError("a write was acknowledged while the array was write-pending")
    array.admission.end_write_pending()
    if not first.join(TIMEOUT_S):
        raise DriverError("`active` did not release the first write")
    return array


def stop(array: KernelArray, disks: TrialDisks) -> None:
    """Remove all faults, unblock all writes and stop the array, whatever state a check has left."""
    if disks.can_inject_faults:
        for number in range(disks.count):
            disks.set_faults(number)
    resolve_failures(array)
    array.ranges.requested_sectors, array.ranges.suspend_all_requested = (0, 0), False
    array.ranges.suspend()
    end_s = time.monotonic() + STOP_LIMIT_S
    while True:
        try:
            array.admission.end_write_pending()
            array.stop()
            return
        except ArrayBusyError:  # A thread whose write was just unblocked still has the array open.
            if time.monotonic() >= end_s:
                raise
            time.sleep(0.05)


def resolve_failures(array: KernelArray) -> None:
    """Resolve every pending member failure as if the cluster had committed it."""
    for member in array.table.members.values():
        status = member.dir.flags
        refused = member.dir.unacknowledged_bad_blocks and "faulty" not in status
        if "blocked" in status or refused or member.gate_holds_io:
            if not array.table.is_last_in_sync_copy(member):
                array.failures.fail(member.device, TIMEOUT_S)
            array.failures.unblock(member.device)
    array.admission.activate()


def writes_no_superblock(array: TrialArray) -> str:
    area = array.disks.read_image(0, 0, SLOT_OFFSET_SECTORS * SECTOR)
    if area != bytes(len(area)):
        raise UnexpectedBehaviourError("md has written into the area of the superblock")
    kind = array.array.md.dir.read("metadata_version")
    return f"{kind}; the first write waited for `active`; no superblock was written"


def frozen_stays_frozen(array: TrialArray) -> str:
    array.set_all_bits()
    array.write_data(1, 2 * CHUNK_BYTES, b"d" * BLOCK)
    time.sleep(OBSERVATION_TIME_S)
    if array.read_data(1, 2 * CHUNK_BYTES, BLOCK) != b"d" * BLOCK:
        raise UnexpectedBehaviourError("md started a resync of a frozen array by itself")
    return f"nothing copied within {OBSERVATION_TIME_S:g} s although every chunk is dirty"


def suspended_range_blocks_writes(trial_array: TrialArray) -> str:
    array, inside, outside = trial_array.array, 32 * BLOCK, 64 * BLOCK
    began_s = time.monotonic()
    trial_array.suspend(inside // SECTOR, (inside + BLOCK) // SECTOR)
    took_ms = (time.monotonic() - began_s) * 1000
    writes = trial_array.start_writes([inside, outside], b"h")
    array.md.wait_until(
        lambda: outside in writes.acknowledged_offsets,
        "a write outside the suspended range was blocked",
    )
    read(array.md.device_path, inside, BLOCK)
    time.sleep(OBSERVATION_TIME_S)
    if inside in writes.acknowledged_offsets or trial_array.read_data(0, inside, 1) == b"h":
        raise UnexpectedBehaviourError("a write entered the suspended range")
    trial_array.suspend(0, 0)
    if not writes.join(TIMEOUT_S):
        raise DriverError("a write stayed blocked after its range was resumed")
    return (
        f"suspending a range took {took_ms:.0f} ms; the write inside waited, the one outside did "
        "not"
    )


def marked_chunks_are_copied(trial_array: TrialArray) -> str:
    array, chunks = trial_array.array, (3, 4, 17)
    for number in range(SIZE_SECTORS // BITMAP_CHUNK_SECTORS):
        trial_array.write_data(1, number * CHUNK_BYTES, b"d" * BLOCK)
    assert array.bitmap.slot is not None
    for chunk in chunks:
        array.bitmap.slot.set(chunk * BITMAP_CHUNK_SECTORS, (chunk + 1) * BITMAP_CHUNK_SECTORS)
    slots = [
        strip_header(trial_array.disks.read_image(number, SLOT_OFFSET_SECTORS, BLOCK))
        for number in (0, 1)
    ]
    on_disk = [list(raw.extents(bits, 4096)) for bits in slots]
    if not all({c for lo, hi in found for c in range(lo, hi)} >= set(chunks) for found in on_disk):
        raise UnexpectedBehaviourError(f"bitmap_set_bits {chunks} is not on the members: {on_disk}")
    scrub = ScrubRun(None, None, None, MapPolicy(lambda: True))
    sync = KernelSync(array, SyncKind.RESYNC, 0, lambda: None, scrub, is_crash_repair=False)
    sync.start()
    sync.copy_up_to(SIZE_SECTORS)
    sync.stop()
    copied = tuple(
        number
        for number in range(SIZE_SECTORS // BITMAP_CHUNK_SECTORS)
        if trial_array.read_data(1, number * CHUNK_BYTES, 1) == b"\0"
    )
    if set(copied) - {0} != set(chunks):  # The array's first write has marked chunk 0.
        raise UnexpectedBehaviourError(f"chunks {chunks} were marked, but {copied} were copied")
    return f"{len(chunks)} chunks marked, exactly these copied"


def failed_writes_wait(array: TrialArray) -> str:
    array.set_all_bits()  # Avoid bitmap writes, whose failure would let the data writes complete.
    disks, until = array.disks, array.array.md.wait_until
    second_chunk = DATA_OFFSET_SECTORS + BITMAP_CHUNK_SECTORS
    dead = Fault(DATA_OFFSET_SECTORS, second_chunk, dead=True)
    disks.set_faults(1, dead, Fault(second_chunk, disks.sectors, writes_fail=True))
    # Delay these writes until after the first error: md could acknowledge only such writes early.
    with disks.errors_postponed():
        late = array.start_writes(FAILING_OFFSETS[1:], b"f")
        until(
            lambda: array.second_member.dir.writes_in_flight >= FAILING_WRITE_COUNT - 1,
            "writes were not sent",
        )
        first = array.start_writes(FAILING_OFFSETS[:1], b"f")
        _await_failure(array)
    _expect_blocked(array, first, late)
    return (
        f"{FAILING_WRITE_COUNT} of {FAILING_WRITE_COUNT} failing writes waited until the member "
        "was unblocked"
    )


def gate_holds_errors(array: TrialArray) -> str:
    """Check that an error gate holds failed writes even if the bitmap write fails first."""
    array.disks.set_faults(1, Fault(0, array.disks.sectors, writes_fail=True))
    _expect_blocked(array, array.start_writes(FAILING_OFFSETS, b"f"))
    return (
        f"{FAILING_WRITE_COUNT} of {FAILING_WRITE_COUNT} writes waited behind a failing "
        "bitmap write"
    )


def guard_fails_writes(array: TrialArray) -> str:
    """Check that a guard turns a failed write into an error for its gate, and then works again."""
    gate, disks = array.second_member.gate, array.disks
    assert gate is not None
    guard = gate.device.guard
    path = str(DEV / (SYS / "dev/block" / guard.path).resolve().name)
    disks.set_faults(1, Fault(0, SLOT_OFFSET_SECTORS, writes_fail=True))
    failing = ParallelWrites(path, [0], b"f" * BLOCK)
    if not failing.join(TIMEOUT_S):
        raise DriverError("the guard did not end a write that had failed")
    if failing.acknowledged_offsets:
        raise UnexpectedBehaviourError("the guard acknowledged a write that had failed")
    disks.set_faults(1)
    guard.reset()
    retry = ParallelWrites(path, [0], b"g" * BLOCK)
    if not (retry.join(TIMEOUT_S) and retry.acknowledged_offsets):
        raise DriverError("the guard took no write after its reset")
    if disks.read_image(1, 0, BLOCK) != b"g" * BLOCK:
        raise UnexpectedBehaviourError("the guard acknowledged a write that the member lacks")
    return "a failed write returned an error; after a reset, the next one reached the member"


def _await_failure(array: TrialArray) -> None:
    array.array.md.wait_until(
        lambda: bool(array.array.table.pending_failure()),
        "md did not report the failure of a member",
    )


def _expect_blocked(trial_array: TrialArray, *batches: ParallelWrites) -> None:
    array = trial_array.array
    _await_failure(trial_array)
    time.sleep(OBSERVATION_TIME_S)
    if early := FAILING_WRITE_COUNT - sum(writes.pending_count for writes in batches):
        raise UnexpectedBehaviourError(
            f"{early} of {FAILING_WRITE_COUNT} writes that failed on one member returned before "
            "the member was unblocked"
        )
    resolve_failures(array)
    end_s = time.monotonic() + TIMEOUT_S
    while any(writes.pending_count for writes in batches) and time.monotonic() < end_s:
        array.admission.end_write_pending()
        time.sleep(0.005)
    if left := FAILING_WRITE_COUNT - sum(len(writes.acknowledged_offsets) for writes in batches):
        raise DriverError(f"{left} writes did not succeed after the member was unblocked")
    if any(trial_array.read_data(0, offset, BLOCK) != b"f" * BLOCK for offset in FAILING_OFFSETS):
        raise UnexpectedBehaviourError("an acknowledged write is missing on the working member")


CHECKS: Final[tuple[tuple[str, Check, bool], ...]] = (
    ("external metadata", writes_no_superblock, False),
    ("frozen stays frozen", frozen_stays_frozen, False),
    ("holds hold", suspended_range_blocks_writes, False),
    ("marked is copied", marked_chunks_are_copied, False),
    ("failed writes wait", failed_writes_wait, False),
    ("error gate", gate_holds_errors, True),
    ("guard", guard_fails_writes, True),
)
"""For each check: its name, its function, and whether its array has error gates."""
