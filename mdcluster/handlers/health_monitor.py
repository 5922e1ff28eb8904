"""This node's waits (the reasons that `--why` lists) and the health of each array."""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

from mdcluster.control.arrays import Health, WaitInfo
from mdcluster.control.server import ReplySink
from mdcluster.control.status import ClusterStatus, WhyData
from mdcluster.control.verbs import NoArgs
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cures import Hint
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.view import NodeView
from mdcluster.handlers.forecast.monitor import ForecastMonitor
from mdcluster.handlers.fork_monitor import ForkMonitor
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.md.driver import Driver
from mdcluster.mesh.roster import LinkState, LinkStatus
from mdcluster.requests.names import replace_uuids_with_paths
from mdcluster.runtime import observe
from mdcluster.runtime.health_samples import HealthSampler
from mdcluster.runtime.wait_exchange import PEER_WAITS_EXPIRY_S, merge_waits
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.tasks import every
from mdcluster.status import health, views
from mdcluster.status.failover.cures import adapt_wait
from mdcluster.status.measurements import merge_measured_waits
from mdcluster.status.node_states import NodeStates
from mdcluster.status.wait_ages import WaitAges

HEALTH_INTERVAL_S: Final = 1.0
HEALTH_CHECK_CPU_SHARE: Final = 0.002
"""The largest share of an idle daemon's time that the periodic health check may take."""
HEALTH_INTERVAL_MAX_S: Final = PEER_WAITS_EXPIRY_S / 3
"""The longest interval between health checks. Peers forget problems that are not repeated."""


class HealthMonitor:
    """Rates the arrays' health. `state_disk_waits` returns the state directory's disk problems."""

    def __init__(
        self,
        node: NodeAccess,
        links: Callable[[], list[LinkStatus]],
        state_disk_waits: Callable[[str], tuple[WaitInfo, ...]],
        sampler: HealthSampler,
        forks: ForkMonitor,
        node_states: NodeStates,
        forecast: ForecastMonitor,
        failing_monitors: Callable[[], Sequence[str]],
    ) -> None:
        self._forecast, self._failing_monitors = forecast, failing_monitors
        self._node_states = node_states
        self._node, self._links, self._state_disk_waits = node, links, state_disk_waits
        self._sampler, self._forks = sampler, forks
        self._wait_ages = WaitAges()
        self.reports: dict[ArrayId, health.HealthReport] = {}  # the result of the last `refresh`

    async def run(self) -> None:
        """Reassess health periodically, because a wait can become a problem by its age alone."""
        cost_s = 0.0

        def pause_s() -> float:
            return min(HEALTH_INTERVAL_S + cost_s / HEALTH_CHECK_CPU_SHARE, HEALTH_INTERVAL_MAX_S)

        async for _ in every(pause_s, aligned=False):
            began_s = time.thread_time()
            self.refresh()
            cost_s = time.thread_time() - began_s

    def refresh(self) -> dict[ArrayId, health.HealthReport]:
        view = self._node.view()
        waits = self.waits(view)
        shared = (*health.waits_to_share(waits), *self._node_states.notices(view))
        self._node.runtime.wait_exchange.announce(view.up, shared)
        before = _ratings(self.reports)
        self.reports = self.assess(view, waits).rate_arrays(views.array_states(view))
        if (ratings := _ratings(self.reports)) != before:
            blocked = sum(rating is Health.BLOCKED for rating in ratings.values())
            degraded = len(ratings) - blocked
            observe.notify("health_changed", {"blocked": blocked, "degraded": degraded})
        return self.reports

    def assess(
        self, view: NodeView, waits: tuple[WaitInfo, ...], *, with_paths: bool = False
    ) -> health.HealthAssessment:
        """`--detail` does without paths, as scripts grep for them in its device table."""
        registry = self._node.registry
        paths = registry.former_paths | registry.paths if with_paths else None
        names, by_peer = (
            views.node_names(view),
            self._node.runtime.wait_exchange.peer_waits(view.up),
        )
        shared = {names[node]: health.waits_to_share(theirs) for node, theirs in by_peer.items()}
        return health.HealthAssessment(view, waits, shared, registry.absent, paths)

    def local_waits(self) -> tuple[WaitInfo, ...]:
        return self.waits(self._node.view())

    def waits(self, view: NodeView) -> tuple[WaitInfo, ...]:
        return self._local_why_reply(view).waiting

    async def why(self, _args: NoArgs, sink: ReplySink) -> None:
        await self._node.registry.refresh()
        await self._forks.refresh()
        view = self._node.view_without_waits()
        answers = await self._node.runtime.wait_exchange.query_waits(view.up - view.suspects)
        names = views.node_names(view)
        own = self._local_why_reply(view := self._node.view())
        found = merge_waits(own, {names[node]: waits for node, waits in answers.items()})
        assessment = self.assess(view, own.waiting, with_paths=True)
        states = views.array_states(view)
        waits = health.without_own_fencing(found.waiting, view.name)
        found = found._replace(waiting=assessment.with_slow_members(waits, states))
        listed = {wait.key for wait in found.waiting}
        reports = assessment.rate_arrays(states).values()
        problems = dict.fromkeys(w for one in reports for w in one.problems if w.key not in listed)
        risks = self._forecast.problems()
        found = found._replace(problems=(*problems, *risks)[: health.PROBLEMS_MAX])
        sink.done("", with_paths_in_advice(found, self._node.registry.paths))

    def _local_why_reply(self, view: NodeView) -> WhyData:
        driver, registry = self._node.driver, self._node.registry
        problem = self._node.runtime.persist_problem
        found = views.why(
            view, problem, registry.cluster_members, driver.strangers, self._refused_links()
        )
        states = views.array_states(view)
        gates = _error_gate_waits(driver, states, view.name)
        found = found._replace(waiting=(*found.waiting, *gates))
        if measured := tuple(self._sampler.waiting(states, view.name)):
            found = found._replace(waiting=merge_measured_waits(found.waiting, measured))
        naming = states, registry.paths, registry.former_paths
        reasons = {
            text: replace_uuids_with_paths(text, *naming)
            for text in {w.reason for w in found.waiting}
        }
        waits = tuple(w._replace(reason=reasons[w.reason]) for w in found.waiting)
        if not problem:
            waits += self._state_disk_waits(view.name)
        if names := self._failing_monitors():
            waits += (_crashing_wait(view.name, names),)
        waits += tuple(self._forks.waiting())
        waits = tuple(adapt_wait(wait, view) for wait in waits)
        return found._replace(waiting=self._wait_ages.with_ages(waits, boottime_ms()))

    def _refused_links(self) -> tuple[LinkStatus, ...]:
        """Return one refused link for each node that has no working link to this node."""
        links = self._links()
        linked = {link.name for link in links if link.state is LinkState.UP}
        found = {x.name: x for x in links if x.refusal is not None and x.name not in linked}
        return tuple(found.values())


def _crashing_wait(node: str, monitors: Sequence[str]) -> WaitInfo:
    """Return one wait for all `monitors`, since waits with the same key count as duplicates."""
    text = f"a part of the daemon keeps crashing: {', '.join(monitors)}"
    ends = "that part has run for a minute; report this bug with the traceback in the daemon's log"
    return WaitInfo(node, text, 0, WaitCause.CRASHING.value, (node,), ends)


def _ratings(reports: Mapping[ArrayId, health.HealthReport]) -> dict[ArrayId, Health]:
    return {array: one.health for array, one in reports.items() if one.problems}


def with_paths_in_advice[Report: (ClusterStatus, WhyData)](
    report: Report, paths: Mapping[DeviceId, str]
) -> Report:
    """Nodes exchange advice with UUIDs, since a path may lead to another disk on another node. So
    this comes last. `cures` keeps the UUIDs, as does the command for a disk that is not here."""

    def named(wait: WaitInfo) -> WaitInfo:
        if not wait.cures:  # There is no command to rewrite.
            return wait
        ends = Hint.received(wait.ends, wait.cures)
        return wait._replace(ends=str(replace_uuids_with_paths(ends, (), paths, {})))

    return report._replace(
        waiting=tuple(map(named, report.waiting)), problems=tuple(map(named, report.problems))
    )


def _error_gate_waits(
    driver: Driver, states: Iterable[ArrayState], node: str
) -> Iterator[WaitInfo]:
    names = {state.uuid: state.name for state in states}
    for array, device in driver.unreachable():
        text = f"I/O to {device} is failing on {node}"
        ends = f"{node} reaches the disk again, or the member is failed; a last copy never is"
        yield WaitInfo(names.get(array, array), text, 0, WaitCause.PATH.value, (device,), ends)
    for array, device in driver.ungated():
        text = f"{device} has no complete error gate on {node}, so a fault can lose writes"
        ends = "the array is writable and in sync, and a mirror works"
        yield WaitInfo(names.get(array, array), text, 0, WaitCause.UNGATED.value, (device,), ends)
