"""Clusters that hold an earlier feature level, and their upgrade in mid-run.

As the upgrade guide says, every host gets `feature_level_max`, and later loses it and restarts,
one host at a time. Meanwhile the seed's usual faults and commands go on. These rules are checked:

* The level does not rise while a voter holds it.
* Until the level rises, no entry needs a higher one, so an earlier release could read the journals.
* The level rises once no host holds it.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from random import Random
from typing import TYPE_CHECKING

from mdcluster.core.messages import Message
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.features import FIRST_FEATURE_LEVEL, MAX_FEATURE_LEVEL, required_level
from mdcluster.runtime.loop import WIRE_CLASSES
from mdcluster.wire.codec import Codec
from mdcluster.wire.errors import FeatureLevelError

if TYPE_CHECKING:
    from tests.sim.hosts import Host
    from tests.sim.world import World

SHARE = 0.2
"""The share of seeds that hold a level."""
LEVELS = range(FIRST_FEATURE_LEVEL + 1, MAX_FEATURE_LEVEL)
"""The levels that `feature_level_max` can hold."""
MINIMUM_COUNTS = {
    **{f"held at level {level}": 0.04 for level in LEVELS},
    "holds removed": 0.8,
    "levels raised": 0.15,
    "levels raised amid faults": 0.08,
    "levels held by one host": 0.03,
    "commits below the highest level": 10.0,
}
"""The floors for each seed that holds a level."""


@dataclass(frozen=True, slots=True)
class Hold:
    """The level that all hosts hold at first, and the plan for the upgrade."""

    level: int
    upgrade_after_us: int | None = None  # from the start of the faults; None means never
    pause_us: int = 0  # the time between two hosts' restarts
    forgets_a_host: bool = False  # one host keeps the setting, so the level must stay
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
        for host in world.hosts:
            host.feature_level_max = hold.level
        world.event_counts["held worlds"] = world.event_counts[f"held at level {hold.level}"] = 1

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
            for host in (x for x in world.hosts if x.feature_level_max == held):
                if state.voter(host.node):
                    world.check.fail(f"the level is {state.level}, but {host.name} holds it")
                # The mesh would refuse this host when it joins, and advise removing the setting.
                world.after_us(1, self._release, host)
        if not self._has_risen:
            world.event_counts["commits below the highest level"] += 1
            if (needed := required_level(entry)) > held:
                world.check.fail(f"level {held} is held, but an entry needs {needed}: {entry}")

    def unsettled_reasons(self) -> list[str]:
        world = self._world
        is_held = any(host.feature_level_max < MAX_FEATURE_LEVEL for host in world.hosts)
        if is_held or world.feature_level == MAX_FEATURE_LEVEL:
            return []
        return [f"no host holds the feature level, but it is {world.feature_level}"]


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
