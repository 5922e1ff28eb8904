"""Two nodes lose each other in every combination of troubles. If either could serve, one does."""

from itertools import product
from random import Random
from typing import NamedTuple

import pytest

from mdcluster.core.events import CarrierChanged, NodeSpec
from mdcluster.core.model.changes import SetDrained
from mdcluster.core.model.failover import Readiness
from tests.sim.faults import SECOND_US
from tests.sim.forecasts.cluster import Cluster
from tests.sim.forecasts.setups import (
    CHEAP_TIMING,
    RESERVATION,
    SITES,
    ArraySetup,
    GroupSetup,
    Setup,
)

NAMES = ("n0", "n1")


class Troubles(NamedTuple):
    unplugged: bool
    without_storage: bool
    drained: bool
    cannot_serve: bool  # the owner's clients are out of reach, or the standby has no agent


TROUBLES = [Troubles(*flags) for flags in product((False, True), repeat=4)]
TIES = list(product(TROUBLES, TROUBLES, NAMES, (None, *SITES[:2])))


def settled_cluster(preferred_site):
    """Return two hosts at two sites, with a failover on n0."""
    sites = SITES[:2]
    specs = (
        NodeSpec(x, False, 100, at, at == preferred_site)
        for x, at in zip(NAMES, sites, strict=True)
    )
    arrays, groups = (ArraySetup(2, None, sites, "n0"),), (GroupSetup((0,), (), ("n0",), False),)
    fencing = (RESERVATION,)
    setup = Setup(
        tuple(specs), "disk", False, fencing, True, CHEAP_TIMING, 5000, 500, arrays, groups
    )
    cluster = Cluster(1, setup)
    cluster.start()
    return cluster


def inflict(cluster, host, troubles, *, is_owner):
    agent = cluster.agents.of[host]
    if troubles.cannot_serve and is_owner:
        agent.without_carrier = (cluster.state.failovers[0].key,)
    elif troubles.cannot_serve:
        agent.readiness = Readiness.ABSENT
    cluster.agents.work(host)
    if troubles.unplugged:
        host.deliver(CarrierChanged(False))
    for disk in cluster.world.disks.values() if troubles.without_storage else ():
        disk.bad_reads.add(host.index)
        disk.bad_writes.add(host.index)


def check(first, second, writer, preferred_site):
    cluster, troubles = settled_cluster(preferred_site), {"n0": first, "n1": second}
    world, key = cluster.world, cluster.state.failovers[0].key
    for name in reversed(NAMES):
        if troubles[name].drained:
            cluster.command(SetDrained(name, on=True))
    world.run_until(world.now_us + 2 * SECOND_US)  # A drain may move the failover.
    cluster.settle()
    cluster.transfer_to(cluster.hosts[writer])
    cluster.applications.keep_writing()
    (owner,) = cluster.agents.serving(key)
    world.network.cut_pairs({(0, 1), (1, 0)})
    able = []
    for name, host in cluster.hosts.items():
        inflict(cluster, host, one := troubles[name], is_owner=host is owner)
        if not (one.without_storage or one.cannot_serve or (one.drained and host is not owner)):
            able.append(host)

    world.run_until(world.now_us + 14 * SECOND_US)
    if able:
        assert cluster.agents.serving(key) == [cluster.writer]
        assert cluster.writer in able
        acked_us = cluster.applications.acked_us[cluster.writer, key]
        assert max(acked_us) > world.now_us - 2 * SECOND_US


@pytest.mark.parametrize("tie", Random(1).sample(TIES, 64))
def test_a_sample_of_ties(tie):
    check(*tie)


@pytest.mark.soak
@pytest.mark.parametrize("tie", TIES)
def test_every_tie(tie):
    check(*tie)
