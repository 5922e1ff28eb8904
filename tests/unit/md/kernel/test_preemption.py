"""Writes that are preempted inside md. `tests/vm/test_preemption.py` provokes a real one."""

import gzip
import shutil
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.host import helper, task_wait
from mdcluster.host.task_wait import PROGRESS_NS
from mdcluster.md.kernel.linux import preemption, sysfs
from mdcluster.md.results import DriverError
from tests.support.md_builders import make_kernel_array
from tests.unit.md.driver_suite import array

DYNAMIC = "#1 SMP PREEMPT_DYNAMIC Debian"
IN_MD = "[<0>] md_handle_request+0x3c/0x230\n[<0>] __submit_bio+0x98/0x170\n"
MODE_FILE = "sys/kernel/debug/sched/preempt"


def put(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.mark.parametrize(
    ("version", "mode", "default", "cmdline", "preempts"),
    [
        ("#1 SMP", "", "", "", False),
        ("#1 SMP PREEMPT", "", "", "preempt=none", True),
        ("#1 SMP PREEMPT_RT", "", "", "", True),
        (DYNAMIC, "none (voluntary) full", "", "preempt=full", False),
        (DYNAMIC, "none voluntary (full)", "VOLUNTARY", "", True),
        (DYNAMIC, "full (lazy)", "", "", True),
        (DYNAMIC, "", "VOLUNTARY", "quiet", False),
        (DYNAMIC, "", "NONE", "preempt=voluntary", False),
        (DYNAMIC, "", "VOLUNTARY", "quiet preempt=full", True),
        (DYNAMIC, "", "LAZY", "preempt=none", True),
        (DYNAMIC, "", "", "", True),
    ],
)
def test_the_mode_of_a_kernel(tmp_path, version, mode, default, cmdline, preempts):
    files = {
        "proc/sys/kernel/version": version,
        "proc/sys/kernel/osrelease": "6.1.0",
        "proc/cmdline": cmdline,
        "boot/config-6.1.0": f"# CONFIG_PREEMPT_NONE is not set\nCONFIG_PREEMPT_{default}=y\n",
        MODE_FILE: mode,
    }
    put(tmp_path, files)
    assert preemption.may_preempt(tmp_path) is preempts


def test_the_kernels_own_copy_of_its_configuration_counts(tmp_path):
    put(tmp_path, {"proc/sys/kernel/version": DYNAMIC})
    (tmp_path / "proc/config.gz").write_bytes(gzip.compress(b"CONFIG_PREEMPT_NONE=y\n"))
    assert not preemption.may_preempt(tmp_path)


@pytest.mark.parametrize("hidden", ["comm", "schedstat", "wchan", "stack"])
def test_only_a_kernel_that_preempts_must_show_its_tasks(tmp_path, hidden):
    put(tmp_path / "proc/2", dict.fromkeys(("comm", "schedstat", "wchan", "stack"), "kthreadd"))
    put(tmp_path, {MODE_FILE: "(full)"})
    preemption.require_visible_tasks(tmp_path)
    (tmp_path / "proc/2" / hidden).unlink()
    with pytest.raises(DriverError, match="PID namespace"):
        preemption.require_visible_tasks(tmp_path)
    put(tmp_path, {MODE_FILE: "(none)"})
    preemption.require_visible_tasks(tmp_path)


def task(state="R", wchan="0", cpu_ns=0, stack=IN_MD):
    stat = f"8 (a) S (b) {state} 1 1"
    return {"stat": stat, "wchan": wchan, "schedstat": f"{cpu_ns} 0 1", "stack": stack}


@pytest.mark.parametrize(
    "history",
    [
        [task("S")],
        [task("D", "md_handle_request")],
        [task(), task(), task(), task("S")],
        [task("D"), task("D"), task("D", "io_schedule")],
        [task("D", "finish_wait"), task("S")],
        [task(), task(), None],
        [task(), task(cpu_ns=PROGRESS_NS - 1), task(cpu_ns=PROGRESS_NS)],
        [task(stack=""), task(stack="")],
        [task(stack=""), task(cpu_ns=1), task(cpu_ns=1), task("S")],
    ],
    ids=[
        "asleep",
        "waits in a suspended range",
        "preempted",
        "preempted as it leaves a wait",
        "sleeps on a real-time lock",
        "ends",
        "runs on",
        "starves outside md",
        "was on a CPU when its stack was read",
    ],
)
def test_the_wait_ends_with_a_tasks_last_step(tmp_path, monkeypatch, history):
    folder, steps = tmp_path / "7/task/8", list(history)

    def advance(_=0):
        put(folder, step) if (step := steps.pop(0)) else shutil.rmtree(folder)

    advance()
    put(tmp_path / "7/task/7", task("S"))
    monkeypatch.setattr(task_wait.time, "sleep", advance)
    task_wait.wait_for_preempted_tasks(str(tmp_path))
    assert not steps


def test_the_helper_process_makes_the_wait(tmp_path, monkeypatch):
    monkeypatch.setattr(helper, "_helpers", [])
    with helper.helper_process(tmp_path):
        with pytest.raises(DriverError, match="No such file"):
            preemption.wait_for_preempted_writes(tmp_path)
        put(tmp_path / "proc/7/task/7", task(stack=""))
        preemption.wait_for_preempted_writes(tmp_path)


class Md:
    """An array's suspended range. A write can slip into each sector that is outside the range, is
    counted by a wait, and is drained by the next write to sysfs."""

    def __init__(self, patch, mode, state="active", start=(0, 0)):
        self.ends = dict(zip(("suspend_lo", "suspend_hi"), start, strict=True))
        self.preempted, self.counted, self.calls = set(range(9)), set(), []
        patch.setattr(preemption, "may_preempt", lambda _: mode == "full")
        patch.setattr(preemption, "wait_for_preempted_writes", self.wait)
        patch.setattr(sysfs, "write_attribute", self.write)
        patch.setattr(sysfs.ArrayDir, "state", state)
        patch.setattr(sysfs.ArrayDir, "suspended_sectors", property(lambda _: self.range))
        none = Path("/nonexistent/sys")
        self.ranges = make_kernel_array(array(), read_only=False, notes_dir=none, root=none).ranges
        patch.setattr(self.ranges, "_wait_for_unblock", lambda _: None)
        patch.setattr(self.ranges.table, "pending_failure", lambda: None)

    @property
    def range(self):
        return tuple(self.ends.values())

    def wait(self, _host):
        self.counted |= self.preempted
        self.preempted = set(range(9)) - set(range(*self.range))
        self.calls.append("wait")

    def write(self, path, value):
        self.ends[path.name], self.counted = value, set()
        self.preempted |= set(range(9)) - set(range(*self.range))
        self.calls.append(path.name)

    def move(self, wanted):
        self.calls.clear()
        self.ranges.requested_sectors = wanted
        self.ranges.suspend()
        return self.calls


spans = st.tuples(st.integers(0, 9), st.integers(0, 9))


@given(spans, st.lists(spans, max_size=5))
def test_no_write_can_land_in_a_range_after_its_move(inherited, moves):
    with pytest.MonkeyPatch.context() as patch:
        md = Md(patch, "full", start=inherited)
        for wanted in moves:
            md.move(wanted)
            assert set(range(*md.range)) == set(range(*wanted))
            assert (md.preempted | md.counted).isdisjoint(range(*wanted))


def test_an_inherited_range_counts_only_after_a_wait(monkeypatch):
    md = Md(monkeypatch, "full", start=(0, 8))
    md.ranges.requested_sectors = (0, 8)
    assert not md.ranges.is_all_suspended()
    assert md.move((0, 8)) == ["wait", "suspend_hi"]
    assert md.ranges.is_all_suspended()


def test_an_inherited_suspension_does_not_wait_for_a_closed_gate(monkeypatch):
    md = Md(monkeypatch, "full", start=(0, 8))
    monkeypatch.setattr(type(md.ranges.table), "has_closed_gate", True)
    assert md.move((0, 8)) == ["wait"]
    assert md.move((0, 9)) == ["suspend_hi", "wait", "suspend_hi"]


def test_a_sliding_window_needs_no_further_drain_and_a_lifting_no_wait(monkeypatch):
    md = Md(monkeypatch, "full")
    md.move((0, 4))
    assert md.move((4, 8)) == ["suspend_hi", "wait", "suspend_lo"]
    assert md.move((4, 8)) == []
    assert md.move((0, 0)) == ["suspend_lo"]


@pytest.mark.parametrize(("mode", "state"), [("voluntary", "active"), ("full", "readonly")])
def test_nothing_is_added_where_no_write_can_slip(monkeypatch, mode, state):
    assert Md(monkeypatch, mode, state).move((0, 4)) == ["suspend_hi"]
