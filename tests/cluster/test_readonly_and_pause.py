"""--readonly and --pause, which must hold on every node, across writer changes and restarts."""

import json
import uuid
from pathlib import Path

import pytest

from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import ArrayModeArgs, Verb
from tests.cluster.support.harness import Daemon
from tests.cluster.support.pattern_io import can_write
from tests.cluster.support.traced import FULL_SPEED, VERY_SLOW, TracedCluster
from tests.nbd_client import NbdClient

pytestmark = pytest.mark.cluster

IMAGE_MIB = 13


def change(daemon: Daemon, verb: Verb) -> None:
    daemon.request(verb, ArrayModeArgs(str(uuid.uuid4()), "r"))


async def test_read_only_on_every_node(tmp_path: Path) -> None:
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)]
        cluster.create("r", images)
        cluster.until_in_sync("r")
        sockets = cluster.sockets("r")
        client = await NbdClient.connect(sockets["b"], "r")
        with pytest.raises(RefusedError, match="in use"):
            change(cluster.live_daemons[0], Verb.READONLY)
        await client.close()
        assert [await can_write(path) for path in sockets.values()] == [True] * 3
        cluster.until(lambda: _try_change(cluster, Verb.READONLY), "it is read-only")
        assert [await can_write(path) for path in sockets.values()] == [False] * 3
        assert cluster.detail("r").readonly
        gone = cluster.writer()
        gone.kill()
        gone.start()
        cluster.until_running("r", sockets)
        assert [await can_write(path) for path in sockets.values()] == [False] * 3
        change(cluster.live_daemons[0], Verb.READWRITE)
        assert [await can_write(path) for path in sockets.values()] == [True] * 3


def _try_change(cluster: TracedCluster, verb: Verb) -> bool:
    """Try the change. Return False if the array is in use, since disconnects are noticed late."""
    try:
        change(cluster.live_daemons[0], verb)
    except RefusedError as error:
        if "in use" not in str(error):
            raise
        return False
    return True


def test_a_pause_outlasts_the_writer(tmp_path: Path) -> None:
    with TracedCluster(tmp_path, settings=VERY_SLOW) as cluster:
        cluster.start_all()
        images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)]
        cluster.create("r", images)
        change(cluster.live_daemons[0], Verb.PAUSE)
        before = cluster.detail("r")
        assert before.paused_s and before.sync is not None
        assert before.sync.state.value == "pending"
        assert "--resume r" in cluster.why()
        cluster.set_sync_speed(0)
        cluster.writer().kill()
        cluster.until(lambda: cluster.detail("r").sync == before.sync, "it is paused still")
        change(cluster.live_daemons[0], Verb.RESUME)
        cluster.until(lambda: cluster.detail("r").sync is None, "the resync is over")
        assert json.dumps(cluster.detail("r").paused_s) == "0"
