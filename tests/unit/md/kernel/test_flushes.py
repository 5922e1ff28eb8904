"""Tests of the kernel driver's periodic flushes, and of the write caches that `--detail` shows."""

import asyncio
import errno
import os
import threading
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from mdcluster.control.arrays import MemberInfo, MemberStateName
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.watch import flush_monitor
from mdcluster.status import write_caches
from tests.unit.limits import LIMIT_S


async def test_only_written_members_are_flushed_and_a_hang_hides_no_error(tmp_path, monkeypatch):
    members = {}
    for name in ("hangs", "idle", "uncounted", "faulty", "good", "bad"):
        (tmp_path / name).touch()
        entry = SimpleNamespace(device=name, role=0)
        written = 0 if name in ("idle", "uncounted") else 8
        counters = SimpleNamespace(
            sectors_written=written, flags={"in_sync"}, unacknowledged_bad_blocks=()
        )
        counters.has_iostats, counters.block_dir = name != "uncounted", tmp_path / f"{name}.block"
        counters.block_dir.mkdir()
        (counters.block_dir / "stat").write_text(str(written))
        path = str(tmp_path / name)
        members[name] = AttachedMember(entry, path, (0, 0), counters, True, failed=name == "faulty")
    array = SimpleNamespace(
        table=SimpleNamespace(members=members),
        md=SimpleNamespace(read_only=False, state=SimpleNamespace(uuid="r")),
    )
    flushed, reports, resume = [], asyncio.Queue(), threading.Event()

    def fsync(fd):
        flushed.append(name := os.path.basename(os.readlink(f"/proc/self/fd/{fd}")))
        if name == "hangs":
            resume.wait()
        if name == "bad":
            raise OSError(errno.EIO, "I/O error")

    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setattr(flush_monitor, "INTERVAL_S", 0.01)
    monitor = flush_monitor.FlushMonitor(
        lambda: [array], lambda *why: reports.put_nowait(why), 60_000, AsyncMock()
    )
    monitor.start()
    try:
        async with asyncio.timeout(LIMIT_S):
            while flushed.count("bad") < 3 or len(set(flushed)) < 4:
                assert await reports.get() == ("r", "bad", f"flush: {os.strerror(errno.EIO)}")
                members["bad"].dir.sectors_written += 8
                (members["bad"].dir.block_dir / "stat").write_text(
                    str(members["bad"].dir.sectors_written)
                )
    finally:
        monitor.stop()
        resume.set()
    assert sorted(n for n in flushed if n not in ("bad", "uncounted")) == ["good", "hangs"]


@pytest.mark.parametrize("name", ["sda", "sda/sda1"])
@pytest.mark.parametrize(
    ("cache", "fua", "ordering"),
    [("write back", 1, "flush+fua"), ("write back", 0, "flush"), ("write through", 0, "drain")],
)
def test_ordering_follows_the_queue(tmp_path, monkeypatch, name, cache, fua, ordering):
    for file, text in {"queue/write_cache": cache, "queue/fua": fua, "sda1/partition": 1}.items():
        (tmp_path / "sda" / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "sda" / file).write_text(f"{text}\n")
    monkeypatch.setattr(write_caches, "sysfs_dir", lambda path: tmp_path / path)
    shown = write_caches._with_cache(MemberInfo(0, 0, MemberStateName.IN_SYNC, path=name))
    assert (shown.write_cache, shown.fua, shown.ordering) == (cache, bool(fua), ordering)


@pytest.mark.parametrize(("number", "counts"), [(errno.EIO, False), (errno.EREMOTEIO, True)])
def test_no_flush_waits_at_an_error_gate(tmp_path, monkeypatch, number, counts):
    """A thread that waits at an error gate would keep a killed daemon from exiting."""
    flushed, disk = [], tmp_path / "disk"
    disk.touch()

    def fsync(fd):
        flushed.append(os.readlink(f"/proc/self/fd/{fd}"))
        raise OSError(number, "failed")

    monkeypatch.setattr(os, "fsync", fsync)
    member = SimpleNamespace(io_path=str(disk), disk_number=(0, 0), gate=object())
    assert bool(flush_monitor._flush(member)) == counts and flushed == [str(disk)]
