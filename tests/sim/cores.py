"""Construction of the production core for a simulated host."""

from __future__ import annotations

from typing import TYPE_CHECKING

from mdcluster.core.model import SyncLimits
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
        me=host.life,
        name=host.name,
        timing=host.world.timing,
        configured_timing=host.configured_timing,
        lines=host.lines,
        lines_digest=host.lines_digest,
        seed=host.world.seed * 64 + host.index * 8 + host.starts,
        spectator=host.spectator,
        promise=store.promise,
        entries=tuple(store.entries.values()),
        projected=dict(store.projected),
        cluster_name=CLUSTER_NAME,
        now_ms=host.clock_ms(),
        local_fault=quirks.local_fault,
        limits=limits,
        serial_holds=quirks.serial_holds,
        start=host.starts,
        inherited=tuple(host.md.arrays),
        outlives=host.outlives,
        left=store.left.values(),
    )
    node.keeper.re_adder.delay_ms = quirks.re_add_delay_ms
    node.keeper.unowned.delay_ms = 300  # short enough to expire within a run's fault phase
    node.env.may_lose_bits = lambda _: host.world.check.overtaking.on
    return node
