"""Upgrades from earlier releases, on their default timings, under a verifying workload.

The previous release is upgraded node by node. Any release is upgraded by stopping all daemons.
"""

from contextlib import contextmanager

import pytest

from mdcluster.control.errors import ControlError
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.model.waits import WaitCause
from mdcluster.version import VERSION
from tests import released
from tests.blocks import scattered_blocks
from tests.cluster.support.images import assert_has_writes, assert_identical, fill_with_noise
from tests.cluster.support.mixed_releases import ARRAYS, CURRENT_PYTHON, MixedCluster
from tests.cluster.support.workload import Workload, verify_everywhere

pytestmark = pytest.mark.cluster

SLOW = "[resync]\nspeed_max_kib = 128\nwindow_min_kib = 64\nwindow_max_kib = 64\n"


class OldCluster(MixedCluster):
    """Three daemons of a release. Its raid1 has a faulty member, and its raid10 resyncs slowly."""

    def __init__(self, base, commit):
        super().__init__(base, settings=SLOW)
        self.version, self.level = released.RELEASES[commit]
        self.old = released.install(base / "old", commit)
        self.one = [self.image(f"one{n}", 8) for n in range(3)]
        self.ten = [self.image(f"ten{n}", 48) for n in range(4)]
        self.blocks = {}

    def start_with_arrays(self):
        self.start_release(self.old)
        assert self["a"].status().version == self.version
        for image in self.ten:
            fill_with_noise(image, 1)
        self.mdcadm(self.old, "a", "-CR", "/dev/md/one", "-l1", "-n3", "--assume-clean", *self.one)
        self.mdcadm(self.old, "a", "/dev/md/one", "--fail", self.one[2])
        self.mdcadm(self.old, "a", "-CR", "/dev/md/ten", "-l10", "-n4", "--chunk=64", *self.ten)
        for array in ARRAYS:
            self.blocks[array] = scattered_blocks(60, self.detail(array).array_sectors // 8, 3, 1)

    @contextmanager
    def loads(self):
        one, ten = (Workload(self.sockets(x), self.blocks[x], pause_s=0.2) for x in ARRAYS)
        with one, ten:
            yield one, ten

    def until_writes_on(self, names, loads):
        for array, load in zip(ARRAYS, loads, strict=True):
            self.until_running(array, names)
            load.await_progress(names)

    def repair(self, python):
        """Let the resync end, and re-add the faulty member."""
        assert "degraded" in self.mdcadm(python, "b", "--detail", "/dev/md/one")
        for daemon in self.daemons.values():
            daemon.config.write_text(daemon.config.read_text().replace(SLOW, ""))
        for daemon in self.live_daemons:
            self.mdcadm(python, daemon.name, "--reload")
        self.until_in_sync("one")
        self.mdcadm(python, "b", "/dev/md/one", "--re-add", self.one[2])
        for array in ARRAYS:
            assert {member.state for member in self.until_in_sync(array).members} == {"in_sync"}

    def verify_reads(self, names):
        for array in ARRAYS:
            verify_everywhere(self.sockets(array, names), self.blocks[array])

    def stop_and_verify(self):
        self.verify_reads(self.daemons)
        for array in ARRAYS:
            self.stop_array(array)
        for mirror in (self.one, self.ten[:2], self.ten[2:]):
            assert_identical(mirror)
        assert_has_writes(self.one[2], self.blocks["one"])


def test_rolling_upgrade_from_the_previous_release(tmp_path):
    with OldCluster(tmp_path, released.PREVIOUS) as cluster:
        cluster.start_with_arrays()
        old = cluster.old
        with cluster.loads() as loads:
            cluster.install("a", CURRENT_PYTHON, loads)
            cluster.make_writer(CURRENT_PYTHON, "c")
            for python in (CURRENT_PYTHON, old):
                for name in "ac":
                    run_everyday_commands(cluster, python, name)
            cluster.install("b", CURRENT_PYTHON, loads)
            cluster.make_writer(old, "a")
            run_everyday_commands(cluster, old, "c")
            status = cluster["b"].status()
            assert status.feature_level == cluster.level
            assert status.to_upgrade == (("c",) if cluster.level < MAX_FEATURE_LEVEL else ())
            assert [node.version for node in status.nodes] == [VERSION, VERSION, cluster.version]
            cluster.install("a", old, loads)  # The new code has written its journal as the writer.
            for name in "ca":
                cluster.install(name, CURRENT_PYTHON, loads)
            cluster.until_level(MAX_FEATURE_LEVEL)
            assert cluster.detail("ten").sync is not None
            cluster.repair(old)
        cluster.assert_undisturbed()
        cluster.stop_and_verify()


def run_everyday_commands(cluster, python, name):
    def mdcadm(*words, code=0):
        return cluster.mdcadm(python, name, *words, code=code)

    for report in ("--cluster", "--mdstat", "--history", "--why"):
        assert mdcadm(report)
    mdcadm("--pause", "/dev/md/ten")
    assert '"code"' in mdcadm("--action=check", "/dev/md/ten", "--json", code=1)
    mdcadm("--resume", "/dev/md/ten")
    count = len(list(cluster.images.iterdir()))
    disks = [cluster.image(f"new{count + n}", 8) for n in range(2)]
    mdcadm("-CR", "/dev/md/new", "-l1", "-n2", "--assume-clean", *disks)
    for verb in ("--action=check", "--action=idle", "--stop", "--assemble", "--release"):
        mdcadm(verb, "/dev/md/new")


@pytest.mark.parametrize("commit", released.marked("bb6213a", "f248598c"))
def test_all_daemons_die_in_a_resync_and_two_of_three_are_upgraded(tmp_path, commit):
    with OldCluster(tmp_path, commit) as cluster:
        cluster.start_with_arrays()
        with cluster.loads() as loads:
            cluster.until_writes_on("abc", loads)
            cluster.until(lambda: cluster.detail("ten").sync.position_sectors, "the resync moves")
            for daemon in cluster.daemons.values():
                daemon.freeze()  # No daemon may outlive another and react to its death.
            for daemon in cluster.daemons.values():
                daemon.kill()

        cluster.start_release(CURRENT_PYTHON, "ab")
        for array in ARRAYS:
            cluster.until_running(array, "ab")
        assert cluster.detail("ten").sync is not None
        cluster.verify_reads("ab")
        with cluster.loads() as loads:
            cluster.until_writes_on("ab", loads)
            cluster.repair(CURRENT_PYTHON)
            assert cluster.levels() == {cluster.level}
            cluster.start_release(CURRENT_PYTHON, "c")
            cluster.until_level(MAX_FEATURE_LEVEL)
            cluster.until_writes_on("abc", loads)
        cluster.stop_and_verify()
        if cluster.level < MAX_FEATURE_LEVEL:
            assert_downgrade_refused(cluster["a"], cluster.old)


def test_a_forgotten_daemon_of_an_older_release_is_refused_and_no_second_writer(tmp_path):
    with OldCluster(tmp_path, "f248598c") as cluster:
        cluster.start_with_arrays()
        cluster.make_writer(cluster.old, "c")
        first, second, forgotten = cluster.daemons.values()

        def upgrade(daemon):
            assert daemon.stop() == 0
            daemon.python = CURRENT_PYTHON
            daemon.start()

        def has_new_writer():
            """The old daemon is asked last, so a lease of its own would overlap the new one."""
            found = is_writer(first) or is_writer(second)
            assert not (found and is_writer(forgotten))
            return found

        with cluster.loads() as loads:
            upgrade(first)
            for daemon in (first, forgotten):  # Either may be the one that refuses the other.
                daemon.until_text("do not overlap")
                daemon.until_text("the node with the lower numbers")
            for load in loads:
                load.await_progress("bc")
            assert not first.status().writer
            upgrade(second)
            cluster.until(has_new_writer, "an upgraded node is the writer")
            writer = cluster.writer_among([first, second])
            cluster.until(
                lambda: (
                    has_new_writer()
                    and WaitCause.FENCING in [x.cause for x in writer.status().waiting]
                ),
                "it waits for the fence",
            )
            cluster.until(lambda: not forgotten.status().io_lease_ms_left, "c may not write")
            forgotten.kill()  # With the embedded driver, only the process's end is a fence.
            cluster.until_writes_on("ab", loads)
            cluster.start_release(CURRENT_PYTHON, "c")
            cluster.until_level(MAX_FEATURE_LEVEL)
            cluster.until_writes_on("abc", loads)
            cluster.repair(CURRENT_PYTHON)
        cluster.stop_and_verify()


def is_writer(daemon):
    try:
        status = daemon.status() if daemon.alive else None
    except ControlError:  # It is starting, or has just been fenced.
        return False
    return bool(status and status.writer == daemon.name and status.lease_ms_left)


def assert_downgrade_refused(daemon, old):
    daemon.stop()
    journal = (daemon.state_dir / "journal").read_bytes()
    daemon.python = old
    daemon.start()
    assert daemon.wait_exit() == 3
    assert f"has format {MAX_FEATURE_LEVEL}" in daemon.log_text
    assert (daemon.state_dir / "journal").read_bytes() == journal
