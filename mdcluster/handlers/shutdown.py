"""`mdcadm --shutdown`, which stops every daemon, but only if no node has an array open."""

from collections.abc import Callable
from contextlib import suppress

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.dry_run import ChangePlan, DryRunData, NodePlan
from mdcluster.core.model.cures import Hint, mdcadm, run_first
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.view import NodeView
from mdcluster.errors import RequestError
from mdcluster.md.driver import Driver
from mdcluster.md.results import DriverError
from mdcluster.runtime.wait_exchange import ShutdownRequest, WaitExchange
from mdcluster.status import views
from mdcluster.status.failover.reports import infos

DEADLINE_S = 10.0


class Shutdown:
    def __init__(
        self,
        wait_exchange: WaitExchange,
        view: Callable[[], NodeView],
        driver: Driver,
        stop: Callable[[], None],
    ) -> None:
        self._wait_exchange = wait_exchange
        self._view = view
        self._driver = driver
        self.stop_this_daemon = stop
        wait_exchange.on_shutdown = self._answer_peer_request

    async def _answer_peer_request(
        self, sender: str, request: ShutdownRequest
    ) -> tuple[WaitInfo, ...]:
        if not any(voter.node == sender for voter in self._view().cluster.voters):
            return (WaitInfo(self._view().name, "only a voter may shut it down"),)
        if not request.confirmed:
            return await self._arrays_in_use()
        self.stop_this_daemon()
        return ()

    async def _arrays_in_use(self) -> tuple[WaitInfo, ...]:
        view, found = self._view(), []
        names = {state.uuid: state.name for state in views.array_states(view)}
        for array in self._driver.arrays():
            with suppress(DriverError):  # An error means that the array has just stopped.
                if why := await self._driver.why_in_use(array):
                    found.append(WaitInfo(view.name, f"{names.get(array, array)}: {why}"))
        return tuple(found)

    async def plan(self) -> DryRunData:
        view = self._view()
        found = [*await self._arrays_in_use(), *await self._send_shutdown_requests(confirmed=False)]
        if found:
            cause = "; ".join(f"{wait.subject}: {wait.reason}" for wait in found[:8])
            owned = [info.name for info in infos(view) if info.owner]
            hint = run_first("--failover-stop", *owned) if owned else ""
            raise RequestError(Refusal(Code.PREPARE_FAILED, f"cannot shut down: {cause}", hint))
        _refuse_unreachable_nodes(view := self._view())
        names = sorted(views.node_names(view)[node] for node in views.connected_nodes(view))
        nodes = tuple(NodePlan(name, ("stops its arrays, then its daemon",)) for name in names)
        absent = [x.name for x in view.cluster.voters if x.node not in views.connected_nodes(view)]
        risks = tuple(f"{name} runs no array, and cannot be reached" for name in absent)
        return DryRunData(view.name, (ChangePlan("Shutdown", nodes),), risks=risks)

    async def stop_peers(self) -> None:
        """Stop the other daemons. The caller must then stop this one, or its watchdog resets it."""
        if found := await self._send_shutdown_requests(confirmed=True):
            names = ", ".join(wait.subject for wait in found)
            cause = f"the shutdown was not confirmed by {names}"
            raise RequestError(Refusal(Code.OUTCOME_UNKNOWN, cause, "stop mdclusterd there"))

    async def _send_shutdown_requests(self, *, confirmed: bool) -> list[WaitInfo]:
        view = self._view()
        names, deadline_s = views.node_names(view), DEADLINE_S / (10 if confirmed else 1)
        answers = await self._wait_exchange.request_shutdown(view.up, confirmed, deadline_s)
        silent = {node: [WaitInfo(names[node], "it does not answer")] for node in view.up}
        return [wait for waits in (silent | answers).values() for wait in waits]


def _refuse_unreachable_nodes(view: NodeView) -> None:
    names = views.node_names(view)
    running = {x.node for state in views.array_states(view) for x in state.running}
    if silent := sorted({names.get(node, node) for node in running - views.connected_nodes(view)}):
        cause = f"cannot shut down: {', '.join(silent)} may have arrays open, and does not answer"
        hint = Hint(
            "wait until it answers or is fenced, or stop each daemon by itself; only if its host "
            "is powered off: ",
            mdcadm("--fence-ack", silent[0], risky=True),
        )
        raise RequestError(Refusal(Code.PREPARE_FAILED, cause, hint))
