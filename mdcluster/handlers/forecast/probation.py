"""Keeps a node that has just booted or been undrained from counting as healthy too early.

A script that works on one host after the other waits for a healthy cluster, and then takes the next
host away. So health waits for the checks of the returning node, and reports its defects at once.
At first, those defects are reported as unfinished checks, because a starting node can have
defects that go away by themselves.
"""

from collections.abc import Collection, Mapping

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.forecast import first_few
from mdcluster.core.model.cures import Hint, cures_of, mdcadm
from mdcluster.core.model.ids import CLUSTER_KEY, Incarnation
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.rules.forecast.facts import Situation
from mdcluster.status.forecast.risks import Risks


class Probation:
    def __init__(self) -> None:
        self._passed: dict[str, Incarnation] = {}

    def waive(self, name: str, incarnation: Incarnation) -> None:
        self._passed[name] = incarnation

    def problems(
        self,
        serving: Mapping[str, Incarnation],
        assessed: Situation | None,
        found: Risks | None,
        lasting: Collection[WaitInfo],
    ) -> list[WaitInfo]:
        """Return the health problems of the `serving` (connected and undrained) voters that have
        not passed their self-checks since a boot or a drain, and remember those that have passed.

        `found` has the risks that the latest forecast found in `assessed`. The problems in
        `lasting` are left out, because the caller reports them itself.
        """
        if assessed is None:
            return []
        drained = assessed.cluster.drained
        self._passed = {x: one for x, one in self._passed.items() if x not in drained}
        new = {name for name, one in serving.items() if self._passed.get(name) != one}
        checked = new & assessed.alive & assessed.facts.keys() - set(drained)
        defects = [x for x in found.problems if new.intersection(x.by)] if found else []
        blamed = {name for defect in defects for name in defect.by}
        self._passed |= {name: serving[name] for name in checked - blamed}
        if not (found and assessed.cluster.failovers):
            return []
        early = [x._replace(cause=WaitCause.UNCHECKED.value) for x in defects if x not in lasting]
        return [*early, _unchecked(sorted(new - checked))] if new - checked else early


def _unchecked(nodes: list[str]) -> WaitInfo:
    text = f"the first checks of {first_few(nodes)} have not finished"
    ends = Hint("they have passed; if this lasts, run ", mdcadm("--doctor"), " there")
    cause = WaitCause.UNCHECKED.value
    return WaitInfo(CLUSTER_KEY, text, 0, cause, tuple(nodes), ends, cures_of(ends))
