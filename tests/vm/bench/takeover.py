"""Benchmark of a writer's power cut during a resync: the delay, and the amount copied twice.

With a fence agent, the survivors power the dead node off. With a watchdog, they wait until it must
have reset the node. The disks are throttled, so that a resync at full speed lasts long enough.
"""

import random
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.watchdog_wait import spared_ms
from tests.bench.figures import Figure
from tests.blocks import BLOCK_BYTES
from tests.cluster.support.images import differences
from tests.vm.bench.cluster import ARRAY, MEMBERS, BenchCluster, EventListener, RunOptions, cluster
from tests.vm.bench.rounds import Round, median_row, numbers, ratios
from tests.vm.cluster.harness import timing

NODES = 3
SIZE_MIB = 96
SPEED_MIB = 16
THROTTLE = f"throttling.bps-total={SPEED_MIB << 20}"
STEPS = ("writer_changed", "node_evicted", "node_fenced", "sync_started", "sync_moved")


@dataclass(frozen=True, slots=True)
class Fencing:
    """A fencing method. A `watchdog_ms` of 0 selects the fence agent."""

    name: str
    watchdog_ms: int = 0

    @property
    def configured_wait_s(self) -> float:
        """The configured time that the survivors wait before the dead node counts as fenced."""
        spans = timing(watchdog_ms=self.watchdog_ms)
        by_watchdog_ms = (spans.watchdog_fence_ms or 0) - spared_ms(spans, MAX_FEATURE_LEVEL)
        return (by_watchdog_ms or max(spans.evict_ms, spans.fence_delay_ms)) / 1000


AGENT = Fencing("fence agent")
FENCING = {"agent": AGENT, "watchdog": Fencing("watchdog", 10_000)}


def measure(fencing: Fencing, run: RunOptions) -> Iterator[Round]:
    rng = random.Random(0)
    slow, ms = THROTTLE, fencing.watchdog_ms
    with cluster(run, NODES, SIZE_MIB, throttle=slow, watchdog_ms=ms) as made:
        while True:
            made.create_array(SIZE_MIB, clean=False)
            reached = made.until_synced_to(rng.randrange(SIZE_MIB // 8, SIZE_MIB // 2) * 2048)
            assert reached < SIZE_MIB * 2048, "the array is resynced too soon"
            dead = made.writer()
            yield _once(made, dead)
            made.boot_and_start(dead)
            made.until_running(ARRAY, *made.daemons)
            made.release()
            made.randomize_disks()


def _once(made: BenchCluster, dead: str) -> Round:
    left = [name for name in made.daemons if name != dead]
    before = {name: made.copied_bytes(name) for name in left}
    with EventListener(made, left, *STEPS) as ears:
        killed_s = time.monotonic()
        made.power_cut(dead)
        copied = _resynced_bytes(made)
        held = made.suspended_bytes(left[0])
        ears.until(lambda one: one.kind == "sync_moved")
        begun = next(one for one in ears.events if one.kind == "sync_started")
        steps = {
            f"{kind}_s": next(one.at_s for one in ears.events if one.kind == kind) - killed_s
            for kind in STEPS
        }
    made.until_in_sync()
    again = sum(made.copied_bytes(name) - before[name] for name in left)
    return {
        **steps,
        "twice_kib": (copied + again - (SIZE_MIB << 20)) / 1024,
        "held_kib": held / 1024,
        "copied_kib": copied / 1024,
        "again_kib": again / 1024,
        "from_kib": begun.fields["complete_sectors"] / 2,
    }


def _resynced_bytes(made: BenchCluster) -> int:
    """Return how much the resync has copied, given that all blocks differed before it began."""
    different = len(differences(made.image(disk) for disk in MEMBERS))
    return (SIZE_MIB << 20) - different * BLOCK_BYTES


def table(fencing: Fencing, rounds: Sequence[Round]) -> list[Figure]:
    part, of = f"writer killed, {fencing.name}", partial(numbers, rounds)
    waited_s = fencing.configured_wait_s
    beyond_s = [one - waited_s for one in of("sync_moved_s")]
    windows = "of what was held when it died, at most two windows"
    note = f"{waited_s:.1f} s of it as set"
    return [
        median_row(part, "until another one copies", of("sync_moved_s"), "s", note=note),
        median_row(part, "beyond what is set", beyond_s, "s"),
        *(
            median_row(part, f"until {kind.replace('_', ' ')}", of(f"{kind}_s"), "s")
            for kind in STEPS[:-1]
        ),
        median_row(part, "copied twice", of("twice_kib"), "KiB"),
        median_row(part, windows, ratios(rounds, "twice_kib", of="held_kib"), "ratio", 1.0),
    ]
