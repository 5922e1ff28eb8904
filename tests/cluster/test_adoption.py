"""--adopt and --release of a plain md array, which must neither copy nor lose data."""

import asyncio
import os
import re
import shutil
import subprocess
import sys
from functools import partial
from hashlib import sha256
from pathlib import Path
from uuid import uuid4

import pytest

from mdcluster.members.nonce_format import NONCE_OFFSET_BYTES, Nonce, encode_nonce, new_nonce_value
from mdcluster.metadata import superblock as sb
from tests import plain_images
from tests.blocks import BLOCK_BYTES, scattered_blocks
from tests.cluster.support.commands import assert_succeeded, mdcadm
from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.images import assert_has_writes, assert_identical, data_area, superblock
from tests.cluster.support.traced import FULL_SPEED, TracedCluster
from tests.cluster.support.workload import Workload, verify_everywhere
from tests.nbd_client import NbdClient
from tests.plain_images import PlainArray, plain_array

pytestmark = pytest.mark.cluster

NAMES = ("a", "b", "c")
INITIAL_DATA = bytes(range(256)) * 4096
"""The 1 MiB of data that the plain array holds before its adoption."""


def filled_plain_array(cluster: TracedCluster) -> PlainArray:
    array = plain_array(cluster.images, mib=13)
    plain_images.fill(array, INITIAL_DATA)
    return array


async def _read(socket: Path, length: int) -> bytes:
    async with await NbdClient.connect(socket) as client:
        return bytes(await client.read(0, length))


def read_start(cluster: TracedCluster, node: str, length: int) -> bytes:
    return asyncio.run(_read(cluster.traced(node).nbd_socket("data"), length))


def examine(path: str) -> str:
    out = subprocess.run(["mdadm", "--examine", path], capture_output=True, text=True, check=True)
    return out.stdout


def test_adopt_and_release_keep_the_data(tmp_path: Path) -> None:
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        array = filled_plain_array(cluster)
        said = assert_succeeded(mdcadm(cluster, "b", "--adopt", "--shared", *array.paths))
        assert "/dev/md/data has been started with 2 drives." in said
        cluster.until_running("data", NAMES)
        for node in NAMES:
            assert read_start(cluster, node, len(INITIAL_DATA)) == INITIAL_DATA
        assert all(superblock(Path(path)).has_guard_bit for path in array.paths)
        assert not cluster.detail("data").sync

        size = array.superblocks[0].size_sectors * 512 // BLOCK_BYTES
        blocks = [
            b
            for b in scattered_blocks(40, size, len(NAMES))
            if b.number * BLOCK_BYTES > len(INITIAL_DATA)
        ]
        with Workload(cluster.sockets("data"), blocks) as load:
            load.await_progress(NAMES)
            refused = mdcadm(cluster, "a", "--release", "data")
            assert refused.returncode == 1 and "cannot release data" in refused.stderr
            load.await_progress(NAMES)
        verify_everywhere(cluster.sockets("data"), load.blocks)

        def released() -> bool:
            return mdcadm(cluster, "c", "--release", "data").returncode == 0

        cluster.until(released, "the clients that have gone are seen to be gone")
        images = [Path(path) for path in array.paths]
        assert_identical(images)
        for image, was in zip(images, array.superblocks, strict=True):
            now = superblock(image)
            assert (now.has_guard_bit, now.in_sync, now.feature_map) == (False, True, 0)
            assert (now.set_uuid, now.device_uuid) == (was.set_uuid, was.device_uuid)
            assert data_area(image)[: len(INITIAL_DATA)] == INITIAL_DATA
            assert_has_writes(image, load.blocks)
        for node in NAMES:
            assert "no array data" in mdcadm(cluster, node, "--detail", "data").stderr
        if shutil.which("mdadm"):
            text = examine(array.paths[0])
            assert "State : clean" in text and "correct" in text

        # The same cluster can adopt the array again in the same term, under another name.
        said = assert_succeeded(mdcadm(cluster, "a", "--adopt", "--name=again", *array.paths))
        assert superblock(images[0]).events <= cluster.detail("again").events
        assert "again is exclusive, and runs only on a" in said
        assert (cluster.detail("again").exclusive, cluster.detail("again").running) == (
            True,
            ("a",),
        )

        rename = "--assemble", "/dev/md/data", "--update=name", *array.paths
        assert "while it is started" in mdcadm(cluster, "b", *rename).stderr
        assert_succeeded(mdcadm(cluster, "a", "--deactivate", "again"))
        assert "rename /dev/md/again to" in mdcadm(cluster, "b", *rename, "--dry-run").stdout
        assert "/dev/md/data has been started" in assert_succeeded(mdcadm(cluster, "b", *rename))
        assert read_start(cluster, "b", len(INITIAL_DATA)) == INITIAL_DATA
        assert {(x.set_name, x.has_guard_bit) for x in map(superblock, images)} == {("data", True)}
        cluster.until(released, "the client that has gone is seen to be gone")
        assert_identical(images)


@pytest.mark.soak
def test_a_new_cluster_adopts_an_array_that_the_old_one_released(tmp_path: Path) -> None:
    """This is the way to move arrays to a version that cannot read the old state directories."""
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        images = [cluster.image(name, 16) for name in ("one", "two")]
        cluster.create("data", images)
        cluster.until_in_sync("data")
        blocks = scattered_blocks(8, (8 << 20) // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("data"), blocks) as load:
            load.await_progress(NAMES)

        def released() -> bool:
            return mdcadm(cluster, "a", "--release", "data").returncode == 0

        cluster.until(released, "the clients that have gone are seen to be gone")
        for daemon in cluster.live_daemons:
            daemon.stop()
            daemon.state_dir.rename(daemon.base / "state of the former version")
        cluster.start_all()
        assert_succeeded(mdcadm(cluster, "b", "--adopt", "--shared", *map(str, images)))
        cluster.until_running("data", NAMES)
        assert not cluster.detail("data").sync
        verify_everywhere(cluster.sockets("data"), load.blocks)


def test_the_writer_dies_during_adopt_and_release(tmp_path: Path) -> None:
    """The writer is killed just before a superblock write, and its successor finishes the job."""
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        array = filled_plain_array(cluster)
        for words, name in (
            (("--adopt", "--shared", *array.paths), "data"),
            (("--release", "data"), ""),
        ):
            writer = cluster.writer()
            other = next(node for node in NAMES if node != writer.name)
            cluster.traced(writer.name).arm_freeze("superblock")
            client = subprocess.Popen(
                [
                    *(sys.executable, "-m", "mdcluster.tools.mdcadm", *words),
                    f"--socket={cluster[other].socket}",
                ],
                stderr=subprocess.PIPE,
                text=True,
            )
            cluster.traced(writer.name).until_frozen()
            os.kill(writer.pid, 9)
            writer.wait_exit()
            _, text = client.communicate(timeout=TIMEOUT_S)
            assert client.returncode == 0, text
            writer.start()
            cluster.writer()
            if name:
                cluster.until_running(name, NAMES)
                cluster.until_in_sync(name)
        images = [Path(path) for path in array.paths]
        assert_identical(images)
        for image in images:
            assert not superblock(image).has_guard_bit and superblock(image).in_sync
            assert data_area(image)[: len(INITIAL_DATA)] == INITIAL_DATA


def commit_after_overwrite(cluster, words, contents):
    """Kill the writer before the command's superblock writes, with these files rewritten.
    Return a node that has stayed up."""
    writer = cluster.writer()
    other = next(node for node in NAMES if node != writer.name)
    cluster.traced(writer.name).arm_freeze("superblock")
    command = (sys.executable, "-m", "mdcluster.tools.mdcadm", *words)
    with subprocess.Popen([*command, f"--socket={cluster[other].socket}"]) as client:
        try:
            cluster.traced(writer.name).until_frozen()
        finally:
            client.kill()
    for path, data in contents.items():
        path.write_bytes(data)
    os.kill(writer.pid, 9)
    writer.wait_exit()
    writer.start()
    return other


@pytest.mark.parametrize("use", ["data", "another claim"])
def test_a_late_add_writes_nothing_to_a_disk_that_is_in_other_use(tmp_path, use):
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        disk, new, theirs = cluster.image("old", 16), cluster.image("new", 16), b"U" * (16 << 20)
        if use == "another claim":
            start = theirs[:NONCE_OFFSET_BYTES]
            start += encode_nonce(Nonce(uuid4(), uuid4(), new_nonce_value(start)))
            theirs = start + theirs[len(start) :]
        create = ("--create", "data", "-l1", "-n2", "--run", str(disk), "missing")
        assert_succeeded(mdcadm(cluster, "a", *create))
        cluster.until_running("data", NAMES)
        users = [node for node in NAMES if node != cluster.writer().name]
        with Workload(cluster.sockets("data", users), scattered_blocks(40, 2000, 2)) as load:
            load.await_progress(users)
            other = commit_after_overwrite(cluster, ("data", "--add", str(new)), {new: theirs})
            detail = partial(mdcadm, cluster, other, "--detail", "data")
            cluster.until(lambda: "faulty" in detail().stdout, "the new member has failed")
            load.await_progress(users)
        cluster.until_running("data", NAMES)
        assert sha256(new.read_bytes()).digest() == sha256(theirs).digest()


def test_an_established_array_restarts_on_its_overwritten_last_copy(tmp_path):
    """The look for nonces must spare it, or --why would advise to forget the only copy."""
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        disk = cluster.image("last", 16)
        create = ("--create", "data", "-l1", "-n2", "--run", str(disk), "missing")
        assert_succeeded(mdcadm(cluster, "a", *create))
        cluster.until_running("data", NAMES)
        followers = [node for node in NAMES if node != cluster.writer().name]
        stopped, refusing = map(cluster.traced, followers)
        stopped.set_fault("miss-abandon", "")
        refusing.set_fault("refuse-stop", "")
        assert mdcadm(cluster, "a", "--stop", "data", "--all-nodes").returncode == 1
        cluster.until(lambda: not stopped.nbd_socket("data").exists(), "the stop is prepared")
        with disk.open("r+b") as file:
            file.write(bytes(8192))
        assert_succeeded(mdcadm(cluster, "a", "--transfer", refusing.name))
        cluster.until(stopped.nbd_socket("data").exists, "the array runs there again")


@pytest.mark.parametrize(("verb", "lost_count"), [("--adopt", 2), ("--adopt", 1), ("--create", 2)])
def test_a_late_commit_starts_no_disk_that_has_lost_its_nonce(tmp_path, verb, lost_count):
    """A refused retry removes a dead writer's nonces, and its entry is committed after all."""
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        paths = filled_plain_array(cluster).paths
        words = (verb, "--shared", *paths)
        if verb == "--create":
            words = (verb, "data", "-l1", "-n2", "--run", "--assume-clean", *paths)
        before = {Path(path): Path(path).read_bytes() for path in paths[:lost_count]}
        other = commit_after_overwrite(cluster, words, before)
        if lost_count == 1:
            cure = re.compile(r"degraded, run mdcadm (data --fail \S+)")
            socket = cluster.traced(other).nbd_socket("data")
            # The nodes soon fail the member by themselves, and the cure then goes away.
            found = cluster.until(
                lambda: cure.search(mdcadm(cluster, other, "--why").stdout) or socket.exists(),
                "it is explained, or runs",
            )
            if isinstance(found, re.Match):
                assert_succeeded(mdcadm(cluster, other, *found[1].split()))
            cluster.until_running("data", NAMES)
        else:
            cure = "mdcadm --stop data --all-nodes, then mdcadm --forget data, and then create"
            why = partial(mdcadm, cluster, other, "--why")
            cluster.until(lambda: "waits for a disk" in why().stdout, "the disks have been probed")
            cluster.until(lambda: cure in why().stdout, "it is explained")
            assert not any(cluster.traced(node).nbd_socket("data").exists() for node in NAMES)
            assert_succeeded(mdcadm(cluster, other, "--stop", "data", "--all-nodes"))
            assert_succeeded(mdcadm(cluster, other, "--forget", "data"))
        assert all(path.read_bytes() == contents for path, contents in before.items())
        if lost_count == 2:
            assert_succeeded(mdcadm(cluster, other, *words))
            cluster.until_running("data", NAMES)
        if verb == "--adopt":
            assert read_start(cluster, other, len(INITIAL_DATA)) == INITIAL_DATA


def test_a_refused_adoption_says_why_and_changes_nothing(tmp_path: Path) -> None:
    with TracedCluster(tmp_path, nodes=1, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        array = filled_plain_array(cluster)
        before = [Path(path).read_bytes() for path in array.paths]
        for words, why in (
            ((array.paths[0],), "1 active members were not given (role 1"),
            ((*array.paths, str(cluster.image("empty"))), "no md superblock"),
            ((*array.paths, "/nowhere"), "cannot be opened"),
            ((*array.paths, "relative"), "/relative: cannot be opened"),
        ):
            ran = mdcadm(cluster, "a", "--adopt", *words)
            assert (ran.returncode, ran.stdout) == (1, "") and why in ran.stderr, ran.stderr
        array.rewrite_superblock(1, lambda one: one.with_guard_bit(True))
        ran = mdcadm(cluster, "a", "--adopt", *array.paths)
        assert ran.returncode == 1 and "belongs to cluster" in ran.stderr
        array.rewrite_superblock(1, lambda one: one)
        assert [Path(path).read_bytes() for path in array.paths] == before
        assert superblock(Path(array.paths[0])).events == plain_images.EVENTS
        assert sb.GUARD_BIT == 1 << 31


@pytest.mark.soak
def test_a_disk_from_before_the_release_is_no_fork(tmp_path: Path) -> None:
    """The disk's last commit shows a member failure that the adopted array has no record of."""
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        kept, back, old = (str(cluster.image(f"d{n}", 24)) for n in range(3))
        for words in (
            ("-CR", "/dev/md/data", "-l1", "-n3", "--assume-clean", kept, back, old),
            ("/dev/md/data", "--fail", back),
            ("/dev/md/data", "--fail", old, "--remove", old),
            ("/dev/md/data", "--re-add", back),
        ):
            assert_succeeded(mdcadm(cluster, "a", *words))
        mdcadm(cluster, "a", "--wait", "data")
        assert_succeeded(mdcadm(cluster, "a", "--grow", "data", "--raid-devices=2"))
        assert_succeeded(mdcadm(cluster, "a", "--release", "data"))
        assert_succeeded(mdcadm(cluster, "a", "--adopt", "--shared", kept, back))
        cluster.until_running("data", NAMES)
        refusal = mdcadm(cluster, "a", "/dev/md/data", "--add", old).stderr
        assert "is forked" not in refusal + mdcadm(cluster, "a", "--why").stdout
