"""Benchmarks of resync speed against `cp`, and of write latency during a resync."""

import asyncio
import os
import random
import time
from datetime import datetime
from functools import partial
from pathlib import Path
from statistics import median

from tests.bench.figures import Figure, percentile_rows, progress
from tests.bench.lab import BenchLab, drop_page_cache, fill_random, lab, run
from tests.cluster.support.harness import Daemon
from tests.nbd_client import NbdClient

RESYNC_TARGET_RATIO = 0.5
RESYNC_MIB = 256
ROUNDS = 3
WRITES = 400
BLOCK_BYTES = 4096


def resync(base: Path) -> list[Figure]:
    """Compare the speed of a resync with `cp` of the same files, with and without fsync."""
    resync_mib_s: list[float] = []
    cp_mib_s: list[float] = []
    synced_mib_s: list[float] = []
    with lab(base, 3) as cluster:
        images = [cluster.image(f"i{leg}", RESYNC_MIB) for leg in range(2)]
        for number in range(ROUNDS):
            progress(f"resync and cp, round {number + 1} of {ROUNDS}")
            for image in images:
                fill_random(image, RESYNC_MIB)
            writer = cluster.writer()
            began = len(writer.log_lines)
            cluster.create_array(f"r{number}", images, clean=False)
            resync_mib_s.append(_resync_mib_s(writer, began))
            cluster.stop_array(f"r{number}")
            source, target = (str(image) for image in images)
            drop_page_cache(*images)
            cp_mib_s.append(_mib_s(["cp", "--reflink=never", source, target]))
            drop_page_cache(*images)
            synced_mib_s.append(_mib_s(["cp", "--reflink=never", source, target], fsync=images[1]))
    part, note = "resync", f"{RESYNC_MIB} MiB, median of {ROUNDS}"
    fast, cp, synced = median(resync_mib_s), median(cp_mib_s), median(synced_mib_s)
    what = "resync against cp, both ending in fsync"
    return [
        Figure(part, "embedded resync, flushed", fast, "MiB/s", note=note),
        Figure(part, "cp, without fsync", cp, "MiB/s", note=note),
        Figure(part, "cp, then fsync", synced, "MiB/s", note=note),
        Figure(part, what, fast / synced, "ratio", RESYNC_TARGET_RATIO, "at_least"),
        Figure(part, "resync (flushed) against cp (not)", fast / cp, "ratio"),
    ]


def _resync_mib_s(writer: Daemon, began: int) -> float:
    """Return the speed between `sync_started` and `sync_finished` in the writer's log."""
    writer.until_line(
        lambda line: line["event"] == "sync_finished" and line not in writer.log_lines[:began],
        "the resync ends",
    )
    at_s = {}
    for line in writer.log_lines[began:]:
        if line["event"] in ("sync_started", "sync_finished"):
            at_s[line["event"]] = datetime.fromisoformat(str(line["time"])).timestamp()
    return RESYNC_MIB / (at_s["sync_finished"] - at_s["sync_started"])


def _mib_s(command: list[str], fsync: Path | None = None) -> float:
    began_s = time.monotonic()
    run(*command)
    if fsync is not None:
        fd = os.open(fsync, os.O_RDONLY)
        os.fsync(fd)
        os.close(fd)
    return RESYNC_MIB / (time.monotonic() - began_s)


def latency(base: Path) -> list[Figure]:
    """Time single 4 KiB NBD writes on a follower, first on an idle array, then during a resync."""
    with lab(base, 3) as cluster:
        images = [cluster.image(f"i{leg}", RESYNC_MIB) for leg in range(2)]
        quiet_ms = _time_writes_on_new_array(cluster, "quiet", images, during_resync=False)
        busy_ms: list[float] = []
        for number in range(ROUNDS):
            busy_ms += _time_writes_on_new_array(
                cluster, f"busy{number}", images, during_resync=True
            )
    return [
        *percentile_rows("NBD", "4 KiB write on a follower, quiet", quiet_ms, "ms"),
        *percentile_rows("NBD", "the same, resync at full speed", busy_ms, "ms"),
    ]


def _time_writes_on_new_array(
    cluster: BenchLab, name: str, images: list[Path], *, during_resync: bool
) -> list[float]:
    """Create an array, time writes to it and stop it. Return the latencies in milliseconds."""
    progress(f"NBD writes, array {name}")
    for image in images:
        fill_random(image, RESYNC_MIB)
    cluster.create_array(name, images, clean=not during_resync)
    user = cluster.others(cluster.writer())[0]
    took_ms = asyncio.run(_writes(cluster, user, name, during_resync=during_resync))
    cluster.until(partial(_try_stop, cluster, name), f"array {name} is stopped")
    return took_ms


def _try_stop(cluster: BenchLab, name: str) -> bool:
    """Stop the array. This is refused until the daemon notices that the NBD client has left."""
    cluster.stop_array(name)
    return True


async def _writes(
    cluster: BenchLab, user: Daemon, name: str, *, during_resync: bool
) -> list[float]:
    """Return the latencies in ms of up to `WRITES` writes. `during_resync` stops at its end."""
    rng = random.Random(name)
    writer = cluster.writer()
    seen = sum(line["event"] == "sync_finished" for line in writer.log_lines)
    socket = user.base / "run" / "nbd" / f"{name}.sock"
    took_ms: list[float] = []
    async with await NbdClient.connect(socket) as client:
        blocks = client.size_bytes // BLOCK_BYTES
        data = bytes(BLOCK_BYTES)
        for _ in range(WRITES):
            began_s = time.monotonic()
            await client.write(rng.randrange(blocks) * BLOCK_BYTES, data)
            took_ms.append((time.monotonic() - began_s) * 1000)
            if during_resync and _finished_syncs(writer) > seen:
                break
    return took_ms


def _finished_syncs(writer: Daemon) -> int:
    return sum(line["event"] == "sync_finished" for line in writer.log_lines)
