"""A power cut on all hosts between the commit of --create and its superblock writes."""

import signal
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from mdcluster.control.client import Client
from mdcluster.control.errors import ControlError
from mdcluster.control.verbs import CreateArgs, Verb
from mdcluster.metadata.scan import read_member
from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.traced import FULL_SPEED, TracedCluster

pytestmark = pytest.mark.cluster

IMAGE_MIB = 13


def cut_power_during_create(cluster: TracedCluster, images: list[Path]) -> None:
    """Start a --create, freeze the writer before its first superblock, and kill all daemons."""
    writer = cluster.traced(cluster.writer().name)
    args = CreateArgs(str(uuid.uuid4()), "r", 1, 2, tuple(map(str, images)))

    def ask() -> None:
        # The daemon dies before it replies.
        with (
            suppress(ControlError),
            Client(writer.socket, silence_timeout_s=TIMEOUT_S, reconnect_timeout_s=0) as client,
        ):
            client.call(Verb.CREATE, args)

    writer.arm_freeze("superblock")
    with ThreadPoolExecutor(1) as pool:
        asked = pool.submit(ask)
        writer.until_frozen()
        for daemon in cluster.live_daemons:
            daemon.signal(signal.SIGKILL)
        for daemon in cluster.daemons.values():
            daemon.wait_exit()
        asked.result()


def test_an_array_without_superblocks_starts_by_itself(tmp_path: Path) -> None:
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)]
        cut_power_during_create(cluster, images)
        for daemon in cluster.daemons.values():
            daemon.start()
        cluster.until_running("r", cluster.daemons)
        made = cluster.until_in_sync("r")
        assert [member.state for member in made.members] == ["in_sync"] * 2


def test_a_disk_that_was_used_for_something_else_since_is_left_alone(tmp_path: Path) -> None:
    endless = "degraded_wait_ms = 600000"  # The reason is told only until the degraded start.
    with TracedCluster(tmp_path, settings=f"{FULL_SPEED}[policy]\n{endless}\n") as cluster:
        cluster.start_all()
        images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)]
        cut_power_during_create(cluster, images)
        used = next(image for image in images if read_member(str(image)).superblock is None)
        with used.open("r+b") as file:
            file.seek(16 << 10)
            file.write(b"somebody's data")
        before = used.read_bytes()
        for daemon in cluster.daemons.values():
            daemon.start()
        told = f"{used} was reserved for it but has since been used for something else"
        cluster.until(lambda: told in cluster.why(), "the reason is told")
        for daemon in cluster.live_daemons:
            daemon.kill()
            daemon.config.write_text(
                daemon.config.read_text().replace(endless, "degraded_wait_ms = 1000")
            )
        cluster.start_all()
        cluster.until_running("r", cluster.daemons)
        states = {m.path or str(used): str(m.state) for m in cluster.detail("r").members}
        assert states == {str(image): "faulty" if image == used else "in_sync" for image in images}
        assert used.read_bytes() == before
