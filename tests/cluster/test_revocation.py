"""Key revocation with two nodes and a witness. The revoked node must not remain the writer."""

import signal
import time

import pytest

from mdcluster.config.keystore import keygen
from mdcluster.tools import mdcadm
from tests.cluster.proof import assert_one_gate
from tests.cluster.test_two_nodes import Disk, Pair

pytestmark = pytest.mark.cluster
ELECTION_S = 1.5
"""The time within which a node that can get the witness's vote is elected, on short timings."""


class KeyedPair(Pair):
    def list_keys(self, daemon, *keys):
        self.keys[daemon.name] = list(keys)
        self.write_clusterips()

    def until_alone(self, trusted):
        def alone():
            status = trusted.status()
            return status.writer == trusted.name and not status.witness.votes

        self.until(alone, f"{trusted.name} is the writer, and needs no other vote")

    def assert_kept_out(self, revoked, trusted):
        """Assert that `revoked` is not elected, even with the witness while `trusted` is down."""
        if trusted.alive:
            trusted.kill()
        time.sleep(ELECTION_S)
        assert not revoked.status().writer
        trusted.start()
        self.until_alone(trusted)
        assert not [line for line in revoked.lines if line["event"] == "node_evicted"]
        assert_one_gate(self.daemons.values())


@pytest.fixture
def cluster(tmp_path):
    with KeyedPair(tmp_path, 2, settings=Disk(tmp_path / "quorum").settings) as made:
        made.use_keys()
        made.begin()
        made.until_witness()
        yield made


def adm(daemon, *words):
    return mdcadm.main([*words, f"--socket={daemon.socket}"])


@pytest.mark.parametrize("way", ["reload", "sighup", "restart"])
def test_the_writer_loses_its_role_and_its_vote(cluster, way):
    revoked, trusted = cluster.roles()
    cluster.list_keys(revoked, "revoked")
    if way == "restart":
        assert trusted.stop() == 0
    else:
        if way == "reload":
            assert adm(trusted, "--reload") == 0
        else:
            trusted.signal(signal.SIGHUP)
        cluster.until_alone(trusted)
    cluster.assert_kept_out(revoked, trusted)

    # The restarted daemon must still mark the revoked node for fencing.
    trusted.until("node_evicted", name=revoked.name)
    revoked.kill()
    cluster.list_keys(revoked, keygen(revoked.state_dir, rotate=True).public)
    assert adm(trusted, "--reload") == 0
    cluster.rejoin(revoked)
    cluster.until_witness()


def test_a_follower_with_a_replaced_key_cannot_win_the_witness(cluster, tmp_path):
    trusted, revoked = cluster.roles()
    revoked.clusterips = tmp_path / "old"
    revoked.clusterips.write_text(cluster.clusterips.read_text())
    cluster.list_keys(revoked, keygen(tmp_path / "new").public)
    assert adm(trusted, "--reload") == 1, "its link uses the old key"
    assert revoked.stop() == 0
    trusted.until("node_down", name=revoked.name)
    assert adm(trusted, "--reload") == 0
    cluster.until_alone(trusted)
    revoked.start()
    revoked.until("daemon_started")
    cluster.assert_kept_out(revoked, trusted)


def test_a_deleted_line_removes_one_of_two(cluster):
    trusted, _ = cluster.roles()
    cluster.write_clusterips([trusted.name])
    assert adm(trusted, "--reload") == 0
    cluster.until_alone(trusted)
    cluster.until(lambda: cluster.detail("r", trusted).running == (trusted.name,), "it has left")


@pytest.mark.extended
def test_a_writer_that_keeps_its_role_is_revoked_only_by_force(cluster, capsys):
    revoked, trusted = cluster.roles()
    (revoked.faults / "cut").touch()  # The writer's links stay up, but it receives no request.
    cluster.list_keys(revoked, "revoked")
    assert adm(trusted, "--reload") == 1
    assert f"power {revoked.name} off" in capsys.readouterr().err
    assert adm(trusted, "--reload", "--force") == 0
    assert "still has a vote" in capsys.readouterr().err
    trusted.kill()
    trusted.start()
    trusted.until_line(lambda line: "still has a vote" in line.get("text", ""), "a warning")
    revoked.kill()
    cluster.until_alone(trusted)
    assert not trusted.status().warnings
