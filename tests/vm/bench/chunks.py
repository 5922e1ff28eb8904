"""Benchmark of the resync after a follower dies with dirty chunks: duration and amount copied."""

import random
import time
from collections.abc import Iterator, Sequence
from functools import partial

from mdcluster.metadata.scan import scan
from mdcluster.tools.inspection import bitmaps as inspect_bitmaps
from tests.bench.figures import Figure
from tests.vm.bench.cluster import (
    ARRAY,
    MEMBERS,
    BenchCluster,
    EventListener,
    RunOptions,
    cluster,
    program_command,
)
from tests.vm.bench.rounds import Round, median_row, numbers
from tests.vm.bench.takeover import AGENT

NODES = 3
SIZE_MIB = 96
CHUNK_BYTES = 64 << 10
DIRTY = 200
STEPS = ("node_evicted", "node_fenced", "sync_started", "sync_finished")


def measure(run: RunOptions) -> Iterator[Round]:
    rng = random.Random(0)
    with cluster(run, NODES, SIZE_MIB) as made:
        made.create_array(SIZE_MIB, clean=False, chunk_sectors=CHUNK_BYTES // 512)
        made.until_in_sync()
        while True:
            made.until(lambda: not _dirty_chunks(made), "no chunk is dirty")
            dead = made.followers()[0]
            _dirty(made, dead, rng)
            yield _once(made, dead)
            made.boot_and_start(dead)
            made.until_running(ARRAY, *made.daemons)


def _dirty(made: BenchCluster, name: str, rng: random.Random) -> None:
    chunks = rng.sample(range((SIZE_MIB << 20) // CHUNK_BYTES), DIRTY)
    offsets = (str(chunk * CHUNK_BYTES) for chunk in chunks)
    made.lab[name].run(program_command("writes", f"/dev/md/{ARRAY}", *offsets))


def _once(made: BenchCluster, dead: str) -> Round:
    left = [name for name in made.daemons if name != dead]
    with EventListener(made, left, *STEPS) as ears:
        killed_s = time.monotonic()
        made.power_cut(dead)
        dirty = _dirty_chunks(made)
        before = {name: made.copied_bytes(name) for name in left}
        ears.until(lambda one: one.kind == "sync_finished")
        steps = {
            f"{kind}_s": next(one.at_s for one in ears.events if one.kind == kind) - killed_s
            for kind in STEPS
        }
    made.until_in_sync()
    copied = sum(made.copied_bytes(name) - before[name] for name in left)
    return {
        **steps,
        "dirty_chunks": dirty,
        "copied_chunks": copied / CHUNK_BYTES,
    }


def _dirty_chunks(made: BenchCluster) -> int:
    """Return the number of chunks that are dirty in any bitmap slot on the disks."""
    found = inspect_bitmaps.bitmap_report(scan(str(made.image(disk)) for disk in MEMBERS))
    union = found.json_items[0]["union"]
    assert isinstance(union, dict)
    return int(union["dirty_chunks"])


def table(rounds: Sequence[Round]) -> list[Figure]:
    part, of = f"follower killed, {DIRTY} chunks", partial(numbers, rounds)
    beyond_s = [one - AGENT.configured_wait_s for one in of("sync_finished_s")]
    dirty, copied = of("dirty_chunks"), of("copied_chunks")
    more = [one - other for one, other in zip(copied, dirty, strict=True)]
    note = f"{AGENT.configured_wait_s:.1f} s of it as set"
    return [
        median_row(part, "until they are clean", of("sync_finished_s"), "s", note=note),
        median_row(part, "beyond what is set", beyond_s, "s"),
        *(
            median_row(part, f"until {kind.replace('_', ' ')}", of(f"{kind}_s"), "s")
            for kind in STEPS[:-1]
        ),
        median_row(part, "dirty chunks on the disks when it died", dirty, ""),
        median_row(part, "chunks copied", copied, "", note=f"of {CHUNK_BYTES >> 10} KiB"),
        median_row(part, "copied and not dirty", [abs(one) for one in more], "chunks", 0.0),
    ]
