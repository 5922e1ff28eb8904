"""Construction of the production core for a simulated host."""

from __future__ import annotations

from typing import TYPE_CHECKING

from mdcluster.core.model.array import SyncLimits
from mdcluster.core.node import Node
from tests.sim.disks import BLOCK_SECTORS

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
    node = Node(
        me=host.incarnation,
        name=host.name,
        timing=host.world.timing,
        configured_timing=host.configured_timing,
        node_specs=host.node_specs,
        clusterips_digest=host.clusterips_digest,
        seed=host.world.seed * 64 + host.index * 8 + host.starts,
        spectator=host.spectator,
        hard_state=store.hard_state,
        entries=tuple(store.entries.values()),
        on_members=dict(store.on_members),
        cluster_name=CLUSTER_NAME,
        now_ms=host.clock_ms(),
        local_fault=quirks.local_fault,
        limits=limits,
        serial_suspend=quirks.serial_suspend,
        start_number=host.starts,
        inherited=tuple(host.md.arrays),
        arrays_outlive_daemon=host.arrays_outlive_daemon,
        leave_records=store.leave_records.values(),
    )
    node.reconciler.re_adder.delay_ms = quirks.re_add_delay_ms
    node.reconciler.unowned.delay_ms = 300  # short enough to expire within a run's fault phase
    node.env.may_lose_bits = lambda _: host.world.check.lost_bits.enabled
    return node
