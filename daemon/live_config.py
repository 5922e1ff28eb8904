"""A running daemon's configuration, which a reload replaces."""

import dataclasses
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from mdcluster.config.address import Address
from mdcluster.config.clusterips import ClusterFile, NodeLine, find_own_line, load_cluster_file
from mdcluster.config.errors import ConfigError
from mdcluster.config.settings import Settings
from mdcluster.core.events import NodeSpec
from mdcluster.core.model.array import SyncLimits
from mdcluster.daemon.checks.checkup import Configuration
from mdcluster.fence.build import check_agent_node_names

SECTORS_PER_KIB = 2


@dataclass(frozen=True, slots=True)
class DaemonConfig:
    settings: Settings
    clusterips: Path
    cluster_file: ClusterFile
    own_node: NodeLine
    read_settings: Callable[[], Settings]
    reset_timing: bool = False
    settings_file: Path | None = None


class LiveConfig:
    """`settings` has the values in force, and `loaded_settings` those last read from the file."""

    def __init__(self, config: DaemonConfig) -> None:
        self.config = config
        self.settings = self.loaded_settings = config.settings
        self.cpu_is_scarce = False

    def read_files(self) -> tuple[Settings, ClusterFile, NodeLine]:
        """Read the files without applying them. Raise ConfigError if a reload cannot apply them."""
        settings, new = self.config.read_settings(), load_cluster_file(self.config.clusterips)
        check_agent_node_names(settings, (node.name for node in new.nodes))  # as at start-up
        file, before = self.config.clusterips, self.config.own_node
        line = find_own_line(new, before.name, ())
        if (line.name, line.addresses) != (before.name, before.addresses):
            raise ConfigError(
                f"{file}: the name or addresses of this node ({line.name}) have changed; restart "
                "its daemon to apply that"
            )
        if line.spectator != before.spectator:  # Running arrays cannot switch between these roles.
            now = "a spectator" if line.spectator else "a voter"
            raise ConfigError(
                f"{file}: this node ({line.name}) is now {now}; restart its daemon to apply that"
            )
        return settings, new, line

    def override_sync_speed(self, speed_kib: int | None) -> None:
        resync = self.loaded_settings.resync
        if speed_kib is not None:
            resync = dataclasses.replace(resync, speed_max_kib=speed_kib)
        self.settings = dataclasses.replace(self.settings, resync=resync)

    def sync_limits(self) -> SyncLimits:
        resync = self.settings.resync
        low, high = resync.window_min_kib * SECTORS_PER_KIB, resync.window_max_kib * SECTORS_PER_KIB
        start = min(max(SyncLimits().window_start_sectors, low), high)
        limits = SyncLimits(low, high, start, resync.speed_max_kib, resync.skip_crash_repair)
        return dataclasses.replace(limits, cpu_is_scarce=self.cpu_is_scarce)

    def node_specs(self) -> tuple[NodeSpec, ...]:
        nodes = self.config.cluster_file.nodes
        return tuple(NodeSpec(x.name, x.spectator, x.priority, x.site, x.preferred) for x in nodes)

    def addresses(self, name: str) -> list[Address]:
        return [a for x in self.config.cluster_file.nodes if x.name == name for a in x.addresses]

    def spectators(self) -> frozenset[str]:
        return frozenset(line.name for line in self.config.cluster_file.nodes if line.spectator)

    def snapshot(self) -> Configuration:
        config = self.config
        files = config.cluster_file, config.settings_file, config.clusterips
        return Configuration(self.settings, self.loaded_settings, *files, config.read_settings)
