"""Clusters that are stored at an earlier feature level, and their upgrade in mid-run.

Every host has `feature_level_max`, and later loses it and restarts, one host at a time. Below the
floor that setting holds nothing. There, an earlier release has founded the cluster, and a spectator
is missing until the last host has been upgraded. Meanwhile the seed's usual faults and commands go
on. These rules are checked:

* The level does not rise while a voter holds it, or while the spectator is missing.
* Until the level rises, no entry needs more than that level or the floor, so the previous release
  could read the journals.
* The level rises once nothing holds it.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from random import Random
from typing import TYPE_CHECKING

from mdcluster.core.messages import Message
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.features import (
    FIRST_FEATURE_LEVEL,
    FLOOR_FEATURE_LEVEL,
    MAX_FEATURE_LEVEL,
    required_level,
)
from mdcluster.core.node import Node
from mdcluster.runtime.loop import WIRE_CLASSES
from mdcluster.wire.codec import Codec
from mdcluster.wire.errors import FeatureLevelError
from tests.support.stored_levels import found_at_level

if TYPE_CHECKING:
    from tests.sim.hosts import Host
    from tests.sim.world import World

SHARE = 0.2
"""The share of seeds that hold a level."""
LEVELS = range(FIRST_FEATURE_LEVEL + 1, MAX_FEATURE_LEVEL)
"""The levels that a seed can begin at. The first is left out, since it has no committed timings."""
MISSING_SPECTATOR = "missing"
MINIMUM_COUNTS = {
    **{f"held at level {level}": 0.04 for level in LEVELS},
    "holds removed": 0.8,
    "levels raised": 0.15,
    "levels raised amid faults": 0.08,
    "levels held by one host": 0.03,
    "commits below the highest level": 10.0,
    "commits that use the floor early": 1.0,
}
"""The floors for each seed that holds a level."""


@dataclass(frozen=True, slots=True)
class Hold:
    """The level that all hosts hold at first, and the plan for the upgrade."""

    level: int
    upgrade_after_us: int | None = None  # from the start of the faults; None means never
    pause_us: int = 0  # the time between two hosts' restarts
    forgets_a_host: bool = False  # one host keeps the setting or stays missing, so the level stays
    order_seed: int = 0


def draw(seed: int, needs: Feature | None = None, *, may_restart: bool = True) -> Hold | None:
    """Draw from a stream of its own, so that a seed without a hold runs as it would otherwise.

    `needs` is the feature that the seed's world is about. A scripted world cannot take restarts."""
    rng = Random(f"held level {seed}")
    levels = [level for level in LEVELS if needs is None or needs.exists_at(level)]
    if rng.random() >= SHARE or not levels:
        return None
    level = rng.choice((*levels, levels[-1]))  # Most real clusters hold the latest of these.
    if not may_restart or rng.random() < 0.4:
        return Hold(level)
    after_us, pause_us = rng.randrange(1, 4_000_000), rng.choice((50_000, 400_000, 900_000))
    return Hold(level, after_us, pause_us, rng.random() < 0.2, seed)


class HeldLevel:
    """Carries out a `Hold` in a world, and checks its rules."""

    def __init__(self, world: World, hold: Hold) -> None:
        self._world, self._hold = world, hold
        self._has_risen = False
        self._is_spectator_missing = hold.level < FLOOR_FEATURE_LEVEL
        for host in world.hosts:
            host.feature_level_max = hold.level
        world.event_counts["held worlds"] = world.event_counts[f"held at level {hold.level}"] = 1

    def prepare(self, core: Node) -> None:
        """Give a starting daemon the history and the missing node of a cluster below the floor."""
        if self._hold.level >= FLOOR_FEATURE_LEVEL:
            return
        found_at_level(core, self._hold.level)
        nodes_below_level = core.upgrade.nodes_below_level
        core.upgrade.nodes_below_level = lambda level: (
            nodes_below_level(level) + [MISSING_SPECTATOR] * self._is_spectator_missing
        )

    def begin_upgrade(self) -> None:
        hold, world = self._hold, self._world
        if hold.upgrade_after_us is None:
            return
        hosts = Random(f"upgrade {hold.order_seed}").sample(world.hosts, len(world.hosts))
        if hold.forgets_a_host:
            hosts.pop()
            world.event_counts["levels held by one host"] += 1
        for number, host in enumerate(hosts):
            world.after_us(hold.upgrade_after_us + number * hold.pause_us, self._release, host)
        if not hold.forgets_a_host:
            last_us = hold.upgrade_after_us + len(hosts) * hold.pause_us
            world.after_us(last_us, self._drop_spectator)

    def _drop_spectator(self) -> None:
        self._is_spectator_missing = False

    def _release(self, host: Host) -> None:
        """Remove the setting. A daemon that is down reads that when it starts."""
        self._world.log(host, "no longer holds the feature level")
        self._world.event_counts["holds removed"] += 1
        host.feature_level_max = MAX_FEATURE_LEVEL
        host.shut_down()

    def check_entry(self, entry: Entry) -> None:
        world, held, state = self._world, self._hold.level, entry.state
        if isinstance(state, ClusterState) and state.level > held and not self._has_risen:
            self._has_risen = True
            world.event_counts["levels raised"] += 1
            world.event_counts["levels raised amid faults"] += world.in_fault_phase
            if self._is_spectator_missing:
                world.check.fail(f"the level is {state.level}, but a spectator is missing")
            for host in self._holders():
                if state.voter(host.node):
                    world.check.fail(f"the level is {state.level}, but {host.name} holds it")
                # The mesh would refuse this host when it joins, and advise removing the setting.
                world.after_us(1, self._release, host)
        if not self._has_risen:
            world.event_counts["commits below the highest level"] += 1
            needed = required_level(entry)
            world.event_counts["commits that use the floor early"] += needed > held
            if needed > max(held, FLOOR_FEATURE_LEVEL):
                world.check.fail(f"level {held} is held, but an entry needs {needed}: {entry}")

    def _holders(self) -> list[Host]:
        level = self._hold.level
        return [x for x in self._world.hosts if x.feature_level_max == level >= FLOOR_FEATURE_LEVEL]

    def unsettled_reasons(self) -> list[str]:
        world = self._world
        is_held = self._is_spectator_missing or self._holders()
        if is_held or world.feature_level == MAX_FEATURE_LEVEL:
            return []
        return [f"nothing holds the feature level, but it is {world.feature_level}"]


def as_received(message: Message, level: int) -> Message | None:
    """Return the message as a peer of this level decodes it, or None if the runtime drops it."""
    if level == MAX_FEATURE_LEVEL:
        return message
    try:
        return _codec(level).decode(_codec(level).encode(message))
    except FeatureLevelError:
        return None


@cache
def _codec(level: int) -> Codec:
    return Codec(WIRE_CLASSES, level=level)
