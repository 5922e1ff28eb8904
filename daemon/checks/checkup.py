"""The checks that a running daemon makes on its own node for `mdcadm --doctor`."""

import asyncio
import hashlib
import os
import time
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from mdcluster.config.clusterips import ClusterFile, load_cluster_file, render_line
from mdcluster.config.errors import ConfigError
from mdcluster.config.flat_settings import changed_keys, cluster_wide_settings
from mdcluster.config.settings import Settings
from mdcluster.control import checkup
from mdcluster.control.checkup import Finding, MemberPaths, PowerStatus, Topic, errors, warnings
from mdcluster.core.model import syncs
from mdcluster.core.model.array import ArrayState, MemberState, SyncKind
from mdcluster.core.model.cures import DEVICE, mdcadm
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.view import NodeView
from mdcluster.daemon.checks.advice import daemon_advice, takeover_advice
from mdcluster.daemon.checks.config import configuration_findings, witness_findings
from mdcluster.daemon.checks.write_caches import cache_dangers
from mdcluster.daemon.reloading import settings_after_reload
from mdcluster.fence.agent.power import query_power_state
from mdcluster.fence.agent.power_survey import survey_power
from mdcluster.fence.agent.provider import AgentFence
from mdcluster.fence.build import check_agent_node_names, systemd_property
from mdcluster.formatting import plural
from mdcluster.host.blockdev import path_states
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.scheduling.workers import IoTimeoutError, Workers
from mdcluster.status import unfinished
from mdcluster.status.views import array_states, node_names
from mdcluster.version import VERSION

CHECK_TIMEOUT_MS = 45_000
"""The time limit for each topic (host, witness, fence agent) that `mdcadm --doctor` checks."""
_ONLY_VOTES = (
    "this host sees no member of any array, so it only votes; if it should run arrays, map their "
    "disks to it and check [driver] members"
)


@dataclass(frozen=True, slots=True)
class Configuration:
    running: Settings  # the settings in force
    loaded: Settings  # the settings last read from the file
    cluster_file: ClusterFile
    settings_file: Path | None
    clusterips: Path
    read_settings: Callable[[], Settings]


class NodeChecker:
    """Runs this node's checks. `live_findings` returns the findings that depend on live state."""

    def __init__(
        self,
        configuration: Callable[[], Configuration],
        view: Callable[[], NodeView],
        registry: DeviceRegistry,
        live_findings: Callable[[], list[Finding]],
        more_checks: Sequence[Callable[[], Awaitable[list[Finding]]]],
        more_advice: Sequence[Callable[[], Awaitable[list[Finding]]]],
        running_agent: Callable[[], AgentFence | None],
    ) -> None:
        self._running_agent = running_agent
        self._more_checks, self._more_advice = more_checks, more_advice
        self._configuration = configuration
        self._view = view
        self._registry = registry
        self._live_findings = live_findings
        self._workers = Workers()  # Separate threads, so a hung check cannot delay the exit.
        self._lock = asyncio.Lock()

    async def check(self) -> checkup.Checkup:
        async with self._lock:
            config = self._configuration()
            witness = partial(witness_findings, config.running, config.cluster_file)
            of_host, of_witness, (members, of_members, advice), power, more = await asyncio.gather(
                self._check_in_thread(Topic.HOST, partial(_host_findings, config)),
                self._check_in_thread(Topic.WITNESS, witness),
                self._check_members(config.running),
                self._check_power(config.running),
                asyncio.gather(*(check() for check in self._more_checks)),
            )
            for advise in self._more_advice:
                advice += await advise()
        found = [*of_host, *of_witness, *of_members, *self._live_findings()]
        found += (finding for findings in more for finding in findings)
        found += _unlisted_voters(self._view(), config.cluster_file)
        for state in array_states(self._view()):
            found += _array_findings(state)
            advice += _unfinished_check_advice(state)
        return self._result(config, found, power)._replace(members=members, advice=tuple(advice))

    async def check_fencing(self) -> checkup.Checkup:
        """Make only the checks that can have findings about fencing. Unlike the others, they read
        no member and ask nothing about each failover."""
        async with self._lock:
            config = self._configuration()
            of_host, power = await asyncio.gather(
                self._check_in_thread(Topic.HOST, partial(_host_findings, config)),
                self._check_power(config.running),
            )
        return self._result(config, [*of_host, *self._live_findings()], power)

    def _result(
        self, config: Configuration, found: list[Finding], power: tuple[PowerStatus, ...]
    ) -> checkup.Checkup:
        of_agent = (f"the fence agent fails for {x.node}: {x.problem}" for x in power if x.problem)
        settings = cluster_wide_settings(config.running) | {
            "clusterips": _checksum(config.cluster_file)
        }
        return checkup.Checkup(
            self._view().name,
            time.time_ns() // 1_000_000,
            VERSION,
            tuple(checkup.Setting(*one) for one in settings.items()),
            tuple(dict.fromkeys((*found, *errors(Topic.FENCING, *of_agent)))),
            (),
            power,
        )

    async def _check_in_thread(
        self, topic: Topic, check: Callable[[], list[Finding]]
    ) -> list[Finding]:
        try:
            return await self._workers.run(topic, CHECK_TIMEOUT_MS, check)
        except IoTimeoutError:
            return errors(topic, "the check hangs on a file or device; see the kernel log")

    async def _check_members(
        self, settings: Settings
    ) -> tuple[tuple[MemberPaths, ...], list[Finding], list[Finding]]:
        """Return the members' paths, findings and advice. A dead path can look healthy, so each
        member is read."""
        states = array_states(self._view())
        scans = await self._registry.scan() if states else ()
        readable = {str(scan.device): scan.path for scan in scans if scan.device}
        members, found = [], []
        for state in states:
            for member in (m for m in state.members if m.state is not MemberState.FAULTY):
                path = readable.get(member.device)
                paths = path_states(path) if path else {}
                members.append(MemberPaths(state.name, member.device, sum(paths.values())))
                found += _path_findings(state, path or f"number {member.number}", paths)
        role = []
        if found and only_votes(self._view(), states, readable, self._registry.former_paths):
            found, role = [], warnings(Topic.PATHS, _ONLY_VOTES)
        advice = daemon_advice(settings, [readable[x.uuid] for x in members if x.uuid in readable])
        managed = {
            array for failover in self._view().cluster.failovers for array in failover.arrays
        }
        devices = (m.device for state in states if state.uuid in managed for m in state.members)
        moving = [readable[device] for device in devices if device in readable]
        level = self._view().cluster.level
        advised = await self._check_in_thread(
            Topic.PATHS, lambda: [*advice, *takeover_advice(settings, moving, level)]
        )
        known = {scan.device: scan.path for scan in scans if scan.device}
        dangers = cache_dangers(states, known, self._view().cluster)
        found += await self._check_in_thread(Topic.CACHES, partial(list, dangers))
        return tuple(members), found, [*role, *advised]

    async def _check_power(self, settings: Settings) -> tuple[PowerStatus, ...]:
        """Each node starts with a different peer, because power switches accept few sessions."""
        agent, view = settings.fence.agent, self._view()
        if agent is None or view.role == "spectator":
            return ()
        fence, names = AgentFence.for_queries(agent), node_names(view)
        alive = {names.get(node) for node in view.up - view.suspects}
        peers = sorted(agent.nodes.keys() - {view.name}, key=lambda name: (name < view.name, name))
        if not agent.verify:  # With `verify` off, the agent may be unable to report power states.
            return tuple(PowerStatus(name, "unknown") for name in peers)
        late = "no answer in time; check its device"
        found = {name: PowerStatus(name, "unknown", late) for name in peers}
        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_TIMEOUT_MS / 1000):
                await fence.metadata()
                async for status in survey_power(
                    lambda name: query_power_state(fence, name, alive=name in alive),
                    peers,
                    (self._running_agent() or fence).logins,
                ):
                    found[status.node] = status
        return tuple(found.values())


def _unlisted_voters(view: NodeView, file: ClusterFile) -> Iterator[Finding]:
    unlisted = {x.name for x in view.cluster.voters} - {node.name for node in file.nodes}
    if unlisted:
        yield from warnings(
            Topic.SETTINGS,
            f"clusterips lacks the voters {', '.join(sorted(unlisted))}; if this lasts, reload all "
            "nodes, or restore the old names and rename one node at a time",
        )


def only_votes(
    view: NodeView, states: Iterable[ArrayState], readable: Container[str], lost: Container[str]
) -> bool:
    """Return whether this voter reads no member, and nothing expects it to run an array.
    `lost` has the members that it has seen before, and no longer finds."""
    if view.cluster.voter(view.me.node) is None:
        return False
    return not any(
        any(member.device in readable for member in state.members) or _may_run(view, state, lost)
        for state in states
    )


def _may_run(view: NodeView, state: ArrayState, lost: Container[str]) -> bool:
    me = view.me.node
    if state.is_started_on(me) or any(one.node == me for one in state.running):
        return True
    if failover := failover_of(view.cluster, state.uuid):
        return view.name in (failover.config.nodes or (view.name,))
    # Nothing lists the standbys of other arrays. A host that has had their disks may be one.
    return any(member.device in lost for member in state.members)


def _array_findings(state: ArrayState) -> Iterator[Finding]:
    """Yield warnings about faults that do not lower the array's health rating."""
    name, check = state.name, state.last_check
    counted = check.mismatched_sectors if check and check.kind is SyncKind.CHECK else 0
    if differing := counted or sum(x.hi_sectors - x.lo_sectors for x in state.mismatches):
        cure, kept = mdcadm("--action=repair", name), "the majority or the first copy"
        if trusted := next((x for x in Copies(state) if x.is_trusted and x.is_usable), None):
            cure = mdcadm("--action=repair", f"--trust={trusted.device}", name)
            kept = f"the data of the trusted member {trusted.member.number}"
        sectors = plural(differing, "sector")
        text = f"{name}: its copies differ in {sectors}; run {cure}"
        yield from warnings(Topic.HEALTH, f"{text}, which keeps {kept}")
    faulty = (m for m in state.members if m.state is MemberState.FAULTY)
    for member in faulty if not state.degraded else ():
        cure = mdcadm(name, "--remove", str(member.number), "--add", DEVICE)
        text = f"{name}: member {member.number} is faulty, so it is no spare; run {cure}"
        yield from warnings(Topic.HEALTH, text)


def _unfinished_check_advice(state: ArrayState) -> Iterator[Finding]:
    if state.scrub and state.scrub.phase is not syncs.ScrubPhase.POSTPONED:
        for wait in unfinished.waits(state):
            yield from warnings(
                Topic.HEALTH, f"{state.name}: {wait.reason}; this ends when {wait.ends}"
            )


def _path_findings(state: ArrayState, member: str, paths: dict[str, bool]) -> list[Finding]:
    if not paths:
        cure = "check its cabling, its mapping and [driver] members"
        return errors(Topic.PATHS, f"{state.name}: member {member} cannot be read; {cure}")
    if down := [name for name, up in paths.items() if not up]:
        text = f"{state.name}: the path {', '.join(down)} to {member} is down; repair that link"
        return warnings(Topic.PATHS, text)
    return []


def _host_findings(config: Configuration) -> list[Finding]:
    found = [*_unapplied_changes(config)]
    files = config.cluster_file, config.settings_file, config.clusterips
    found += configuration_findings(config.running, *files, assume_stacks=False)
    is_unit = "INVOCATION_ID" in os.environ
    if is_unit and systemd_property("UnitFileState", "mdclusterd.service") == "disabled":
        text = "mdclusterd does not start at boot; run systemctl enable mdclusterd"
        found += warnings(Topic.HOST, text)
    return found


def _unapplied_changes(config: Configuration) -> Iterator[Finding]:
    try:
        settings, file = config.read_settings(), load_cluster_file(config.clusterips)
        check_agent_node_names(settings, (node.name for node in file.nodes))
    except ConfigError as error:
        first = str(error).splitlines()[0]
        yield from errors(Topic.SETTINGS, f"the next start will fail: {first}")
        return
    reloaded = settings_after_reload(config.running, settings)
    restart = changed_keys(reloaded, settings)
    reload = [key for key in changed_keys(config.loaded, settings) if key not in restart]
    if _checksum(file) != _checksum(config.cluster_file):
        reload.append("clusterips")
    for keys, cure in ((reload, "run mdcadm --reload"), (restart, "restart mdclusterd")):
        if keys:
            shown = ", ".join(keys[:8]) + (", ..." if len(keys) > 8 else "")
            yield from warnings(Topic.SETTINGS, f"changed, but not in force: {shown}; {cure}")


def _checksum(file: ClusterFile) -> str:
    """Return a checksum that, unlike `ClusterFile.voters_digest`, covers keys and spectators."""
    lines = "\n".join(sorted(map(render_line, file.nodes)))
    return f"checksum {hashlib.sha256(lines.encode()).hexdigest()[:8]}"
