"""Configuration checks without I/O, shared by the daemon, `--check`, `--doctor` and `--setup`."""

import ipaddress
from collections.abc import Iterator, Sequence
from itertools import combinations

from mdcluster.config.clusterips import NodeLine
from mdcluster.config.settings import Settings
from mdcluster.control.checkup import Finding, Topic, errors, warnings


def cluster_findings(settings: Settings, nodes: Sequence[NodeLine]) -> list[Finding]:
    voters = [node.name for node in nodes if not node.spectator]
    return [*_duplicate_fence_options(settings, voters), *_ip_version_mismatches(nodes)]


def _duplicate_fence_options(settings: Settings, voters: Sequence[str]) -> Iterator[Finding]:
    if (agent := settings.fence.agent) is None:
        return
    groups = {
        tuple(sorted({name, *agent.nodes_with_same_options(name)} & {*voters})) for name in voters
    }
    for group in sorted(group for group in groups if len(group) > 1):
        yield from (errors if agent.has_plug_option(group[0]) else warnings)(
            Topic.FENCING,
            f"{' and '.join(group)} have the same fence options, so fencing one could switch off "
            "the other; correct [fence.agent.nodes] and run mdcadm --reload",
        )


def _ip_version_mismatches(nodes: Sequence[NodeLine]) -> Iterator[Finding]:
    for one, other in combinations(nodes, 2):
        versions = _ip_versions(one), _ip_versions(other)
        if all(versions) and versions[0].isdisjoint(versions[1]):
            yield from errors(
                Topic.SETTINGS,
                f"{one.name} has only IPv{min(versions[0])} and {other.name} only "
                f"IPv{min(versions[1])}, so they cannot connect; use one kind in clusterips",
            )
            return


def _ip_versions(node: NodeLine) -> set[int]:
    """Return the IP versions of the node's addresses, or an empty set if any is a host name."""
    try:
        addresses = [ipaddress.ip_address(address.host) for address in node.addresses]
    except ValueError:
        return set()
    return {4 if getattr(one, "ipv4_mapped", None) else one.version for one in addresses}
