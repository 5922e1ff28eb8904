"""A full file system: the node warns, and continues with the space reserved for its journal."""

import errno
import os
from pathlib import Path

import pytest

from mdcluster.control.verbs import Verb
from tests.cluster.support.pattern_io import write
from tests.cluster.support.traced import TracedCluster, TracedDaemon

pytestmark = pytest.mark.cluster


def fill(path):
    with path.open("wb", buffering=0) as file, pytest.raises(OSError) as raised:
        while True:
            file.write(bytes(4096))
    assert raised.value.errno == errno.ENOSPC


@pytest.mark.skipif(os.geteuid() != 0, reason="mounts take root")
def test_changes_and_writes_go_on(tmp_path, monkeypatch):
    command = TracedDaemon.command

    def on_small_disk(daemon, *options):
        script = 'mkdir "$0" && mount -t tmpfs -o size=16m,mode=700 none "$0" && exec "$@"'
        return [
            "unshare",
            "--mount",
            "sh",
            "-c",
            script,
            daemon.state_dir,
            *command(daemon, *options),
        ]

    monkeypatch.setattr(TracedDaemon, "command", on_small_disk)
    with TracedCluster(tmp_path, 2) as cluster:
        cluster.start_all()
        legs = [cluster.image(f"m{leg}", 13) for leg in range(2)]
        cluster.create("r", legs)
        cluster.until_in_sync("r")
        fillers = [Path(f"/proc/{d.pid}/root{d.state_dir}/filler") for d in cluster.live_daemons]
        for filler in fillers:
            fill(filler)

        for verb in (Verb.FAIL, Verb.READD) * 5:  # These commits fill several journal blocks.
            cluster.change_member(verb, "r", str(legs[1]))
            write(cluster, 7)
            cluster.until_in_sync("r")
        cluster.until(lambda: cluster.why().count("is full") == 2, "both nodes warn")
        for filler in fillers:
            filler.unlink()
        cluster.until(lambda: not cluster.why(), "the warning ends")
