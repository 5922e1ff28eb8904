"""The dangers: states that can lose data or leak secrets, and that only an administrator can cure.

`mdclusterd --check` fails on a danger, and with it `mdcadm --setup`. An installation runs the same
list with the new code before it replaces a file. So each check in `CHECKS` obeys these rules:

* It changes nothing, and takes no lock. The previous release's daemon may be running.
* It reads the host and the `CheckedNode`, and needs no daemon. Its calls may block.
* It yields every danger that it finds, as an error that names its cure. The cure must be possible
  while the previous release is installed.

A danger does not by itself keep the daemon from starting, because a host whose daemon stays away is
fenced.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from mdcluster.config.clusterips import ClusterFile, NodeLine
from mdcluster.config.settings import Settings
from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState, array_states, is_cluster_entry
from mdcluster.core.model.ids import DeviceId
from mdcluster.daemon.checks import open_ports
from mdcluster.daemon.checks.config import other_stack_dangers
from mdcluster.daemon.checks.failovers import (
    nested_mounts,
    unlisted_guests,
    unsealable_guests,
    unstorable_guests,
)
from mdcluster.daemon.checks.fencing import fencing_dangers
from mdcluster.daemon.checks.kernel import kernel_dangers
from mdcluster.daemon.checks.volume_groups import autoactivation_dangers
from mdcluster.daemon.checks.writable_files import writable_files
from mdcluster.daemon.checks.write_caches import cache_dangers
from mdcluster.members.discovery.path_cache import PATH_CACHE_FILE, load_path_cache
from mdcluster.runtime.journal.store import StoreError, read_entries


@dataclass(frozen=True, slots=True)
class CheckedNode:
    """A node's configuration, and the state that its daemon last stored."""

    settings: Settings
    settings_file: Path
    cluster_file: ClusterFile
    clusterips: Path
    own_node: NodeLine
    cluster: ClusterState | None  # None until the node has joined a cluster
    arrays: tuple[ArrayState, ...]
    member_paths: dict[DeviceId, str]  # where the daemon last saw each member; it may have moved


# A check in a lower layer takes only what it needs, as in `lambda node: check(node.settings)`.
CHECKS: Final[tuple[Callable[[CheckedNode], Iterable[Finding]], ...]] = (
    lambda node: open_ports.keyless_links(node.settings, node.cluster_file),
    lambda node: open_ports.open_exports(node.settings),
    lambda node: open_ports.open_witness(node.settings),
    lambda node: writable_files(node.settings, node.settings_file, node.clusterips),
    lambda node: other_stack_dangers(node.settings),
    lambda node: cache_dangers(node.arrays, node.member_paths, node.cluster),
    lambda node: kernel_dangers(node.settings, is_spectator=node.own_node.spectator),
    lambda node: fencing_dangers(
        node.settings, node.cluster_file, node.own_node.name, _paths_of_members(node)
    ),
    lambda node: autoactivation_dangers(node.arrays),
    lambda node: nested_mounts(node.cluster, node.arrays),
    lambda node: unlisted_guests(
        node.cluster,
        node.arrays,
        node.settings.failover.libvirt_root,
        has_start_program=bool(node.settings.failover.start_program),
    ),
    lambda node: unstorable_guests(node.cluster, node.arrays, node.settings.paths.state_dir),
    lambda node: unsealable_guests(node.cluster, node.arrays, node.settings.failover.libvirt_root),
)


def _paths_of_members(node: CheckedNode) -> list[str]:
    devices = {one.device for state in node.arrays if not state.released for one in state.members}
    return [path for device, path in node.member_paths.items() if device in devices]


def find_dangers(
    settings: Settings,
    settings_file: Path,
    cluster_file: ClusterFile,
    clusterips: Path,
    own_node: NodeLine,
) -> list[Finding]:
    state_dir, found = settings.paths.state_dir, list[Finding]()
    try:
        entries = read_entries(state_dir)
    except StoreError as error:
        entries = []
        found += errors(Topic.HOST, str(error))
    node = CheckedNode(
        settings,
        settings_file,
        cluster_file,
        clusterips,
        own_node,
        next((entry.state for entry in entries if is_cluster_entry(entry)), None),
        array_states(entries),
        load_path_cache(state_dir / PATH_CACHE_FILE),
    )
    return [*found, *(danger for check in CHECKS for danger in check(node))]
