"""--adopt and --release of a plain md array, which must neither copy nor lose data."""

import asyncio
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from mdcluster.metadata import superblock as sb
from tests import plain
from tests.blocks import BLOCK_BYTES, spread
from tests.cluster.harness import LIMIT_S
from tests.cluster.images import assert_holds, assert_identical, data_area, superblock
from tests.cluster.proof import FAST, ProofCluster
from tests.cluster.workload import Workload, verify_everywhere
from tests.nbd_client import NbdClient
from tests.plain import PlainArray, plain_array

pytestmark = pytest.mark.cluster

NAMES = ("a", "b", "c")
OLD = bytes(range(256)) * 4096
"""The 1 MiB of data that the plain array holds before its adoption."""


def stock(cluster: ProofCluster) -> PlainArray:
    array = plain_array(cluster.images, mib=13)
    plain.fill(array, OLD)
    return array


def mdcadm(cluster: ProofCluster, node: str, *words: str) -> "subprocess.CompletedProcess[str]":
    command = [sys.executable, "-m", "mdcluster.tools.mdcadm", *words]
    command.append(f"--socket={cluster[node].socket}")
    return subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False)


def done(ran: "subprocess.CompletedProcess[str]") -> str:
    assert ran.returncode == 0, ran.stderr
    return ran.stderr


async def _read(socket: Path, length: int) -> bytes:
    async with await NbdClient.connect(socket) as client:
        return bytes(await client.read(0, length))


def reads(cluster: ProofCluster, node: str, length: int) -> bytes:
    return asyncio.run(_read(cluster.proof(node).nbd("data"), length))


def examine(path: str) -> str:
    out = subprocess.run(["mdadm", "--examine", path], capture_output=True, text=True, check=True)
    return out.stdout


def test_there_and_back(tmp_path: Path) -> None:
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        cluster.start_all()
        array = stock(cluster)
        said = done(mdcadm(cluster, "b", "--adopt", *array.paths))
        assert "/dev/md/data has been started with 2 drives." in said
        cluster.until_running("data", NAMES)
        for node in NAMES:
            assert reads(cluster, node, len(OLD)) == OLD
        assert all(superblock(Path(path)).guarded for path in array.paths)
        assert not cluster.detail("data").sync

        size = array.superblocks[0].size_sectors * 512 // BLOCK_BYTES
        blocks = [b for b in spread(40, size, len(NAMES)) if b.number * BLOCK_BYTES > len(OLD)]
        with Workload(cluster.sockets("data"), blocks) as load:
            load.progress(NAMES)
            refused = mdcadm(cluster, "a", "--release", "data")
            assert refused.returncode == 1 and "cannot release data" in refused.stderr
            load.progress(NAMES)
        verify_everywhere(cluster.sockets("data"), load.known)

        def released() -> bool:
            return mdcadm(cluster, "c", "--release", "data").returncode == 0

        cluster.until(released, "the clients that have gone are seen to be gone")
        images = [Path(path) for path in array.paths]
        assert_identical(images)
        for image, was in zip(images, array.superblocks, strict=True):
            now = superblock(image)
            assert (now.guarded, now.in_sync, now.feature_map) == (False, True, 0)
            assert (now.set_uuid, now.device_uuid) == (was.set_uuid, was.device_uuid)
            assert data_area(image)[: len(OLD)] == OLD
            assert_holds(image, load.known)
        for node in NAMES:
            assert "no array data" in mdcadm(cluster, node, "--detail", "data").stderr
        if shutil.which("mdadm"):
            text = examine(array.paths[0])
            assert "State : clean" in text and "correct" in text

        # The same cluster can adopt the array again in the same term, under another name.
        done(mdcadm(cluster, "a", "--adopt", "--name=again", *array.paths))
        assert cluster.detail("again").events > superblock(images[0]).events - 1
        done(mdcadm(cluster, "a", "--release", "again"))
        assert_identical(images)


def test_a_cluster_without_memory_takes_in_what_the_former_one_gave_back(tmp_path: Path) -> None:
    """This is the way to move arrays to a version that cannot read the old state directories."""
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        cluster.start_all()
        images = [cluster.image(name, 16) for name in ("one", "two")]
        cluster.create("data", images)
        cluster.until_in_sync("data")
        blocks = spread(8, (8 << 20) // BLOCK_BYTES, len(NAMES))
        with Workload(cluster.sockets("data"), blocks) as load:
            load.progress(NAMES)

        def released() -> bool:
            return mdcadm(cluster, "a", "--release", "data").returncode == 0

        cluster.until(released, "the clients that have gone are seen to be gone")
        for daemon in cluster.living:
            daemon.stop()
            daemon.state_dir.rename(daemon.base / "state of the former version")
        cluster.start_all()
        done(mdcadm(cluster, "b", "--adopt", *map(str, images)))
        cluster.until_running("data", NAMES)
        assert not cluster.detail("data").sync
        verify_everywhere(cluster.sockets("data"), load.known)


def test_the_writer_dies_while_it_takes_in_and_gives_back(tmp_path: Path) -> None:
    """The writer is killed just before a superblock write, and its successor finishes the job."""
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        cluster.start_all()
        array = stock(cluster)
        for words, name in (("--adopt", *array.paths), "data"), (("--release", "data"), ""):
            writer = cluster.writer()
            other = next(node for node in NAMES if node != writer.name)
            cluster.proof(writer.name).arm_freeze("superblock")
            client = subprocess.Popen(
                [
                    *(sys.executable, "-m", "mdcluster.tools.mdcadm", *words),
                    f"--socket={cluster[other].socket}",
                ],
                stderr=subprocess.PIPE,
                text=True,
            )
            cluster.proof(writer.name).until_frozen()
            os.kill(writer.pid, 9)
            writer.wait_end()
            _, text = client.communicate(timeout=LIMIT_S)
            assert client.returncode == 0, text
            writer.start()
            cluster.writer()
            if name:
                cluster.until_running(name, NAMES)
                cluster.until_in_sync(name)
        images = [Path(path) for path in array.paths]
        assert_identical(images)
        for image in images:
            assert not superblock(image).guarded and superblock(image).in_sync
            assert data_area(image)[: len(OLD)] == OLD


def test_what_cannot_be_adopted_says_why_and_changes_nothing(tmp_path: Path) -> None:
    with ProofCluster(tmp_path, nodes=1, settings=FAST) as cluster:
        cluster.start_all()
        array = stock(cluster)
        before = [Path(path).read_bytes() for path in array.paths]
        for words, why in (
            ((array.paths[0],), "1 active members were not given (role 1"),
            ((*array.paths, str(cluster.image("empty"))), "no md superblock"),
            ((*array.paths, "/nowhere"), "cannot be opened"),
            ((*array.paths, "relative"), "/relative: cannot be opened"),
        ):
            ran = mdcadm(cluster, "a", "--adopt", *words)
            assert (ran.returncode, ran.stdout) == (1, "") and why in ran.stderr, ran.stderr
        array.change(1, lambda one: one.with_guard(True))
        ran = mdcadm(cluster, "a", "--adopt", *array.paths)
        assert ran.returncode == 1 and "belongs to cluster" in ran.stderr
        array.change(1, lambda one: one)
        assert [Path(path).read_bytes() for path in array.paths] == before
        assert superblock(Path(array.paths[0])).events == plain.EVENTS
        assert sb.GUARD_BIT == 1 << 31


def test_a_disk_from_before_the_release_is_no_fork(tmp_path: Path) -> None:
    """The disk's last commit shows a member failure that the adopted array has no record of."""
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        cluster.start_all()
        kept, back, old = (str(cluster.image(f"d{n}", 24)) for n in range(3))
        for words in (
            ("-CR", "/dev/md/data", "-l1", "-n3", "--assume-clean", kept, back, old),
            ("/dev/md/data", "--fail", back),
            ("/dev/md/data", "--fail", old, "--remove", old),
            ("/dev/md/data", "--re-add", back),
        ):
            done(mdcadm(cluster, "a", *words))
        mdcadm(cluster, "a", "--wait", "data")
        done(mdcadm(cluster, "a", "--grow", "data", "--raid-devices=2"))
        done(mdcadm(cluster, "a", "--release", "data"))
        done(mdcadm(cluster, "a", "--adopt", kept, back))
        cluster.until_running("data", NAMES)
        refusal = mdcadm(cluster, "a", "/dev/md/data", "--add", old).stderr
        assert "is forked" not in refusal + mdcadm(cluster, "a", "--why").stdout
