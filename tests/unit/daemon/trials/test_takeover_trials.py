"""Each trial of a takeover's accesses finds a broken access, and changes nothing."""

import asyncio
import errno
import os
import shutil
import threading
from types import SimpleNamespace

import pytest

from mdcluster.core.model.cluster import HardState
from mdcluster.daemon.trials import host, periodic
from mdcluster.md.embedded.start_trial import start_problem
from mdcluster.md.kernel.linux import dm
from mdcluster.md.kernel.selftest import start_trial
from mdcluster.members import write_trial
from mdcluster.runtime.calls import FORECAST_FACTS
from mdcluster.runtime.journal.store import HardStateRecord, StartRecord, Store
from mdcluster.runtime.journal.trial import try_journal
from tests.support.assembled_daemon import assembled_daemon
from tests.timings import TIMEOUT_S


def failing(number):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    return fail


# --- the journal -----------------------------------------------------------------------------


@pytest.fixture
def store(tmp_path):
    made = Store.open(tmp_path, fresh=True)
    made.append([StartRecord(1, 0)])
    yield made
    made.close()


def test_the_journal_keeps_its_bytes_and_the_remains_of_a_crash_go(store, tmp_path):
    before = store.path.read_bytes()
    for name in (".journal-trial", ".journal-trial.new"):
        (tmp_path / name).touch()
    assert try_journal(store.path) is None
    assert (store.path.read_bytes(), os.listdir(tmp_path)) == (before, ["journal"])


@pytest.mark.parametrize("compacts", [False, True])
def test_a_vote_in_the_middle_of_a_trial_is_kept(store, tmp_path, monkeypatch, compacts):
    def read_and_vote(*arguments, read=os.pread):
        found = read(*arguments)
        store.append([HardStateRecord(HardState(7, None))])
        if compacts:
            store._compact()
        return found

    monkeypatch.setattr(os, "pread", read_and_vote)
    assert try_journal(store.path) is None
    (again := Store.open(tmp_path, fresh=False)).close()
    assert (again.contents.hard_state.term, again.torn_write_warning) == (7, "")


@pytest.mark.parametrize("call", ["open", "pwrite", "fdatasync", "fsync", "rename", "unlink"])
def test_each_failing_step_is_a_problem_of_the_journal(store, monkeypatch, call):
    with monkeypatch.context() as patch:
        patch.setattr(os, call, failing(errno.EROFS))
        assert "Read-only file system" in try_journal(store.path)
    assert try_journal(store.path) is None


def test_a_full_disk_is_a_problem_only_without_the_reserve(store, monkeypatch):
    if store.path.stat().st_blocks < 1024:
        pytest.skip("this file system cannot preallocate")
    monkeypatch.setattr(os, "fsync", failing(errno.ENOSPC))
    assert try_journal(store.path) is None
    shutil.copy(store.path, unreserved := store.path.with_name("copy"))
    assert "No space left" in try_journal(unreserved)


async def facts_of(daemon):
    core = daemon.service._core
    return await core.runtime.remote_calls.call(
        core.node.env.me.node, FORECAST_FACTS, 30, TIMEOUT_S
    )


async def until_facts(daemon, wanted):
    async with asyncio.timeout(TIMEOUT_S):
        while not ((facts := await facts_of(daemon)) and wanted(facts)):  # noqa: ASYNC110
            await asyncio.sleep(0.01)


@pytest.mark.extended
async def test_a_hung_disk_and_a_failed_commit_are_problems_of_the_journal(tmp_path, monkeypatch):
    answers = threading.Event()
    async with assembled_daemon(tmp_path / "d", "embedded") as daemon:
        await until_facts(daemon, lambda facts: not facts.journal_problem)
        with monkeypatch.context() as patch:
            patch.setattr(host, "DEADLINE_MS", 10)
            patch.setattr(host, "try_journal", lambda _: answers.wait(TIMEOUT_S) and None)
            await until_facts(daemon, lambda facts: "has not answered" in facts.journal_problem)
        answers.set()
        await until_facts(daemon, lambda facts: not facts.journal_problem)

        runtime = daemon.service._core.runtime
        runtime.persist_failed("the last commit has failed")
        assert (await facts_of(daemon)).journal_problem == "the last commit has failed"
        runtime.persist_recovered()
        await until_facts(daemon, lambda facts: not facts.journal_problem)


async def test_a_busy_daemon_does_not_postpone_a_trial_beyond_its_longest_period(monkeypatch):
    cpu_s = iter([0, 100])
    monkeypatch.setattr(periodic, "time", SimpleNamespace(process_time=lambda: next(cpu_s)))
    monkeypatch.setattr(periodic, "boottime_ms", lambda: 0)
    check = periodic.PeriodicCheck(lambda: 0, lambda _: asyncio.sleep(0, ""), period_max_ms=5)
    await check.start()
    assert check._due_ms == 5


# --- the drivers -----------------------------------------------------------------------------


def test_the_embedded_driver_needs_a_socket_for_each_array(tmp_path):
    (tmp_path / ".trial").touch()
    assert start_problem(tmp_path, ["r"]) is None and not os.listdir(tmp_path)
    assert "No such file" in start_problem(tmp_path / "gone", ["r"])
    assert "too long" in start_problem(tmp_path, ["r", "r" * 100])
    (tmp_path / "r.sock").touch()
    assert "is not a socket" in start_problem(tmp_path, ["r"])


MODPROBE = """#!/bin/sh
cd "${0%/*}"
echo "$1" >>asked
test ! -e "refuses-$1" || { echo "Key was rejected" >&2; exit 1; }
"""


@pytest.fixture
def kernel(tmp_path, monkeypatch):
    """A made-up host with md, whose modprobe reports success for modules that are built in."""
    for folder in ("sys/module/md_mod/parameters", "dev", "run", "bin"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "sys/module/md_mod/parameters/new_array").touch()
    (tmp_path / "bin/modprobe").write_text(MODPROBE)
    (tmp_path / "bin/modprobe").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setattr(start_trial, "_LOADED_MODULES", tmp_path)
    monkeypatch.setattr(dm, "CONTROL_PATH", str(tmp_path / "dev/control"))
    (tmp_path / "dev/control").touch()
    monkeypatch.setattr(dm, "fcntl", SimpleNamespace(ioctl=failing(errno.ENXIO)))

    def trial():
        places = {"root": tmp_path / "sys", "dev": tmp_path / "dev"}
        return start_trial.KernelStartTrial(tmp_path / "run", **places)

    return trial


def test_the_kernel_trial_loads_each_module_once_and_leaves_no_file(kernel, tmp_path):
    trial = kernel()
    assert trial.problem([1]) is trial.problem([1]) is None
    assert (tmp_path / "bin/asked").read_text().split() == ["raid1", *start_trial.GATE_MODULES]
    assert not os.listdir(tmp_path / "run") and not os.listdir(tmp_path / "dev/md")
    assert not (tmp_path / "sys/module/md_mod/parameters/new_array").read_text()


@pytest.mark.parametrize(
    ("created", "removed", "expected"),
    [
        ("bin/refuses-raid10", "", "raid10 cannot be loaded: Key was rejected"),
        ("bin/refuses-md_mod", "sys/module/md_mod/parameters/new_array", "md_mod cannot"),
        ("bin/refuses-dm_round_robin", "", "dm_round_robin cannot be loaded"),
        ("bin/refuses-dm_mirror", "", "dm_mirror cannot be loaded"),
        ("", "dev/control", "control: No such file"),
        ("", "sys/module/md_mod/parameters/new_array", "new_array cannot be written"),
        ("dev/md", "", "dev/md cannot be written"),
        ("run", "run", "no file can be written in"),
    ],
)
def test_a_defect_of_the_kernel_driver(kernel, tmp_path, created, removed, expected):
    if removed:
        (os.rmdir if (tmp_path / removed).is_dir() else os.remove)(tmp_path / removed)
    if created:
        (tmp_path / created).touch()
    assert expected in kernel().problem([1, 10])


# --- the members -----------------------------------------------------------------------------


def test_the_trial_of_an_image_changes_nothing(tmp_path):
    (image := tmp_path / "image").write_bytes(b"x" * 4096)
    os.utime(image, ns=(1, 1))
    write_trial.try_writing(str(image))
    assert (image.read_bytes(), image.stat().st_mtime_ns) == (b"x" * 4096, 1)
