"""Restarts of the whole cluster, each with a different node or member missing.

Before each stop, a member fails and the clients keep writing, so that member holds stale data.
After the restart, no client may ever read the stale data.
"""

import os
import shutil
import signal
import uuid
from dataclasses import dataclass
from pathlib import Path

import pytest

from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import AssembleArgs, Verb
from tests.blocks import BLOCK_BYTES, ContentError, scattered_blocks
from tests.cluster.support.images import assert_has_writes, assert_identical
from tests.cluster.support.traced import FULL_SPEED, TracedCluster
from tests.cluster.support.workload import Workload, verify_everywhere

pytestmark = pytest.mark.cluster

IMAGE_MIB = 13
NAMES = ("a", "b", "c")


@dataclass(frozen=True, slots=True)
class Case:
    """How the cluster stops, and which node or image is then missing. Image 2 is the stale one."""

    kill: bool
    missing_node: str = ""
    missing_image: int = -1


CASES = [
    Case(kill=True, missing_node="a"),
    Case(kill=False, missing_node="b"),
    Case(kill=True, missing_image=0),
    Case(kill=False, missing_image=1),
    Case(kill=True, missing_image=2),
    Case(kill=False, missing_node="c"),
    Case(kill=True, missing_node="b", missing_image=1),
]


class ThreeWayMirror:
    """A three-way mirror, with the steps that the cold start tests share."""

    def __init__(self, cluster: TracedCluster) -> None:
        self.cluster = cluster
        self.images = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(3)]
        size = cluster.create("r", self.images, raid_disks=3).size_sectors
        self.blocks = scattered_blocks(120, size * 512 // BLOCK_BYTES, len(NAMES))
        cluster.until_in_sync("r")

    def write(self) -> None:
        """Write every block a few times on average, and wait for the acknowledgements."""
        with Workload(self.cluster.sockets("r"), self.blocks) as load:
            load.await_progress(NAMES, writes=100)

    def leave_one_stale(self, stale: Path) -> None:
        self.write()
        self.cluster.change_member(Verb.FAIL, "r", str(stale))
        self.write()
        with pytest.raises(ContentError, match="old after new"):
            assert_has_writes(stale, self.blocks)

    def stop_all(self, *, kill: bool) -> None:
        """Signal all daemons before waiting for any, so that they stop almost simultaneously."""
        for daemon in self.cluster.live_daemons:
            daemon.signal(signal.SIGKILL if kill else signal.SIGTERM)
        for daemon in self.cluster.daemons.values():
            daemon.wait_exit()

    def start(self, names: tuple[str, ...]) -> None:
        for name in names:
            self.cluster[name].start()
        self.cluster.until_running("r", names)

    def re_add_faulty(self) -> None:
        """Re-add all faulty members, and wait until they are in sync."""
        self.cluster.until_in_sync("r")  # A resync after the restart would refuse the re-add.
        self.cluster.change_member(Verb.READD, "r", "faulty")
        in_sync = self.cluster.until_in_sync("r")
        assert [member.state for member in in_sync.members] == ["in_sync"] * 3


MORE_CASES = [pytest.param(case, marks=pytest.mark.soak) for case in CASES[:-1]]


@pytest.mark.parametrize(
    "case",
    [
        *MORE_CASES,
        CASES[-1],
    ],
    ids=str,
)
def test_never_served_from_the_stale_member(tmp_path: Path, case: Case) -> None:
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        story = ThreeWayMirror(cluster)
        stale = story.images[2]
        story.leave_one_stale(stale)
        story.stop_all(kill=case.kill)
        if case.missing_image >= 0:
            story.images[case.missing_image].rename(tmp_path / "away")
        up = tuple(name for name in NAMES if name != case.missing_node)
        story.start(up)
        verify_everywhere(cluster.sockets("r", up), story.blocks)
        with Workload(cluster.sockets("r"), story.blocks) as load:
            load.await_progress(up)
            if case.missing_image >= 0:
                (tmp_path / "away").rename(story.images[case.missing_image])
            if case.missing_node:
                cluster[case.missing_node].start()
            cluster.until_running("r", NAMES)
            load.await_progress(NAMES)
        verify_everywhere(cluster.sockets("r"), story.blocks)
        story.re_add_faulty()
        verify_everywhere(cluster.sockets("r"), story.blocks)
        cluster.stop_array("r")
        assert_identical(story.images)
        assert_has_writes(story.images[0], story.blocks)


def test_nothing_is_served_while_only_the_stale_member_is_there(tmp_path: Path) -> None:
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        story = ThreeWayMirror(cluster)
        story.leave_one_stale(story.images[2])
        story.stop_all(kill=True)
        for image in story.images[:2]:
            image.rename(tmp_path / image.name)
        for name in NAMES:
            cluster[name].start()
        cluster.until(
            lambda: cluster.why().count("is missing") == 6, "each node misses two members"
        )
        cluster.until(lambda: cluster.detail("r").running == (), "the old lives have ended")
        args = AssembleArgs(str(uuid.uuid4()), "r", (str(story.images[2]),))
        with pytest.raises(RefusedError, match="no member in sync is named"):
            cluster["a"].request(Verb.ASSEMBLE, args)
        assert cluster.serving("r") == set()
        for image in story.images[:2]:
            (tmp_path / image.name).rename(image)
        cluster.until_running("r", NAMES)
        verify_everywhere(cluster.sockets("r"), story.blocks)


def test_an_old_copy_of_a_member_is_refused(tmp_path: Path) -> None:
    """A disk is restored from a snapshot, while the committed state still lists it as in sync."""
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        story = ThreeWayMirror(cluster)
        story.write()
        copy = tmp_path / "copy"
        shutil.copyfile(story.images[0], copy)
        story.leave_one_stale(story.images[2])
        story.stop_all(kill=False)
        os.replace(copy, story.images[0])
        for name in NAMES:
            cluster[name].start()
        lines = [cluster[name].log_lines for name in NAMES]
        cluster.until(
            lambda: any("an old copy" in line.get("why", "") for log in lines for line in log),
            "a reason is given",
        )
        cluster.until_running("r", NAMES)
        verify_everywhere(cluster.sockets("r"), story.blocks)
        for verb in (Verb.REMOVE, Verb.ADD):  # --re-add would refuse an old copy.
            cluster.change_member(verb, "r", str(story.images[0]))
        story.re_add_faulty()
        verify_everywhere(cluster.sockets("r"), story.blocks)
        cluster.stop_array("r")
        assert_identical(story.images)
