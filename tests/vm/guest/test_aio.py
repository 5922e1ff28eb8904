"""The embedded driver's batched writes on a disk that hangs or fails."""

import asyncio
import errno
import subprocess
import sys
import time
import uuid

import pytest

from mdcluster.core.model.ids import Incarnation
from mdcluster.fence.process import confirm_by_lock
from mdcluster.fence.provider import Confirmed
from mdcluster.md.io import aio
from mdcluster.md.io.buffers import as_aligned
from mdcluster.md.io.member import IoSettings, MemberIo, TimedOutWrites
from tests.unit.md.driver_suite import DATA_OFFSET_SECTORS, TIMEOUT_S
from tests.vm.guest.kernel_lab import Disks

INCARNATION = Incarnation(str(uuid.UUID(int=1)), "boot")
WRITER = f"""
import os, sys
from pathlib import Path
from mdcluster.core.model.ids import Incarnation
from mdcluster.fence.process import ProcessLock
from mdcluster.md.io import aio
from mdcluster.md.io.buffers import as_aligned
lock = ProcessLock.acquire(Path(sys.argv[1]), {INCARNATION!r})
fd, data = os.open(sys.argv[2], os.O_RDWR | os.O_DIRECT), as_aligned(b"x" * 4096)
transfers = [aio.AioTransfer(fd, True, at, data) for at in (0, {DATA_OFFSET_SECTORS * 512})]
for _ in aio.Context().run(transfers):
    print(flush=True)
"""


@pytest.fixture
def disks(tmp_path):
    made = Disks(tmp_path, count=1)
    try:
        yield made
    finally:
        made.heal()
        made.close()


def test_a_killed_daemon_counts_as_gone_only_when_its_writes_have_ended(disks, tmp_path):
    disks.hang(0)
    words = [sys.executable, "-c", WRITER, str(tmp_path), disks.path(0)]
    with subprocess.Popen(words, stdout=subprocess.PIPE) as writer:
        assert writer.stdout.readline()  # The first write has completed, and the second hangs.
        writer.kill()
        time.sleep(2)
        early = confirm_by_lock(tmp_path, INCARNATION)
        disks.fail_hung_writes()
        writer.wait(TIMEOUT_S)
    assert not isinstance(early, Confirmed)
    assert isinstance(confirm_by_lock(tmp_path, INCARNATION), Confirmed)


async def test_an_error_fails_only_its_own_request(disks, monkeypatch):
    disks.set(0, "bad_data")
    settings = IoSettings(10_000, TimedOutWrites(), None, lambda: True, lambda *_: None)
    member = await MemberIo.open(disks.path(0), settings, read_only=False)
    results, run = [], aio.Context.run

    def recorded(context, transfers):
        for found in run(context, transfers):
            results.extend(result for _, result in found)
            yield found

    monkeypatch.setattr(aio.Context, "run", recorded)
    data, places = as_aligned(b"x" * 4096), (0, DATA_OFFSET_SECTORS) * 100
    writes = [member.start_write(at, data).future for at in places]
    errors = await asyncio.gather(*writes, return_exceptions=True)
    await member.close()
    assert [error and error.errno for error in errors] == [None, errno.EIO] * 100
    assert set(results) == {4096, -errno.EIO}
