"""Witness clients that use etcd."""

from mdcluster.config.quorum import QuorumSettings
from mdcluster.witness.client import WitnessClient
from mdcluster.witness.etcd import EtcdWitness


def connect(*urls, cluster="c"):
    return WitnessClient(
        EtcdWitness(QuorumSettings(etcd=urls, etcd_timeout_ms=20_000), cluster), cluster
    )
