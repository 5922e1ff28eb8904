"""The levels that a node offers and accepts, around the floor and after the next level opens."""

from dataclasses import dataclass, replace
from typing import ClassVar

import pytest

from mdcluster.core import upgrade
from mdcluster.core.config import NodeConfig
from mdcluster.core.model.changes import SetDrained
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.timing import Timing
from mdcluster.daemon.timings import level_refusal
from tests.unit.mesh.kit import hello

FLOOR, NEXT = FLOOR_FEATURE_LEVEL, FLOOR_FEATURE_LEVEL + 1
NEW_NODE = ClusterState("", "", ())


def stored_at(level):
    return ClusterState("uuid", "prod", (), level=level)


@dataclass(frozen=True)
class ChangeOfTheNextLevel:
    SINCE: ClassVar[int] = NEXT


@pytest.fixture
def next_level_is_open(monkeypatch):
    monkeypatch.setattr(upgrade, "MAX_FEATURE_LEVEL", NEXT)


@pytest.mark.usefixtures("next_level_is_open")
@pytest.mark.parametrize(
    ("cluster", "limit", "offer"),
    [
        (NEW_NODE, NEXT, (FLOOR, NEXT)),
        (NEW_NODE, 5, (FLOOR, FLOOR)),
        (stored_at(5), NEXT, (NEXT, NEXT)),
        (stored_at(5), 5, (NEXT, NEXT)),
        (stored_at(FLOOR), NEXT, (FLOOR, NEXT)),
        (stored_at(FLOOR), FLOOR, (FLOOR, FLOOR)),
        (stored_at(FLOOR), 5, (FLOOR, FLOOR)),
        (stored_at(NEXT), FLOOR, (NEXT, NEXT)),
    ],
)
def test_no_level_below_the_floor_is_offered(cluster, limit, offer):
    config = NodeConfig(Incarnation("a", "boot"), "a", Timing(), 0, feature_level_max=limit)
    assert upgrade.offered_levels(config, cluster) == offer


@pytest.mark.usefixtures("next_level_is_open")
@pytest.mark.parametrize("level", [2, FLOOR])
def test_only_a_change_above_the_floor_waits_for_the_level(level):
    assert not upgrade.why_needs_upgrade((SetDrained("a", True, True),), stored_at(level))
    why = upgrade.why_needs_upgrade(
        (ChangeOfTheNextLevel(),), stored_at(level), lambda _: ["b", "c"], lambda _: {"c"}
    )
    assert str(why) == (
        f"this needs feature level {NEXT}, and the cluster is at {level}; upgrade and start "
        "mdclusterd on b; remove [policy] feature_level_max and restart mdclusterd on c"
    )


@pytest.mark.parametrize(
    ("cluster", "lowest", "cluster_uuid", "is_refused"),
    [
        pytest.param(stored_at(5), 5, "uuid", True, id="both are below the floor"),
        pytest.param(stored_at(5), 2, "", True, id="a new peer would learn the low level"),
        pytest.param(NEW_NODE, 5, "uuid", True, id="this new node would learn it"),
        pytest.param(stored_at(5), FLOOR, "uuid", False, id="the peer acts on the floor"),
        pytest.param(stored_at(FLOOR), 8, "uuid", False, id="the peer has missed the rise"),
        pytest.param(stored_at(FLOOR), 2, "", False, id="a new peer joins at the floor"),
        pytest.param(NEW_NODE, 2, "", False, id="both are new"),
    ],
)
def test_the_previous_release_connects_only_if_it_will_act_on_the_floor(
    cluster, lowest, cluster_uuid, is_refused
):
    peer = replace(hello(2), versions=(lowest, FLOOR), cluster_uuid=cluster_uuid)
    refusal = level_refusal(cluster, peer)
    assert (refusal is not None) == is_refused
    if refusal:
        assert f"the cluster is at 5; stop mdclusterd on {peer.name}, install" in refusal.text
