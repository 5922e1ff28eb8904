"""A fence agent's self-description (`action=metadata`), and the timeouts derived from it."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

from mdcluster.config.fencing import AgentSettings
from mdcluster.fence.program import run_bounded

METADATA_TIMEOUT_S = 20.0
DEFAULT_TIMEOUTS_S = {"login_timeout": 5, "shell_timeout": 3, "power_wait": 0, "power_timeout": 20}
"""The default timeouts of ClusterLabs' fencing library, used if an agent publishes none."""
DEADLINE_MARGIN_MS = 10_000
_NAMING_OPTIONS = ("plug", "port", "nodename")
_FALSE_WORDS = ("0", "no", "off", "false")


@dataclass(frozen=True, slots=True)
class AgentMetadata:
    fabric: bool = False  # The agent cuts a host's storage path instead of its power.
    self_unfencing: bool = False  # A node counts as off until it enables its own storage access.
    defaults: Mapping[str, str] = field(default_factory=dict)
    flags: frozenset[str] = frozenset()  # the names of the agent's boolean options
    has_status: bool = True
    has_on: bool = True

    def without_unset_flags(self, options: Mapping[str, str]) -> dict[str, str]:
        """Drop the boolean options that are false, unless they override a default of true.

        Many agents treat any flag that is present as true, whatever its value.
        """

        def is_unset(name: str, value: str) -> bool:
            values = (value, self.defaults.get(name) or "0")
            return name in self.flags and all(one.lower() in _FALSE_WORDS for one in values)

        return {n: v for n, v in options.items() if not is_unset(n.replace("-", "_"), v)}

    def why_unusable(self, agent: AgentSettings) -> str | None:
        """Return why the fence agent cannot be used as configured, or None if it can."""
        if self.self_unfencing:
            return (
                f"{agent.command.name} is not used: it needs unfencing, and without that reports "
                "a running node as off; use [fence] reservations instead"
            )
        if self.fabric and agent.action == "reboot":
            return (
                f'{agent.command.name} is not used: action = "reboot" would reconnect a host that '
                'is still running; set [fence.agent] action = "off"'
            )
        if self.fabric and agent.power_on_first:
            return (
                f"{agent.command.name} is not used: power_on_first would reconnect a host that is "
                "still running; remove that setting"
            )
        return None

    def why_ambiguous(self, agent: AgentSettings, node: str) -> str | None:
        """Return why the agent could switch another node off in place of `node`, or None."""
        twins = agent.nodes_with_same_options(node)
        # Without a plug, most agents take the node's name for it. One that drives a BMC has none.
        drives_bmc = "port_as_ip" in self.defaults
        takes_name = not (drives_bmc or self.defaults.keys().isdisjoint(_NAMING_OPTIONS))
        if drives_bmc and "ip" in agent.target_of(node):
            twins = agent.nodes_with_same_target(node)
        if not twins or (takes_name and not agent.has_plug_option(node)):
            return None
        return (
            f"the fence options of {node} and {twins[0]} select the same machine; give each its "
            "own ip or plug in [fence.agent.nodes], and run mdcadm --reload"
        )

    def deadline_ms(self, agent: AgentSettings, node: str) -> int:
        """Return the time limit for one agent run. The default exceeds the agent's own timeouts."""
        return agent.deadline_ms or self.total_timeout_ms(agent, node) + DEADLINE_MARGIN_MS

    def total_timeout_ms(self, agent: AgentSettings, node: str) -> int:
        options = {**self.defaults, **agent.options_of(node)}
        return sum(seconds_as_ms(options, name, s) for name, s in DEFAULT_TIMEOUTS_S.items())


def seconds_as_ms(options: Mapping[str, str], name: str, default_s: int = 0) -> int:
    value = options.get(name.replace("_", "-"), options.get(name, ""))
    return 1000 * (int(value) if re.fullmatch(r"[0-9]{1,6}", value) else default_s)


async def read_metadata(command: Path) -> AgentMetadata | None:
    """Run `action=metadata`. Return None if that did not finish, and defaults if it gave no XML."""
    try:
        result = await run_bounded(command, b"action=metadata\n", METADATA_TIMEOUT_S)
    except OSError:
        return None
    if result.code is None:
        return None
    # The output includes standard error, so warnings may surround the XML document.
    document = re.search(rb"<resource-agent.*</resource-agent>", result.output, re.DOTALL)
    try:
        root = ElementTree.fromstring(document[0] if document else b"")
    except ElementTree.ParseError:
        return AgentMetadata()
    return AgentMetadata(
        fabric=root.find(".//action[@name='on'][@automatic='1']") is not None,
        self_unfencing=root.find(".//action[@name='on'][@on_target='1']") is not None,
        defaults={
            parameter.get("name", ""): content.get("default", "")
            for parameter in root.iter("parameter")
            for content in parameter.iter("content")
        },
        flags=frozenset(
            parameter.get("name", "")
            for parameter in root.iter("parameter")
            if parameter.find("content[@type='boolean']") is not None
        ),
        has_status=root.find(".//action") is None
        or root.find(".//action[@name='status']") is not None,
        has_on=root.find(".//action") is None or root.find(".//action[@name='on']") is not None,
    )
