"""Tests of the embedded driver's write admission (`WriteTracker`) and durable writes."""

import asyncio
import os

import pytest

from mdcluster.md.embedded.writes import WriteTracker
from mdcluster.md.io import member


async def test_suspended_writes_are_not_woken_by_other_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Hundreds of writes may wait for a sync window. Waking them on each write would be slow."""
    writes, looks = WriteTracker(), 0

    def look() -> None:
        nonlocal looks
        looks += 1

    async def write(lo_sectors: int) -> None:
        ticket = await writes.admit(lo_sectors, lo_sectors + 8)
        await asyncio.sleep(0)
        writes.finish(ticket)

    writes.awaiting_activation = False
    writes.suspend(0, 8)
    held = [asyncio.create_task(write(0)) for _ in range(100)]
    await asyncio.sleep(0)
    monkeypatch.setattr(writes, "refuse_if_closed", look)
    for _ in range(10):
        await write(8)
    assert looks == 10
    writes.suspend(0, 0)
    await asyncio.gather(*held)
    assert not writes.in_flight


def test_a_python_without_rwf_dsync_still_writes_durably(tmp_path, monkeypatch):
    synced = []
    monkeypatch.delattr(os, "RWF_DSYNC", raising=False)
    monkeypatch.setattr(os, "fdatasync", lambda fd: synced.append(os.pread(fd, 9, 0)))
    with (tmp_path / "member").open("w+b") as file:
        member.write_all(file.fileno(), memoryview(b"lazy"), 0, False, "member")
        member.write_all(file.fileno(), memoryview(b"durable"), 0, True, "member")
    assert synced == [b"durable"]
