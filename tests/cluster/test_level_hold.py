"""`feature_level_max`: a rolling upgrade with the level held, the way back, and the raise."""

import sys

import pytest

from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL, MAX_FEATURE_LEVEL
from mdcluster.version import VERSION
from tests import released
from tests.blocks import scattered_blocks
from tests.cluster.support.images import assert_identical
from tests.cluster.support.mixed_releases import ARRAYS, CURRENT_PYTHON, MixedCluster
from tests.cluster.support.workload import Workload, verify_everywhere

pytestmark = pytest.mark.cluster

NEXT_LEVEL = MAX_FEATURE_LEVEL + 1
RAISE_LEVEL = f"""
import runpy, sys
from mdcluster.core.model import features
features.MAX_FEATURE_LEVEL = {NEXT_LEVEL}
del sys.argv[:2]
runpy.run_module(sys.argv[0], run_name="__main__")
"""
WITH_NEXT_LEVEL = [sys.executable, "-P", "-c", RAISE_LEVEL]
"""This code with one more level, since a release need not have a level above its floor."""


def hold(daemon, level):
    settings = daemon.config.read_text().partition("[policy]")[0]
    limit = f"[policy]\nfeature_level_max = {level}\n" if level else ""
    daemon.config.write_text(settings + limit)


@pytest.mark.soak
def test_one_node_holds_the_level_until_it_restarts_without_the_setting(tmp_path):
    with MixedCluster(tmp_path) as cluster:
        holder = cluster["c"]

        def restart_with(level):
            holder.kill()
            hold(holder, level)
            holder.start()
            cluster.writer()

        hold(holder, MAX_FEATURE_LEVEL)
        cluster.start_release(WITH_NEXT_LEVEL)
        restart_with(MAX_FEATURE_LEVEL)
        cluster.until(lambda: cluster["a"].status().level_held_by == ("c",), "a knows of the hold")
        advice = "remove [policy] feature_level_max and restart mdclusterd on c"
        report = cluster.mdcadm(CURRENT_PYTHON, "a", "--cluster")
        assert f"level {MAX_FEATURE_LEVEL}, held (to raise it, {advice})" in report

        restart_with(None)
        cluster.until_level(NEXT_LEVEL)
        journal, header = holder.state_dir / "journal", b"mdcjrnl%d" % NEXT_LEVEL
        cluster.until(lambda: journal.read_bytes().startswith(header), "c has stored the level")
        restart_with(MAX_FEATURE_LEVEL)
        holder.until_text("has already reached level")
        assert cluster.levels() == {NEXT_LEVEL}


def test_a_level_below_the_floor_is_no_longer_held(tmp_path):
    level = FLOOR_FEATURE_LEVEL - 1
    with MixedCluster(tmp_path) as cluster:
        hold(cluster["c"], level)
        cluster.start_release(released.install(tmp_path / "old", released.PREVIOUS))
        assert cluster.levels() == {level}
        for daemon in cluster.daemons.values():
            assert daemon.stop() == 0
        cluster.start_release(CURRENT_PYTHON)
        cluster["c"].until_text("remove or raise the setting")
        cluster.until(lambda: min(cluster.levels()) > level, "the level rises")


@pytest.mark.soak
def test_upgrade_with_the_level_held_then_back_then_forward(tmp_path):
    version, level = released.RELEASES[released.PREVIOUS]
    old = released.install(tmp_path / "old", released.PREVIOUS)
    with MixedCluster(tmp_path) as cluster:
        cluster.start_release(old)
        legs = {x: [cluster.image(f"{x}{n}", 8) for n in range(2)] for x in ARRAYS}
        for array, raid in zip(ARRAYS, ("-l1", "-l10"), strict=True):
            cluster.mdcadm(old, "a", "-CR", array, raid, "-n2", "--assume-clean", *legs[array])
        blocks = scattered_blocks(60, 256, 3, 1), scattered_blocks(60, 256, 3, 2)
        loads = [
            Workload(cluster.sockets(array), own, pause_s=0.05)
            for array, own in zip(ARRAYS, blocks, strict=True)
        ]

        def install_everywhere(python, held_level=None):
            for name, daemon in cluster.daemons.items():
                hold(daemon, held_level)
                cluster.install(name, python, loads)
            for step in ("--fail", "--re-add"):
                cluster.until_in_sync("one")
                cluster.mdcadm(python, "a", "one", step, legs["one"][1])
            cluster.until_in_sync("one")
            return {daemon.status().version for daemon in cluster.live_daemons}

        with loads[0], loads[1]:
            assert install_everywhere(CURRENT_PYTHON, level) == {VERSION}
            assert cluster.levels() == {level}
            assert install_everywhere(old) == {version}
            assert install_everywhere(CURRENT_PYTHON) == {VERSION}
            cluster.until_level(MAX_FEATURE_LEVEL)
        cluster.assert_undisturbed()
        for array, load in zip(ARRAYS, loads, strict=True):
            verify_everywhere(load.sockets, load.blocks)
            cluster.stop_array(array)
            assert_identical(legs[array])
