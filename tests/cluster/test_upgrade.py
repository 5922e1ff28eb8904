"""Rolling upgrades from earlier releases, on their default timings, under a verifying workload."""

import pytest

from mdcluster.core.model.features import FIRST_FEATURE_LEVEL, MAX_FEATURE_LEVEL
from mdcluster.version import VERSION
from tests import released
from tests.blocks import scattered_blocks
from tests.cluster.support.images import assert_has_writes, assert_identical, fill_with_noise
from tests.cluster.support.mixed_releases import ARRAYS, CURRENT_PYTHON, MixedCluster
from tests.cluster.support.workload import Workload, verify_everywhere

pytestmark = pytest.mark.cluster

SLOW = "[resync]\nspeed_max_kib = 128\nwindow_min_kib = 64\nwindow_max_kib = 64\n"


OLDER = ("227e223", "fc30869", "aeb0b32d", "a8d0b702")
SOAK = [pytest.param(x, marks=pytest.mark.soak) for x in OLDER]


@pytest.mark.extended
@pytest.mark.parametrize("commit", ["bb6213a", "4af4c283", *SOAK])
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
                scattered_blocks(60, cluster.detail(x).array_sectors // 8, 3, 1),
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
            verify_everywhere(load.sockets, load.blocks)
            cluster.stop_array(array)
        for mirror in (one, ten[:2], ten[2:]):
            assert_identical(mirror)
        assert_has_writes(one[2], loads[0].blocks)
        if level < MAX_FEATURE_LEVEL:
            assert_downgrade_refused(cluster["a"], old)


def upgrade(cluster, old, loads, version, level):
    cluster.install("a", CURRENT_PYTHON, loads)
    cluster.make_writer(CURRENT_PYTHON, "c")
    # Everyday commands of the new mdcadm must get through the old writer, and so must refusals.
    cluster.mdcadm(CURRENT_PYTHON, "a", "--pause", "/dev/md/ten")
    assert '"code"' in cluster.mdcadm(
        CURRENT_PYTHON, "a", "--action=check", "/dev/md/ten", "--json", code=1
    )
    cluster.mdcadm(CURRENT_PYTHON, "a", "--resume", "/dev/md/ten")
    disks = [cluster.image(f"new{n}", 8) for n in range(2)]
    cluster.mdcadm(
        CURRENT_PYTHON, "a", "-CR", "/dev/md/new", "-l1", "-n2", "--assume-clean", *disks
    )
    for words in (["--action=check"], ["--action=idle"], ["--stop"], ["--assemble"], ["--release"]):
        cluster.mdcadm(CURRENT_PYTHON, "a", *words, "/dev/md/new")
    cluster.install("b", CURRENT_PYTHON, loads)
    cluster.make_writer(old, "a")
    status = cluster["b"].status()
    assert (status.feature_level, status.to_upgrade) == (
        level,
        ("c",) if level < MAX_FEATURE_LEVEL else (),
    )
    shown = (
        "0.2" if level == FIRST_FEATURE_LEVEL else version
    )  # The first release sends no version.
    assert [node.version for node in status.nodes] == [VERSION, VERSION, shown]
    if level == FIRST_FEATURE_LEVEL:
        refusal = cluster.mdcadm(
            CURRENT_PYTHON, "b", "--stop", "--local", "/dev/md/one", "--json", code=1
        )
        assert "upgrade and start mdclusterd on c" in refusal
    if level < 7:
        refusal = cluster.mdcadm(CURRENT_PYTHON, "b", "--drain", "a", "--json", code=1)
        assert "needs_upgrade" in refusal
    cluster.install("a", old, loads)  # Downgrade a node whose journal the new code wrote as writer.
    cluster.install("c", CURRENT_PYTHON, loads)
    cluster.install("a", CURRENT_PYTHON, loads)
    for daemon in cluster.live_daemons if level == FIRST_FEATURE_LEVEL else ():
        daemon.until_line(lambda line: "lease_ms 500 -> " in line.get("what", ""), "new defaults")
    cluster.until(
        lambda: (
            {daemon.status().feature_level for daemon in cluster.live_daemons}
            == {MAX_FEATURE_LEVEL}
        ),
        "every node is at the newest level",
    )
    assert cluster.detail("ten").sync is not None
    for report in ("--cluster", "--mdstat", "--history"):
        assert cluster.mdcadm(old, "a", report)


def assert_downgrade_refused(daemon, old):
    daemon.stop()
    journal = (daemon.state_dir / "journal").read_bytes()
    daemon.python = old
    daemon.start()
    assert daemon.wait_exit() == 3
    assert f"has format {MAX_FEATURE_LEVEL}" in daemon.log_text
    assert (daemon.state_dir / "journal").read_bytes() == journal


@pytest.mark.soak
def test_rolling_upgrade_from_level_3(tmp_path):
    old = released.install(tmp_path / "old", "589c7a5")
    with MixedCluster(tmp_path, default_timings=True) as cluster:
        for daemon in cluster.daemons.values():
            daemon.python = old
        cluster.start_all()
        legs = {x: [cluster.image(f"{x}{n}", 8) for n in range(2)] for x in ARRAYS}
        for array, level in zip(ARRAYS, ("-l1", "-l10"), strict=True):
            cluster.mdcadm(old, "a", "-CR", array, level, "-n2", "--assume-clean", *legs[array])
        loads = [
            Workload(cluster.sockets(x), scattered_blocks(60, 256, 3, 1), pause_s=0.05)
            for x in ARRAYS
        ]
        grow = ("--grow", "one", "--bitmap-chunk=1M")
        with loads[0], loads[1]:
            cluster.install("a", CURRENT_PYTHON, loads)
            for writer in "ba":
                cluster.mdcadm(CURRENT_PYTHON, "a", "--transfer", writer)
                assert "level 4" in cluster.mdcadm(CURRENT_PYTHON, "a", *grow, "--json", code=1)
                cluster.mdcadm(CURRENT_PYTHON, "a", "one", "--fail", legs["one"][1])
                cluster.mdcadm(CURRENT_PYTHON, "a", "one", "--re-add", legs["one"][1])
                cluster.until_in_sync("one")
            for name in "bc":
                cluster.install(name, CURRENT_PYTHON, loads)
            cluster.until(
                lambda: cluster["a"].status().feature_level == MAX_FEATURE_LEVEL, "the level rises"
            )
            cluster.until_in_sync("one")
            cluster.mdcadm(CURRENT_PYTHON, "a", *grow)
            assert cluster.mdcadm(old, "a", "--detail", "one")
        cluster.assert_undisturbed()
        for array, load in zip(ARRAYS, loads, strict=True):
            verify_everywhere(load.sockets, load.blocks)
            cluster.stop_array(array)
            assert_identical(legs[array])
        assert_downgrade_refused(cluster["a"], old)
