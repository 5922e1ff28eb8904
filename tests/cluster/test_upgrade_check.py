"""The check that precedes an installation, beside real daemons of earlier releases."""

import subprocess
import sys

import pytest

from mdcluster import upgrade_check
from tests import released
from tests.cluster.support.mixed_releases import CURRENT_PYTHON, MixedCluster
from tests.timings import TIMEOUT_S

pytestmark = pytest.mark.cluster


def refusal(daemon):
    """Run the check as the package does, without mdcluster on its path. Return its message."""
    command = [sys.executable, "-I", "-S", upgrade_check.__file__, f"--config={daemon.config}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode == bool(done.stderr)
    return done.stderr


def until_stored(cluster, level):
    journals = [daemon.state_dir / "journal" for daemon in cluster.live_daemons]
    cluster.until(
        lambda: set(map(upgrade_check.journal_format, journals)) == {level}, "it is stored"
    )


@pytest.mark.parametrize("commit", released.marked("bb6213a", "4af4c283", released.PREVIOUS))
def test_only_the_previous_release_may_be_replaced_while_it_runs(tmp_path, commit):
    _, level = released.RELEASES[commit]
    with MixedCluster(tmp_path, 2, default_timings=True) as cluster:
        node, spectator = cluster.daemons.values()
        cluster.clusterips.write_text(cluster.clusterips.read_text().replace(" b", " b spectator"))
        cluster.start_release(released.install(tmp_path / "old", commit))
        until_stored(cluster, level)
        assert upgrade_check.reported_level(node.socket.parent) == (level if level > 2 else None)
        messages = [refusal(node), refusal(spectator)]
        node.freeze()
        for message in (*messages, refusal(node)):
            if commit == released.PREVIOUS:
                assert not message
            else:
                assert f"is running, and the cluster is at feature level {level}" in message
        node.kill()
        assert not refusal(node)


@pytest.mark.extended
def test_step_by_step_it_is_refused_until_the_last_node_has_the_previous_release(tmp_path):
    *_, older, previous = released.RELEASES
    pythons = {commit: released.install(tmp_path / commit, commit) for commit in (older, previous)}
    with MixedCluster(tmp_path, default_timings=True) as cluster:

        def upgrade(name, python):
            assert cluster[name].stop() == 0
            cluster.start_release(python, name)

        cluster.start_release(pythons[older])
        for name in "abc":
            assert all(map(refusal, cluster.live_daemons))
            upgrade(name, pythons[previous])
        until_stored(cluster, upgrade_check.FLOOR_LEVEL)
        for name in "abc":
            assert not refusal(cluster[name])
            upgrade(name, CURRENT_PYTHON)
        cluster.assert_undisturbed()
