"""`mdclusterd --self-test`: checks that this kernel's md behaves as the driver requires.

The checks need root. They build their own `KernelArray` on loop devices over temporary files, and
touch nothing else. docs/reference/KERNEL.md explains each check.
"""

import json
import os
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final

from mdcluster.core.model import BitmapMode, SyncKind
from mdcluster.md.driver import ArrayBusyError, DriverError
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.attached import Attached
from mdcluster.md.kernel.driver import MODULES
from mdcluster.md.kernel.failure import GatePolicy
from mdcluster.md.kernel.gates import Gates, has_multipath
from mdcluster.md.kernel.selftest_bench import (
    BITMAP_CHUNK_SECTORS,
    BLOCK,
    DATA_OFFSET_SECTORS,
    SECTOR,
    SLOT_SECTORS,
    Fault,
    TrialDisks,
    Writes,
    have,
    read,
    tool,
    trial_state,
)
from mdcluster.md.kernel.sync import KernelSync
from mdcluster.metadata import bitmap as raw
from mdcluster.metadata.slot import bits_of

SIZE_SECTORS: Final = 8192
DISKS: Final = 2
WRITES: Final = 16
LOOK_S: Final = 0.5
"""How long a check waits before it concludes that something does not happen."""
PATIENCE_S: Final = 10.0
CHECK_LIMIT_S: Final = 60.0
STOP_LIMIT_S: Final = 10.0
CHUNK_BYTES: Final = BITMAP_CHUNK_SECTORS * SECTOR
FAILING_OFFSETS: Final = range(0, WRITES * CHUNK_BYTES, CHUNK_BYTES)


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one check. `passed` is None if the check was skipped."""

    check: str
    passed: bool | None
    detail: str

    def __str__(self) -> str:
        word = {True: "ok", False: "FAILED", None: "skipped"}[self.passed]
        return f"{word:8}{self.check}: {self.detail}"


class Hung(Outcome):
    """The result of a check that never returned. md is stuck, so no further check can run."""


class MisbehavesError(DriverError):
    """md does not behave as the driver requires."""


def self_test() -> Iterator[Outcome]:
    """Run the checks and yield each outcome. Stop after a check that hangs."""
    if why := _cannot_try():
        yield Outcome("ground", False, why)
        return
    for name, check, breaks in CHECKS:
        if breaks and not have("dmsetup"):
            yield Outcome(name, None, "dmsetup is not installed, so disk errors cannot be injected")
            continue
        if check is gate_holds_errors and not has_multipath():
            yield Outcome(name, None, "this kernel has no dm-multipath; members get no gates")
            continue
        outcome = _in_time(name, check, breakable=have("dmsetup"))
        yield outcome
        if isinstance(outcome, Hung):
            return


def as_json(outcomes: Iterable[Outcome]) -> str:
    kernel = os.uname().release
    return json.dumps({"kernel": kernel, "checks": [asdict(o) for o in outcomes]}, indent=2)


def passed(outcomes: Iterable[Outcome]) -> bool:
    """Return whether no check failed and at least one check passed."""
    results = [outcome.passed for outcome in outcomes]
    return False not in results and True in results


def _cannot_try() -> str:
    if os.geteuid() != 0:
        return "run as root: the test creates arrays on loop devices"
    if not have("losetup"):
        return "losetup is not installed; install util-linux"
    try:
        if have("modprobe"):
            tool("modprobe", "-a", *MODULES)
    except DriverError as error:
        return f"this kernel has no md with raid1 and raid10: {error}"
    return ""


Check = Callable[["Bench"], str]


def _in_time(name: str, check: Check, *, breakable: bool) -> Outcome:
    """Run a check in a thread with a time limit, since a faulty kernel may never return."""
    late = f"md did not respond within {CHECK_LIMIT_S:g} s; restart this host"
    found: list[Outcome] = [Hung(name, False, late)]

    def work() -> None:
        try:
            with _bench(breakable=breakable, gated=check is gate_holds_errors) as bench:
                found[0] = Outcome(name, True, check(bench))
        except (DriverError, OSError) as error:
            found[0] = Outcome(name, False, str(error))

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    thread.join(CHECK_LIMIT_S)
    return found[0]

    # --- the test array ------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Bench:
    """A running raid1 that has completed its first write, and its disks."""

    disks: TrialDisks
    array: KernelArray

    @property
    def second(self) -> Attached:
        return list(self.array.table.members.values())[1]

    def data(self, number: int, offset_bytes: int, length_bytes: int) -> bytes:
        """Read from the data area of disk `number`, bypassing md."""
        at = DATA_OFFSET_SECTORS + offset_bytes // SECTOR
        return self.disks.get(number, at, length_bytes)

    def put(self, number: int, offset_bytes: int, data: bytes) -> None:
        self.disks.put(number, DATA_OFFSET_SECTORS + offset_bytes // SECTOR, data)

    def writes(self, offsets: Iterable[int], fill: bytes) -> Writes:
        return Writes(self.array.md.device_path, offsets, fill * BLOCK)

    def mark_all(self) -> None:
        slot = self.array.bitmap.slot
        assert slot is not None
        slot.set(0, self.array.md.geometry.array_sectors)

    def hold(self, lo_sectors: int, hi_sectors: int) -> None:
        self.array.ranges.held_sectors = (lo_sectors, hi_sectors)
        self.array.ranges.suspend()


@contextmanager
def _bench(*, breakable: bool, gated: bool = False) -> Iterator[Bench]:
    with tempfile.TemporaryDirectory(prefix="mdcluster-selftest-") as name:
        folder = Path(name)
        sectors = DATA_OFFSET_SECTORS + SIZE_SECTORS
        disks = TrialDisks(folder, DISKS, sectors, breakable=breakable)
        gates = Gates(GatePolicy(retry_ms=0), enabled=gated)
        try:
            bench = Bench(disks, start(disks, folder, gates=gates))
            try:
                yield bench
            finally:
                stop(bench.array, disks)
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
    gates: Gates | None = None,
) -> KernelArray:
    """Start and activate an array on `disks`, and complete its first write."""
    state = trial_state(size, level=level, disks=disks.count, name=f"trial{os.getpid()}")
    state = replace(state, bitmap=bitmap)
    array = KernelArray(state, read_only=False, notes_dir=folder / "notes", gates=gates)
    array.assemble({m.device: disks.path(m.number) for m in state.members}, SLOT_SECTORS)
    array.run()
    array.admission.activate()
    first = Writes(array.md.device_path, [0], b"\0" * BLOCK)
    array.md.until(lambda: array.md.write_pending, "the first write was not held in write-pending")
    if first.acknowledged:
        raise MisbehavesError("a write was acknowledged while the array was write-pending")
    array.admission.answer_write_pending()
    if not first.join(PATIENCE_S):
        raise MisbehavesError("`active` did not release the first write")
    return array


def stop(array: KernelArray, disks: TrialDisks) -> None:
    """Remove all faults, unblock all writes and stop the array, whatever state a check has left."""
    if disks.breakable:
        for number in range(disks.count):
            disks.set(number)
    release(array)
    array.ranges.held_sectors, array.ranges.all_held = (0, 0), False
    array.ranges.suspend()
    end_s = time.monotonic() + STOP_LIMIT_S
    while True:
        try:
            array.admission.answer_write_pending()
            array.stop()
            return
        except ArrayBusyError:  # A thread whose write was just unblocked still has the array open.
            if time.monotonic() >= end_s:
                raise
            time.sleep(0.05)


def release(array: KernelArray) -> None:
    """Resolve every pending member failure as if the cluster had committed it."""
    for member in array.table.members.values():
        status = member.dir.flags
        refused = member.dir.unacknowledged and "faulty" not in status
        if "blocked" in status or refused or member.held_at_gate:
            if not array.table.is_last_good(member):
                array.failures.fail(member.device, PATIENCE_S)
            array.failures.unblock(member.device)
    array.admission.activate()


# --- the checks --------------------------------------------------------------------------------


def external_metadata(bench: Bench) -> str:
    """Check that md writes no superblock. `start` has checked that the first write waits."""
    area = bench.disks.get(0, 0, SLOT_SECTORS * SECTOR)
    if area != bytes(len(area)):
        raise MisbehavesError("md has written into the area of the superblock")
    kind = bench.array.md.dir.read("metadata_version")
    return f"{kind}; the first write waited for `active`; no superblock was written"


def frozen_stays_frozen(bench: Bench) -> str:
    """Check that a frozen array copies nothing, even if its members differ and all bits are set."""
    bench.mark_all()
    bench.put(1, 2 * CHUNK_BYTES, b"d" * BLOCK)
    time.sleep(LOOK_S)
    if bench.data(1, 2 * CHUNK_BYTES, BLOCK) != b"d" * BLOCK:
        raise MisbehavesError("md started a resync of a frozen array by itself")
    return f"nothing copied within {LOOK_S:g} s although every chunk is dirty"


def holds_hold(bench: Bench) -> str:
    """Check that writes to a suspended range wait, and that reads and other writes do not."""
    array, inside, outside = bench.array, 32 * BLOCK, 64 * BLOCK
    began_s = time.monotonic()
    bench.hold(inside // SECTOR, (inside + BLOCK) // SECTOR)
    took_ms = (time.monotonic() - began_s) * 1000
    writes = bench.writes([inside, outside], b"h")
    array.md.until(
        lambda: outside in writes.acknowledged, "a write outside the suspended range was blocked"
    )
    read(array.md.device_path, inside, BLOCK)
    time.sleep(LOOK_S)
    if inside in writes.acknowledged or bench.data(0, inside, 1) == b"h":
        raise MisbehavesError("a write entered the suspended range")
    bench.hold(0, 0)
    if not writes.join(PATIENCE_S):
        raise MisbehavesError("a write stayed blocked after its range was resumed")
    return (
        f"suspending a range took {took_ms:.0f} ms; the write inside waited, the one outside did "
        "not"
    )


def marked_is_copied(bench: Bench) -> str:
    """Check that md copies exactly the chunks that `bitmap_set_bits` has marked."""
    array, chunks = bench.array, (3, 4, 17)
    for number in range(SIZE_SECTORS // BITMAP_CHUNK_SECTORS):
        bench.put(1, number * CHUNK_BYTES, b"d" * BLOCK)
    assert array.bitmap.slot is not None
    for chunk in chunks:
        array.bitmap.slot.set(chunk * BITMAP_CHUNK_SECTORS, (chunk + 1) * BITMAP_CHUNK_SECTORS)
    slots = [bits_of(bench.disks.get(number, SLOT_SECTORS, BLOCK)) for number in (0, 1)]
    on_disk = [list(raw.extents(bits, 4096)) for bits in slots]
    if not all({c for lo, hi in found for c in range(lo, hi)} >= set(chunks) for found in on_disk):
        raise MisbehavesError(f"bitmap_set_bits {chunks} is not on the members: {on_disk}")
    sync = KernelSync(array, SyncKind.RESYNC, 0, lambda: None)
    sync.start()
    sync.limit(SIZE_SECTORS)
    sync.stop()
    copied = tuple(
        number
        for number in range(SIZE_SECTORS // BITMAP_CHUNK_SECTORS)
        if bench.data(1, number * CHUNK_BYTES, 1) == b"\0"
    )
    if set(copied) - {0} != set(chunks):  # The array's first write has marked chunk 0.
        raise MisbehavesError(f"chunks {chunks} were marked, but {copied} were copied")
    return f"{len(chunks)} chunks marked, exactly these copied"


def failed_writes_wait(bench: Bench) -> str:
    """Check that all writes that fail on a member wait until the member is unblocked."""
    bench.mark_all()  # Without an error gate, a failing bitmap write would let the writes complete.
    disks, until = bench.disks, bench.array.md.until
    second_chunk = DATA_OFFSET_SECTORS + BITMAP_CHUNK_SECTORS
    dead = Fault(DATA_OFFSET_SECTORS, second_chunk, dead=True)
    disks.set(1, dead, Fault(second_chunk, disks.sectors, writes_fail=True))
    # Only writes that are in flight at the first error, and fail later, could complete early.
    with disks.errors_postponed():
        late = bench.writes(FAILING_OFFSETS[1:], b"f")
        until(lambda: bench.second.dir.writes_in_flight >= WRITES - 1, "writes were not sent")
        first = bench.writes(FAILING_OFFSETS[:1], b"f")
        _await_failure(bench)
    _expect_blocked(bench, first, late)
    return f"{WRITES} of {WRITES} failing writes waited until the member was unblocked"


def gate_holds_errors(bench: Bench) -> str:
    """Check that an error gate holds failed writes even if the bitmap write fails first."""
    bench.disks.set(1, Fault(0, bench.disks.sectors, writes_fail=True))
    _expect_blocked(bench, bench.writes(FAILING_OFFSETS, b"f"))
    return f"{WRITES} of {WRITES} writes waited behind a failing bitmap write"


def _await_failure(bench: Bench) -> None:
    bench.array.md.until(
        lambda: bool(bench.array.table.held_by_failure()),
        "md did not report the failure of a member",
    )


def _expect_blocked(bench: Bench, *batches: Writes) -> None:
    array = bench.array
    _await_failure(bench)
    time.sleep(LOOK_S)
    if early := WRITES - sum(writes.waiting for writes in batches):
        raise MisbehavesError(
            f"{early} of {WRITES} writes that failed on one member returned before the member was "
            "unblocked"
        )
    release(array)
    end_s = time.monotonic() + PATIENCE_S
    while any(writes.waiting for writes in batches) and time.monotonic() < end_s:
        array.admission.answer_write_pending()
        time.sleep(0.005)
    if left := WRITES - sum(len(writes.acknowledged) for writes in batches):
        raise MisbehavesError(f"{left} writes did not succeed after the member was unblocked")
    if any(bench.data(0, offset, BLOCK) != b"f" * BLOCK for offset in FAILING_OFFSETS):
        raise MisbehavesError("an acknowledged write is missing on the working member")


CHECKS: Final[tuple[tuple[str, Check, bool], ...]] = (
    ("external metadata", external_metadata, False),
    ("frozen stays frozen", frozen_stays_frozen, False),
    ("holds hold", holds_hold, False),
    ("marked is copied", marked_is_copied, False),
    ("failed writes wait", failed_writes_wait, True),
    ("error gate", gate_holds_errors, True),
)
"""For each check: its name, its function, and whether it injects disk errors."""
