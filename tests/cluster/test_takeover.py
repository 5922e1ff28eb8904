"""Takeovers after the writer is killed at a random point of a resync, while all nodes write."""

import random
import time
from pathlib import Path

import pytest

from tests.blocks import BLOCK_BYTES, scattered_blocks
from tests.cluster.support.images import assert_has_writes, assert_identical, fill_with_noise
from tests.cluster.support.traced import (
    CHECKPOINTS,
    FULL_SPEED,
    PACED,
    SLOW_COPY_MS,
    TracedCluster,
    assert_copied,
    assert_one_open_write_gate,
    trace_positions,
)
from tests.cluster.support.workload import RACING_PAUSE_S, Workload, verify_everywhere

pytestmark = pytest.mark.cluster

IMAGE_MIB = 21
WINDOW_S = 0.06
"""The time from the start of one window to the start of the next."""


@pytest.mark.parametrize(
    ("settings", "rounds"),
    [
        pytest.param(FULL_SPEED, 1, id="full speed"),
        pytest.param(FULL_SPEED, 4, id="full speed, long", marks=pytest.mark.soak),
        pytest.param(PACED, 4, id="paced, long", marks=pytest.mark.soak),
    ],
)
def test_writer_killed_in_mid_resync(tmp_path: Path, settings: str, rounds: int) -> None:
    """A paced resync suspends one window at a time. At full speed, it announces a window ahead."""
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
    """Create an array, kill the writer during the resync, and check that its successor finishes."""
    array = f"r{number}"
    images = [cluster.image(f"{array}-{leg}", IMAGE_MIB) for leg in range(2)]
    for image in images:
        fill_with_noise(image, number)
    daemons = [cluster.traced(name) for name in cluster.daemons]
    since = trace_positions(daemons)
    made = cluster.create(array, images)
    size = made.size_sectors
    blocks = scattered_blocks(240, size * 512 // BLOCK_BYTES, len(daemons), number)
    sockets = cluster.sockets(array)
    with Workload(sockets, blocks, number, pause_s=RACING_PAUSE_S) as load:
        moment = rng.randrange(size)
        writer = cluster.until_synced_to(array, moment)
        time.sleep(rng.uniform(0, WINDOW_S))  # Kill at a random point within a window.
        writer.kill()
        cluster.writer(other_than=writer.name)
        load.await_progress([daemon.name for daemon in cluster.live_daemons])
        writer.start()
        cluster.until_running(array, cluster.daemons)
        load.await_progress(cluster.daemons)
        cluster.until_in_sync(array)
    verify_everywhere(sockets, blocks)
    cluster.stop_array(array)
    assert_identical(images)
    for image in images:
        assert_has_writes(image, blocks)
    twice = assert_copied(daemons, images[1], made, blocks, since)
    print(f"round {number}: killed at {moment} of {size}, copied twice: {twice}; {load.stats}")
    for image in images:
        image.unlink()
