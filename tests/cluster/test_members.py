"""Members that fail, are added and return, while clients write on all nodes."""

import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import ActionArgs, ReplaceArgs, SyncActionName, Verb
from mdcluster.metadata.superblock import FEATURE_REPLACEMENT
from tests.blocks import BLOCK_BYTES, scattered_blocks
from tests.cluster.support.arrays import (
    IMAGE_MIB,
    NAMES,
    create_array,
    start_with_array,
    states,
    verify_and_stop,
)
from tests.cluster.support.disk_faults import inject_eio
from tests.cluster.support.images import (
    assert_has_writes,
    assert_identical,
    fill_with_noise,
    superblock,
)
from tests.cluster.support.traced import (
    FULL_SPEED,
    PACED,
    TracedCluster,
    TracedDaemon,
    sync_writes,
    trace_positions,
)
from tests.cluster.support.workload import Workload, verify_everywhere

pytestmark = pytest.mark.cluster


def assert_needs_full_recovery(cluster: TracedCluster, image: Path, why: str) -> None:
    """Assert that every node refuses --re-add for `image`, but that --remove and --add work."""
    for daemon in cluster.live_daemons:
        with pytest.raises(RefusedError, match=why):
            cluster.change_member(Verb.READD, "r", str(image), daemon)
    cluster.change_member(Verb.REMOVE, "r", str(image))
    cluster.change_member(Verb.ADD, "r", str(image))
    cluster.until(lambda: states(cluster) == ["in_sync", "in_sync"], "it is recovered")


def test_only_one_of_two_concurrent_adds_of_a_disk_succeeds(cluster: TracedCluster) -> None:
    """Two nodes add the same disk to different arrays at almost the same time. One is refused."""
    images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(6)]
    for name, pair in (("r", images[:2]), ("s", images[2:4])):
        cluster.create(name, pair)
    with ThreadPoolExecutor() as pool:
        for number in range(8):
            spare = cluster.image(f"spare{number}", IMAGE_MIB)

            def add(place: int, spare: Path = spare, number: int = number) -> bool:
                time.sleep(place * number * 0.02)
                try:
                    cluster.change_member(
                        Verb.ADD, "rs"[place], str(spare), cluster.live_daemons[place]
                    )
                except RefusedError as error:
                    assert spare.name in str(error)
                    return False
                return True

            assert sorted(pool.map(add, range(2))) == [False, True]


def test_a_member_is_replaced_by_another(cluster: TracedCluster) -> None:
    """A member is failed and removed, and a new disk recovers while all nodes write."""
    images, size = create_array(cluster)
    new = cluster.image("new", IMAGE_MIB)
    fill_with_noise(new, 1)
    since = trace_positions(map(cluster.traced, NAMES))
    blocks = scattered_blocks(120, size * 512 // BLOCK_BYTES, len(NAMES))
    with Workload(cluster.sockets("r"), blocks) as load:
        load.await_progress(NAMES)
        cluster.change_member(Verb.FAIL, "r", str(images[1]))
        load.await_progress(NAMES)
        cluster.change_member(Verb.REMOVE, "r", str(images[1]))
        cluster.change_member(Verb.ADD, "r", str(new))
        cluster.until(lambda: states(cluster) == ["in_sync", "in_sync"], "it is recovered")
        load.await_progress(NAMES)
    verify_and_stop(cluster, [images[0], new], load)
    assert sync_writes(map(cluster.traced, NAMES), "recover", since).covered_sectors("new") == size


@pytest.mark.parametrize(
    "removed", [pytest.param(False, marks=pytest.mark.soak), True], ids=["faulty", "removed"]
)
def test_a_member_that_comes_back_gets_what_it_missed(
    cluster: TracedCluster, removed: bool
) -> None:
    # A resync would leave bitmap bits set.
    images, size = create_array(cluster, assume_clean=True)
    since = trace_positions(map(cluster.traced, NAMES))
    # The blocks lie in the array's first eighth.
    blocks = scattered_blocks(24, size * 512 // BLOCK_BYTES // 8, len(NAMES))
    with Workload(cluster.sockets("r"), blocks) as load:
        load.await_progress(NAMES)
        cluster.change_member(Verb.FAIL, "r", str(images[1]))
        load.await_progress(NAMES, writes=20)
        if removed:
            cluster.change_member(Verb.REMOVE, "r", str(images[1]))
            load.await_progress(NAMES, writes=20)
        cluster.change_member(Verb.READD, "r", str(images[1]))
        cluster.until(lambda: states(cluster) == ["in_sync", "in_sync"], "it is recovered")
        load.await_progress(NAMES)
    verify_and_stop(cluster, images, load)
    done = sync_writes(map(cluster.traced, NAMES), "recover", since)
    assert 0 < done.covered_sectors(images[1].name) <= size // 4


def test_a_new_disk_in_its_place_is_not_re_added(cluster: TracedCluster) -> None:
    """A blank disk lacks the data that a bitmap recovery assumes, so it needs a full recovery."""
    images, size = create_array(cluster)
    blocks = scattered_blocks(24, size * 512 // BLOCK_BYTES, len(NAMES))
    with Workload(cluster.sockets("r"), blocks) as load:
        load.await_progress(NAMES)
        cluster.change_member(Verb.FAIL, "r", str(images[1]))
        images[1].write_bytes(bytes(IMAGE_MIB << 20))
        assert_needs_full_recovery(cluster, images[1], "wiped or exchanged")
        load.await_progress(NAMES)
    verify_and_stop(cluster, images, load)


@pytest.mark.soak
def test_an_old_copy_of_a_member_is_not_re_added(cluster: TracedCluster) -> None:
    """No bitmap records the writes between the copy and the failure, so --add must copy all."""
    images, size = create_array(cluster)
    blocks = scattered_blocks(24, size * 512 // BLOCK_BYTES, len(NAMES))
    with Workload(cluster.sockets("r"), blocks) as load:
        load.await_progress(NAMES, writes=20)
        old = images[1].read_bytes()
        run_scrub(cluster, SyncActionName.CHECK)
        load.await_progress(NAMES, writes=20)
        cluster.change_member(Verb.FAIL, "r", str(images[1]))
        images[1].write_bytes(old)
        assert_needs_full_recovery(cluster, images[1], "an old copy of the member")
        load.await_progress(NAMES)
    verify_and_stop(cluster, images, load)


def test_a_clone_beside_a_member_changes_nothing(cluster: TracedCluster) -> None:
    """A SAN snapshot of a member becomes visible. It must not be re-added as the member, either."""
    images, size = create_array(cluster)
    blocks = scattered_blocks(24, size * 512 // BLOCK_BYTES, len(NAMES))
    with Workload(cluster.sockets("r"), blocks) as load:
        load.await_progress(NAMES)
        clone = cluster.image("0-clone", IMAGE_MIB)
        clone.write_bytes(images[1].read_bytes())
        new = cluster.image("new", IMAGE_MIB)
        # --add makes every node scan all devices.
        cluster.change_member(Verb.ADD, "r", str(new))
        run_scrub(cluster, SyncActionName.CHECK)
        assert states(cluster) == ["in_sync", "in_sync", "spare"]
        cluster.change_member(Verb.REMOVE, "r", str(new))
        cluster.change_member(Verb.FAIL, "r", str(images[1]))
        clone.write_bytes(images[1].read_bytes())
        for path, why in ((clone, "is a copy of member"), (images[1], "a clone of the other")):
            with pytest.raises(RefusedError, match=why):
                cluster.change_member(Verb.READD, "r", str(path))
        clone.unlink()
        cluster.change_member(Verb.READD, "r", str(images[1]))
        cluster.until(lambda: states(cluster) == ["in_sync", "in_sync"], "it is recovered")
        load.await_progress(NAMES)
    verify_and_stop(cluster, images, load)


def test_a_follower_is_killed(tmp_path: Path) -> None:
    """The resync copies only the chunks that the killed follower may have been writing."""
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        images, size = start_with_array(cluster)
        writer = cluster.writer()
        follower = next(d for d in cluster.live_daemons if d is not writer)
        since = trace_positions(map(cluster.traced, NAMES))
        blocks = scattered_blocks(24, size * 512 // BLOCK_BYTES // 8, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.await_progress(NAMES)
            follower.kill()
            others = [name for name in NAMES if name != follower.name]
            cluster.until_running("r", others)
            load.await_progress(others)
            cluster.until_in_sync("r")
            follower.start()
            cluster.until_running("r", NAMES)
            load.await_progress(NAMES)
        verify_and_stop(cluster, images, load)
        done = sync_writes(map(cluster.traced, NAMES), "bitmap", since)
        assert 0 < done.covered_sectors(images[1].name) <= size // 4


@pytest.mark.parametrize("is_writer", [True, False], ids=["writer", "follower"])
def test_a_node_is_killed_in_a_batch_of_writes(tmp_path, is_writer):
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        for name in NAMES:
            (cluster.traced(name).faults / "batches").touch()
        images, size = start_with_array(cluster)
        victim = writer_or_follower(cluster, is_writer)
        others = [name for name in NAMES if name != victim.name]
        since = trace_positions(map(cluster.traced, others))
        blocks = scattered_blocks(240, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks, writers=16, pause_s=0) as load:
            load.await_progress(NAMES, writes=100)
            trigger = victim.faults / "die-in-batch"
            trigger.touch()
            cluster.until(lambda: not trigger.exists(), "a batch of writes is submitted")
            victim.kill()
            cluster.until_running("r", others)
            load.await_progress(others, writes=100)
        # Do not restart the victim: its clients would overwrite the blocks that may differ.
        assert load.stats.in_doubt > 1
        cluster.until(lambda: repair_began(cluster, since), "its dirty chunks are copied")
        cluster.until_in_sync("r")
        verify_everywhere(cluster.sockets("r", others), blocks)
        cluster.stop_array("r")
        assert_identical(images)
        assert_has_writes(images[0], blocks)


def repair_began(cluster, since):
    traces = (cluster.traced(name).trace()[start:] for name, start in since.items())
    return any(line.get("kind") == "bitmap" for trace in traces for line in trace)


@pytest.mark.parametrize(
    "writer_sees_it",
    [pytest.param(True, marks=pytest.mark.soak), False],
    ids=["writer", "follower"],
)
def test_a_member_that_one_node_cannot_use_fails(tmp_path: Path, writer_sees_it: bool) -> None:
    """With `local_fault = "fail"`, the member fails for all nodes, and they keep serving I/O."""
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        images, size = start_with_array(cluster)
        victim = writer_or_follower(cluster, writer_sees_it)
        blocks = scattered_blocks(120, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.await_progress(NAMES)
            inject_eio(victim, images[1])
            cluster.until(lambda: "faulty" in states(cluster), "the member has failed")
            load.await_progress(NAMES)
        verify_everywhere(cluster.sockets("r"), blocks)
        cluster.stop_array("r")
        assert_has_writes(images[0], blocks)


@pytest.mark.parametrize(
    "writer_sees_it",
    [pytest.param(True, marks=pytest.mark.soak), False],
    ids=["writer", "follower"],
)
def test_a_node_that_cannot_use_a_member_leaves(tmp_path: Path, writer_sees_it: bool) -> None:
    """With `local_fault = "leave"`, the other nodes keep running the array with all members."""
    settings = FULL_SPEED + '[policy]\nlocal_fault = "leave"\n'
    with TracedCluster(tmp_path, settings=settings) as cluster:
        images, size = start_with_array(cluster)
        victim = writer_or_follower(cluster, writer_sees_it)
        others = [name for name in NAMES if name != victim.name]
        blocks = scattered_blocks(120, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.await_progress(NAMES)
            inject_eio(victim, images[1])
            cluster.until(
                lambda: set(cluster.detail("r").running) == set(others), "the node has left"
            )
            load.await_progress(others)
        assert states(cluster) == ["in_sync", "in_sync"]
        cluster.until_in_sync("r")
        verify_everywhere(cluster.sockets("r", others), blocks)
        cluster.stop_array("r")
        assert_identical(images)
        assert_has_writes(images[0], blocks)


def writer_or_follower(cluster: TracedCluster, writer: bool) -> TracedDaemon:
    """Return the writer if `writer` is true, or else a follower."""
    found = cluster.writer()
    if not writer:
        found = next(daemon for daemon in cluster.live_daemons if daemon is not found)
    return cluster.traced(found.name)


def test_a_check_counts_the_mismatches_that_a_repair_fixes(cluster: TracedCluster) -> None:
    """All nodes write during the checks. A write in flight must not count as a mismatch."""
    images, size = create_array(cluster)
    blocks = scattered_blocks(120, size * 512 // BLOCK_BYTES, len(NAMES))
    used = {block.number for block in blocks}
    spoiled = next(n for n in range(size * 512 // BLOCK_BYTES) if n not in used)
    corrupt_block(images[1], spoiled)
    with Workload(cluster.sockets("r"), blocks) as load:
        load.await_progress(NAMES)
        for word, found in (("check", 8), ("check", 8), ("repair", 8), ("check", 0)):
            run_scrub(cluster, SyncActionName(word))
            load.await_progress(NAMES)
            seen = [cluster.detail("r", cluster[name]).mismatched_sectors for name in NAMES]
            assert seen == [found] * len(NAMES)
    verify_and_stop(cluster, images, load)


def corrupt_block(image: Path, block: int) -> None:
    """Overwrite one block of a member directly, so that it silently differs from its mirrors."""
    at = superblock(image).data_offset_sectors * 512 + block * BLOCK_BYTES
    with image.open("r+b") as file:
        file.seek(at)
        file.write(b"?" * BLOCK_BYTES)


def run_scrub(cluster: TracedCluster, word: SyncActionName) -> None:
    """Run a check or repair, and wait until every node reports that it has finished."""
    with cluster.live_daemons[0].client() as client:
        client.call(Verb.ACTION, ActionArgs(str(uuid.uuid4()), "r", word))
    for daemon in cluster.live_daemons:
        cluster.until(
            lambda daemon=daemon: cluster.detail("r", daemon).sync is None,  # type: ignore[misc]
            f"the {word} is over, as {daemon.name} sees it",
        )


def recovery_position(cluster: TracedCluster) -> int:
    """Return the position of the recovery in sectors, or 0 if there is no recovery."""
    sync = cluster.detail("r").sync
    return sync.position_sectors if sync is not None and sync.kind == "recover" else 0


def test_a_spare_replaces_a_member_in_use(tmp_path: Path) -> None:
    """The old member stays in sync during the replacement, which survives a killed writer."""
    slow = PACED.replace("16384", "1024")  # The recovery lasts seconds, even on a fast machine.
    with TracedCluster(tmp_path, settings=slow) as cluster:
        images, size = start_with_array(cluster, assume_clean=True)
        new = cluster.image("new", IMAGE_MIB)
        fill_with_noise(new, 1)
        blocks = scattered_blocks(120, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.await_progress(NAMES)
            cluster.change_member(Verb.ADD, "r", str(new))
            with cluster.live_daemons[0].client() as client:
                args = ReplaceArgs(str(uuid.uuid4()), "r", str(images[0]), str(new))
                client.call(Verb.REPLACE, args)
            assert states(cluster) == ["in_sync", "recovering", "in_sync"]
            assert superblock(new).feature_map & FEATURE_REPLACEMENT
            cluster.until(lambda: recovery_position(cluster) > size // 4, "a part of it is there")
            writer = cluster.writer()
            writer.kill()
            cluster.writer(other_than=writer.name)
            load.await_progress([daemon.name for daemon in cluster.live_daemons])
            writer.start()
            cluster.until_running("r", NAMES)
            cluster.set_sync_speed(0)
            cluster.until(
                lambda: states(cluster) == ["in_sync", "in_sync", "faulty"], "it is replaced"
            )
            load.await_progress(NAMES)
            assert [m.path for m in cluster.detail("r").members][:2] == [str(new), str(images[1])]
        verify_and_stop(cluster, [new, images[1]], load)
