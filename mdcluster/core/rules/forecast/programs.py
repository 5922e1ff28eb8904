"""The comparison of the candidates' settings for starting a failover's services.

Each host names its own `start_program`. A host that has lost that setting would start nothing and
report success, so only a comparison with the other candidates shows the defect. A failover with
units is exempt, because a host without a program starts those itself, or fails its own check.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import Failover, Unfitness
from mdcluster.core.rules.forecast.facts import NodeFacts


class MissingProgram(NamedTuple):
    failover: Failover
    node: str
    model: str  # a candidate that has a program

    @property
    def detail(self) -> str:
        return f"its settings lack the [failover] start_program that {self.model} has"


def missing_programs(
    cluster: ClusterState, facts: Mapping[str, NodeFacts]
) -> Iterator[MissingProgram]:
    for failover in (one for one in cluster.failovers if not one.config.services.units):
        nodes = sorted(name for name in failover.config.nodes or facts if name in facts)
        if model := next((name for name in nodes if facts[name].has_programs), None):
            lacking = (name for name in nodes if facts[name].has_programs is False)
            yield from (MissingProgram(failover, name, model) for name in lacking)


def with_missing_programs(
    cluster: ClusterState, facts: Mapping[str, NodeFacts]
) -> dict[str, NodeFacts]:
    """Return the facts, with each missing program as a reason why a start there would fail."""
    result = dict(facts)
    for one in missing_programs(cluster, facts):
        failing = (*result[one.node].failing, Unfitness(one.failover.key, one.detail))
        result[one.node] = replace(result[one.node], failing=failing)
    return result
