"""With error gates, md acknowledges no write before a member's failure is committed.

The daemon is stopped (SIGSTOP) before the member breaks, so nothing can be committed. A write that
completes meanwhile and is missing on that member was acknowledged early. So was any flush that
completes. As controls, the same faults run without error gates.
"""

import signal
import time

import pytest

from tests.vm.cluster import gates
from tests.vm.cluster.gate_rig import CHUNK_BLOCKS, ErrorGateRig
from tests.vm.conftest import MD_STATE
from tests.vm.lab import Disk

LAB = {"nodes": 1, "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 5))}
WATCH_S = 2.0
"""How long blocked I/O is watched. Without error gates, early acknowledgements come at once."""

# These are block numbers on the member. They are not adjacent, or md would merge the bad extents.
WRITTEN = range(0, 64, 8)
MANY = range(64, 1264, 2)
IN_FLIGHT = range(1280, 1296, 2)
LATE = range(1312, 1328, 2)
CLEAN = [range(first, first + 16 * CHUNK_BLOCKS, CHUNK_BLOCKS) for first in (1536, 2048)]
"""Two sets of blocks, each in 16 bitmap chunks that no other test writes to."""


def bitmap_write_fails(rig, blocks=CLEAN[0]):
    """md fails the member at once, and completes the writes that waited for their bits."""
    rig.fault.arm((0, {"write": "first"}), (rig.sector(0), {}))
    batch = rig.submit("write", blocks)
    rig.cluster.until(batch.has_entered_the_kernel, "the writes are submitted")
    rig.cluster.until(lambda: rig.fault.in_flight()[1] > 0, "the bitmap write hangs")
    rig.fault.fail("first")


def flush_fails(rig):
    """md ignores the result of a flush."""
    rig.fault.arm((0, {"flush": "first"}))
    rig.fault.fail("first")
    rig.flush()


def read_fails_under_writes(rig):
    """md fails the member because of the read. raid1 before Linux 6.8 then completes the writes in
    flight. raid10 completes the writes that arrived while it handled the error."""
    rig.fault.arm((0, {}), (rig.sector(0), {"read": "first", "write": "second"}))
    rig.submit("read", WRITTEN)
    rig.cluster.until(lambda: rig.fault.in_flight()[0] > 0, "a read hangs")
    rig.submit("write", IN_FLIGHT)
    rig.cluster.until(lambda: rig.fault.in_flight()[1] >= len(IN_FLIGHT), "the writes hang")
    rig.fault.fail("first")
    rig.cluster.until(lambda: rig.fault.in_flight()[0] == 0, "the read has failed")
    rig.cluster.until(rig.submit("write", LATE).has_entered_the_kernel, "more writes arrive")
    rig.fault.fail("second")


def many_writes_fail(rig):
    """md fails the member at its 513th bad extent, and completes the writes that fail later."""
    first, second = rig.sector(0), rig.sector(IN_FLIGHT[0])
    rig.fault.arm((0, {}), (first, {"write": "first"}), (second, {"write": "second"}))
    blocks = [*MANY, *IN_FLIGHT]
    rig.submit("write", blocks)
    rig.cluster.until(lambda: rig.fault.in_flight()[1] >= len(blocks), "the writes hang")
    rig.fault.fail("first")
    if not rig.gated:
        rig.cluster.until(rig.md_failed_a_member, "md's list of bad blocks is full")
    rig.fault.fail("second")


FAULTS = {
    "bitmap": bitmap_write_fails,
    "flush": flush_fails,
    "read": read_fails_under_writes,
    "600-writes": many_writes_fail,
}
CASES = [pytest.param(lvl, name, id=f"raid{lvl}-{name}") for lvl in (1, 10) for name in FAULTS]


@pytest.fixture(scope="module")
def shared_rig(booted_lab):
    return ErrorGateRig(booted_lab)


@pytest.fixture
def rig(shared_rig, lab):
    yield shared_rig
    print(shared_rig.cluster.logs(60))
    print(shared_rig.guest.run(f"dmsetup status --noflush; {MD_STATE}", check=False).out)


def stop_the_daemon(rig, *, gated, level):
    rig.begin(gated, level)
    rig.wait(rig.submit("write", WRITTEN))

    def is_stopped_with_writes_flowing():
        # After the last test's recovery, the daemon suspends writes to drop md's stale marks.
        rig.cluster.freeze(rig.guest.name)
        is_flowing = rig.guest.run("cat /sys/block/md_data/md/suspend_hi").out == "0\n"
        if not is_flowing:
            continue_the_daemon(rig)
        return is_flowing

    rig.cluster.until(is_stopped_with_writes_flowing, "no write is suspended")


def continue_the_daemon(rig):
    rig.cluster.daemons[rig.guest.name].signal(signal.SIGCONT)


def assert_io_blocked(rig):
    time.sleep(WATCH_S)
    assert rig.early_acknowledgements() == 0
    assert not rig.md_saw_an_error()
    assert not all(batch.is_done() for batch in rig.batches)


def until_closed(rig):
    rig.cluster.until(
        lambda: rig.early_acknowledgements() or gates.is_closed(rig.guest, rig.member), "it closes"
    )


@pytest.mark.parametrize(("level", "fault"), CASES)
def test_nothing_is_acknowledged_early(rig, level, fault):
    stop_the_daemon(rig, gated=True, level=level)
    FAULTS[fault](rig)
    until_closed(rig)
    assert_io_blocked(rig)
    continue_the_daemon(rig)
    rig.finish()


def test_the_daemon_is_killed_while_it_retries_the_member(rig):
    stop_the_daemon(rig, gated=True, level=10)
    many_writes_fail(rig)
    until_closed(rig)
    daemon = rig.cluster.daemons[rig.guest.name]
    # The daemon runs for less than `path_retry_ms`, so it dies before it can fail the member.
    rig.guest.run(f"kill -CONT {daemon.pid}; sleep 2; kill -KILL {daemon.pid}")
    daemon.wait()
    assert_io_blocked(rig)
    rig.cluster.start()
    rig.finish()


def test_the_daemon_is_killed_before_it_sees_the_error(rig):
    stop_the_daemon(rig, gated=True, level=10)
    bitmap_write_fails(rig, CLEAN[1])
    until_closed(rig)
    rig.cluster.kill(rig.guest.name)
    assert_io_blocked(rig)
    rig.cluster.start()
    rig.finish()


@pytest.mark.parametrize(("level", "fault"), CASES)
def test_control_without_gates(rig, kernel, level, fault):
    stop_the_daemon(rig, gated=False, level=level)
    FAULTS[fault](rig)
    if (level, fault) == (1, "read") and kernel != "6.1":
        # Newer raid1 waits for all writes before it fails the member, and then blocks new writes.
        rig.cluster.until(rig.md_failed_a_member, "md fails the member")
        time.sleep(WATCH_S)
        assert rig.early_acknowledgements() == 0
    else:
        rig.cluster.until(rig.early_acknowledgements, "an early acknowledgement", limit_s=30)
        print(f"acknowledged early: {rig.early_acknowledgements()}")
    continue_the_daemon(rig)
    rig.finish()
