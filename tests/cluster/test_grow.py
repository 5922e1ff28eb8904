"""--grow under load: the number of members and their size change without losing data."""

import asyncio
import uuid
from pathlib import Path

import pytest

from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import CreateArgs, GrowArgs, Verb
from tests.blocks import BLOCK_BYTES, Block, scattered_blocks
from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.images import (
    assert_has_writes,
    assert_identical,
    fill_with_noise,
    superblock,
)
from tests.cluster.support.traced import TracedCluster, sync_writes, trace_positions
from tests.cluster.support.workload import Workload, verify_everywhere
from tests.nbd_client import NbdClient, NbdRequestError

pytestmark = pytest.mark.cluster

IMAGE_MIB = 13
NAMES = ("a", "b", "c")
SMALL_SECTORS = 8192
SMALL_BLOCKS = SMALL_SECTORS * 512 // BLOCK_BYTES


def grow(cluster: TracedCluster, **asked: object) -> None:
    args = GrowArgs(str(uuid.uuid4()), "r", **asked)  # type: ignore[arg-type]
    with cluster.live_daemons[-1].client() as client:
        client.call(Verb.GROW, args)


def states(cluster: TracedCluster) -> list[str]:
    return [member.state.value for member in cluster.detail("r").members]


def verify_and_stop(cluster: TracedCluster, images: list[Path], known: list[Block]) -> None:
    """Wait for the sync, verify the data on all nodes, stop the array and compare the members."""
    cluster.until_in_sync("r")
    verify_everywhere(cluster.sockets("r"), known)
    cluster.stop_array("r")
    assert_identical(images)
    for image in images:
        assert_has_writes(image, known)


def test_one_member_more_then_one_less(cluster: TracedCluster) -> None:
    images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)]
    new = cluster.image("new", IMAGE_MIB)
    fill_with_noise(new, 1)
    size = cluster.create("r", images).size_sectors
    cluster.until_in_sync("r")
    blocks = scattered_blocks(120, size * 512 // BLOCK_BYTES, len(NAMES))
    with Workload(cluster.sockets("r"), blocks) as load:
        load.await_progress(NAMES)
        grow(cluster, raid_disks=3, devices=(str(new),))
        cluster.until(lambda: states(cluster) == ["in_sync"] * 3, "three members are in sync")
        load.await_progress(NAMES)
        with pytest.raises(RefusedError, match="3 members are in use"):
            grow(cluster, raid_disks=2)
        cluster.change_member(Verb.FAIL, "r", str(images[0]))
        cluster.change_member(Verb.REMOVE, "r", str(images[0]))
        grow(cluster, raid_disks=2)
        load.await_progress(NAMES)
        for name in NAMES:
            seen = cluster.detail("r", cluster[name])
            assert seen.raid_disks == 2
            assert [(m.role, m.path) for m in seen.members] == [
                (0, str(images[1])),
                (1, str(new)),
            ]
    verify_and_stop(cluster, [images[1], new], load.blocks)
    for image in (images[1], new):
        assert superblock(image).raid_disks == 2


def test_growing_the_size(cluster: TracedCluster) -> None:
    """Only the new space is resynced, and all nodes can then use it."""
    images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)]
    for image in images:
        fill_with_noise(image, 1)
    paths = tuple(map(str, images))
    args = CreateArgs(str(uuid.uuid4()), "r", 1, 2, paths, size_sectors=SMALL_SECTORS)
    cluster.live_daemons[0].request(Verb.CREATE, args)
    cluster.until_running("r", NAMES)
    cluster.until_in_sync("r")
    since = trace_positions(map(cluster.traced, NAMES))
    with Workload(cluster.sockets("r"), scattered_blocks(60, SMALL_BLOCKS, len(NAMES))) as load:
        load.await_progress(NAMES)
        grow(cluster, size_max=True)
        load.await_progress(NAMES)
        for name in NAMES:
            cluster.until(
                lambda name=name: (
                    cluster.detail("r", cluster[name]).array_sectors  # type: ignore[misc]
                    > SMALL_SECTORS
                ),
                f"{name} shows the new size",
            )
        cluster.until_in_sync("r")
    size = cluster.detail("r").size_sectors
    resynced = sync_writes(map(cluster.traced, NAMES), "resync", since)
    assert resynced.covered_sectors(images[1].name) == size - SMALL_SECTORS
    blocks = scattered_blocks(240, size * 512 // BLOCK_BYTES, len(NAMES), 7)
    new = [block for block in blocks if block.number >= SMALL_BLOCKS]
    with Workload(cluster.sockets("r"), new, 7) as behind:
        behind.await_progress(NAMES)
    verify_and_stop(cluster, images, [*load.blocks, *behind.blocks])
    for image in images:
        assert superblock(image).size_sectors == size


def test_shrinking_the_size(cluster: TracedCluster) -> None:
    """Writes continue during a shrink. On every node, open clients get errors past the new end."""
    images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)]
    size = cluster.create("r", images).size_sectors
    cluster.until_in_sync("r")
    behind = size * 512 - BLOCK_BYTES
    with Workload(cluster.sockets("r"), scattered_blocks(60, SMALL_BLOCKS, len(NAMES))) as load:
        load.await_progress(NAMES)
        asyncio.run(_shrink_under_clients(cluster, behind))
        load.await_progress(NAMES)
        for name in NAMES:
            seen = cluster.detail("r", cluster[name])
            assert (seen.array_sectors, seen.size_sectors) == (SMALL_SECTORS, SMALL_SECTORS)
        for image in images:
            assert superblock(image).size_sectors == SMALL_SECTORS
        cluster.until(lambda: _try_grow(cluster), "the smaller size is settled")
        cluster.until(lambda: _reported_sizes(cluster) == {size}, "all show the whole again")
        assert asyncio.run(_read(cluster, behind)) == b"x" * BLOCK_BYTES
        load.await_progress(NAMES)
    verify_and_stop(cluster, images, load.blocks)


async def _shrink_under_clients(cluster: TracedCluster, behind: int) -> None:
    """Shrink the array under a client on each node. Assert that I/O at offset `behind` fails."""
    clients = [await NbdClient.connect(path) for path in cluster.sockets("r").values()]
    for client in clients:
        await client.write(behind, b"x" * BLOCK_BYTES)
    await asyncio.to_thread(grow, cluster, size_sectors=SMALL_SECTORS, accept_risk=("r",))
    for client in clients:
        for request in (client.write(behind, b"y" * BLOCK_BYTES), client.read(behind, BLOCK_BYTES)):
            with pytest.raises(NbdRequestError):
                await asyncio.wait_for(request, TIMEOUT_S)
        await client.close()


async def _read(cluster: TracedCluster, at: int) -> bytes:
    async with await NbdClient.connect(cluster.sockets("r")["a"]) as client:
        return bytes(await client.read(at, BLOCK_BYTES))


def _try_grow(cluster: TracedCluster) -> bool:
    try:
        grow(cluster, size_max=True)
    except RefusedError as error:
        assert "not reached every node" in str(error)
        return False
    return True


def _reported_sizes(cluster: TracedCluster) -> set[int]:
    return {cluster.detail("r", cluster[name]).array_sectors for name in NAMES}
