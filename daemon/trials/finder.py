"""This node's facts: its host, links, members, fencing and witness, and its fitness for failovers.

The checks try the accesses of a takeover (`core/rules/forecast/accesses.py`), or read what other
parts of the daemon have observed.
"""

import asyncio
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import partial

from mdcluster.config.settings import Settings
from mdcluster.core.events import NodeSpec
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.failover import Unfitness
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.rules.failover.lifecycle import clipped, failover_of
from mdcluster.core.rules.forecast.facts import (
    FenceDefect,
    FenceMethod,
    Flaw,
    MemberDefect,
    NodeFacts,
    Provider,
    Situation,
)
from mdcluster.daemon.live_config import LiveConfig
from mdcluster.daemon.reloading import settings_after_reload
from mdcluster.daemon.startup import Core, EffectHandlers
from mdcluster.daemon.timings import with_live_timing
from mdcluster.daemon.trials.host import HostTrials
from mdcluster.daemon.trials.members import MemberCheck
from mdcluster.daemon.trials.periodic import PERIOD_MAX_MS, SHORT_PERIOD_MS, PeriodicCheck
from mdcluster.fence.methods import fence_methods
from mdcluster.handlers.failover.link import AgentLink
from mdcluster.mesh.mesh import Mesh
from mdcluster.runtime.view_cache import ViewCache
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.status.forecast.situations import with_nodes

_Members = tuple[tuple[ArrayId, tuple[DeviceId, ...], bool], ...]


class FactFinder:
    def __init__(
        self,
        live: LiveConfig,
        core: Core,
        effects: EffectHandlers,
        agent_link: AgentLink,
        mesh: Mesh,
    ) -> None:
        self._live, self._node, self._effects, self._link = live, core.node, effects, agent_link
        self._registry, self._view = core.disks.registry, ViewCache(core.node, core.runtime)
        self._mesh = mesh
        versions = core.node.stable_state.version_on_members
        self._member_check = check = MemberCheck(core.disks, versions, effects.reservations)
        self._members = PeriodicCheck(
            self._member_ids,
            lambda _: check.defects(self._arrays(), self._moving_arrays()),
            lambda _: SHORT_PERIOD_MS,
        )
        # There may be hundreds of these arrays, so a change to one of them starts no check.
        self._manual_members = PeriodicCheck(
            lambda: None, lambda _: check.defects_by_reading(self._manual_arrays())
        )
        self._host = HostTrials(live.settings, core, mesh, self._arrays_for_driver)
        self._methods = PeriodicCheck(self._fence_setup, lambda setup: self._fence_methods(*setup))
        self._starts = PeriodicCheck(
            self._failover_setup,
            lambda _: agent_link.start_problems(),
            lambda failing: SHORT_PERIOD_MS if failing else PERIOD_MAX_MS,
        )
        self._differences = PeriodicCheck(
            self._owned_services, lambda _: agent_link.differences(), lambda _: SHORT_PERIOD_MS
        )
        self._host_checks = self._methods, self._differences, *self._host.checks
        self._checks = self._members, self._manual_members, self._starts, *self._host_checks

    def start_due_checks(self) -> None:
        # A run that has reused libvirt's approvals must not postpone the next question to libvirt.
        if self._link.guest_checks.has_approvals_older_than(PERIOD_MAX_MS):
            self._link.guest_checks.forget_approvals()
            self._starts.start()
        for check in self._checks:
            check.start_if_due()

    def close(self) -> None:
        for check in self._checks:
            check.close()

    async def renew(self, wait_s: float) -> None:
        self._link.guest_checks.forget_approvals()
        self._member_check.forget_proofs(self._moving_arrays())
        await self._await_checks([check.start() for check in self._checks], wait_s)

    async def renew_after_checkup(self, wait_s: float) -> None:
        if not self._link.guest_checks.has_passed_checkup:
            await self.renew(wait_s)
            return
        self._member_check.forget_proofs(self._moving_arrays())
        runs = [check.start() for check in self._checks if check is not self._starts]
        runs.append(self._starts.start_part(self._link.service_problems))
        await self._await_checks(runs, wait_s)

    async def renew_some(self, wait_s: float, key: ArrayId | None) -> None:
        runs = [check.start() for check in self._host_checks]
        if key is None:
            runs.append(self._manual_members.start())
        elif failover := failover_of(self._node.stable_state.cluster, key):
            self._member_check.forget_proofs(failover.arrays)
            states = [state for state in self._arrays() if state.uuid in failover.arrays]
            runs.append(self._members.start_part(partial(self._member_check.defects, states, ())))
            runs.append(self._starts.start_part(partial(self._link.service_problems, key)))
        await self._await_checks(runs, wait_s)

    async def _await_checks(self, runs: list[asyncio.Task[None]], wait_s: float) -> None:
        power = asyncio.create_task(self._await_power_states())
        try:
            await asyncio.wait([*runs, power], timeout=wait_s)
        finally:
            power.cancel()

    async def _await_power_states(self) -> None:
        if agent := self._effects.fencing.agent:
            await agent.recheck_failures()

    def facts(self) -> NodeFacts | None:
        agent, host = self._effects.fencing.agent, self._host
        if any(check.result is None for check in self._checks) or (agent and agent.is_untried):
            return None
        members, methods = self._members.result or (), self._methods.result or ()
        driver_problem, unstartable = self._driver_findings()
        return NodeFacts(
            age_ms=boottime_ms() - min(check.checked_ms for check in self._checks),
            fencing=self._with_defects(methods),
            members=(*members, *self._manual_defects(), *self._failing_open_members()),
            witness_problem=self._witness_problem() or "",
            agent_problem=self._link.agent_problem or host.orders_problem or "",
            unfit=self._link.unfit,
            failing=(*(self._starts.result or ()), *unstartable),
            journal_problem=host.journal_problem or "",
            driver_problem=driver_problem or "",
            unheard=self._unheard(),
            has_cable=host.cabling.has_cable,
            on_cable=host.cabling.on_cable,
            differences=self._differences.result or (),
            has_programs=bool(self._live.settings.failover.start_program),
            memory_mib=self._link.memory_mib,
        )

    async def after_reload(self, situation: Situation) -> Situation:
        loaded, file, line = self._live.read_files()
        settings = settings_after_reload(self._live.settings, loaded)
        specs = (NodeSpec(x.name, x.spectator, x.priority, x.site, x.preferred) for x in file.nodes)
        after = with_nodes(situation, tuple(specs))
        if not (settings.quorum.disk or settings.quorum.etcd):
            after = replace(after, cluster=replace(after.cluster, witness=None))
        if settings.fence == self._live.settings.fence or line.name not in after.facts:
            return after
        _, hazards = self._fence_setup()
        methods = await self._fence_methods(with_live_timing(settings, self._node), hazards)
        known = settings.fence.agent.nodes if settings.fence.agent else ()
        gaps = tuple(
            FenceDefect(name, f"there is no [fence.agent.nodes.{name}] in the settings")
            for name in sorted(after.alive.difference(known))
        )
        methods = tuple(
            replace(one, defects=gaps) if one.provider is Provider.AGENT else one
            for one in self._with_defects(methods)
        )
        own = replace(after.facts[line.name], fencing=methods)
        return replace(after, facts={**after.facts, line.name: own})

    # --- members ---------------------------------------------------------------------------

    def _moving_arrays(self) -> list[ArrayId]:
        return [
            x for failover in self._node.stable_state.cluster.failovers for x in failover.arrays
        ]

    def _arrays(self) -> list[ArrayState]:
        """Return the failovers' arrays that some node runs. If this node fences by reservations,
        return all arrays that some node runs, since it may have to fence on any of them."""
        stable_state, moving = self._node.stable_state, self._moving_arrays()
        arrays = map(ArrayId, stable_state.entries) if self._effects.reservations else moving
        return [state for state in map(stable_state.array, arrays) if state and state.running]

    def _startable_arrays(self) -> list[ArrayState]:
        """Return the arrays of the failovers, and each other exclusive array that a node runs."""
        stable_state, moving = self._node.stable_state, {*self._moving_arrays()}
        states = filter(None, map(stable_state.array, map(ArrayId, stable_state.entries)))
        return [x for x in states if x.uuid in moving or (x.exclusive and x.running)]

    def _arrays_for_driver(self) -> list[ArrayState]:
        """Return the arrays for which this node checks that its RAID driver could start them.

        These are the failovers' arrays, or if there are none, the exclusive arrays that some node
        runs. A node has only one `driver_problem`, so a problem with another array would count
        against the failovers.
        """
        states, moving = self._startable_arrays(), {*self._moving_arrays()}
        return [state for state in states if state.uuid in moving] or states

    def _driver_findings(self) -> tuple[str | None, list[Unfitness]]:
        """Return why the RAID driver could not start arrays here, as a problem of the whole node
        (`NodeFacts.driver_problem`) or as a list of the affected failovers (`NodeFacts.failing`).

        The list is used if some failover has no problem, since one array's NBD socket or RAID level
        must not count against the others.
        """
        if not (problems := self._host.driver_problems):
            return None, []
        stable_state, failing = self._node.stable_state, []
        failovers = stable_state.cluster.failovers
        for failover in failovers:
            states = filter(None, map(stable_state.array, failover.arrays))
            if why := next((problems[x.name] for x in states if x.name in problems), ""):
                failing.append(Unfitness(failover.key, why))
        return (None, failing) if len(failing) < len(failovers) else (min(problems.values()), [])

    def _manual_arrays(self) -> list[ArrayState]:
        """Return the exclusive arrays that run only on other nodes, and so could be moved here by
        hand. Those that `_arrays` already selects for a failover or for fencing are left out."""
        checked, me = {state.uuid for state in self._arrays()}, self._node.env.me
        others = (state for state in self._startable_arrays() if state.uuid not in checked)
        return [state for state in others if state.running and me not in state.running]

    def _manual_defects(self) -> list[MemberDefect]:
        """Return the known defects of the arrays that could be moved here by hand. The check can be
        a minute old, so disks that no longer belong to such an array are left out."""
        if not (found := self._manual_members.result):
            return []
        devices = {one.device for state in self._manual_arrays() for one in state.writable}
        return [one for one in found if one.device in devices]

    def _member_ids(self) -> _Members:
        me = self._node.env.me
        return tuple(
            (state.uuid, tuple(one.device for one in state.writable), me in state.running)
            for state in self._arrays()
        )

    def _failing_open_members(self) -> Iterator[MemberDefect]:
        """Yield a defect for each open member that this node cannot read at present.
        This needs no I/O, because the daemon reads those members all the time for their health."""
        view = self._view()
        for wait in self._effects.sampler.waiting(view.states, view.name):
            is_unreadable = wait.cause in (WaitCause.MEMBER, WaitCause.PATH)
            if is_unreadable and wait.by[-1] in self._registry.disks_in_use():
                yield MemberDefect(DeviceId(wait.by[-1]), Flaw.UNREACHABLE)

    # --- peers, fencing, the witness and failovers -------------------------------------------

    def _unheard(self) -> tuple[str, ...]:
        """Return the voters that have answered no ping on their present connection. The mesh closes
        a silent connection after a few seconds, so an old answer does not count for long."""
        heard = {link.node for link in self._mesh.links() if link.rtt_us is not None}
        heard.add(self._node.env.me.node)
        voters = self._node.stable_state.cluster.voters
        return tuple(voter.name for voter in voters if voter.node not in heard)

    def _fence_setup(self) -> tuple[Settings, Hazards]:
        voters = (voter.node for voter in self._node.stable_state.cluster.voters if voter.node)
        hazards = {hazard for voter in voters for hazard in self._node.hazards_of(voter)}
        return with_live_timing(self._live.settings, self._node), tuple(sorted(hazards))

    async def _fence_methods(self, settings: Settings, hazards: Hazards) -> tuple[FenceMethod, ...]:
        if not settings.fence.reservations:
            return fence_methods(settings, (), hazards)
        paths = self._registry.paths
        members = (one.device for state in self._arrays() for one in state.writable)
        known = [paths[device] for device in members if device in paths]
        return await asyncio.to_thread(fence_methods, settings, known, hazards)

    def _with_defects(self, methods: Iterable[FenceMethod]) -> tuple[FenceMethod, ...]:
        """The process lock is on by default. If it reaches no peer, the nodes are on separate
        hosts, so it is left out like a method that is not configured."""
        found = (replace(one, defects=self._fence_defects(one.provider)) for one in methods)
        peers = max(len(self._node.stable_state.cluster.voters) - 1, 1)
        return tuple(
            x for x in found if x.provider is not Provider.PROCESS or len(x.defects) < peers
        )

    def _fence_defects(self, provider: Provider) -> tuple[FenceDefect, ...]:
        if provider is Provider.RESERVATION and not self._node.env.config.uses_reservations:
            return (FenceDefect("", "its key could not be registered at start-up; see its log"),)
        me, defect = self._node.env.me.node, self._effects.fencing.defect
        peers = (voter for voter in self._node.stable_state.cluster.voters if voter.node != me)
        found = ((peer.name, defect(provider, peer.node, peer.name)) for peer in peers)
        return tuple(FenceDefect(name, clipped(why)) for name, why in found if why)

    def _witness_problem(self) -> str | None:
        view = self._view()
        if view.cluster.witness is None or view.witness_usable:
            return None
        return clipped(view.witness_warning or "it does not show the writer's heartbeats there")

    def _owned_services(self) -> object:
        failovers, me = self._node.stable_state.cluster.failovers, self._node.env.me
        mine = (one for one in failovers if one.ownership and one.ownership.owner == me)
        return [(one.ownership, one.former_services) for one in mine]

    def _failover_setup(self) -> object:
        failovers = self._node.stable_state.cluster.failovers
        owned = [(one.config, one.ownership and one.ownership.owner) for one in failovers]
        return self._live.settings.failover, owned, self._link.guest_checks.subject()
