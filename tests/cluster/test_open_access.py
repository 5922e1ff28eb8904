"""A reload accepts no configuration with which the daemon would later refuse to start."""

import pytest

from tests.cluster.support.commands import assert_succeeded, mdcadm, refusal
from tests.cluster.support.harness import Cluster

pytestmark = pytest.mark.cluster


def test_a_reload_opens_neither_the_links_nor_the_witness(tmp_path):
    with Cluster(tmp_path, nodes=1) as cluster:
        cluster.start_all()
        daemon = cluster["a"]
        settings, nodes = daemon.config.read_text(), daemon.clusterips.read_text()
        daemon.config.write_text(f"{settings}\n[quorum]\netcd = 'http://etcd.invalid:2379'\n")
        assert "without TLS or without a login" in refusal(cluster, "a", "--reload")

        daemon.config.write_text(settings)
        daemon.clusterips.write_text(f"{nodes}z.invalid:7000 z spectator\n")
        assert "mdclusterd --keygen" in refusal(cluster, "a", "--reload")

        daemon.config.write_text(f"{settings}\n[network]\nprivate = ['z.invalid']\n")
        assert_succeeded(mdcadm(cluster, "a", "--reload"))
