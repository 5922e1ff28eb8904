"""Tests of submitting a member's small requests to the kernel in batches (Linux AIO)."""

import asyncio
import errno
import os
import random
import threading

import pytest

from mdcluster.md.io import aio, queue, threads
from mdcluster.md.io.buffers import aligned_buffer, as_aligned
from mdcluster.md.io.member import IoSettings, MemberIo, TimedOutWrites
from mdcluster.md.results import DriverError

BLOCK, BLOCKS = 4096, 40


@pytest.fixture
def batches(monkeypatch):
    """Record the size of each batch. I/O threads start only after the loop has queued its work."""
    sizes, run, spawn = [], aio.Context.run, threads.spawn

    def counted(context, transfers):
        sizes.append(len(transfers))
        return run(context, transfers)

    def spawn_later(work):
        try:
            asyncio.get_running_loop().call_soon(spawn, work)
        except RuntimeError:  # The caller is an I/O thread, which has no event loop.
            spawn(work)

    monkeypatch.setattr(aio.Context, "run", counted)
    monkeypatch.setattr(threads, "spawn", spawn_later)
    return sizes


@pytest.fixture
def image(tmp_path):
    (tmp_path / "member").write_bytes(bytes(BLOCKS * BLOCK))
    return tmp_path / "member"


async def opened(image, before_write=lambda *_: None, *, read_only=False):
    settings = IoSettings(600_000, TimedOutWrites(), None, lambda: True, before_write)
    member = await MemberIo.open(str(image), settings, read_only=read_only)
    while member._queue._thread_count:  # noqa: ASYNC110 - that thread would take single requests
        await asyncio.sleep(0.001)
    return member


async def errnos_of(requests):
    found = await asyncio.gather(*(one.future for one in requests), return_exceptions=True)
    return [error and error.errno for error in found]


def write_all(member):
    return [member.start_write(8 * n, as_aligned(b"x" * BLOCK)) for n in range(BLOCKS)]


@pytest.mark.parametrize("has_aio", [True, False])
async def test_mixed_requests_move_the_right_bytes(image, batches, monkeypatch, has_aio):
    if not has_aio:
        monkeypatch.setattr(aio, "_SYSCALL_NUMBERS", None)
        monkeypatch.setattr(queue, "_aio_contexts", aio.ContextPool())
    member, rng, model = await opened(image), random.Random(1), [bytes(BLOCK)] * BLOCKS
    for _ in range(20):
        requests, reads = [], {}
        for n in rng.sample(range(BLOCKS), BLOCKS):
            if rng.random() < 0.5:
                reads[n] = aligned_buffer(BLOCK)
                requests.append(member.start_read(8 * n, reads[n]))
            else:
                model[n] = rng.randbytes(BLOCK)
                data = as_aligned(model[n]).toreadonly()
                requests.append(member.start_write(8 * n, data, durable=rng.random() < 0.05))
        assert not any(await errnos_of(requests))
        assert all(read == model[n] for n, read in reads.items())
    await member.close()
    assert image.read_bytes() == b"".join(model)
    assert max(batches, default=0) == aio.BATCH_MAX * has_aio


async def test_a_short_read_fails_alone(image, batches):
    member = await opened(image)
    reads = [member.start_read(8 * n, aligned_buffer(BLOCK)) for n in (0, BLOCKS, 1)]
    assert await errnos_of(reads) == [None, errno.EIO, None] and batches == [3]
    await member.close()


async def test_writes_that_the_kernel_does_not_accept_fail(image, batches):
    member = await opened(image, read_only=True)
    assert await errnos_of(write_all(member)) == [errno.EBADF] * BLOCKS and batches
    await member.close()


async def test_a_hung_batch_times_out_and_is_tracked_until_it_completes(
    image, batches, monkeypatch
):
    member, answers, run = await opened(image), threading.Event(), aio.Context.run

    def hanging(context, transfers):
        answers.wait()
        return run(context, transfers)

    monkeypatch.setattr(aio.Context, "run", hanging)
    member._queue._deadline_ms = 50
    try:
        writes = [member.start_write(8 * n, as_aligned(b"x" * BLOCK)) for n in range(3)]
        assert await errnos_of(writes) == [errno.ETIMEDOUT] * 3
        with pytest.raises(DriverError, match=r"timed-out writes \(3\)"):
            member.check_no_timed_out_writes()
    finally:
        answers.set()
    await asyncio.gather(*(write.late_result for write in writes))
    member.check_no_timed_out_writes()
    await member.close()
    assert batches == [3] and image.read_bytes().count(b"x") == 3 * BLOCK


async def test_no_batch_reaches_a_member_of_another_cluster(image, batches):
    def refuse(*_):
        raise OSError(errno.EROFS, "adopted")

    member = await opened(image, refuse)
    assert await errnos_of(write_all(member)) == [errno.EROFS] * BLOCKS
    await member.close()
    assert not any(image.read_bytes()) and set(batches) == {0}


async def test_no_batch_lengthens_a_truncated_image(image, batches):
    member = await opened(image)
    os.truncate(image, BLOCK)
    assert await errnos_of(write_all(member)) == [errno.ENXIO] * BLOCKS
    await member.close()
    assert image.stat().st_size == BLOCK and set(batches) == {0}
