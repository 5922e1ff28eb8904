"""How `mdcadm --setup` chooses addresses, shared disks and fencing. This module does no I/O."""

import ipaddress
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from mdcluster.config.checks import cluster_findings
from mdcluster.config.clusterips import NodeLine
from mdcluster.config.settings import Settings
from mdcluster.control.provision import DiskInfo, SetupError
from mdcluster.tools.setup.request import TomlTable

WATCHDOG: Final = "/dev/watchdog"
WATCHDOG_MS: Final = 10_000
_UNSTABLE_PATH: Final = re.compile(r"/dev/(sd|vd|xvd|nvme|dm-|loop)[^/]*")


class SharedDisk(NamedTuple):
    path: str
    size_bytes: int
    reservable: bool  # All hosts can use persistent reservations on the disk.
    unusable_reason: str = ""  # '' if the disk can become a member


def pick_address(host: str, own: Sequence[str], resolved: Sequence[str], peers: list[str]) -> str:
    """Choose a host's cluster address. Prefer the address that ssh uses, then IPv4, then the
    address that shares the longest prefix with a peer's. Raise SetupError on a tie."""
    usable = [one for one in resolved if one in own] or list(own)
    usable = [one for one in usable if ":" not in one] or usable
    ranked = sorted((_distance_to_nearest_peer(one, peers), one) for one in usable)
    if not ranked or (len(ranked) > 1 and ranked[0][0] == ranked[1][0]):
        raise SetupError(
            f"{host} has the addresses {', '.join(own) or '(none)'}; name the one for the cluster: "
            f"{host},address=ADDRESS"
        )
    return f"[{ranked[0][1]}]" if ":" in ranked[0][1] else ranked[0][1]


def _distance_to_nearest_peer(address: str, peers: list[str]) -> int:
    """Return the number of bits after the longest prefix that `address` shares with any peer."""
    own, found = ipaddress.ip_address(address), [129]
    for peer in peers:
        try:
            other = ipaddress.ip_address(peer)
        except ValueError:  # The peer is given by host name.
            continue
        if other.version == own.version:
            found.append((int(own) ^ int(other)).bit_length())
    return min(found)


def is_stable_path(path: str) -> bool:
    return not _UNSTABLE_PATH.fullmatch(path)


def shared_disks(seen: Sequence[Sequence[DiskInfo]]) -> list[SharedDisk]:
    """Return the disks that all hosts see, by serial and size. `seen` has one list per host."""
    found = []
    for serial, size_bytes in dict.fromkeys((x.serial, x.size_bytes) for x in seen[0] if x.serial):
        views = [[x for x in xs if (x.serial, x.size_bytes) == (serial, size_bytes)] for xs in seen]
        if not all(views):
            continue
        every = [view for of_host in views for view in of_host]
        reason = next((f"holds {view.contents}" for view in every if view.contents), "")
        if len(every) > len(views):
            reason = "has several paths; set up multipath"
        named = len({view.path for view in every}) == 1 and is_stable_path(every[0].path)
        reservable = named and all(view.reservable for view in every)
        found.append(SharedDisk(every[0].path, size_bytes, reservable, reason))
    return found


def hosts_that_only_vote(seen: Mapping[str, Sequence[DiskInfo]]) -> set[str]:
    """Return the hosts that share no disk, provided that others do. `seen` has each host's."""
    serials = {name: {disk.serial for disk in disks} - {""} for name, disks in seen.items()}
    counts = Counter(serial for own in serials.values() for serial in own)
    apart = {name for name, own in serials.items() if all(counts[one] == 1 for one in own)}
    return apart if len(apart) < len(seen) else set()


def check_virtual_hosts(settings: Settings, virtual: Sequence[str]) -> None:
    """Refuse a watchdog as the only method for these hosts, which are virtual and have disks."""
    fence = settings.fence
    has_agent = fence.agent is not None and not settings.sites.devices
    if virtual and fence.watchdog and not (fence.reservations or has_agent):
        raise _no_method_error(virtual)


def _no_method_error(virtual: Sequence[str]) -> SetupError:
    return SetupError(
        f"a watchdog cannot fence {', '.join(virtual)}, because it stops while a virtual machine "
        "is paused. Use disks that support persistent reservations, or add --fence-agent=AGENT "
        'and use no watchdog. To confirm each fence by hand instead, put order = ["reboot"] '
        "into [fence] of /etc/mdcluster.toml"
    )


def pick_fencing(
    settings: Settings, disks: Sequence[SharedDisk], virtual: Sequence[str]
) -> TomlTable:
    """Return the fencing settings to add. `disks` must not include the quorum disk.

    A watchdog is the last resort, since it resets all hosts during a long loss of quorum. In a
    multi-site cluster a fence agent is not enough, because fence devices fail with their site.
    A watchdog cannot fence the `virtual` hosts, so raise SetupError if they have nothing else.
    """
    fence = settings.fence
    if fence.reservations or fence.watchdog or fence.order or settings.driver.kind != "kernel":
        return {}
    free = [disk for disk in disks if not disk.unusable_reason]
    if len(free) > 1 and all(disk.reservable for disk in free):
        paths = sorted(disk.path for disk in free)
        return {"fence": {"reservations": paths, "reserve_all_members": True}}
    if fence.agent is not None and (virtual or not settings.sites.devices):
        return {}
    if virtual:
        raise _no_method_error(virtual)
    return {"fence": {"watchdog": WATCHDOG}, "timing": {"watchdog_ms": WATCHDOG_MS}}


def check_fence_agent(settings: Settings, voters: Sequence[str]) -> None:
    """Require fence agent options that identify each voter, or the wrong host could be fenced."""
    if (agent := settings.fence.agent) is None:
        return
    for name in voters:
        if name not in agent.nodes:
            raise SetupError(
                f"the fence agent needs the options that select {name}; add them to the host, as "
                f"in {name},fence.ip=ADDRESS or {name},fence.plug=PLUG"
            )
    options = {name: tuple(sorted(agent.options_of(name).items())) for name in voters}
    counts = Counter(options.values())
    if same := [name for name in voters if counts[options[name]] > 1]:
        raise SetupError(f"{' and '.join(same)} have the same fence options; correct them")


def check_cluster(settings: Settings, nodes: Sequence[NodeLine]) -> None:
    """Raise SetupError for a configuration that `mdcadm --doctor` would report as faulty."""
    check_fence_agent(settings, [node.name for node in nodes if not node.spectator])
    if found := cluster_findings(settings, nodes):
        raise SetupError(found[0].text)


def fencing_and_quorum_risks(settings: Settings, voters: int) -> Iterator[str]:
    fence = settings.fence
    if voters == 2 and not settings.quorum.location:
        yield "two voters and no witness: when one fails, the other suspends all writes"
    if fence.watchdog:
        yield "the watchdog resets a host with arrays that has had no quorum for some seconds"
    if settings.sites.devices and fence.agent and not (fence.reservations or fence.watchdog):
        yield "the fence agent cannot reach a lost site, so you must then run mdcadm --fence-ack"
