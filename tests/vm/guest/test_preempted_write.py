"""A write that is preempted between md's check for a suspension and its counting.

A real-time process shares a CPU with a writer, and wakes until it finds the writer at that point.
It then keeps the CPU while this process suspends the whole array. The guest needs two CPUs.
"""

import mmap
import multiprocessing
import os
import re
import subprocess
import time
from pathlib import Path

import pytest

from mdcluster.md.kernel.linux import preemption
from mdcluster.md.kernel.selftest.checks import SIZE_SECTORS, TrialArray, start, stop
from mdcluster.md.kernel.selftest.fixtures import BLOCK, DATA_OFFSET_SECTORS, TrialDisks

MODE = Path("/sys/kernel/debug/sched/preempt")
TRACING = Path("/sys/kernel/debug/tracing")
CALLER = re.compile(rb"__rcu_read_lock\S*\n\S+ (md_handle_request\S*)")
HOLD_S = 1.5
HUNT_S = 40


def write_for_ever(path):
    os.sched_setaffinity(0, {1})
    fd, block = os.open(path, os.O_WRONLY | os.O_DIRECT), mmap.mmap(-1, BLOCK)
    while True:
        block[:8] = os.urandom(8)
        os.pwrite(fd, block, 0)


def preempt_and_hold(pid, is_wanted, report):
    os.sched_setaffinity(0, {1})
    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    stack = os.open(f"/proc/{pid}/stack", os.O_RDONLY)
    while not ((found := CALLER.search(os.pread(stack, 4096, 0))) and is_wanted(found[1])):
        time.sleep(0.0005)
    report.send(found[1])
    end_s = time.monotonic() + HOLD_S
    while time.monotonic() < end_s:
        pass


@pytest.fixture
def trial(tmp_path):
    subprocess.run(
        "modprobe raid1; mount -t debugfs none /sys/kernel/debug", shell=True, check=False
    )
    settings = {
        MODE: "full",
        Path("/proc/sys/kernel/sched_rt_runtime_us"): "-1",
        # md counts a write under RCU. Tracing the lock's call makes the gap wide enough to hit.
        TRACING / "set_ftrace_filter": "__rcu_read_lock",
        TRACING / "current_tracer": "function",
    }
    for path, value in settings.items():
        path.write_text(value)
    os.sched_setaffinity(0, {0})
    disks = TrialDisks(tmp_path, 2, DATA_OFFSET_SECTORS + SIZE_SECTORS, can_inject_faults=False)
    made = TrialArray(disks, start(disks, tmp_path))
    yield made
    stop(made.array, disks)
    disks.close()


def suspend_during_preemption(trial, is_wanted):
    """Return where the writer was preempted, and whether its write landed after the suspension."""
    reports, report = multiprocessing.Pipe()
    writer = multiprocessing.Process(target=write_for_ever, args=(trial.array.md.device_path,))
    writer.start()
    holder = multiprocessing.Process(target=preempt_and_hold, args=(writer.pid, is_wanted, report))
    holder.start()
    try:
        assert reports.poll(HUNT_S), "the writer was never preempted there"
        place = reports.recv()
        trial.suspend(0, SIZE_SECTORS)
        before = trial.read_data(0, 0, BLOCK)
        holder.join()
        time.sleep(0.5)
        return place, trial.read_data(0, 0, BLOCK) != before
    finally:
        holder.kill()
        writer.kill()
        trial.suspend(0, 0)
        writer.join()


def test_a_preempted_write_lands_before_the_range_is_confirmed(trial, monkeypatch):
    with monkeypatch.context() as control:
        control.setattr(preemption, "may_preempt", lambda _: False)
        gap, slipped = suspend_during_preemption(trial, bool)
        if not slipped:  # The function takes the lock again to end its count.
            gap, slipped = suspend_during_preemption(trial, gap.__ne__)
    assert slipped, "md alone lets no write slip"
    assert suspend_during_preemption(trial, gap.__eq__) == (gap, False)
