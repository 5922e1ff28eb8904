"""A script written for mdadm, which mdcadm runs on three daemons, changing nodes on each line."""

import shlex
import subprocess
from itertools import cycle
from pathlib import Path

import pytest

from tests.cluster.support.commands import run
from tests.cluster.support.harness import Cluster
from tests.cluster.support.images import superblock

pytestmark = pytest.mark.cluster

UUID = "8a2d4b1c:0f3e4a5b:9c6d7e8f:90a1b2c3"
SCRIPT = f"""
-CR r -l1 -n2 -x1 A B C -b clustered --nodes=3 --homehost=any --data-offset=16M -u {UUID} -ayes
-W /dev/md/r
/dev/md/r --fail A --remove A
-Wq r
--zero-superblock A
/dev/md/r -a A
/dev/md/r --fail C --remove failed --add-spare C
-Wq r
-Dq r
/dev/md/r --replace B
-Wq r
/dev/md/r --remove faulty
/dev/md/r --fail A --remove A --re-add A
-Wq r
/dev/md/r -f A -r A
/dev/md/r -a A
-Wq r
-Ss
-As --uuid={UUID} --no-degraded
--wait-clean --scan
-S /dev/md/r
-A /dev/md/r A C --name=any:r --uuid={UUID}
-S r
-AR r
-Dt r
"""
SECOND_SCRIPT = """
-S r
--zero-superblock A C
-CR /dev/md0 -l1 -n2 A C --assume-clean --name=host:bar
-S /dev/md0
-A /dev/md0 --name=bar
-D bar
"""
"""A second script, which recreates the array with a superblock name unlike its device name."""
NOTHING_TO_WAIT_FOR = 1


def mdcadm(line: str, socket: Path, base: Path) -> subprocess.CompletedProcess[str]:
    words = [str(base / word) if word in "ABC" else word for word in shlex.split(line)]
    return run("mdcadm", "--socket", socket, *words)


def test_a_script_for_mdadm_does_the_same_on_any_node(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.start_all()
        images = {name: cluster.image(name, 32) for name in "ABC"}
        nodes = cycle(cluster.live_daemons)
        was = ""
        for line in SCRIPT.strip().splitlines():
            done = mdcadm(line, next(nodes).socket, images["A"].parent)
            allowed = (0, NOTHING_TO_WAIT_FOR) if line.startswith("-W") else (0,)
            assert done.returncode in allowed, (line, done.stderr)
            if line == "/dev/md/r -a A" and was == "/dev/md/r -f A -r A":
                assert "mdcadm: re-added " in done.stderr  # Only the missed writes are copied.
            was = line
        said = mdcadm("--query A B", cluster.live_daemons[0].socket, images["A"].parent).stdout
        assert " in 2 device active raid1 /dev/md/r." in said  # the line for image A
        assert " in 2 device mismatch raid1 /dev/md/r." in said  # image B, which was replaced
        assert superblock(images["A"]).data_offset_sectors == 16 << 11
        assert superblock(images["A"]).set_name == "r"
        for line in SECOND_SCRIPT.strip().splitlines():
            done = mdcadm(line, next(nodes).socket, images["A"].parent)
            assert done.returncode == 0, (line, done.stderr)
        assert "              Name : host:bar\n" in done.stdout
        assert superblock(images["A"]).set_name == "host:bar"
        lines = mdcadm("-Ds", cluster.live_daemons[0].socket, images["A"].parent).stdout
        assert lines.startswith("ARRAY /dev/md0 metadata=1.2 name=host:bar UUID=")
