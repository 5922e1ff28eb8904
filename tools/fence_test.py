"""`mdcadm --test-fencing`: the fence agent must report every running node as on."""

import asyncio
from typing import NamedTuple

from mdcluster.config.fencing import Agent
from mdcluster.config.settings import SETTINGS_FILE, load_settings
from mdcluster.control.client import Client
from mdcluster.control.status import ClusterStatus, NodeInfo, NodeRole
from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.errors import MdclusterError
from mdcluster.fence.agent import AgentFence
from mdcluster.fence.metadata import Metadata
from mdcluster.fence.monitor import STATUS_OFF, STATUS_ON
from mdcluster.tools.cli.command import Command
from mdcluster.tools.output import Output

POWER: dict[int | None, str] = {STATUS_ON: "on", STATUS_OFF: "off"}


class Result(NamedTuple):
    node: str
    power: str
    problem: str = ""


def run(command: Command, client: Client, output: Output) -> int:
    path = command.given.get("config", str(SETTINGS_FILE))
    agent = load_settings(path, required=command.has("config")).fence.agent
    if agent is None:
        raise MdclusterError(f"{path} has no [fence.agent]; mdclusterd --check tests the rest")
    fence = AgentFence(agent, 0, inspect=True)
    if refusal := (asyncio.run(fence.metadata()) or Metadata()).refusal(agent):
        raise MdclusterError(refusal)
    results = []
    for node in client.ask(Verb.STATUS, NoArgs(), ClusterStatus).nodes:
        if node.role is not NodeRole.SPECTATOR:
            results.append(result := _test(agent, fence, node))
            if not command.has("json"):
                verdict = f"FAILED: {result.problem}" if result.problem else "ok"
                output.print(f"{result.node}: power {result.power}: {verdict}\n")
    if command.has("json"):
        output.print_json({"results": results})
    return int(any(result.problem for result in results))


def _test(agent: Agent, fence: AgentFence, node: NodeInfo) -> Result:
    section = f"[fence.agent.nodes.{node.name}]"
    if node.name not in agent.nodes:
        return Result(node.name, "unknown", f"it cannot be fenced; add {section}")
    status = asyncio.run(fence.status(node.name))
    if status.code not in POWER:
        return Result(node.name, "unknown", status.told)
    if status.code == STATUS_OFF and node.alive:
        return Result(node.name, "off", f"the node is running; check {section}")
    return Result(node.name, POWER[status.code])
