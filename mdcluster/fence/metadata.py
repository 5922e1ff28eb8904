"""A fence agent's description of itself (`action=metadata`), and what follows from it."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

from mdcluster.config.fencing import Agent
from mdcluster.fence.program import run_bounded

READ_DEADLINE_S = 20.0
TIMEOUTS_S = {"login_timeout": 5, "shell_timeout": 3, "power_wait": 0, "power_timeout": 20}
"""The defaults of ClusterLabs' fencing library, for agents that publish none."""
MARGIN_MS = 10_000
_OFF = ("0", "no", "off", "false")


@dataclass(frozen=True, slots=True)
class Metadata:
    """fabric: it cuts the path to the storage, not the power. self_unfencing: each node must
    enable its own access, and one that never did is reported as off."""

    fabric: bool = False
    self_unfencing: bool = False
    defaults: Mapping[str, str] = field(default_factory=dict)
    flags: frozenset[str] = frozenset()  # its boolean options
    has_status: bool = True

    def without_unset_flags(self, options: Mapping[str, str]) -> dict[str, str]:
        """Many agents take a flag for on if it is present, whatever its value. So one that is off
        is sent only to override a default."""

        def is_unset(name: str, value: str) -> bool:
            values = (value, self.defaults.get(name) or "0")
            return name in self.flags and all(one.lower() in _OFF for one in values)

        return {n: v for n, v in options.items() if not is_unset(n.replace("-", "_"), v)}

    def refusal(self, agent: Agent) -> str:
        """Why the agent cannot be used as configured; empty if it can."""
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
        return ""

    def deadline_ms(self, agent: Agent, node: str) -> int:
        """Of one run: the configured value, or enough for the agent's own timeouts."""
        return agent.deadline_ms or self.timeouts_ms(agent, node) + MARGIN_MS

    def timeouts_ms(self, agent: Agent, node: str) -> int:
        options = {**self.defaults, **agent.options_of(node)}
        return sum(seconds_as_ms(options, name, s) for name, s in TIMEOUTS_S.items())


def seconds_as_ms(options: Mapping[str, str], name: str, default_s: int = 0) -> int:
    value = options.get(name.replace("_", "-"), options.get(name, ""))
    return 1000 * (int(value) if re.fullmatch(r"[0-9]{1,6}", value) else default_s)


async def read_metadata(command: Path) -> Metadata | None:
    """None if the agent did not run to its end. A script without metadata gets the defaults."""
    try:
        outcome = await run_bounded(command, b"action=metadata\n", READ_DEADLINE_S)
    except OSError:
        return None
    if outcome.code is None:
        return None
    # Warnings on standard error may surround the document.
    document = re.search(rb"<resource-agent.*</resource-agent>", outcome.output, re.DOTALL)
    try:
        root = ElementTree.fromstring(document[0] if document else b"")
    except ElementTree.ParseError:
        return Metadata()
    return Metadata(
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
    )
