"""Holding the feature level, which keeps the way back to an earlier release open.

A node with `feature_level_max` offers its peers no higher level, as an earlier release would. So
one such node holds the whole cluster, under a writer of any release. A stored level is never
lowered: the setting has no effect on the levels that the cluster has already reached.
"""

from collections.abc import Mapping

from mdcluster.core.config import NodeConfig
from mdcluster.core.env import Env
from mdcluster.core.messages import NodeProfile
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import NodeId


def offered_level(config: NodeConfig, cluster: ClusterState) -> int:
    return max(config.feature_level_max, cluster.level)


def holders_below(
    level: int, env: Env, offered: Mapping[NodeId, int], profiles: Mapping[NodeId, NodeProfile]
) -> set[str]:
    """Return the names of the nodes that run this node's release, but do not offer `level`."""
    release = env.config.version
    upgraded = (
        node for node, profile in profiles.items() if release and profile.version == release
    )
    return {env.name_of(node) for node in upgraded if offered.get(node, level) < level}
