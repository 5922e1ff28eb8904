"""I/O errors of a member that has, or is about to have, the last copy of some data."""

import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import AssembleArgs, CreateArgs, GrowArgs, StopArgs, Verb
from mdcluster.md.embedded.nbd.protocol import NbdError
from tests.blocks import BLOCK_BYTES, Block
from tests.cluster.support.arrays import IMAGE_MIB, start_with_array, states
from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.images import data_area
from tests.cluster.support.traced import FULL_SPEED, TracedCluster
from tests.cluster.support.workload import verify_everywhere, write_now

pytestmark = pytest.mark.cluster
CHUNK_BYTES = 65536


@pytest.mark.parametrize("names", ["a", pytest.param("abc", marks=pytest.mark.soak)])
def test_nodes_drop_a_member_while_its_mirror_is_failed(tmp_path, names):
    with TracedCluster(tmp_path, len(names), settings=FULL_SPEED) as cluster:
        (dropped, failed), _ = start_with_array(cluster)
        daemons = [cluster.traced(name) for name in names]
        blocks = [Block(number, number) for number in range(len(daemons))]
        for daemon, block in zip(daemons, blocks, strict=True):
            write_now(daemon.nbd_socket("r"), block)
            (daemon.faults / "delay-fail").touch()
        with (
            ThreadPoolExecutor() as pool,
            cluster.changing_member(Verb.FAIL, "r", str(failed), daemons[0]),
        ):
            writes = []
            for daemon in daemons:
                cluster.until(lambda d=daemon: delays_fail(d), "--fail is being applied")
                (daemon.faults / f"eio-{dropped.name}").touch()
            for daemon, block in zip(daemons, blocks, strict=True):
                writes.append(pool.submit(write_now, daemon.nbd_socket("r"), block))
                daemon.until_event("member_failed")
            for daemon in daemons:
                (daemon.faults / "delay-fail").unlink()
            for write in writes:  # The writes reached only the failed mirror, so they must fail.
                assert isinstance(write.exception(TIMEOUT_S), NbdError)
        for daemon in daemons:
            (daemon.faults / f"eio-{dropped.name}").unlink()
        cluster.until_running("r", names)
        assert states(cluster) == ["in_sync", "faulty"]
        verify_everywhere(cluster.sockets("r"), blocks)
        write_now(daemons[0].nbd_socket("r"), blocks[0])


def delays_fail(daemon):
    return any(line["what"] == "fail" for line in daemon.trace())


def test_a_torn_write_is_resynced_however_often_the_array_is_stopped(tmp_path):
    with TracedCluster(tmp_path, 1, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        daemon = cluster.traced("a")
        images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(3)]
        paths = tuple(map(str, images))
        daemon.request(
            Verb.CREATE,
            CreateArgs(new_proposal_id(), "r", 10, 3, paths, 0, None, CHUNK_BYTES // 512),
        )
        cluster.until_running("r", "a")
        cluster.until_in_sync("r")
        daemon.request(Verb.GROW, GrowArgs(new_proposal_id(), "r", bitmap="none"))
        cluster.change_member(Verb.FAIL, "r", paths[0])
        block = Block(2 * CHUNK_BYTES // BLOCK_BYTES, 0)  # Its copies are on members m1 and m2.
        write_now(daemon.nbd_socket("r"), block)

        def copies():
            return {data_area(image)[CHUNK_BYTES:][:BLOCK_BYTES] for image in images[1:]}

        def stopped():
            try:
                daemon.request(Verb.STOP, StopArgs(new_proposal_id(), "r"))
            except RefusedError:
                return False
            return True

        (daemon.faults / "eio-m1").touch()
        with pytest.raises(NbdError):
            write_now(daemon.nbd_socket("r"), block)
        (daemon.faults / "eio-m1").unlink()
        assert len(copies()) == 2
        cluster.until(stopped, "the array is stopped")
        daemon.request(Verb.ASSEMBLE, AssembleArgs(new_proposal_id(), "r"))
        cluster.until_running("r", "a")
        cluster.until(lambda: len(copies()) == 1, "the copies are equal")
        verify_everywhere(cluster.sockets("r"), [block])


def new_proposal_id():
    return str(uuid.uuid4())
