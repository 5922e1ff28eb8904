"""Syncs of sparse images that are far too large to read within the harness's time limit."""

import os

import pytest

from mdcluster.host.files import open_fd
from tests.cluster.support.admin import mdcadm_runner
from tests.support.sparse import allocated_pages

pytestmark = pytest.mark.cluster
TIB, START_BYTES = 1 << 40, 64 << 20


@pytest.mark.parametrize(("level", "speed"), [(1, "max"), (10, "200M")])
def test_create_over_data_and_replace(cluster, capsys, level, speed):
    mdcadm = mdcadm_runner(cluster, capsys)
    for daemon in cluster.live_daemons:
        daemon.set_fault("thin", "")
    images = old, mirror, new = [str(cluster.image(f"t{level}-{n}", 10 << 20)) for n in range(3)]
    places = [START_BYTES + at for at in (1 << 20, 3 * TIB + 4096, 9 * TIB)]
    with open_fd(old, os.O_WRONLY) as fd:
        for at in places:
            os.pwrite(fd, b"kept", at)
    mdcadm(f"--sync-speed={speed}")
    mdcadm("-CR", "r", f"-l{level}", "-n2", "--data-offset=64M", old, mirror)
    cluster.until_in_sync("r")
    mdcadm("r", "--add", new, "--replace", old)
    cluster.until_in_sync("r")
    for image in images:
        assert allocated_pages(image, START_BYTES) == len(places)
        with open_fd(image, os.O_RDONLY) as fd:
            assert {os.pread(fd, 4, at) for at in places} == {b"kept"}
