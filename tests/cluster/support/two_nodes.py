"""A two-node cluster, and a quorum disk that can be its witness."""

import gzip
import json
import sys
from pathlib import Path

import pytest

from mdcluster.control.verbs import Verb
from mdcluster.witness.disk import SLOT_BYTES, SLOTS, SLOTS_OFFSET_BYTES
from mdcluster.witness.initialize import initialize
from tests.blocks import BLOCK_BYTES, ContentError, scattered_blocks
from tests.cluster.support import fork_server
from tests.cluster.support.images import assert_has_writes
from tests.cluster.support.traced import TracedCluster
from tests.cluster.support.workload import Workload

WASTED_DISK = Path(__file__).parents[2] / "fixtures/quorum-disk-1-wasted.gz"


class QuorumDisk:
    """A quorum disk. Like `Etcd`, it has `kill` and `start`, which hide and restore the disk."""

    def __init__(self, path):
        with path.open("wb") as file:
            file.truncate(256 << 20)
        self.path, self.id = path, initialize(str(path))
        self.settings = f"[quorum]\ndisk = '{path}'\n"

    def waste_slots(self):
        """Fill all slots with one that two rivals at release 0.9 have both lost."""
        image = gzip.decompress(WASTED_DISK.read_bytes())
        with self.path.open("r+b") as file:
            file.seek(SLOTS_OFFSET_BYTES)
            file.write(image[SLOTS_OFFSET_BYTES + SLOT_BYTES :][:SLOT_BYTES] * SLOTS)

    def kill(self):
        self.path.rename(self.path.with_suffix(".away"))

    def start(self):
        self.path.with_suffix(".away").rename(self.path)


class TwoNodeCluster(TracedCluster):
    def start_with_array(self):
        self.start_all()
        self.legs = [self.image(f"m{leg}", 13) for leg in range(2)]
        size = self.create("r", self.legs).size_sectors
        self.blocks = scattered_blocks(60, size * 512 // BLOCK_BYTES, 2)
        self.until_in_sync("r")

    def load(self):
        return Workload(self.sockets("r"), self.blocks)

    def writer_and_follower(self):
        writer = self.writer()
        return writer, self["b" if writer.name == "a" else "a"]

    def until_witness(self, uuid=None):
        def votes(daemon):
            seen = daemon.status().witness
            return seen and seen.votes == 1 and not seen.warning and uuid in (None, seen.uuid)

        self.until(lambda: all(map(votes, self.live_daemons)), "the witness votes")

    def until_no_writer(self, daemon, why):
        def told():
            status = daemon.status()
            return not status.writer and any(why in w.reason + w.ends for w in status.waiting)

        self.until(told, f"{daemon.name} says {why!r}")

    def rejoin(self, daemon):
        daemon.start()
        self.until_running("r", "ab")
        self.until_in_sync("r")

    def b_fails_a_member_and_dies(self):
        self.until_running("r", "b")
        self.until_in_sync("r")
        self.change_member(Verb.FAIL, "r", str(self.legs[0]))
        with self.load() as load:
            load.await_progress("b", writes=20)
        self["b"].kill()
        with pytest.raises(ContentError):
            assert_has_writes(self.legs[0], self.blocks)


def mdcadm(daemon, *words):
    command = [sys.executable, "-m", "mdcluster.tools.mdcadm", f"--socket={daemon.socket}"]
    done = fork_server.run([*command, "--json", *words])
    assert done.stdout, done.stderr
    return json.loads(done.stdout)
