"""Measurements of stock kernels at the limits that `RISKS.md` and `LIMITS.md` describe.

Each test prints its figures and asserts the behaviour observed on Linux 6.1 and 6.12, good or bad,
so that a different kernel is noticed. `MEASURE_ROUNDS=25` repeats the races more often.
"""

import os
import random
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from mdcluster.core.model.array import BitmapMode
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.device.array_device import kernel_version
from mdcluster.md.kernel.linux.ioctl import MdDevice
from mdcluster.md.kernel.parts.read_policy import READ_ERRORS_MAX
from mdcluster.md.kernel.selftest.checks import TrialArray, start, stop
from mdcluster.md.kernel.selftest.fixtures import (
    BLOCK,
    DATA_OFFSET_SECTORS,
    SLOT_OFFSET_SECTORS,
    Fault,
    ParallelWrites,
    TrialDisks,
    read,
    run_tool,
    write,
)
from mdcluster.metadata import bitmap as raw
from mdcluster.metadata.bitmap_slot import strip_header
from mdcluster.metadata.superblock import SECTOR
from tests.support.md_builders import make_watcher

SIZE_SECTORS = 32768
END = DATA_OFFSET_SECTORS + SIZE_SECTORS
CHUNK = 65536
WRITES = 16
ROUNDS = int(os.environ.get("MEASURE_ROUNDS", "3"))
OBSERVE_S = 1.0
LEVELS = pytest.mark.parametrize("level", [1, 10])
CHUNK_OFFSETS = [number * CHUNK for number in range(WRITES)]  # one byte offset in each bitmap chunk
FAIL_DELAY_MS = 200  # This delay lets all writes get in flight before the first write fails.
METADATA_WRITES_FAIL = Fault(0, DATA_OFFSET_SECTORS, writes_fail=True, write_delay_ms=FAIL_DELAY_MS)
DATA_WRITES_FAIL = Fault(DATA_OFFSET_SECTORS, END, writes_fail=True, write_delay_ms=FAIL_DELAY_MS)
ALL_WRITES_FAIL = Fault(0, END, writes_fail=True, write_delay_ms=FAIL_DELAY_MS)
Make = Callable[..., TrialArray]


@pytest.fixture(scope="module")
def disks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TrialDisks]:
    subprocess.run(["modprobe", "-a", "raid1", "raid10"], check=True)
    made = TrialDisks(tmp_path_factory.mktemp("disks"), 2, END)
    yield made
    made.close()


@pytest.fixture
def make(disks: TrialDisks, tmp_path: Path) -> Iterator[Make]:
    """A factory that stops the previous array, and starts a new array of the given level."""
    running: list[KernelArray] = []

    def clear() -> None:
        while running:
            stop(running.pop(), disks)
        for number in range(disks.count):
            disks.write_image(number, 0, bytes(END * SECTOR))

    def one(level: int, bitmap: BitmapMode = BitmapMode.INTERNAL) -> TrialArray:
        clear()
        running.append(start(disks, tmp_path, level=level, size=SIZE_SECTORS, bitmap=bitmap))
        return TrialArray(disks, running[0])

    yield one
    clear()


def print_figure(text: str) -> None:
    """Print a measurement together with the kernel's version."""
    print(f"\nfigure: Linux {os.uname().release}: {text}", flush=True)


# --- writes that fail ---------------------------------------------------------------------------


@LEVELS
def test_a_failing_bitmap_page_lets_writes_through(make: Make, level: int) -> None:
    """md marks the member faulty at once, and then ignores errors of writes in flight to it."""
    acknowledged = []
    for _ in range(max(4, ROUNDS)):
        bench = make(level)
        bench.disks.set_faults(1, METADATA_WRITES_FAIL)
        writes = bench.start_writes(CHUNK_OFFSETS, b"x")
        time.sleep(OBSERVE_S)
        assert bench.second_member.dir.flags >= {"faulty", "blocked"}
        acknowledged.append(len(writes.acknowledged_offsets))
    print_figure(
        f"raid{level}, a bitmap page fails: {acknowledged} of {WRITES} acknowledged unreleased"
    )
    assert sum(acknowledged) > 0


@LEVELS
@pytest.mark.parametrize(
    "fault",
    [METADATA_WRITES_FAIL, DATA_WRITES_FAIL, ALL_WRITES_FAIL],
    ids=["pages", "data", "both"],
)
def test_failed_writes_block_if_no_bitmap_write_is_needed(
    make: Make, level: int, fault: Fault
) -> None:
    bench = make(level)
    bench.set_all_bits()
    bench.disks.set_faults(1, fault)
    writes = bench.start_writes(CHUNK_OFFSETS, b"x")
    time.sleep(OBSERVE_S)
    failed = sorted(bench.second_member.dir.flags & {"faulty", "blocked"})
    if fault is METADATA_WRITES_FAIL:  # All bits are already set, so md writes no bitmap page.
        assert (len(writes.acknowledged_offsets), failed) == (WRITES, [])
    else:
        assert (len(writes.acknowledged_offsets), failed) == (0, ["blocked"])


@LEVELS
def test_a_full_list_of_bad_blocks_lets_writes_through(make: Make, level: int) -> None:
    """md lists up to 512 bad extents, then fails the member and acknowledges later failures."""
    bench = make(level)
    bench.set_all_bits()
    for number in range(512):
        bench.second_member.dir.write("bad_blocks", f"{END - 4096 + 4 * number} 1")
    half = DATA_OFFSET_SECTORS + 8 * CHUNK // SECTOR
    late = Fault(half, END, writes_fail=True, write_delay_ms=10 * FAIL_DELAY_MS)
    bench.disks.set_faults(
        1, Fault(DATA_OFFSET_SECTORS, half, writes_fail=True, write_delay_ms=FAIL_DELAY_MS), late
    )
    writes = bench.start_writes(CHUNK_OFFSETS, b"x")
    bench.array.md.wait_until(
        lambda: "faulty" in bench.second_member.dir.flags, "the member is not faulty"
    )
    time.sleep(10 * FAIL_DELAY_MS / 1000 + OBSERVE_S)
    assert bench.second_member.dir.flags >= {"faulty", "blocked"}
    soon = [offset for offset in writes.acknowledged_offsets if offset < 8 * CHUNK]
    print_figure(
        f"raid{level}, list full: {len(writes.acknowledged_offsets) - len(soon)} of 8 "
        "late ones through"
    )
    assert writes.acknowledged_offsets
    # Heal the disk, or md would slowly retry each write sector by sector.
    bench.disks.set_faults(1)
    bench.array.failures.fail(bench.second_member.device, 1)
    bench.array.failures.unblock(bench.second_member.device)
    bench.array.admission.activate()
    bench.array.md.wait_until(lambda: writes_completed(bench, writes), "the writes wait")
    assert bench.start_writes(CHUNK_OFFSETS, b"y").join(7), (
        "what has no room in the list is waited for"
    )


def writes_completed(bench: TrialArray, writes: ParallelWrites) -> bool:
    """Clear any write-pending state, and return whether all writes have completed."""
    bench.array.admission.end_write_pending()
    return not writes.pending_count


@LEVELS
def test_raid10_waits_for_bad_blocks_of_a_faulty_member(make: Make, level: int) -> None:
    """`-blocked` is not enough: write errors must be cleared too (raid10.c, wait_blocked_dev)."""
    bench = make(level)
    bench.set_all_bits()
    bench.disks.set_faults(1, DATA_WRITES_FAIL)
    first = bench.start_writes([0], b"x")
    bench.array.md.wait_until(lambda: bool(bench.array.table.pending_failure()), "no failure")
    time.sleep(OBSERVE_S)  # md retries the write sector by sector.
    bench.array.failures.fail(bench.second_member.device, 1)
    bench.second_member.dir.write("state", "-blocked")
    bench.array.admission.activate()
    bench.array.md.wait_until(lambda: writes_completed(bench, first), "the write waits")
    assert bench.second_member.dir.unacknowledged_bad_blocks
    again = bench.start_writes([0], b"y")
    assert again.join(7) == (level == 1)
    bench.array.failures.unblock(bench.second_member.device)
    assert again.join(7)


def test_reads_are_pinned_again_once_failed_writes_are_unblocked(make: Make) -> None:
    """Changing write-mostly waits for writes in flight, so it hangs while writes are blocked."""
    bench = make(1)
    bench.set_all_bits()
    bench.array.reads.apply()
    first = next(iter(bench.array.table.members.values()))
    bench.disks.set_faults(0, DATA_WRITES_FAIL)
    writes = bench.start_writes(CHUNK_OFFSETS, b"x")
    bench.array.md.wait_until(lambda: bool(bench.array.table.pending_failure()), "no failure")
    # Heal the disk, or md would slowly retry each write sector by sector.
    bench.disks.set_faults(0)
    bench.array.failures.fail(first.device, 1)
    bench.array.reads.apply()
    assert not writes.acknowledged_offsets
    bench.array.failures.unblock(first.device)
    bench.array.admission.activate()
    bench.array.md.wait_until(lambda: writes_completed(bench, writes), "the writes wait")
    assert bench.array.reads.pinned
    assert "write_mostly" not in bench.second_member.dir.flags


def test_a_failing_write_is_repeated_by_sectors(make: Make) -> None:
    """md's thread retries the write one logical block at a time (raid1.c, narrow_write_error)."""
    bench = make(1)
    bench.set_all_bits()
    before = writes_of(bench, 1)
    bench.disks.set_faults(1, Fault(DATA_OFFSET_SECTORS, END, writes_fail=True))
    writes = ParallelWrites(bench.array.md.device_path, [0], b"x" * CHUNK)
    time.sleep(OBSERVE_S)
    requests, sectors = (new - old for new, old in zip(writes_of(bench, 1), before, strict=True))
    print_figure(f"a failing write of 64 KiB: {requests} requests, {sectors} sectors on the member")
    assert not writes.acknowledged_offsets
    assert (requests, sectors) == (1 + CHUNK // SECTOR, 2 * CHUNK // SECTOR)


def writes_of(bench: TrialArray, number: int) -> tuple[int, int]:
    """Return the numbers of write requests and of written sectors of a member."""
    member = list(bench.array.table.members.values())[number]
    words = (member.dir.block_dir / "stat").read_text().split()
    return int(words[4]), int(words[6])


# --- the bitmap ---------------------------------------------------------------------------------


@LEVELS
def test_whether_bits_are_on_disk_before_the_writes(make: Make, level: int) -> None:
    """Since Linux 6.5, a write does not wait for a bitmap page that another thread is writing."""
    early = []
    for _ in range(max(3, ROUNDS)):
        bench = make(level)
        for number in (0, 1):
            bench.disks.set_faults(number, Fault(0, DATA_OFFSET_SECTORS, write_delay_ms=700))
        writes = bench.start_writes(CHUNK_OFFSETS[:6], b"x")
        time.sleep(0.5)
        done = list(writes.acknowledged_offsets)
        slots = [
            strip_header(bench.disks.read_image(n, SLOT_OFFSET_SECTORS, BLOCK)) for n in (0, 1)
        ]
        set_bits = {
            c for slot in slots for lo, hi in raw.extents(slot, 4096) for c in range(lo, hi)
        }
        early.append(len([offset for offset in done if offset // CHUNK not in set_bits]))
        assert writes.join(60)
    print_figure(f"raid{level}: {early} of 6 acknowledged with their bit on no member")
    # On every kernel, the write that flushes the bitmap page waits for it.
    assert max(early) <= (0 if kernel_version() < (6, 5) else 5)


@LEVELS
def test_no_bitmap_closes_limit_1(make, level):
    """Faults that cause early acknowledgements with a bitmap cause none without a bitmap."""
    for fault in (METADATA_WRITES_FAIL, *[ALL_WRITES_FAIL] * ROUNDS):
        bench = make(level, BitmapMode.NONE)
        bench.disks.set_faults(1, fault)
        writes = bench.start_writes(CHUNK_OFFSETS, b"x")
        if fault is METADATA_WRITES_FAIL:
            assert writes.join(60) and len(writes.acknowledged_offsets) == WRITES
            assert not bench.second_member.dir.flags & {"faulty", "blocked"}
        else:
            time.sleep(OBSERVE_S)
            assert not writes.acknowledged_offsets and "faulty" not in bench.second_member.dir.flags


@LEVELS
def test_no_bitmap_closes_limit_2(make, level):
    """Without a bitmap, md writes only data, so there is no bitmap page to overtake."""
    bench = make(level, BitmapMode.NONE)
    for number in (0, 1):
        bench.disks.set_faults(number, Fault(0, DATA_OFFSET_SECTORS, write_delay_ms=700))
    before = [writes_of(bench, number)[1] for number in (0, 1)]
    assert bench.start_writes(CHUNK_OFFSETS, b"x").join(60)
    for number in (0, 1):
        assert writes_of(bench, number)[1] - before[number] == WRITES * BLOCK // SECTOR
        assert not any(bench.disks.read_image(number, 0, DATA_OFFSET_SECTORS * SECTOR))


# --- reads that fail ----------------------------------------------------------------------------


def race_read_repair(bench: TrialArray) -> tuple[bytes, bytes]:
    """Write as another host while md repairs a read error. Return each member's first byte."""
    old, new = b"o" * BLOCK, b"n" * BLOCK
    for number in (0, 1):
        bench.write_data(number, 0, old)
    at = DATA_OFFSET_SECTORS
    if bench.array.md.geometry.level == 1:
        bench.second_member.dir.write("state", "writemostly")  # This directs reads to member 0.
    bench.disks.set_faults(0, Fault(at, at + 8, reads_fail=True, write_delay_ms=500))
    reader = threading.Thread(target=read, args=(bench.array.md.device_path, 0, BLOCK), daemon=True)
    reader.start()
    time.sleep(0.25)
    for number in (0, 1):
        bench.write_data(number, 0, new)
    reader.join(10)
    time.sleep(0.5)
    return bench.read_data(0, 0, 1), bench.read_data(1, 0, 1)


def without_read_workarounds(bench: TrialArray) -> TrialArray:
    """Undo the driver's work-arounds for read errors, which restores md's default behaviour."""
    bench.array.md.dir.write("max_read_errors", READ_ERRORS_MAX)
    for member in bench.array.table.members.values():
        member.set_flag("failfast", "failfast", on=False)
        member.set_flag("writemostly", "write_mostly", on=False)
    return bench


@LEVELS
def test_a_read_repair_undoes_another_hosts_write(make: Make, level: int) -> None:
    """md repairs the block with data that it read from the mirror before the other host wrote."""
    bench = without_read_workarounds(make(level))
    assert race_read_repair(bench) == (b"o", b"n")


@LEVELS
def test_no_block_is_rewritten_where_read_errors_fail_the_member(make: Make, level: int) -> None:
    """`max_read_errors = 0` prevents the rewrite, but raid1 ignores it before Linux 6.8."""
    bench = without_read_workarounds(make(level))
    bench.array.md.dir.write("max_read_errors", 0)
    left = race_read_repair(bench)
    if level == 1 and kernel_version() < (6, 8):
        assert left == (b"o", b"n")
    else:
        assert left == (b"n", b"n")
        assert next(iter(bench.array.table.members.values())).dir.flags >= {"faulty", "blocked"}


@LEVELS
def test_the_driver_lets_no_block_be_rewritten(make: Make, level: int) -> None:
    bench = make(level)
    assert race_read_repair(bench) == (b"n", b"n")
    assert next(iter(bench.array.table.members.values())).dir.flags >= {"faulty", "blocked"}


@LEVELS
@pytest.mark.parametrize("mostly", [False, True], ids=["failfast", "failfast+writemostly"])
def test_failfast_prevents_read_repair_but_acknowledges_failed_writes(
    make: Make, level: int, mostly: bool
) -> None:
    """With failfast, md blocks a failed write only on a write-mostly member of a raid1."""

    def set_flags(bench: TrialArray) -> None:
        without_read_workarounds(bench)
        for member in bench.array.table.members.values():
            member.dir.write("state", "failfast")
            if mostly:
                member.dir.write("state", "writemostly")

    bench = make(level)
    set_flags(bench)
    assert race_read_repair(bench) == (b"n", b"n")
    bench = make(level)
    bench.set_all_bits()
    set_flags(bench)
    bench.disks.set_faults(1, DATA_WRITES_FAIL)
    writes = bench.start_writes(CHUNK_OFFSETS, b"x")
    time.sleep(OBSERVE_S)
    through = f"{len(writes.acknowledged_offsets)} of {WRITES} failing writes through"
    print_figure(f"raid{level}, failfast, writemostly={mostly}: {through}")
    assert bool(writes.acknowledged_offsets) == (not mostly or level == 10)


# --- races --------------------------------------------------------------------------------------


def writers(bench: TrialArray, count: int, ended: threading.Event) -> list[threading.Thread]:
    """Start threads that write random blocks until `ended` is set or a write fails."""

    def work(seed: int) -> None:
        place = random.Random(seed)
        blocks = bench.array.md.geometry.array_sectors * SECTOR // BLOCK
        try:
            while not ended.is_set():
                write(
                    bench.array.md.device_path, place.randrange(blocks) * BLOCK, os.urandom(BLOCK)
                )
        except OSError:
            return

    made = [threading.Thread(target=work, args=(n,), daemon=True) for n in range(count)]
    for thread in made:
        thread.start()
    return made


@pytest.mark.parametrize("preempt", ["voluntary", "full"])
def test_no_write_lands_in_a_suspended_range(make: Make, preempt: str) -> None:
    switch = Path("/sys/kernel/debug/sched/preempt")
    if not switch.exists():
        subprocess.run(["mount", "-t", "debugfs", "debugfs", "/sys/kernel/debug"], check=True)
    before = switch.read_text().partition("(")[2].partition(")")[0]
    bench, ended, inside = make(1), threading.Event(), 0
    bench.set_all_bits()
    place = random.Random(1)
    try:
        switch.write_text(preempt)
        writers(bench, 6, ended)
        for _ in range(10 * ROUNDS):
            lo = place.randrange(SIZE_SECTORS - 8192)
            bench.suspend(lo, lo + 8192)
            first = bench.read_data(0, lo * SECTOR, 8192 * SECTOR)
            time.sleep(0.01)
            inside += first != bench.read_data(0, lo * SECTOR, 8192 * SECTOR)
            inside += first != bench.read_data(1, lo * SECTOR, 8192 * SECTOR)
    finally:
        ended.set()
        bench.suspend(0, 0)
        switch.write_text(before)
    print_figure(f"preempt={preempt}: {10 * ROUNDS} moves, {inside} holds with a write inside")
    assert inside == 0


@pytest.mark.parametrize("rule", [True, False], ids=["rule", "control"])
def test_guarded_activation_unblocks_no_failed_write(make: Make, rule: bool) -> None:
    """The control activates the array at every write-pending, and must lose acknowledged writes."""
    lost = 0
    for number in range(ROUNDS):
        bench, ended = make(1), threading.Event()
        bench.set_all_bits()
        acknowledged = [0] * WRITES
        threads = [
            threading.Thread(target=count_up, args=(bench, n, acknowledged, ended), daemon=True)
            for n in range(WRITES)
        ]
        watch = make_watcher(bench.array, lambda *_: None)
        if rule:
            watch.start()
        else:
            threading.Thread(
                target=activate_blindly, args=(bench.array, ended), daemon=True
            ).start()
        for thread in threads:
            thread.start()
        time.sleep(random.Random(number).uniform(0.1, 0.3))
        hi = DATA_OFFSET_SECTORS + 128 * (3 + 4 * (number % 4))
        bad = Fault(DATA_OFFSET_SECTORS, hi, writes_fail=True, write_delay_ms=50 * (number % 3))
        bench.disks.set_faults(1, bad)
        time.sleep(1.2)
        done = list(acknowledged)
        there = [int.from_bytes(bench.read_data(1, n * CHUNK, 8), "little") for n in range(WRITES)]
        lost += sum(max(0, d - t) for d, t in zip(done, there, strict=True))
        ended.set()
        watch.stop()
    print_figure(
        f"{'rule' if rule else 'control'}: {lost} writes acknowledged that one member lacks"
    )
    assert (lost == 0) == rule


def count_up(bench: TrialArray, number: int, done: list[int], ended: threading.Event) -> None:
    """Keep rewriting one block with a rising counter, and record the last value in `done`."""
    value = 0
    try:
        while not ended.is_set():
            value += 1
            data = value.to_bytes(8, "little") * (BLOCK // 8)
            write(bench.array.md.device_path, number * CHUNK, data)
            done[number] = value
    except OSError:
        return


def activate_blindly(array: KernelArray, ended: threading.Event) -> None:
    while not ended.is_set():
        if array.md.write_pending:
            array.md.dir.write("array_state", "active")
        time.sleep(0.002)


# --- flushes and discards -----------------------------------------------------------------------


@LEVELS
def test_flushes_reach_every_member_and_discards_wait_in_suspended_ranges(
    make: Make, level: int
) -> None:
    bench = make(level)
    path = bench.array.md.device_path
    write(path, 0, b"z" * CHUNK)
    before = [flushes_of(bench.disks.loop_device(n)) for n in (0, 1)]
    fd = os.open(path, os.O_RDWR)
    os.fsync(fd)
    os.close(fd)
    assert all(flushes_of(bench.disks.loop_device(n)) > before[n] for n in (0, 1))
    bench.suspend(0, 256)
    discard = subprocess.Popen(["blkdiscard", "--length", str(CHUNK), path])
    time.sleep(OBSERVE_S)
    assert discard.poll() is None
    assert bench.read_data(0, 0, 1) == b"z"
    bench.suspend(0, 0)
    assert discard.wait(20) == 0
    assert bench.read_data(0, 0, CHUNK) == bench.read_data(1, 0, CHUNK) == bytes(CHUNK)


def flushes_of(device: str) -> int:
    """Return the flush count (Documentation/block/stat.rst). Only request-based devices count."""
    return int(Path(f"/sys/block/{Path(device).name}/stat").read_text().split()[15])


@LEVELS
def test_a_discard_that_fails_on_one_member_is_no_failure(make: Make, level: int) -> None:
    """md ignores the error, so the members then differ in the discarded range."""
    bench = make(level)
    write(bench.array.md.device_path, 0, b"z" * CHUNK)
    bench.disks.set_faults(1, DATA_WRITES_FAIL)
    run_tool("blkdiscard", "--length", str(CHUNK), bench.array.md.device_path)
    assert not bench.array.table.pending_failure()
    assert (bench.read_data(0, 0, 1), bench.read_data(1, 0, 1)) == (b"\0", b"z")


# --- mdadm --------------------------------------------------------------------------------------

GET_ARRAY_INFO, GET_DISK_INFO = 0x80480911, 0x80140912  # md_u.h
DISK_FAULTY, DISK_SYNC = 1 << 0, 1 << 2  # md_p.h


def test_the_ioctls_agree_with_sysfs(make: Make) -> None:
    bench = make(10)
    members = list(bench.array.table.members.values())
    with MdDevice(bench.array.md.device_path) as opened:
        info = struct.unpack("=18i", opened._call(GET_ARRAY_INFO, bytes(72)))
        asked = (struct.pack("=5i", number, 0, 0, 0, 0) for number in range(2))
        disks = [struct.unpack("=5i", opened._call(GET_DISK_INFO, one)) for one in asked]
    level, size_kib, _, raid_disks = info[4:8]  # mdu_array_info_t
    active_disks, _, failed_disks, _, layout, chunk_bytes = info[12:]
    assert (level, raid_disks, active_disks, failed_disks) == (10, 2, 2, 0)
    assert (layout, chunk_bytes) == (0x102, CHUNK)
    assert size_kib == SIZE_SECTORS // 2
    devices = [(major, minor) for _, major, minor, _, _ in disks]  # mdu_disk_info_t
    assert sorted(devices) == sorted(m.disk_number for m in members)
    assert all(state & DISK_SYNC and not state & DISK_FAULTY for *_, state in disks)


def test_mdadm_cannot_change_a_running_array(make: Make) -> None:
    """mdadm can inspect the array, but cannot change its members."""
    bench = make(1)
    path, member = bench.array.md.device_path, bench.disks.path(1)
    before = [m.dir.flags for m in bench.array.table.members.values()]
    for words, rc in (
        (("--detail", path), 0),
        (("--detail", "--scan"), 0),
        (("--incremental", member), 1),
        (("--assemble", "/dev/md88", bench.disks.path(0), member), 1),
        (("--zero-superblock", member), 2),
        ((path, "--fail", member), 1),
        ((path, "--remove", member), 1),
        (("--grow", path, "--raid-devices=3"), 1),
    ):
        done = subprocess.run(["mdadm", *words], capture_output=True, check=False)
        assert done.returncode == rc, (words, done)
    assert [m.dir.flags for m in bench.array.table.members.values()] == before
    assert bench.array.md.dir.read("sync_action") == "frozen"
