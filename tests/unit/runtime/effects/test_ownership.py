"""The poll for members that another cluster has adopted."""

import asyncio
import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from mdcluster.core.model.foreign_writes import ForeignWrite, ForeignWriteKind
from mdcluster.core.rules.copies.records import DiskFinding
from mdcluster.members.errors import AdoptedByOtherClusterError
from mdcluster.runtime.effects import header_poll
from mdcluster.runtime.effects.header_poll import HeaderPoller
from tests.unit.limits import LIMIT_S

ARRAYS = [f"r{number}" for number in range(40)]


class Disks:
    """Two members per array, named r0a, r0b, ..."""

    def __init__(self, adopted, hung=None):
        self.adopted, self.hung = adopted, hung
        self.release = threading.Event()
        self.threads = set()
        self.read = []

    def check(self, path, identity, copies):
        self.threads.add(threading.get_ident())
        self.read.append(path)
        if path == self.hung:
            self.release.wait()
        if path == self.adopted:
            raise AdoptedByOtherClusterError(f"{path} is adopted")


def watch_of(disks, deadline_ms=10 * LIMIT_S * 1000, expected=()):
    driver = SimpleNamespace(
        arrays=lambda: ARRAYS, in_use_by=lambda array: {array + x: array + x for x in "ab"}
    )
    registry = SimpleNamespace(path_of=str)
    sampler = Mock(was_used=lambda _: False, arrays_with_errors=list)
    watch = HeaderPoller(
        disks, driver, registry, deadline_ms, sampler, tuple, lambda _: dict(expected)
    )
    reports = asyncio.Queue()
    watch.on_adopted = lambda *report: reports.put_nowait(report)
    return watch, reports


async def first_report(disks):
    watch, reports = watch_of(disks)
    polling = asyncio.create_task(watch.poll())
    try:
        return await asyncio.wait_for(reports.get(), LIMIT_S)
    finally:
        polling.cancel()
        disks.release.set()


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch):
    monkeypatch.setattr(header_poll, "POLL_S", 0.001)


async def test_one_thread_reads_every_member_in_turn(monkeypatch):
    monkeypatch.setattr(header_poll, "BATCH_TIMEOUT_MS", LIMIT_S * 1000)
    disks = Disks(adopted="r39b")
    assert await first_report(disks) == ("r39", "r39b is adopted")
    assert disks.read[:80] == [array + x for array in ARRAYS for x in "ab"]
    assert len(disks.threads) == 1


@pytest.mark.parametrize("adopted", ["r0b", "r15b", "r39a"])
async def test_a_member_that_hangs_hides_no_other(adopted):
    assert await first_report(Disks(adopted, hung="r0a")) == (adopted[:-1], f"{adopted} is adopted")


async def test_a_check_reports_before_it_returns():
    watch, reports = watch_of(Disks(adopted="r3b"))
    await watch.check_for_adoption("r3")
    assert reports.get_nowait() == ("r3", "r3b is adopted")


@pytest.mark.parametrize("fault", ["hung", "unreadable", "failed", "unexpected", "replaced"])
async def test_only_a_source_of_a_sync_must_be_proven_intact(monkeypatch, fault):
    source = "r0c" if fault == "failed" else "r0a"
    verdicts = {
        "r0a": None if fault == "unreadable" else DiskFinding.INTACT,
        "r0b": DiskFinding.INTACT,
    }
    identities = {"r0a": "other" if fault == "replaced" else "r0a", "r0b": "r0b"}
    monkeypatch.setattr(header_poll, "read_superblock_and_headers", lambda path: (b"", []))
    monkeypatch.setattr(header_poll, "judge_metadata", lambda path, *_: verdicts[path])
    monkeypatch.setattr(header_poll, "identity_of", identities.get)
    disks = Disks(adopted=None, hung="r0a" if fault == "hung" else None)
    expected = {"r0a": fault != "unexpected", "r0b": True}
    watch, _ = watch_of(disks, 50 if disks.hung else LIMIT_S * 1000, expected)
    try:
        assert f"that {source} is intact" in await watch.find_foreign_write("r0", [source])
        assert disks.hung or await watch.find_foreign_write("r0", ["r0b"]) is None
        assert await watch.find_foreign_write("r0") is None
    finally:
        disks.release.set()


async def test_a_foreign_write_is_reported_as_a_record(monkeypatch):
    old_copy = ForeignWrite(ForeignWriteKind.OLD_COPY, "r0a is old")
    verdicts = {"r0a": old_copy, "r0b": DiskFinding.INTACT}
    monkeypatch.setattr(header_poll, "read_superblock_and_headers", lambda path: (b"", []))
    monkeypatch.setattr(header_poll, "judge_metadata", lambda path, *_: verdicts[path])
    monkeypatch.setattr(header_poll, "identity_of", str)
    watch, _ = watch_of(Disks(adopted=None), expected={"r0a": True, "r0b": True})
    records = {}
    watch.on_foreign_writes = records.__setitem__
    assert await watch.find_foreign_write("r0") == "r0a is old"
    assert records == {"r0": {"r0a": old_copy}}
