"""Clusters that an earlier release has founded, for the simulator and the scenarios."""

from dataclasses import replace

from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.features import FIRST_FEATURE_LEVEL
from mdcluster.core.node import Node


def found_at_level(core: Node, level: int) -> None:
    """Make this core write the first cluster entry as the release of `level` did."""
    with_initial_level = core.upgrade.with_initial_level

    def as_that_release(first: Entry) -> Entry:
        entry = with_initial_level(first)
        if not isinstance(entry.state, ClusterState):
            return entry
        timing = entry.state.timing if level > FIRST_FEATURE_LEVEL else ()
        return replace(entry, state=replace(entry.state, level=level, timing=timing))

    core.upgrade.with_initial_level = as_that_release
