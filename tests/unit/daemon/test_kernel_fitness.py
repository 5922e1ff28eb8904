"""The conditions for a writable start. `tests/vm/test_selftest.py` runs the real self-test."""

import asyncio
import json
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from mdcluster.config.settings import parse_settings
from mdcluster.daemon.checks import kernel
from mdcluster.daemon.monitors import kernel_fitness as module
from mdcluster.daemon.monitors.kernel_fitness import TESTING, KernelFitness
from mdcluster.daemon.trials.host import HostTrials
from mdcluster.md.kernel.selftest.record import (
    RECORD_FILE,
    SelfTestRecord,
    running_kernel,
    write_record,
)
from mdcluster.md.kernel.selftest.start_trial import GATE_MODULES, KernelStartTrial
from mdcluster.md.results import DriverError
from tests.unit.limits import LIMIT_S
from tests.unit.md.driver_suite import array, wait_until

PASS, FAULT = SelfTestRecord(running_kernel(), None), SelfTestRecord(running_kernel(), "it slips")
WORKER = 'cd "$0"; echo >>runs; until test -s script; do sleep 0.01; done; . ./script'


class Host:
    """A made-up host, whose self-test waits for a shell script to run."""

    def __init__(self, root):
        self.root, self.load_gates, self.tasks = root, Mock(), []
        text = f"[paths]\nstate_dir = '{root}'\n[driver]\nkind = 'kernel'\n"
        self.settings = parse_settings(text)

    def start_daemon(self):
        fitness = KernelFitness(self.settings.paths, is_needed=True)
        self.tasks.append(asyncio.create_task(fitness.watch()))
        return fitness

    def let_test(self, script):
        (self.root / "staged").write_text(script)
        (self.root / "staged").rename(self.root / "script")

    def let_test_record(self, record, then=""):
        text = json.dumps({"kernel": record.kernel, "fault": record.fault})
        self.let_test(f"echo '{text}' >{RECORD_FILE}; {then}")

    @property
    def runs(self):
        return len((self.root / "runs").read_text())


@pytest.fixture
async def host(tmp_path, monkeypatch):
    made = Host(tmp_path)
    (tmp_path / "runs").touch()
    quick = {"PERIOD_S": 0.01, "UNFIT_PERIOD_S": 0.01, "RETRY_MIN_MS": 1, "RETRY_MAX_MS": 1}
    for name, value in {"ROOT": tmp_path, "WORKER": ("sh", "-c", WORKER), **quick}.items():
        monkeypatch.setattr(module, name, value)
    monkeypatch.setattr(module, "has_leftovers", (tmp_path / "leftover").exists)
    monkeypatch.setattr(KernelStartTrial, "load_gates", made.load_gates)
    yield made
    for task in made.tasks:
        task.cancel()
    await asyncio.gather(*made.tasks, return_exceptions=True)


async def test_a_killed_tests_devices_are_removed_although_the_kernel_has_passed(host, monkeypatch):
    monkeypatch.setattr(module, "WORKER", ("sh", "-c", WORKER, str(host.root)))
    write_record(host.root, PASS)
    (leftover := host.root / "leftover").touch()
    fitness = host.start_daemon()
    assert await fitness.start_problem() is None
    host.let_test('test $# = 0 && test "$(wc -l <runs)" = 2 && rm leftover')
    await wait_until(lambda: not leftover.exists())


async def test_a_stopping_daemon_lets_the_test_remove_its_devices(host):
    host.start_daemon()
    host.let_test(
        "trap 'sleep 0.1; rm device; exit' TERM; touch device; while sleep 0.01; do :; done"
    )
    await wait_until((host.root / "device").exists)
    for _ in range(20):  # asyncio kills a process whose pipes it has yet to connect.
        await asyncio.sleep(0)
    host.tasks[0].cancel()
    await asyncio.wait(host.tasks)
    assert not (host.root / "device").exists()


async def test_a_new_kernel_is_tested_once_before_its_first_start(host):
    write_record(host.root, SelfTestRecord("an older kernel", None))
    fitness = host.start_daemon()
    assert await fitness.start_problem() == TESTING and not fitness.settled.is_set()
    host.let_test_record(PASS)
    await fitness.settled.wait()
    assert await fitness.start_problem() is await host.start_daemon().start_problem() is None
    assert host.runs == 1


async def test_a_fault_lasts_until_a_test_by_hand_passes(host):
    host.let_test_record(FAULT, "echo it slips; exit 1")
    fitness = host.start_daemon()
    await fitness.settled.wait()
    for daemon in (fitness, host.start_daemon()):
        assert "failed the self-test (it slips)" in await daemon.start_problem()
    write_record(host.root, PASS)
    await wait_until(lambda: fitness.problem is None)
    assert host.runs == 1


@pytest.mark.parametrize(
    ("script", "why"),
    [("echo too slow", "too slow"), ("kill -9 $$", "code -9"), ("exec sleep 60", "took over")],
)
async def test_a_test_that_does_not_finish_is_repeated(host, monkeypatch, script, why):
    monkeypatch.setattr(module, "TEST_LIMIT_S", 0.05 if why == "took over" else LIMIT_S)
    host.let_test(script)
    fitness = host.start_daemon()
    await wait_until(lambda: why in (fitness.problem or ""))
    monkeypatch.setattr(module, "TEST_LIMIT_S", LIMIT_S)
    host.let_test("exit 0")  # This pass counts although nothing is stored.
    await wait_until(lambda: fitness.problem is None)


async def test_a_missing_module_refuses_starts_until_it_is_installed(host):
    write_record(host.root, PASS)
    host.load_gates.side_effect = DriverError("no dm_mirror")
    fitness = host.start_daemon()
    assert await fitness.start_problem() == "no dm_mirror"
    host.load_gates.side_effect = None
    await wait_until(lambda: fitness.problem is None)


async def test_the_queue_timeout_is_cleared_or_else_refused(host, monkeypatch):
    write_record(host.root, PASS)
    (timeout := host.root / module._QUEUE_TIMEOUT).parent.mkdir(parents=True)
    timeout.write_text("30\n")
    fitness = host.start_daemon()
    assert (await fitness.start_problem(), timeout.read_text()) == (None, "0")
    monkeypatch.setattr(Path, "write_text", Mock(side_effect=PermissionError(13, "denied")))
    timeout.write_bytes(b"30\n")
    await wait_until(lambda: "set it to 0" in (fitness.problem or ""))


async def test_an_unfit_kernel_makes_a_standby_unfit(host):
    core = Mock(kernel_fitness=SimpleNamespace(problem=None))
    trials = HostTrials(host.settings, core, Mock(), lambda: [array()])
    assert trials.driver_problems == {}
    core.kernel_fitness.problem = "it slips"
    assert trials.driver_problems == {array().name: "it slips"}


async def test_the_dangers_of_a_kernel(host, monkeypatch):
    def dangers(*, is_spectator=False):
        found = kernel.kernel_dangers(host.settings, is_spectator=is_spectator)
        return "\n".join(one.text for one in found)

    monkeypatch.setattr(kernel, "ROOT", host.root)
    monkeypatch.setattr(kernel, "system_program", lambda _: "false")
    monkeypatch.setattr(kernel, "is_installed", lambda tool: tool != "dmsetup")
    assert all(name in dangers() for name in ("dm_multipath", "dm_delay", "dm_log", "dm_mirror"))
    assert dangers(is_spectator=True) == ""
    for name in GATE_MODULES:
        (host.root / "sys/module" / name).mkdir(parents=True)
    assert dangers().endswith("install dmsetup, the kernel module loop")
    write_record(host.root, FAULT)
    assert "boot another kernel" in dangers()
    write_record(host.root, PASS)
    assert dangers() == ""


@pytest.mark.parametrize(
    ("state", "flags", "below", "is_danger"),
    [
        ("active", "in_sync", "mpatha", True),
        ("active", "in_sync", "mdcluster-gate-8_16", False),
        ("active", "faulty", "mpatha", False),
        ("readonly", "in_sync", "mpatha", False),
    ],
)
def test_an_array_without_gates_is_a_danger(tmp_path, monkeypatch, state, flags, below, is_danger):
    monkeypatch.setattr(kernel, "ROOT", tmp_path)
    (md := tmp_path / "sys/block/md_data/md").joinpath("dev-dm-1/block/dm").mkdir(parents=True)
    files = {"metadata_version": "external:mdcluster", "array_state": state}
    files |= {"dev-dm-1/slot": "0", "dev-dm-1/state": flags, "dev-dm-1/block/dm/name": below}
    for name, text in files.items():
        (md / name).write_text(text)
    assert any("md_data runs without" in text for text in kernel._ungated_arrays()) is is_danger
