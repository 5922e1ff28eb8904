"""Construction of the production core for a simulated host."""

from __future__ import annotations

from typing import TYPE_CHECKING

from mdcluster.core.config import NodeConfig, StoredState
from mdcluster.core.model.array import SyncLimits
from mdcluster.core.node import Node
from tests.sim.disks import BLOCK_SECTORS
from tests.sim.sync_budget import AllOnOneDisk

if TYPE_CHECKING:
    from tests.sim.hosts import Host

CLUSTER_NAME = "sim"


def node_core(host: Host) -> Node:
    """Build the production core from the contents of the host's state directory."""
    store, quirks = host.store, host.world.quirks
    limits = SyncLimits(
        window_min_sectors=2 * BLOCK_SECTORS,
        window_max_sectors=quirks.window_max_blocks * BLOCK_SECTORS,
        window_start_sectors=min(8, quirks.window_max_blocks) * BLOCK_SECTORS,
    )
    config = NodeConfig(
        host.incarnation,
        host.name,
        host.world.timing,
        seed=host.world.seed * 64 + host.index * 8 + host.starts,
        cluster_name=CLUSTER_NAME,
        feature_level_max=host.feature_level_max,
        configured_timing=host.configured_timing,
        local_fault=quirks.local_fault,
        serial_suspend=quirks.serial_suspend,
        arrays_outlive_daemon=host.arrays_outlive_daemon,
        inherited=tuple(host.md.arrays),
        steady=[array.uuid for array in host.md.arrays.values() if array.steady],
        may_lose_bits=lambda _: host.world.check.lost_bits.enabled,
        node_specs=host.node_specs,
        clusterips_digest=host.clusterips_digest,
        spectator=host.spectator,
        limits=limits,
        shared_disks=AllOnOneDisk() if quirks.shares_disks else {},
        re_add_delay_ms=quirks.re_add_delay_ms,
        unowned_sync_delay_ms=300,  # short enough to expire within a run's fault phase
    )
    stored = StoredState(
        store.hard_state,
        tuple(store.entries.values()),
        store.on_members,
        host.starts,
        leave_records=store.leave_records.values(),
    )
    core = Node(config, stored, host.clock_ms())
    if host.world.held_level:
        host.world.held_level.prepare(core)
    return core
