"""`feature_level_max`: a rolling upgrade with the level held, the way back, and the raise."""

import pytest

from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.version import VERSION
from tests import released
from tests.blocks import scattered_blocks
from tests.cluster.support.images import assert_identical
from tests.cluster.support.mixed_releases import ARRAYS, CURRENT_PYTHON, MixedCluster
from tests.cluster.support.workload import Workload, verify_everywhere

pytestmark = pytest.mark.cluster


def hold(daemon, level):
    settings = daemon.config.read_text().partition("[policy]")[0]
    limit = f"[policy]\nfeature_level_max = {level}\n" if level else ""
    daemon.config.write_text(settings + limit)


def levels(cluster):
    return {daemon.status().feature_level for daemon in cluster.live_daemons}


def test_one_node_holds_the_level_until_it_restarts_without_the_setting(tmp_path):
    with MixedCluster(tmp_path) as cluster:
        holder = cluster["c"]

        def restart_with(level):
            holder.kill()
            hold(holder, level)
            holder.start()
            cluster.writer()

        hold(holder, 5)
        cluster.start_all()
        restart_with(5)
        cluster.until(lambda: cluster["a"].status().level_held_by == ("c",), "a knows of the hold")
        advice = "remove [policy] feature_level_max and restart mdclusterd on c"
        report = cluster.mdcadm(CURRENT_PYTHON, "a", "--cluster")
        assert f"level 5, held (to raise it, {advice})" in report
        budget = "--sync-budget", "--total-speed=1M", "--json"
        assert advice in cluster.mdcadm(CURRENT_PYTHON, "a", *budget, code=1)

        restart_with(None)
        cluster.until(lambda: levels(cluster) == {MAX_FEATURE_LEVEL}, "the level rises")
        journal, header = holder.state_dir / "journal", b"mdcjrnl%d" % MAX_FEATURE_LEVEL
        cluster.until(lambda: journal.read_bytes().startswith(header), "c has stored the level")
        restart_with(5)
        holder.until_text("has already reached level")
        cluster.mdcadm(CURRENT_PYTHON, "c", *budget)


OLDER = [pytest.param(x, marks=pytest.mark.soak) for x in ("227e223", "fc30869", "aeb0b32d")]


@pytest.mark.extended
@pytest.mark.parametrize("commit", [*OLDER, "a8d0b702"])
def test_upgrade_with_the_level_held_then_back_then_forward(tmp_path, commit):
    version, level = released.RELEASES[commit]
    old = released.install(tmp_path / "old", commit)
    with MixedCluster(tmp_path, default_timings=True) as cluster:
        for daemon in cluster.daemons.values():
            daemon.python = old
        cluster.start_all()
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
            assert levels(cluster) == {level}
            assert install_everywhere(old) == {version}
            assert install_everywhere(CURRENT_PYTHON) == {VERSION}
            cluster.until(lambda: levels(cluster) == {MAX_FEATURE_LEVEL}, "the level rises")
        cluster.assert_undisturbed()
        for array, load in zip(ARRAYS, loads, strict=True):
            verify_everywhere(load.sockets, load.blocks)
            cluster.stop_array(array)
            assert_identical(legs[array])
