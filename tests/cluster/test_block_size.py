"""A mirror of mixed sector sizes, with real daemons and the embedded driver."""

import re
import subprocess
import sys

import pytest

from tests.cluster.support.mixed_releases import CURRENT_PYTHON, MixedCluster, ReleaseDaemon
from tests.cluster.support.traced import TracedDaemon

pytestmark = pytest.mark.cluster

SECTORS_BY_NAME = """
import os
from mdcluster.daemon import main
from mdcluster.md.io import member
member.probe_align = lambda fd: 4096 if "4kn" in os.readlink(f"/proc/self/fd/{fd}") else 512
raise SystemExit(main.main())
"""


def command(daemon, *options):
    plain = super(TracedDaemon, daemon).command(*options)
    return [sys.executable, "-c", SECTORS_BY_NAME, *plain[3:]]


def block_sizes(cluster):
    lists = (["qemu-nbd", "--list", "-k", socket] for socket in cluster.sockets("r").values())
    texts = [subprocess.check_output(words, text=True) for words in lists]
    return [int(re.search(r"min block: (\d+)", text)[1]) for text in texts]


def test_a_restart_without_the_larger_member_keeps_the_size(tmp_path, monkeypatch):
    monkeypatch.setattr(ReleaseDaemon, "command", command)
    with MixedCluster(tmp_path) as cluster:
        cluster.start_all()
        images = [cluster.image(name, 8) for name in ("small", "4kn")]
        cluster.mdcadm(
            CURRENT_PYTHON, "a", "-CR", "/dev/md/r", "-l1", "-n2", "--assume-clean", *images
        )
        cluster.mdcadm(CURRENT_PYTHON, "a", "/dev/md/r", "--fail", images[1], "--remove", images[1])
        assert cluster["c"].stop() == 0
        cluster["c"].start()
        cluster.until_running("r", cluster.daemons)
        assert block_sizes(cluster) == [4096] * 3
        assert "Block Size : 4096 bytes" in cluster.mdcadm(CURRENT_PYTHON, "c", "-D", "/dev/md/r")
        cluster.mdcadm(CURRENT_PYTHON, "c", "/dev/md/r", "--add", images[1])
        cluster.until_in_sync("r")
