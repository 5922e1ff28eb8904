"""Puts this node's paths into the advice of a report.

Nodes exchange advice with UUIDs, since a path may lead to another disk on another node. So this
comes last. `cures` keeps the UUIDs, as does the command for a disk that this node does not find.
"""

from collections.abc import Mapping
from typing import TypeVar

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.status import ClusterStatus, WhyData
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.reasons import Code, Reason
from mdcluster.requests.names import replace_uuids_with_paths

_Report = TypeVar("_Report", ClusterStatus, WhyData)


def with_paths_in_advice(report: _Report, paths: Mapping[DeviceId, str]) -> _Report:
    def named(wait: WaitInfo) -> WaitInfo:
        if not wait.cures:  # An older node does not mark its commands, so none could be quoted.
            return wait
        ends = Reason(Code.FAILED, wait.ends, cures=wait.cures)
        return wait._replace(ends=str(replace_uuids_with_paths(ends, (), paths, {})))

    return report._replace(
        waiting=tuple(map(named, report.waiting)), problems=tuple(map(named, report.problems))
    )
