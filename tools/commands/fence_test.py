"""`mdcadm --test-fencing`: a check that the fence agent reports every running node as on."""

import asyncio
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from mdcluster.config.fencing import AgentSettings
from mdcluster.config.settings import SETTINGS_FILE, load_settings
from mdcluster.control.client import Client
from mdcluster.control.errors import ControlError
from mdcluster.control.status import NodeInfo, NodeRole
from mdcluster.core.model.reasons import Code
from mdcluster.errors import MdclusterError
from mdcluster.fence.agent.metadata import AgentMetadata
from mdcluster.fence.agent.power import query_power_state
from mdcluster.fence.agent.provider import AgentFence
from mdcluster.tools import queries
from mdcluster.tools.cli.command import Command
from mdcluster.tools.commands.doctor import NodeCheckup, collect_checkups
from mdcluster.tools.output import Output

_TOLERATED_ERROR_CODES = (Code.PERMISSION_DENIED, Code.FAILED)


class PowerTestResult(NamedTuple):
    node: str
    power: str  # the power state that the fence agent reports
    problem: str = ""


def run(command: Command, client: Client, output: Output) -> int:
    path = command.options.get("config", str(SETTINGS_FILE))
    agent = load_settings(path, required=command.has("config")).fence.agent
    if agent is None and not Path(path).exists():
        raise MdclusterError(f"{path} does not exist; name the settings file with --config")
    if agent is None:
        raise MdclusterError(f"{path} has no [fence.agent]; mdcadm --doctor tests the rest")
    fence = AgentFence.for_queries(agent)
    if refusal := (asyncio.run(fence.metadata()) or AgentMetadata()).why_unusable(agent):
        raise MdclusterError(refusal)
    nodes = queries.status(client).nodes
    voters = [node for node in nodes if node.role is not NodeRole.SPECTATOR]
    daemons = {} if command.has("config") else collect_checkups(client.path, voters)
    for name, found in daemons.items():
        if not isinstance(found, NodeCheckup):
            output.error(f"the daemon on {name} was not tested: {found}")
    # A daemon that denies this user, or cannot answer, is skipped and does not fail the command.
    failed = any(
        isinstance(found, ControlError) and found.refusal.code not in _TOLERATED_ERROR_CODES
        for found in daemons.values()
    )
    results = []
    for node in voters:
        result = _test_node(agent, fence, node)
        problem = result.problem or next(why_peers_cannot_fence(node.name, daemons), "")
        results.append(result._replace(problem=problem))
        if not command.has("json"):
            verdict = f"FAILED: {problem}" if problem else "ok"
            output.print(f"{result.node}: power {result.power}: {verdict}\n")
    if command.has("json"):
        output.print_json({"results": results})
    return int(failed or any(result.problem for result in results))


def why_peers_cannot_fence(node: str, daemons: Mapping[str, object]) -> Iterator[str]:
    """Yield the reasons why other nodes' daemons, with their own settings, cannot fence `node`."""
    for name, found in daemons.items():
        if name != node and isinstance(found, NodeCheckup):
            power = next((one for one in found.checkup.power if one.node == node), None)
            if power is None:
                yield f"{name} cannot fence it; check the file there, and run mdcadm --reload"
            elif power.problem:
                yield f"on {name}: {power.problem}"


def _test_node(agent: AgentSettings, fence: AgentFence, node: NodeInfo) -> PowerTestResult:
    if node.name not in agent.nodes:
        cure = f"add [fence.agent.nodes.{node.name}]"
        return PowerTestResult(node.name, "unknown", f"it cannot be fenced; {cure}")
    return PowerTestResult(*asyncio.run(query_power_state(fence, node.name, alive=node.alive)))
