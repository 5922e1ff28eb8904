"""Key revocation with two nodes and a witness. The revoked node must not remain the writer."""

import signal
import time

import pytest

from mdcluster.config.keystore import keygen
from mdcluster.core.timing import Timing
from mdcluster.tools import mdcadm
from tests.cluster.support.traced import assert_one_open_write_gate
from tests.cluster.support.two_nodes import QuorumDisk, TwoNodeCluster

pytestmark = pytest.mark.cluster
ELECTION_S = 2 * Timing().election_max_ms / 1000
"""The time within which a node that can get the witness's vote is elected."""


class KeyedPair(TwoNodeCluster):
    def list_keys(self, daemon, *keys):
        self.keys[daemon.name] = list(keys)
        self.write_clusterips()

    def until_alone(self, trusted):
        def alone():
            status = trusted.status()
            return status.writer == trusted.name and not status.witness.votes

        self.until(alone, f"{trusted.name} is the writer, and needs no other vote")

    def assert_not_electable(self, revoked, trusted):
        """Assert that `revoked` is not elected, even with the witness while `trusted` is down."""
        if trusted.alive:
            trusted.kill()
        time.sleep(ELECTION_S)
        assert revoked.status().writer != revoked.name
        trusted.start()
        self.until_alone(trusted)
        assert not [line for line in revoked.log_lines if line["event"] == "node_evicted"]
        assert_one_open_write_gate(self.daemons.values())


@pytest.fixture
def cluster(tmp_path):
    with KeyedPair(tmp_path, 2, settings=QuorumDisk(tmp_path / "quorum").settings) as made:
        made.use_keys()
        made.start_with_array()
        made.until_witness()
        yield made


def run_mdcadm(daemon, *words):
    return mdcadm.main([*words, f"--socket={daemon.socket}"])


@pytest.mark.parametrize(
    "way",
    [
        "reload",
        pytest.param("sighup", marks=pytest.mark.soak),
        pytest.param("restart", marks=pytest.mark.soak),
    ],
)
def test_the_writer_loses_its_role_and_its_vote(cluster, way):
    revoked, trusted = cluster.writer_and_follower()
    cluster.list_keys(revoked, "revoked")
    if way == "restart":
        assert trusted.stop() == 0
    else:
        if way == "reload":
            assert run_mdcadm(trusted, "--reload") == 0
        else:
            trusted.signal(signal.SIGHUP)
        cluster.until_alone(trusted)
    cluster.assert_not_electable(revoked, trusted)

    # The restarted daemon must still mark the revoked node for fencing.
    trusted.until_event("node_evicted", name=revoked.name)
    revoked.kill()
    cluster.list_keys(revoked, keygen(revoked.state_dir, rotate=True).public)
    assert run_mdcadm(trusted, "--reload") == 0
    cluster.rejoin(revoked)
    cluster.until_witness()


def test_a_follower_with_a_replaced_key_cannot_win_the_witness(cluster, tmp_path):
    trusted, revoked = cluster.writer_and_follower()
    revoked.clusterips = tmp_path / "old"
    revoked.clusterips.write_text(cluster.clusterips.read_text())
    cluster.list_keys(revoked, keygen(tmp_path / "new").public)
    assert run_mdcadm(trusted, "--reload") == 1, "its link uses the old key"
    assert revoked.stop() == 0
    trusted.until_event("node_down", name=revoked.name)
    assert run_mdcadm(trusted, "--reload") == 0
    cluster.until_alone(trusted)
    revoked.start()
    revoked.until_event("daemon_started")
    cluster.assert_not_electable(revoked, trusted)


def test_the_vote_is_gone_before_the_link_although_the_witness_hangs(cluster):
    trusted, revoked = cluster.writer_and_follower()
    (trusted.faults / "hang-witness").touch()
    cluster.list_keys(revoked, "revoked")
    assert run_mdcadm(trusted, "--reload") == 0
    status = trusted.status()
    assert (status.writer, status.witness.votes) == (trusted.name, 0)
    trusted.until_event("node_evicted", name=revoked.name)
    (trusted.faults / "hang-witness").unlink()
    cluster.assert_not_electable(revoked, trusted)


def test_a_stop_that_cannot_remove_the_vote_says_so(cluster, tmp_path):
    trusted, revoked = cluster.writer_and_follower()
    (tmp_path / "quorum").unlink()
    revoked.kill()
    trusted.until_event("writer_stood_down")
    cluster.list_keys(revoked, "revoked")
    assert trusted.stop() == 0
    assert f"the key of {revoked.name} is revoked, but it still has a vote" in trusted.log_text


def test_a_deleted_line_removes_one_of_two(cluster):
    trusted, _ = cluster.writer_and_follower()
    cluster.write_clusterips([trusted.name])
    assert run_mdcadm(trusted, "--reload") == 0
    cluster.until_alone(trusted)
    cluster.until(lambda: cluster.detail("r", trusted).running == (trusted.name,), "it has left")


def test_a_writer_that_keeps_its_role_is_revoked_only_by_force(cluster, capsys):
    revoked, trusted = cluster.writer_and_follower()
    (revoked.faults / "cut").touch()  # The writer's links stay up, but it receives no request.
    cluster.list_keys(revoked, "revoked")
    assert run_mdcadm(trusted, "--reload") == 1
    assert f"power {revoked.name} off" in capsys.readouterr().err
    assert run_mdcadm(trusted, "--reload", "--force") == 0
    assert "still has a vote" in capsys.readouterr().err
    trusted.kill()
    trusted.start()
    trusted.until_line(lambda line: "still has a vote" in line.get("text", ""), "a warning")
    revoked.kill()
    cluster.until_alone(trusted)
    cluster.until(lambda: not trusted.status().warnings, "the warning ends")
