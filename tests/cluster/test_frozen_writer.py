"""A writer that freezes between its lease check and the write that the check allowed.

The frozen writer resumes after another has been elected, so its write lands in a later term, while
other nodes are writing. The rounds alternate between a late resync write and a late superblock.
"""

import random
from pathlib import Path

import pytest

from mdcluster.control.verbs import Verb
from mdcluster.md.embedded.sync import PARALLEL_BATCHES
from tests.blocks import BLOCK_BYTES, Block, scattered_blocks
from tests.cluster.support.images import (
    assert_has_writes,
    assert_identical,
    fill_with_noise,
    superblock,
)
from tests.cluster.support.traced import (
    CHECKPOINTS,
    FULL_SPEED,
    PACED,
    SLOW_COPY_MS,
    WINDOW_SECTORS,
    TracedCluster,
    assert_copied,
    assert_one_open_write_gate,
    late_copies,
    trace_positions,
)
from tests.cluster.support.workload import RACING_PAUSE_S, Workload, verify_everywhere, write_now

pytestmark = pytest.mark.cluster

IMAGE_MIB = 21
LATE_MS = 100
"""The extra delay of the frozen write after SIGCONT, in which the daemon learns of the new term."""


@pytest.mark.parametrize(
    ("settings", "rounds"),
    [
        pytest.param(FULL_SPEED, 1, id="full speed"),
        pytest.param(PACED, 2, id="paced"),
        pytest.param(FULL_SPEED, 4, id="full speed, long", marks=pytest.mark.soak),
        pytest.param(PACED, 4, id="paced, long", marks=pytest.mark.soak),
    ],
)
def test_writer_frozen_between_check_and_write(tmp_path: Path, settings: str, rounds: int) -> None:
    rng = random.Random(settings)
    with TracedCluster(tmp_path, settings=settings + CHECKPOINTS) as cluster:
        for name in cluster.daemons:
            if settings == FULL_SPEED:
                (cluster.traced(name).faults / "slow-copy").write_text(str(SLOW_COPY_MS))
        cluster.start_all()
        for number in range(rounds):
            one_round(cluster, number, rng)
        assert assert_one_open_write_gate(map(cluster.traced, cluster.daemons)) > rounds


def one_round(cluster: TracedCluster, number: int, rng: random.Random) -> None:
    array, kind = f"r{number}", ("copy", "superblock")[number % 2]
    images = [cluster.image(f"{array}-{leg}", IMAGE_MIB) for leg in range(2)]
    for image in images:
        fill_with_noise(image, number)
    daemons = [cluster.traced(name) for name in cluster.daemons]
    since = trace_positions(daemons)
    # Pause the resync after some windows, or it could finish before the test arms the freeze.
    windows = rng.randrange(1, 13)
    held = [daemon.faults / "copy-held" for daemon in daemons]
    for daemon in daemons:
        (daemon.faults / "copy-held").unlink(missing_ok=True)
        (daemon.faults / "hold-copy").write_text(str(windows))
    made = cluster.create(array, images)
    size = made.size_sectors
    blocks = scattered_blocks(240, size * 512 // BLOCK_BYTES, len(daemons), number)
    first, last = (Block(n, len(daemons)) for n in (0, size * 512 // BLOCK_BYTES - 1))
    blocks = [block for block in blocks if block.number not in (first.number, last.number)]
    sockets = cluster.sockets(array)
    with Workload(sockets, blocks, number, pause_s=RACING_PAUSE_S) as load:
        moment = windows * WINDOW_SECTORS
        cluster.until(lambda: any(mark.exists() for mark in held), "the resync waits")
        old = next(one for one, mark in zip(daemons, held, strict=True) if mark.exists())
        term = old.status().term
        old.arm_freeze(kind, LATE_MS)
        for daemon in daemons:
            (daemon.faults / "hold-copy").unlink()
        old.until_frozen()
        others = [daemon for daemon in cluster.live_daemons if daemon is not old]
        assert cluster.writer_among(others).status().term > term
        far = first if cluster.synced_to(array) > size // 2 else last
        for daemon in others:  # `far` lies outside the suspended range, so these writes complete.
            write_now(sockets[daemon.name], far)
        old.thaw()
        cluster.until(old.has_thawed, "the late write is on its way")
        cluster.until_in_sync(array)
        if not old.status().lease_ms_left:  # With a lease, `old` may be copying in a later term.
            assert late_copies(old) <= PARALLEL_BATCHES, "it copied on when its lease had run out"
        load.await_progress(cluster.daemons)
        cluster.until_in_sync(array)
        cluster.until(
            lambda: (
                {superblock(image).events for image in images} == {cluster.detail(array).events}
            ),
            "the superblocks show the newest commit",
        )
    verify_everywhere(sockets, [*blocks, first, last])
    cluster.stop_array(array)
    assert_identical(images)
    for image in images:
        assert_has_writes(image, [*blocks, first, last])
    twice = assert_copied(daemons, images[1], made, blocks, since)
    print(f"round {number}: {kind} at {moment} of {size}, copied twice: {twice}; {load.stats}")
    for image in images:
        image.unlink()


def test_a_late_superblock_is_rewritten(tmp_path: Path) -> None:
    """The array is idle after the late write, so no later commit happens to overwrite it."""
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)]
        cluster.create("r", images)
        cluster.until_in_sync("r")
        old = cluster.traced(cluster.writer().name)
        others = [daemon for daemon in cluster.live_daemons if daemon is not old]
        old.arm_freeze("superblock", 5 * LATE_MS)
        with cluster.changing_member(Verb.FAIL, "r", str(images[1]), others[0]):
            old.until_frozen()
            cluster.writer_among(others)
            old.thaw()
            cluster.until(old.has_thawed, "the late write is on its way")
        cluster.until(
            lambda: superblock(images[0]).events == cluster.detail("r").events,
            "the superblock shows the newest commit",
        )
