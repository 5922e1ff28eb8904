"""Rolling upgrades from earlier releases, on their default timings, under a verifying workload."""

import subprocess
import sys

import pytest

from mdcluster.core.features import FIRST_LEVEL, LEVEL
from mdcluster.version import VERSION
from tests import released
from tests.blocks import spread
from tests.cluster.harness import LIMIT_S
from tests.cluster.images import assert_holds, assert_identical, fill_with_noise
from tests.cluster.proof import ProofCluster, ProofDaemon
from tests.cluster.workload import Workload, verify_everywhere

pytestmark = pytest.mark.cluster

NEW = [sys.executable]
SLOW = "[resync]\nspeed_max_kib = 128\nwindow_min_kib = 64\nwindow_max_kib = 64\n"
ARRAYS = ("one", "ten")


class ReleaseDaemon(ProofDaemon):
    python = NEW

    def command(self, *options):
        return [*self.python, *super(ProofDaemon, self).command(*options)[1:]]


class MixedCluster(ProofCluster):
    def _daemon(self, name, port):
        plain = super()._daemon(name, port)
        return ReleaseDaemon(name, plain.base, plain.clusterips, port)

    def mdcadm(self, python, name, *words, code=0):
        command = [*python, "-m", "mdcluster.tools.mdcadm", f"--socket={self[name].socket}", *words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False)
        assert done.returncode == code, done.stderr
        return done.stdout

    def install(self, name, python, loads):
        assert self[name].stop() == 0
        self.assert_undisturbed()
        self[name].python = python
        self[name].start()
        for array, load in zip(ARRAYS, loads, strict=True):
            self.until_running(array, self.daemons)
            load.progress(self.daemons)

    def make_writer(self, python, name):
        self.mdcadm(python, name, "--transfer", name)
        assert self.writer().name == name
        position = self.detail("ten").sync.position_sectors
        self.until(lambda: self.detail("ten").sync.position_sectors > position, "the resync moves")

    def assert_undisturbed(self):
        for daemon in self.daemons.values():
            assert [line for line in daemon.lines if line["event"] == "node_fenced"] == []
            assert "payload" not in daemon.text, "a message could not be decoded"


OLDER = [pytest.param(commit, marks=pytest.mark.extended) for commit in ("bb6213a", "227e223")]


@pytest.mark.parametrize("commit", [*OLDER, "fc30869"])
def test_rolling_upgrade(tmp_path, commit):
    version, level = released.RELEASES[commit]
    old = released.install(tmp_path / "old", commit)
    with MixedCluster(tmp_path, settings=SLOW, default_timings=True) as cluster:
        for daemon in cluster.daemons.values():
            daemon.python = old
        cluster.start_all()
        assert cluster["a"].status().version == version
        one = [cluster.image(f"one{n}", 8) for n in range(3)]
        ten = [cluster.image(f"ten{n}", 48) for n in range(4)]
        for image in ten:
            fill_with_noise(image, 1)
        cluster.mdcadm(old, "a", "-CR", "/dev/md/one", "-l1", "-n3", "--assume-clean", *one)
        cluster.mdcadm(old, "a", "/dev/md/one", "--fail", one[2])
        cluster.mdcadm(old, "a", "-CR", "/dev/md/ten", "-l10", "-n4", "--chunk=64", *ten)
        loads = [
            Workload(
                cluster.sockets(x),
                spread(60, cluster.detail(x).array_sectors // 8, 3, 1),
                pause_s=0.05,
            )
            for x in ARRAYS
        ]
        with loads[0], loads[1]:
            upgrade(cluster, old, loads, version, level)
            assert "degraded" in cluster.mdcadm(old, "b", "--detail", "/dev/md/one")
            for name, daemon in cluster.daemons.items():
                daemon.config.write_text(daemon.config.read_text().replace(SLOW, ""))
                cluster.mdcadm(old, name, "--reload")
            cluster.until_in_sync("one")
            cluster.mdcadm(old, "b", "/dev/md/one", "--re-add", one[2])
            for array in ARRAYS:
                cluster.until_in_sync(array)
        cluster.assert_undisturbed()
        for array, load in zip(ARRAYS, loads, strict=True):
            verify_everywhere(load.sockets, load.known)
            cluster.stop_array(array)
        for mirror in (one, ten[:2], ten[2:]):
            assert_identical(mirror)
        assert_holds(one[2], loads[0].known)
        if level < LEVEL:
            assert_no_way_back(cluster["a"], old)


def upgrade(cluster, old, loads, version, level):
    cluster.install("a", NEW, loads)
    cluster.make_writer(NEW, "c")
    # Everyday commands of the new mdcadm must get through the old writer, and so must refusals.
    cluster.mdcadm(NEW, "a", "--pause", "/dev/md/ten")
    assert '"code"' in cluster.mdcadm(NEW, "a", "--action=check", "/dev/md/ten", "--json", code=1)
    cluster.mdcadm(NEW, "a", "--resume", "/dev/md/ten")
    disks = [cluster.image(f"new{n}", 8) for n in range(2)]
    cluster.mdcadm(NEW, "a", "-CR", "/dev/md/new", "-l1", "-n2", "--assume-clean", *disks)
    for words in (["--action=check"], ["--action=idle"], ["--stop"], ["--assemble"], ["--release"]):
        cluster.mdcadm(NEW, "a", *words, "/dev/md/new")
    cluster.install("b", NEW, loads)
    cluster.make_writer(old, "a")
    status = cluster["b"].status()
    assert (status.feature_level, status.to_upgrade) == (level, ("c",) if level < LEVEL else ())
    shown = "0.2" if level == FIRST_LEVEL else version  # The first release sends no version.
    assert [node.version for node in status.nodes] == [VERSION, VERSION, shown]
    if level == FIRST_LEVEL:
        refusal = cluster.mdcadm(NEW, "b", "--stop", "--local", "/dev/md/one", "--json", code=1)
        assert "upgrade and start mdclusterd on c" in refusal
    cluster.install("a", old, loads)  # Downgrade a node whose journal the new code wrote as writer.
    cluster.install("c", NEW, loads)
    cluster.install("a", NEW, loads)
    for daemon in cluster.living if level == FIRST_LEVEL else ():
        daemon.until_line(lambda line: "lease_ms 500 -> " in line.get("what", ""), "new defaults")
    cluster.until(
        lambda: {daemon.status().feature_level for daemon in cluster.living} == {LEVEL},
        "every node is at the newest level",
    )
    assert cluster.detail("ten").sync is not None
    for report in ("--cluster", "--mdstat", "--history"):
        assert cluster.mdcadm(old, "a", report)


def assert_no_way_back(daemon, old):
    daemon.stop()
    journal = (daemon.state_dir / "journal").read_bytes()
    daemon.python = old
    daemon.start()
    assert daemon.wait_end() == 3
    assert f"has format {LEVEL}" in daemon.text
    assert (daemon.state_dir / "journal").read_bytes() == journal


@pytest.mark.extended
def test_rolling_upgrade_from_level_3(tmp_path):
    old = released.install(tmp_path / "old", "589c7a5")
    with MixedCluster(tmp_path, default_timings=True) as cluster:
        for daemon in cluster.daemons.values():
            daemon.python = old
        cluster.start_all()
        legs = {x: [cluster.image(f"{x}{n}", 8) for n in range(2)] for x in ARRAYS}
        for array, level in zip(ARRAYS, ("-l1", "-l10"), strict=True):
            cluster.mdcadm(old, "a", "-CR", array, level, "-n2", "--assume-clean", *legs[array])
        loads = [Workload(cluster.sockets(x), spread(60, 256, 3, 1), pause_s=0.05) for x in ARRAYS]
        grow = ("--grow", "one", "--bitmap-chunk=1M")
        with loads[0], loads[1]:
            cluster.install("a", NEW, loads)
            for writer in "ba":
                cluster.mdcadm(NEW, "a", "--transfer", writer)
                assert "level 4" in cluster.mdcadm(NEW, "a", *grow, "--json", code=1)
                cluster.mdcadm(NEW, "a", "one", "--fail", legs["one"][1])
                cluster.mdcadm(NEW, "a", "one", "--re-add", legs["one"][1])
                cluster.until_in_sync("one")
            for name in "bc":
                cluster.install(name, NEW, loads)
            cluster.until(lambda: cluster["a"].status().feature_level == LEVEL, "the level rises")
            cluster.until_in_sync("one")
            cluster.mdcadm(NEW, "a", *grow)
            assert cluster.mdcadm(old, "a", "--detail", "one")
        cluster.assert_undisturbed()
        for array, load in zip(ARRAYS, loads, strict=True):
            verify_everywhere(load.sockets, load.known)
            cluster.stop_array(array)
            assert_identical(legs[array])
        assert_no_way_back(cluster["a"], old)
