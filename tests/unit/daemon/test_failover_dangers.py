"""Stored failovers that must stop an upgrade."""

from dataclasses import replace

from mdcluster.core.model.failover import Failover, FailoverConfig, Services, Volume
from mdcluster.daemon.checks.failovers import nested_mounts
from tests.support.largest_array import uuid
from tests.unit.requests import kit

OUTER = replace(kit.mirror(), name="outer", uuid=uuid(1))
INNER = replace(OUTER, name="inner", uuid=uuid(2))


def dangers(*inner_nodes):
    failovers = (
        Failover(FailoverConfig(Services((Volume(OUTER.uuid, "/srv"),)), ("n0", "n1"))),
        Failover(FailoverConfig(Services((Volume(INNER.uuid, "/srv/www"),)), inner_nodes)),
    )
    found = nested_mounts(replace(kit.CLUSTER, failovers=failovers), (OUTER, INNER))
    return [one.text for one in found]


def test_nested_mounts_with_a_common_candidate_are_one_danger():
    (text,) = dangers()
    assert text.startswith("the failover of outer: /srv and /srv/www, which the failover of inner")
    assert "on n0, n1; give the two failovers separate --candidates" in text


def test_separate_candidates_are_the_cure():
    assert dangers("n2") == []
