"""The repair after a crash, with real daemons that treat every node as a kernel driver host."""

import json
import sys

import pytest

from mdcluster.metadata.scan import read_member
from tests.cluster.support.admin import Admin
from tests.cluster.support.images import assert_identical
from tests.cluster.support.mixed_releases import MixedCluster, ReleaseDaemon
from tests.cluster.support.traced import TracedDaemon

pytestmark = pytest.mark.cluster

SLOW = "[resync]\nspeed_max_kib = 512\nwindow_min_kib = 64\nwindow_max_kib = 64\n"
AS_KERNEL = (
    "from mdcluster.daemon import main, startup; startup.may_lose_bits = lambda _: True; "
    "raise SystemExit(main.main())"
)


def command(daemon, *options):
    return [sys.executable, "-c", AS_KERNEL, *super(TracedDaemon, daemon).command(*options)[3:]]


def test_the_repair_yields_to_commands_and_survives_a_writer_transfer(
    tmp_path, monkeypatch, capsys
):
    monkeypatch.setattr(ReleaseDaemon, "command", command)
    with MixedCluster(tmp_path, settings=SLOW) as cluster:
        cluster.start_all()
        admin = Admin(cluster, capsys)
        images = [cluster.image(f"d{n}", 48) for n in range(2)]
        admin("a", "-CR", "/dev/md/r", "-l1", "-n2", "--assume-clean", *images)
        admin("a", "--transfer", "a")
        with open(images[1], "r+b") as image:  # Simulate a write that landed before its bitmap bit.
            image.seek(read_member(str(images[1])).superblock.data_offset_sectors * 512 + (9 << 20))
            image.write(b"torn" * 1024)
        cluster["c"].kill()
        cluster["c"].start()

        def position():
            repair = cluster.detail("r").crash_repair
            return repair.position_sectors if repair and repair.state == "running" else 0

        cluster.until(position, "the repair moves")
        cluster.until_applied("r")
        assert "Crash Repair : running" in admin("b", "-D", "--test", "/dev/md/r")
        (shown,) = json.loads(admin("b", "-D", "--json", "/dev/md/r"))["arrays"]
        assert (shown["sync"], shown["crash_repair"]["kind"]) == (None, "repair")
        admin("b", "--wait", "/dev/md/r", code=1)
        admin("b", "--grow", "/dev/md/r", "--size=12M", "--accept-risk=r")
        admin("b", "--transfer", "b")
        cluster.until(position, "it continues on the next writer")
        for name, daemon in cluster.daemons.items():
            daemon.config.write_text(daemon.config.read_text().replace(SLOW, ""))
            admin(name, "--reload")
        cluster.until(lambda: cluster.detail("r").crash_repair is None, "the repair ends")
        assert cluster.detail("r").mismatched_sectors == 0
        cluster.stop_array("r")
        assert_identical(images)
