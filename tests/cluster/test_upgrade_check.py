"""The check that precedes an installation, beside real daemons of earlier releases."""

import subprocess
import sys

import pytest

from mdcluster import upgrade_check
from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL
from tests import released
from tests.cluster.support import fork_server
from tests.cluster.support.mixed_releases import CURRENT_PYTHON, MixedCluster
from tests.timings import TIMEOUT_S

pytestmark = pytest.mark.cluster


def refusal(daemon):
    command = [sys.executable, "-m", upgrade_check.__name__, f"--config={daemon.config}"]
    command += [f"--clusterips={daemon.clusterips}", f"--name={daemon.name}"]
    done = fork_server.run(command)
    assert done.returncode == bool(done.stderr)
    return done.stderr


def until_stored(cluster, level):
    journals = [daemon.state_dir / "journal" for daemon in cluster.live_daemons]
    cluster.until(
        lambda: set(map(upgrade_check.journal_format, journals)) == {level}, "it is stored"
    )


@pytest.mark.parametrize("commit", released.marked("bb6213a", "f248598c", released.PREVIOUS))
def test_only_the_previous_release_may_be_replaced_while_it_runs(tmp_path, commit):
    _, level = released.RELEASES[commit]
    with MixedCluster(tmp_path, 2) as cluster:
        node, spectator = cluster.daemons.values()
        cluster.clusterips.write_text(cluster.clusterips.read_text().replace(" b", " b spectator"))
        cluster.start_release(released.install(tmp_path / "old", commit))
        until_stored(cluster, level)
        assert upgrade_check.daemon_status(node.socket.parent).get("feature_level", 2) == level
        messages = [refusal(node), refusal(spectator)]
        node.freeze()
        for message in (*messages, refusal(node)):
            if commit == released.PREVIOUS:
                assert not message
            else:
                assert f"is running, and the cluster is at feature level {level}" in message
        node.kill()
        assert not refusal(node)


@pytest.mark.soak
def test_step_by_step_it_is_refused_until_the_last_node_has_the_previous_release(tmp_path):
    *_, older, previous = released.RELEASES
    pythons = {commit: released.install(tmp_path / commit, commit) for commit in (older, previous)}
    with MixedCluster(tmp_path) as cluster:

        def upgrade(name, python):
            assert cluster[name].stop() == 0
            cluster.start_release(python, name)

        cluster.start_release(pythons[older])
        for name in "abc":
            assert all(map(refusal, cluster.live_daemons))
            upgrade(name, pythons[previous])
        until_stored(cluster, FLOOR_FEATURE_LEVEL)
        for name in "abc":
            assert not refusal(cluster[name])
            upgrade(name, CURRENT_PYTHON)
        cluster.assert_undisturbed()


@pytest.mark.soak
def test_keys_are_switched_on_in_the_previous_release_under_a_failover(tmp_path):
    old, program = released.install(tmp_path / "old", released.PREVIOUS), tmp_path / "program"
    program.write_text(f"#!/bin/sh\necho ran >>{tmp_path}/runs\n")
    program.chmod(0o755)
    settings = f"[failover]\nstart_program = '{program}'\nstop_program = '{program}'\n"
    with MixedCluster(tmp_path, settings=settings) as cluster:

        def is_encrypted(daemon):
            peers = (node for node in daemon.status().nodes if node.name != daemon.name)
            return all(x.links and all(y.key and y.rtt_us for y in x.links) for x in peers)

        cluster.start_release(old)
        members = (str(cluster.image(f"m{leg}", 13)) for leg in range(2))
        cluster.mdcadm(old, "a", "-CR", "r", "-l1", "-n2", "--exclusive", *members)
        cluster.mdcadm(old, "a", "--failover", "r", "--unit=db")
        term, runs = cluster.writer().status().term, (tmp_path / "runs").read_text()
        for name, daemon in cluster.daemons.items():
            word = subprocess.check_output(daemon.command("--keygen"), text=True, timeout=TIMEOUT_S)
            cluster.keys[name] = [word.strip().removeprefix("key=")]
        cluster.write_clusterips()
        for name in cluster.daemons:
            cluster.mdcadm(old, name, "--reload")
        cluster.until(lambda: all(map(is_encrypted, cluster.live_daemons)), "links are encrypted")
        failover = cluster.detail("r").failover
        assert (failover.state, failover.owner) == ("running", "a")
        assert (cluster.writer().status().term, (tmp_path / "runs").read_text()) == (term, runs)
        cluster.assert_undisturbed()


@pytest.mark.soak
def test_the_package_runs_its_own_check_before_it_is_unpacked(tmp_path):
    """Only the script runs, in a mount namespace with an `/etc` of its own."""
    subprocess.run([released.ROOT / "debian/build-package", tmp_path], check=True)
    subprocess.run(["dpkg-deb", "--control", *tmp_path.glob("*.deb"), tmp_path / "deb"], check=True)
    (export := tmp_path / "etc/mdcluster/serve/data.conf").parent.mkdir(parents=True)
    scripts = set((tmp_path / "deb").iterdir())

    def preinst():
        line = "mount --bind etc /etc && deb/preinst upgrade 0.10.0"
        options = {"cwd": tmp_path, "capture_output": True, "text": True, "timeout": TIMEOUT_S}
        done = subprocess.run(["unshare", "-rm", "sh", "-c", line], check=False, **options)
        assert done.returncode == bool(done.stderr), done.stderr
        assert set((tmp_path / "deb").iterdir()) == scripts
        return done.stderr

    assert not preinst()
    with MixedCluster(tmp_path, 1) as cluster:
        cluster.start_release(released.install(tmp_path / "old", released.PREVIOUS))
        until_stored(cluster, FLOOR_FEATURE_LEVEL)
        (tmp_path / "etc/mdcluster.toml").write_text(cluster["a"].config.read_text())
        (tmp_path / "etc/clusterips").write_text("192.0.2.1 a\n")
        export.write_text("LISTEN=192.0.2.1\n")
        said = preinst()
        assert "clusterips has no keys" in said and "data.conf: without --tls-creds" in said
        export.unlink()
        cluster.use_keys()
        (tmp_path / "etc/clusterips").write_text(f"192.0.2.1 a key={cluster.keys['a'][0]}\n")
        assert not preinst()
