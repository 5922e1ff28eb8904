"""Nodes whose fence agent options differ, and yet select the same machine."""

import re
from collections import defaultdict
from collections.abc import Iterator

from mdcluster.config.fencing import AgentSettings, Options

_NEW_NAMES = {"port": "plug", "ipaddr": "ip", "udpport": "ipport"}
_SELECTS_NO_MACHINE = re.compile(
    r"passw(or)?d|secret|token|community|login|username|identity_file|hexadecimal_kg|auth|cipher"
    r"|privlvl|lanplus|ssl|ssh|secure|snmp_|method|delay|timeout|wait|retry|verbose|debug|quiet"
)


def nodes_with_one_target(agent: AgentSettings) -> Iterator[list[str]]:
    """Yield the groups of such nodes. Equal options have their own finding."""
    groups = defaultdict(list)
    for name, own in sorted(agent.nodes.items()):
        if _target(own) or agent.has_plug_option(name):  # Otherwise the node's name selects it.
            groups[frozenset(_target(agent.options_of(name)).items())].append(name)
    for first, *others in groups.values():
        if set(others) - set(agent.nodes_with_same_options(first)):
            yield [first, *others]


def _target(options: Options) -> dict[str, str]:
    return {
        _NEW_NAMES.get(key, key): value
        for key, value in options.items()
        if not _SELECTS_NO_MACHINE.search(key)
    }
