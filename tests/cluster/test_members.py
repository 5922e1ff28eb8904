"""Members that fail, are added and return, while clients write on all nodes."""

import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import ActionArgs, ActionWord, ReplaceArgs, Verb
from mdcluster.metadata.superblock import FEATURE_REPLACEMENT
from tests.blocks import BLOCK_BYTES, spread
from tests.cluster.images import assert_holds, assert_identical, fill_with_noise, superblock
from tests.cluster.proof import FAST, PACED, ProofCluster, ProofDaemon, copying, marks
from tests.cluster.workload import Workload, verify_everywhere

pytestmark = pytest.mark.cluster

IMAGE_MIB = 13
NAMES = ("a", "b", "c")


def started(cluster: ProofCluster, **options: bool) -> tuple[list[Path], int]:
    """Start the cluster with the in-sync array `r`. Return its two images and size in sectors."""
    cluster.start_all()
    images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)]
    size = cluster.create("r", images, **options).size_sectors
    cluster.until_in_sync("r")
    return images, size


def states(cluster: ProofCluster) -> list[str]:
    """Return the state of each member of the array `r`, in the order of --detail."""
    return [member.state.value for member in cluster.detail("r").members]


def settled(cluster: ProofCluster, images: list[Path], load: Workload) -> None:
    """Wait for the sync, verify the data on all nodes, stop the array and compare the members."""
    cluster.until_in_sync("r")
    verify_everywhere(cluster.sockets("r"), load.known)
    cluster.stop_array("r")
    assert_identical(images)
    for image in images:
        assert_holds(image, load.known)


def comes_back_by_add_alone(cluster: ProofCluster, image: Path, why: str) -> None:
    """Assert that every node refuses --re-add for `image`, but that --remove and --add work."""
    for daemon in cluster.living:
        with pytest.raises(RefusedError, match=why):
            cluster.change(Verb.READD, "r", str(image), daemon)
    cluster.change(Verb.REMOVE, "r", str(image))
    cluster.change(Verb.ADD, "r", str(image))
    cluster.until(lambda: states(cluster) == ["in_sync", "in_sync"], "it is recovered")


def test_one_disk_that_several_want_at_once_goes_to_one_of_them(tmp_path: Path) -> None:
    """Two nodes add the same disk to different arrays at almost the same time. One is refused."""
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        cluster.start_all()
        images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(6)]
        for name, pair in (("r", images[:2]), ("s", images[2:4])):
            cluster.create(name, pair)
        with ThreadPoolExecutor() as pool:
            for number in range(8):
                spare = cluster.image(f"spare{number}", IMAGE_MIB)

                def add(place: int, spare: Path = spare, number: int = number) -> bool:
                    time.sleep(place * number * 0.02)
                    try:
                        cluster.change(Verb.ADD, "rs"[place], str(spare), cluster.living[place])
                    except RefusedError as error:
                        assert spare.name in str(error)
                        return False
                    return True

                assert sorted(pool.map(add, range(2))) == [False, True]


def test_a_member_is_replaced_by_another(tmp_path: Path) -> None:
    """A member is failed and removed, and a new disk recovers while all nodes write."""
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        images, size = started(cluster)
        new = cluster.image("new", IMAGE_MIB)
        fill_with_noise(new, 1)
        since = marks(map(cluster.proof, NAMES))
        blocks = spread(120, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.progress(NAMES)
            cluster.change(Verb.FAIL, "r", str(images[1]))
            load.progress(NAMES)
            cluster.change(Verb.REMOVE, "r", str(images[1]))
            cluster.change(Verb.ADD, "r", str(new))
            cluster.until(lambda: states(cluster) == ["in_sync", "in_sync"], "it is recovered")
            load.progress(NAMES)
        settled(cluster, [images[0], new], load)
        assert copying(map(cluster.proof, NAMES), "recover", since).covered("new") == size


@pytest.mark.parametrize("removed", [False, True], ids=["faulty", "removed"])
def test_a_member_that_comes_back_gets_what_it_missed(tmp_path: Path, removed: bool) -> None:
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        images, size = started(cluster, assume_clean=True)  # A resync would leave bitmap bits set.
        since = marks(map(cluster.proof, NAMES))
        blocks = spread(24, size * 512 // BLOCK_BYTES // 8, len(NAMES))  # the array's first eighth
        with Workload(cluster.sockets("r"), blocks) as load:
            load.progress(NAMES)
            cluster.change(Verb.FAIL, "r", str(images[1]))
            load.progress(NAMES, writes=20)
            if removed:
                cluster.change(Verb.REMOVE, "r", str(images[1]))
                load.progress(NAMES, writes=20)
            cluster.change(Verb.READD, "r", str(images[1]))
            cluster.until(lambda: states(cluster) == ["in_sync", "in_sync"], "it is recovered")
            load.progress(NAMES)
        settled(cluster, images, load)
        done = copying(map(cluster.proof, NAMES), "recover", since)
        assert 0 < done.covered(images[1].name) <= size // 4


def test_a_new_disk_in_its_place_is_not_re_added(tmp_path: Path) -> None:
    """A blank disk lacks the data that a bitmap recovery assumes, so it needs a full recovery."""
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        images, size = started(cluster)
        blocks = spread(24, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.progress(NAMES)
            cluster.change(Verb.FAIL, "r", str(images[1]))
            images[1].write_bytes(bytes(IMAGE_MIB << 20))
            comes_back_by_add_alone(cluster, images[1], "wiped or exchanged")
            load.progress(NAMES)
        settled(cluster, images, load)


def test_an_old_copy_of_a_member_is_not_re_added(tmp_path: Path) -> None:
    """No bitmap records the writes between the copy and the failure, so --add must copy all."""
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        images, size = started(cluster)
        blocks = spread(24, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.progress(NAMES, writes=20)
            old = images[1].read_bytes()
            look(cluster, ActionWord.CHECK)
            load.progress(NAMES, writes=20)
            cluster.change(Verb.FAIL, "r", str(images[1]))
            images[1].write_bytes(old)
            comes_back_by_add_alone(cluster, images[1], "an old copy of the member")
            load.progress(NAMES)
        settled(cluster, images, load)


def test_a_clone_beside_a_member_changes_nothing(tmp_path: Path) -> None:
    """A SAN snapshot of a member becomes visible. It must not be re-added as the member, either."""
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        images, size = started(cluster)
        blocks = spread(24, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.progress(NAMES)
            clone = cluster.image("0-clone", IMAGE_MIB)
            clone.write_bytes(images[1].read_bytes())
            new = cluster.image("new", IMAGE_MIB)
            cluster.change(Verb.ADD, "r", str(new))  # --add makes every node scan all devices.
            look(cluster, ActionWord.CHECK)
            assert states(cluster) == ["in_sync", "in_sync", "spare"]
            cluster.change(Verb.REMOVE, "r", str(new))
            cluster.change(Verb.FAIL, "r", str(images[1]))
            clone.write_bytes(images[1].read_bytes())
            for path in (clone, images[1]):
                with pytest.raises(RefusedError, match="one is a clone of the other"):
                    cluster.change(Verb.READD, "r", str(path))
            clone.unlink()
            cluster.change(Verb.READD, "r", str(images[1]))
            cluster.until(lambda: states(cluster) == ["in_sync", "in_sync"], "it is recovered")
            load.progress(NAMES)
        settled(cluster, images, load)


def test_a_follower_is_killed(tmp_path: Path) -> None:
    """The resync copies only the chunks that the killed follower may have been writing."""
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        images, size = started(cluster)
        writer = cluster.writer()
        follower = next(d for d in cluster.living if d is not writer)
        since = marks(map(cluster.proof, NAMES))
        blocks = spread(24, size * 512 // BLOCK_BYTES // 8, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.progress(NAMES)
            follower.kill()
            others = [name for name in NAMES if name != follower.name]
            cluster.until_running("r", others)
            load.progress(others)
            cluster.until_in_sync("r")
            follower.start()
            cluster.until_running("r", NAMES)
            load.progress(NAMES)
        settled(cluster, images, load)
        done = copying(map(cluster.proof, NAMES), "bitmap", since)
        assert 0 < done.covered(images[1].name) <= size // 4


@pytest.mark.parametrize("is_writer", [True, False], ids=["writer", "follower"])
def test_a_node_is_killed_in_a_batch_of_writes(tmp_path, is_writer):
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        for name in NAMES:
            (cluster.proof(name).faults / "batches").touch()
        images, size = started(cluster)
        victim = one_of(cluster, is_writer)
        others = [name for name in NAMES if name != victim.name]
        since = marks(map(cluster.proof, others))
        blocks = spread(240, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks, writers=16, pause_s=0) as load:
            load.progress(NAMES, writes=100)
            trigger = victim.faults / "die-in-batch"
            trigger.touch()
            cluster.until(lambda: not trigger.exists(), "a batch of writes is submitted")
            victim.kill()
            cluster.until_running("r", others)
            load.progress(others, writes=100)
        # Do not restart the victim: its clients would overwrite the blocks that may differ.
        assert load.tally.in_doubt > 1
        cluster.until(lambda: repair_began(cluster, since), "its dirty chunks are copied")
        cluster.until_in_sync("r")
        verify_everywhere(cluster.sockets("r", others), blocks)
        cluster.stop_array("r")
        assert_identical(images)
        assert_holds(images[0], blocks)


def repair_began(cluster, since):
    traces = (cluster.proof(name).trace()[start:] for name, start in since.items())
    return any(line.get("kind") == "bitmap" for trace in traces for line in trace)


def broken_on(daemon: ProofDaemon, image: Path) -> None:
    """Make every later access of `daemon` to the member `image` fail with EIO."""
    (daemon.faults / f"eio-{image.name}").touch()


@pytest.mark.parametrize("writer_sees_it", [True, False], ids=["writer", "follower"])
def test_a_member_that_one_node_cannot_use_fails(tmp_path: Path, writer_sees_it: bool) -> None:
    """With `local_fault = "fail"`, the member fails for all nodes, and they keep serving I/O."""
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        images, size = started(cluster)
        victim = one_of(cluster, writer_sees_it)
        blocks = spread(120, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.progress(NAMES)
            broken_on(victim, images[1])
            cluster.until(lambda: "faulty" in states(cluster), "the member has failed")
            load.progress(NAMES)
        verify_everywhere(cluster.sockets("r"), blocks)
        cluster.stop_array("r")
        assert_holds(images[0], blocks)


@pytest.mark.parametrize("writer_sees_it", [True, False], ids=["writer", "follower"])
def test_a_node_that_cannot_use_a_member_leaves(tmp_path: Path, writer_sees_it: bool) -> None:
    """With `local_fault = "leave"`, the other nodes keep running the array with all members."""
    settings = FAST + '[policy]\nlocal_fault = "leave"\n'
    with ProofCluster(tmp_path, settings=settings) as cluster:
        images, size = started(cluster)
        victim = one_of(cluster, writer_sees_it)
        others = [name for name in NAMES if name != victim.name]
        blocks = spread(120, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.progress(NAMES)
            broken_on(victim, images[1])
            cluster.until(
                lambda: set(cluster.detail("r").running) == set(others), "the node has left"
            )
            load.progress(others)
        assert states(cluster) == ["in_sync", "in_sync"]
        cluster.until_in_sync("r")
        verify_everywhere(cluster.sockets("r", others), blocks)
        cluster.stop_array("r")
        assert_identical(images)
        assert_holds(images[0], blocks)


def one_of(cluster: ProofCluster, writer: bool) -> ProofDaemon:
    """Return the writer if `writer` is true, or else a follower."""
    found = cluster.writer()
    if not writer:
        found = next(daemon for daemon in cluster.living if daemon is not found)
    return cluster.proof(found.name)


def test_a_check_counts_what_a_repair_mends(tmp_path: Path) -> None:
    """All nodes write during the checks. A write in flight must not count as a mismatch."""
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        images, size = started(cluster)
        blocks = spread(120, size * 512 // BLOCK_BYTES, len(NAMES))
        used = {block.number for block in blocks}
        spoiled = next(n for n in range(size * 512 // BLOCK_BYTES) if n not in used)
        spoil(images[1], spoiled)
        with Workload(cluster.sockets("r"), blocks) as load:
            load.progress(NAMES)
            for word, found in (("check", 8), ("check", 8), ("repair", 8), ("check", 0)):
                look(cluster, ActionWord(word))
                load.progress(NAMES)
                seen = [cluster.detail("r", cluster[name]).mismatched_sectors for name in NAMES]
                assert seen == [found] * len(NAMES)
        settled(cluster, images, load)


def spoil(image: Path, block: int) -> None:
    """Overwrite one block of a member directly, so that it silently differs from its mirrors."""
    at = superblock(image).data_offset_sectors * 512 + block * BLOCK_BYTES
    with image.open("r+b") as file:
        file.seek(at)
        file.write(b"?" * BLOCK_BYTES)


def look(cluster: ProofCluster, word: ActionWord) -> None:
    """Run a check or repair, and wait until every node reports that it has finished."""
    with cluster.living[0].client() as client:
        client.call(Verb.ACTION, ActionArgs(str(uuid.uuid4()), "r", word))
    for daemon in cluster.living:
        cluster.until(
            lambda daemon=daemon: cluster.detail("r", daemon).sync is None,  # type: ignore[misc]
            f"the {word} is over, as {daemon.name} sees it",
        )


def recovered(cluster: ProofCluster) -> int:
    """Return the position of the recovery in sectors, or 0 if there is no recovery."""
    sync = cluster.detail("r").sync
    return sync.position_sectors if sync is not None and sync.kind == "recover" else 0


def test_a_spare_replaces_a_member_in_use(tmp_path: Path) -> None:
    """The old member stays in sync during the replacement, which survives a killed writer."""
    slow = PACED.replace("16384", "1024")  # The recovery lasts seconds, even on a fast machine.
    with ProofCluster(tmp_path, settings=slow) as cluster:
        images, size = started(cluster)
        new = cluster.image("new", IMAGE_MIB)
        fill_with_noise(new, 1)
        blocks = spread(120, size * 512 // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("r"), blocks) as load:
            load.progress(NAMES)
            cluster.change(Verb.ADD, "r", str(new))
            with cluster.living[0].client() as client:
                args = ReplaceArgs(str(uuid.uuid4()), "r", str(images[0]), str(new))
                client.call(Verb.REPLACE, args)
            assert states(cluster) == ["in_sync", "recovering", "in_sync"]
            assert superblock(new).feature_map & FEATURE_REPLACEMENT
            cluster.until(lambda: recovered(cluster) > size // 4, "a part of it is there")
            writer = cluster.writer()
            writer.kill()
            cluster.writer(not_=writer.name)
            load.progress([daemon.name for daemon in cluster.living])
            writer.start()
            cluster.until_running("r", NAMES)
            cluster.until(
                lambda: states(cluster) == ["in_sync", "in_sync", "faulty"], "it is replaced"
            )
            load.progress(NAMES)
            assert [m.path for m in cluster.detail("r").members][:2] == [str(new), str(images[1])]
        settled(cluster, [new, images[1]], load)
